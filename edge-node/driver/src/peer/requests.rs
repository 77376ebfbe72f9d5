//! Requests to the gateway itself, and not to its node: one message and one response, each after
//! its size in four bytes.
//!
//! | sender | connection |
//! |---|---|
//! | a gateway of the site | a [Kafka connection](super::clients) whose frame starts with a mark |
//! | one that has an invitation | the byte [`KNOCK`], then TLS. The message must prove who it is |

use super::Peers;
use super::channel::{Channel, invalid};
use super::clients::read_frame;
use super::greet::{self, within};
use super::tls::Keys;
use async_channel::{Receiver, Sender};
use async_net::TcpStream;
use bytes::Bytes;
use futures_lite::AsyncReadExt;
use futures_lite::AsyncWriteExt;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;
use weir_net::runtime::spawn_local;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// No Kafka request starts like this, because its API key is not negative.
const MARK: &[u8] = b"\xff\xffgateway";
/// Neither TLS nor a hello starts with this byte.
pub(super) const KNOCK: u8 = b'J';
/// The first version of the peer protocol that has these requests.
const VERSION: u16 = 12;

/// The largest message from a gateway that is not authenticated yet.
const STRANGER_BYTES_MAX: usize = 4 << 10;
/// A response may wait for a reload, which waits for the mirrors' transactions.
const RESPONSE_MAX: Duration = Duration::from_secs(90);

pub struct Request {
    pub from: Requester,
    pub message: Bytes,
    pub response: Sender<Vec<u8>>,
}

pub enum Requester {
    Peer(NodeId),
    /// `binding` is unique to the connection, and the same at both ends unless it is intercepted.
    Stranger {
        address: IpAddr,
        binding: [u8; 32],
    },
}

impl Peers {
    pub fn requests(&self) -> Receiver<Request> {
        self.requests.1.clone()
    }

    /// The connected gateways that take requests, each with the id of its process.
    pub fn listening(&self) -> Vec<(NodeId, [u8; 16])> {
        let links = self.links.borrow();
        let links = links.iter().filter(|(_, link)| link.hello.version >= VERSION);
        links.map(|(node, link)| (*node, link.hello.incarnation)).collect()
    }

    /// Sends a request to a connected gateway. The channel closes if there is no response.
    pub fn ask(self: &Rc<Self>, to: NodeId, message: &[u8]) -> Receiver<Bytes> {
        let (sender, response) = async_channel::bounded(1);
        let (peers, message) = (self.clone(), [MARK, message].concat());
        let ask = async move {
            if peers.listening().iter().any(|it| it.0 == to)
                && let Some(channel) = peers.open_kafka(to, "").await
                && let Ok(response) = exchange(&channel, message).await
            {
                let _ = sender.try_send(response);
            }
        };
        spawn_local(&self.executor, ask).detach();
        response
    }

    /// Returns the message in a Kafka frame, if that is a request to the gateway.
    pub(super) fn request_in(frame: &Bytes) -> Option<Bytes> {
        frame.get(4..)?.starts_with(MARK).then(|| frame.slice(4 + MARK.len()..))
    }

    pub(super) async fn respond(
        &self,
        channel: &Channel,
        from: Requester,
        message: Bytes,
    ) -> io::Result<()> {
        let (response, responded) = async_channel::bounded(1);
        let respond = async {
            let _ = self.requests.0.send(Request { from, message, response }).await;
            let response = responded.recv().await.or(Err(ErrorKind::BrokenPipe))?;
            channel.write(sized(response)).await
        };
        within(RESPONSE_MAX, respond).await
    }

    /// Serves a connection that starts with [`KNOCK`].
    pub(super) async fn receive_stranger(
        &self,
        mut stream: TcpStream,
        address: IpAddr,
    ) -> io::Result<()> {
        let receive = async {
            stream.read_exact(&mut [0]).await?;
            let (channel, binding) =
                Channel::encrypted(stream, self.settings.keys.listen()).await?;
            let len = u32::from_be_bytes(channel.read_size().await?) as usize;
            if len > STRANGER_BYTES_MAX {
                return Err(invalid("the message is too large"));
            }
            let message = channel.read_after(&[], len, |_| ()).await?;
            Ok((channel, binding, message))
        };
        let (channel, binding, message) = within(self.settings.times.step_max, receive).await?;
        self.respond(&channel, Requester::Stranger { address, binding }, message).await
    }
}

/// Sends a request to a gateway whose secret this one lacks. `message` is given the connection's
/// binding, which is also returned.
pub async fn knock(
    address: &str,
    message: impl FnOnce(&[u8; 32]) -> Vec<u8>,
) -> Result<([u8; 32], Bytes), String> {
    let (keys, step_max) = (Keys::new()?, super::Times::default().step_max);
    let mut stream = greet::connect(address, step_max).await.map_err(|it| it.to_string())?;
    let ask = async {
        stream.write_all(&[KNOCK]).await?;
        let (channel, binding) = within(step_max, Channel::encrypted(stream, keys.dial())).await?;
        io::Result::Ok((binding, exchange(&channel, message(&binding)).await?))
    };
    ask.await.map_err(|error| format!("does not respond as a gateway does: {error}"))
}

async fn exchange(channel: &Channel, message: Vec<u8>) -> io::Result<Bytes> {
    let exchange = async {
        channel.write(sized(message)).await?;
        Ok(read_frame(channel).await?.slice(4..))
    };
    within(RESPONSE_MAX, exchange).await
}

fn sized(message: Vec<u8>) -> Frame {
    Frame(vec![Bytes::copy_from_slice(&(message.len() as u32).to_be_bytes()), message.into()])
}
