//! Runs the peer handshake over a socket. [`weir_core::peer::handshake`] defines the protocol.
//!
//! | peer | first bytes |
//! |---|---|
//! | a gateway that supports TLS | a TLS ClientHello, whose first byte is 0x16 |
//! | an older release | the size of its hello, whose first byte is 0 |
//!
//! An older listener closes the connection on a ClientHello, and is then dialed without TLS. The
//! handshake ensures that two gateways that support TLS never end up without it.

use super::channel::Channel;
use super::link::read_frame;
use super::tls::Keys;
use async_net::TcpStream;
use std::fmt;
use std::io::{self, ErrorKind};
use std::time::Duration;
use weir_core::peer::HANDSHAKE_BYTES_MAX;
use weir_core::peer::handshake::{Handshake, Hello, Purpose, Step};
use weir_protocol::wire::Frame;

/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;

/// A connection to an authenticated peer.
pub struct Greeted {
    pub channel: Channel,
    pub peer: Hello,
    pub purpose: Purpose,
}

/// The reason why dialing a gateway failed.
#[derive(Debug)]
pub enum Failed {
    /// The peer closed the connection at the start of TLS, as older releases do.
    NoTls,
    /// One side has refused the other, for this reason.
    Refused(String),
    /// An error message.
    Other(String),
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failed::NoTls => f.write_str(
                "it closed the connection at the start of the TLS handshake: is it running an \
                 older release?",
            ),
            Failed::Refused(why) | Failed::Other(why) => f.write_str(why),
        }
    }
}

pub async fn connect(address: &str, step_max: Duration) -> Result<TcpStream, Failed> {
    let connected = within(step_max, TcpStream::connect(address)).await;
    connected.map_err(|error| Failed::Other(format!("cannot be reached: {error}")))
}

/// Greets a peer that this gateway has connected to, with TLS if there are keys.
pub async fn dial(
    stream: TcpStream,
    (mut handshake, first): (Handshake, Frame),
    keys: Option<&Keys>,
    step_max: Duration,
) -> Result<Greeted, Failed> {
    stream.set_nodelay(true).map_err(broken)?;
    let channel = match keys {
        None => Channel::plain(stream),
        Some(keys) => {
            let opened = within(step_max, Channel::encrypted(stream, keys.dial())).await;
            let (channel, binding) = opened.map_err(|error| match error.kind() {
                ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe => {
                    Failed::NoTls
                }
                _ => broken(error),
            })?;
            handshake.bind(binding);
            channel
        }
    };
    greet(channel, handshake, Some(first), step_max).await
}

/// Authenticates an incoming connection. `handshake` is told whether the connection uses TLS.
pub async fn listen(
    stream: TcpStream,
    handshake: impl FnOnce(bool) -> Result<Handshake, String>,
    keys: &Keys,
    step_max: Duration,
) -> Result<Greeted, Failed> {
    stream.set_nodelay(true).map_err(broken)?;
    if first_byte(&stream, step_max).await? != TLS_HANDSHAKE {
        let handshake = handshake(false).map_err(Failed::Other)?;
        return greet(Channel::plain(stream), handshake, None, step_max).await;
    }
    let opened = within(step_max, Channel::encrypted(stream, keys.listen())).await;
    let (channel, binding) = opened.map_err(broken)?;
    let mut handshake = handshake(true).map_err(Failed::Other)?;
    handshake.bind(binding);
    greet(channel, handshake, None, step_max).await
}

/// Waits for the first byte of a connection, and leaves it unread.
pub async fn first_byte(stream: &TcpStream, step_max: Duration) -> Result<u8, Failed> {
    let mut first = [0];
    within(step_max, stream.peek(&mut first)).await.map_err(broken)?;
    Ok(first[0])
}

async fn greet(
    channel: Channel,
    mut handshake: Handshake,
    first: Option<Frame>,
    step_max: Duration,
) -> Result<Greeted, Failed> {
    let write = async |frame: Option<Frame>| match frame {
        Some(frame) => within(step_max, channel.write(frame)).await.map_err(broken),
        None => Ok(()),
    };
    let mut next = first;
    loop {
        write(next).await?;
        let heard = read_frame(&channel, HANDSHAKE_BYTES_MAX, |_| ());
        let (kind, payload) = within(step_max, heard).await.map_err(broken)?;
        match handshake.on_frame(kind, &payload) {
            Step::Send(frame) => next = Some(frame),
            Step::Done { send, peer, purpose } => {
                write(send).await?;
                return Ok(Greeted { channel, peer, purpose });
            }
            Step::Refused { send, why } => {
                // The rejection is sent on a best-effort basis.
                let _ = write(send).await;
                return Err(Failed::Refused(why));
            }
        }
    }
}

fn broken(error: io::Error) -> Failed {
    Failed::Other(format!("the connection failed during the handshake: {error}"))
}

/// Turns a timeout into an I/O error.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late = || Err(io::Error::new(ErrorKind::TimedOut, "the handshake timed out"));
    weir_net::runtime::within(limit, work).await.unwrap_or_else(late)
}
