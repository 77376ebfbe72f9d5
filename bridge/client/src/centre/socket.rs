//! The nodes' listeners and framing, with simulated link conditions.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use async_net::{TcpListener, TcpStream};
use bytes::Bytes;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use weir_net::runtime::{self, lock};
use weir_protocol::wire::{AnyRequest, ApiKey, Frame, decode_request_header};

use super::State;
use super::handlers::Reply;
use super::logins::Login;
use crate::{MemoryConnection, simulated};

#[derive(Debug)]
pub(super) struct Node {
    pub address: SocketAddr,
    /// `None` while the node is stopped. Dropping the task closes its connections.
    pub task: Option<smol::Task<()>>,
}

/// Listens at an address, or at a free port. In simulated time, it listens in memory.
pub(super) fn listen(node: i32, address: Option<SocketAddr>, state: Weak<Mutex<State>>) -> Node {
    if runtime::simulated::now().is_some() {
        return listen_in_memory(node, address, state);
    }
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
                connections.spawn(Session::new(node, state.clone()).serve(stream)).detach();
            }
        };
        connections.run(accept).await;
    });
    Node { address, task: Some(task) }
}

fn listen_in_memory(node: i32, address: Option<SocketAddr>, state: Weak<Mutex<State>>) -> Node {
    static HOSTS: AtomicU16 = AtomicU16::new(1);
    let address = address.unwrap_or_else(|| {
        // Port 1 cannot be that of another test's listener.
        let [high, low] = HOSTS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        ([127, 1, high, low], 1).into()
    });
    let (opened, accepted) = async_channel::unbounded();
    simulated::listen(&address.to_string(), move || {
        let (requests, received) = async_channel::unbounded();
        let (responses, replies) = async_channel::unbounded();
        opened.try_send((received, responses)).ok()?;
        Some(MemoryConnection { requests, replies })
    });
    let task = runtime::spawn(async move {
        let mut connections = Vec::new();
        while let Ok((requests, responses)) = accepted.recv().await {
            let mut session = Session::new(node, state.clone());
            connections.push(runtime::spawn(async move {
                while let Ok(request) = requests.recv().await
                    && let Ok(response) = session.handle(request).await
                    && responses.try_send(response).is_ok()
                {}
            }));
        }
    });
    Node { address, task: Some(task) }
}

/// A node's end of one connection.
struct Session {
    node: i32,
    state: Weak<Mutex<State>>,
    login: Login,
    silent_until: Instant,
}

impl Session {
    fn new(node: i32, state: Weak<Mutex<State>>) -> Session {
        Session { node, state, login: Login::default(), silent_until: runtime::now() }
    }

    async fn serve(mut self, mut stream: TcpStream) -> std::io::Result<()> {
        loop {
            let mut size = [0; 4];
            stream.read_exact(&mut size).await?;
            let mut frame = vec![0; u32::from_be_bytes(size) as usize];
            stream.read_exact(&mut frame).await?;
            for piece in self.handle(frame.into()).await?.0 {
                stream.write_all(&piece).await?;
            }
        }
    }

    /// Returns the response after the delays of the link. An error closes the connection.
    async fn handle(&mut self, frame: Bytes) -> std::io::Result<Frame> {
        let shared = || self.state.upgrade().ok_or(std::io::ErrorKind::BrokenPipe);
        let transfer_time = {
            let shared = shared()?;
            let mut state = lock(&shared);
            state.unthrottled += usize::from(runtime::now() < self.silent_until);
            state.link_time(frame.len())
        };
        runtime::sleep(transfer_time).await;
        runtime::sleep_until(self.silent_until).await;
        let (response, throttle, held) = {
            let shared = shared()?;
            let mut state = lock(&shared);
            let (response, throttle) = respond(self.node, &frame, &mut state, &mut self.login)?;
            (response, throttle, std::mem::take(&mut state.held))
        };
        runtime::sleep(held).await;
        self.silent_until = runtime::now() + throttle;
        Ok(response)
    }
}

impl State {
    /// Returns a frame's transfer time. It queues behind all earlier frames, even those whose
    /// sender has given up.
    fn link_time(&mut self, bytes: usize) -> Duration {
        let Some(rate) = self.script.link_bytes_per_second else { return Duration::ZERO };
        let now = runtime::now();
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
