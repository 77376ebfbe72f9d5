//! Opens a source's connection: TCP, through a proxy if there is one, then TLS and WebSocket.
//!
//! TLS and WebSocket run in a task behind a socket pair, so the hub always sees a plain socket.

use crate::source::Source;
use futures_lite::{AsyncRead, AsyncWrite, future};
use futures_rustls::TlsConnector;
use rustix::net::sockopt;
use smol::{Async, Task};
use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;
use weir_client::Proxy;
use weir_net::runtime::socket::Socket;
use weir_net::runtime::{self, tcp::Dialer};
use weir_net::tls::client::{advice, server_name};
use weir_net::websocket::client as websocket;

/// Timeout for each of name resolution, connecting, the proxy's response and the handshakes.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The hub's socket, and the task that relays it if there is one.
type Opened = (TcpStream, Option<Task<io::Result<()>>>);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub(super) async fn open(source: &Source) -> io::Result<Opened> {
    #[cfg(test)]
    if let Some(socket) = runtime::simulated::connect().await {
        return Ok((Async::new(socket)?.into_inner()?, None));
    }
    let tunnel = source.settings.proxy.as_ref().map(Proxy::tunnel).transpose();
    let dialer = Dialer::new(None, tunnel.map_err(io::Error::other)?);
    let handshakes = |socket| dialer.within(STEP_TIMEOUT, shake_hands(source, socket));
    dialer.connect(&source.address(), STEP_TIMEOUT, |error| error, handshakes).await
}

async fn shake_hands(source: &Source, socket: Socket) -> io::Result<Opened> {
    // The keep-alive waits for large messages, so TCP must detect a link that makes no progress
    // (TCP_USER_TIMEOUT in tcp(7)).
    sockopt::set_tcp_user_timeout(&socket, u32::from(source.settings.keep_alive) * 1_500).ok();
    runtime::limit_unsent(socket.as_fd());
    let mut stream: Box<dyn Stream> = match &source.tls {
        None if source.websocket.is_none() => {
            return Ok((socket.as_fd().try_clone_to_owned()?.into(), None));
        }
        None => Box::new(socket),
        Some(trust) => {
            let mut config = trust.config().map_err(io::Error::other)?;
            if !source.settings.alpn.is_empty() {
                Arc::make_mut(&mut config).alpn_protocols =
                    vec![source.settings.alpn.clone().into()];
            }
            let name = server_name(&source.host).map_err(io::Error::other)?;
            Box::new(TlsConnector::from(config).connect(name, socket).await.map_err(explained)?)
        }
    };
    if let Some(path) = &source.websocket {
        let address = source.address();
        let usual_port = if source.tls.is_some() { ":443" } else { ":80" };
        let host = address.strip_suffix(usual_port).unwrap_or(&address);
        websocket::upgrade(&mut stream, host, path).await.map_err(explained)?;
    }
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    let task = runtime::spawn(relay(stream, Async::new(far)?, source.websocket.is_some()));
    Ok((OwnedFd::from(near).into(), Some(task)))
}

async fn relay(stream: Box<dyn Stream>, hub: Async<UnixStream>, is_framed: bool) -> io::Result<()> {
    let (reader, writer) = futures_lite::io::split(stream);
    let result = if is_framed {
        websocket::relay(reader, writer, &hub).await
    } else {
        let down = futures_lite::io::copy(reader, &hub);
        let up = futures_lite::io::copy(&hub, writer);
        future::or(down, up).await.map(drop)
    };
    // The hub can still read what has arrived.
    hub.get_ref().shutdown(Shutdown::Both).ok();
    result.map_err(explained)
}

fn explained(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    inner.and_then(advice).map_or(error, |why| io::Error::other(format!("TLS: {why}")))
}
