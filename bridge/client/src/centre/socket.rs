//! The nodes' listeners and framing, with simulated link conditions.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use async_net::{TcpListener, TcpStream};
use bytes::Bytes;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use weir_protocol::wire::{AnyRequest, ApiKey, Frame, decode_request_header};

use super::handlers::Reply;
use super::logins::Login;
use super::{State, lock};

#[derive(Debug)]
pub(super) struct Node {
    pub address: SocketAddr,
    /// `None` while the node is stopped. Dropping the task closes its connections.
    pub task: Option<smol::Task<()>>,
}

/// Listens at an address, or at a free port.
pub(super) fn listen(node: i32, address: Option<SocketAddr>, state: Weak<Mutex<State>>) -> Node {
    let address = address.unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
    let listener = std::net::TcpListener::bind(address).expect("loopback has a free port");
    let address = listener.local_addr().expect("the listener is bound");
    let listener: smol::Async<std::net::TcpListener> =
        listener.try_into().expect("a socket can be polled");
    let listener = TcpListener::from(listener);
    let task = smol::spawn(async move {
        let connections = smol::Executor::new();
        let accept = async {
            while let Ok((stream, _)) = listener.accept().await {
                let state = state.clone();
                connections
                    .spawn(async move {
                        let _ = serve(node, stream, state).await;
                    })
                    .detach();
            }
        };
        connections.run(accept).await;
    });
    Node { address, task: Some(task) }
}

async fn serve(node: i32, mut stream: TcpStream, state: Weak<Mutex<State>>) -> std::io::Result<()> {
    let (mut silent_until, mut login) = (Instant::now(), Login::default());
    loop {
        let mut size = [0; 4];
        stream.read_exact(&mut size).await?;
        let mut frame = vec![0; u32::from_be_bytes(size) as usize];
        stream.read_exact(&mut frame).await?;
        let arrived = Instant::now();
        let Some(shared) = state.upgrade() else { return Ok(()) };
        let transfer_time = {
            let mut state = lock(&shared);
            state.unthrottled += usize::from(arrived < silent_until);
            state.link_time(frame.len())
        };
        drop(shared);
        smol::Timer::after(transfer_time).await;
        smol::Timer::at(silent_until).await;
        let Some(shared) = state.upgrade() else { return Ok(()) };
        let (reply, throttle, held) = {
            let mut state = lock(&shared);
            let (reply, throttle) = respond(node, &frame.into(), &mut state, &mut login)?;
            (reply, throttle, std::mem::take(&mut state.held))
        };
        drop(shared);
        smol::Timer::after(held).await;
        silent_until = Instant::now() + throttle;
        for piece in reply.0 {
            stream.write_all(&piece).await?;
        }
    }
}

impl State {
    /// Returns a frame's transfer time. It queues behind all earlier frames, even those whose
    /// sender has given up.
    fn link_time(&mut self, bytes: usize) -> Duration {
        let Some(rate) = self.script.link_bytes_per_second else { return Duration::ZERO };
        let now = Instant::now();
        let takes = Duration::from_secs_f64(bytes as f64 / rate as f64);
        self.link_free = self.link_free.max(now) + takes;
        self.link_free - now
    }
}

/// Returns the response to a frame and the connection's throttle time. An error closes the
/// connection.
fn respond(
    node: i32,
    frame: &Bytes,
    state: &mut State,
    login: &mut Login,
) -> std::io::Result<(Frame, Duration)> {
    let (header, mut reader) = decode_request_header(frame).expect("the client's header is whole");
    let key = ApiKey::from_code(header.api_key).expect("the client asks for what there is");
    let version = header.api_version;
    let request = AnyRequest::decode(key, version, &mut reader).expect("the request is whole");
    *state.requests.entry(key).or_default() += 1;
    let throttle = state.script.throttle.filter(|_| key == ApiKey::Produce).unwrap_or_default();
    let reply = Reply { key, version, correlation_id: header.correlation_id };
    let message = login
        .respond(state, &request, reply)
        .map_err(|code| std::io::Error::other(code.to_string()))?;
    let response = message.unwrap_or_else(|| state.respond(node, request, reply));
    match state.script.lose_response.take_if(|lost| *lost == key) {
        Some(_) => Err(std::io::ErrorKind::ConnectionReset.into()),
        None => Ok((response, throttle)),
    }
}
