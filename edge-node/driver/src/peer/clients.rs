//! Kafka connections between gateways, over the peer port.
//!
//! A gateway's MQTT broker and mirrors read and write partitions that other gateways lead. They use
//! separate connections, encrypted and authenticated like the peer connection, and are treated as
//! internal clients: no login and no quota.
//!
//! They follow the peer connection: through its [relay](super::relay) if it has one, and they end
//! with it. So a request cannot arrive long after its sender has given it up.
//!
//! A gateway with an older release is contacted unencrypted on its Kafka listener, as it expects.
//! Its release is authenticated, so an attacker cannot force this downgrade.

use super::channel::{Channel, invalid};
use super::greet::within;
use super::{Peers, Requester, relay};
use crate::memory::Opened;
use async_channel::{Receiver, Sender};
use async_net::TcpStream;
use bytes::Bytes;
use log::debug;
use rustix::net::sockopt::set_socket_linger;
use smol::future::or;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use weir_client::LocalNode;
use weir_core::peer::TLS_VERSION;
use weir_core::peer::handshake::Purpose;
use weir_protocol::limits::FRAME_BYTES_MAX;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// The idle timeout. Weir's own clients abandon an idle connection sooner.
const SILENCE_MAX: Duration = Duration::from_secs(600);
/// The size up to which queued frames are combined into one write.
const BATCH_BYTES: usize = 256 << 10;

/// A first frame that asks for the gateway's status, which is returned as one frame of JSON. No
/// Kafka request starts like this, so release 0.4 closes the connection.
pub const STATUS_REQUEST: &[u8] = b"\xff\xffstatus";

/// Those requests, each as the channel for its response.
pub type StatusRequests = Receiver<Sender<Bytes>>;

impl Peers {
    pub fn status_requests(&self) -> StatusRequests {
        self.status_requests.1.clone()
    }

    /// Connects an internal client to another gateway, whose Kafka listener is at `kafka`. If that
    /// fails, the client sees a closed connection.
    pub async fn connect(self: Rc<Self>, to: NodeId, kafka: String, client: Opened) {
        let link_ended = self.link_ended(to);
        let Some(channel) = self.open_kafka(to, &kafka).await else { return };
        // Discard unsent data however this process ends. Otherwise the kernel would keep
        // retransmitting for minutes, and a late request would be mistaken for a new one.
        let _ = set_socket_linger(channel.socket(), Some(Duration::ZERO));
        let write = write(&channel, &client.requests, with_size);
        let read = async {
            loop {
                let reply = Frame(vec![read_frame(&channel).await?]);
                client.replies.try_send(reply).map_err(|_| ErrorKind::BrokenPipe)?;
            }
        };
        ended(to, or(link_ended, or(write, read)).await);
    }

    pub(super) async fn open_kafka(&self, to: NodeId, kafka: &str) -> Option<Channel> {
        let version = self.links.borrow().get(&to).map(|link| link.hello.version);
        if version.is_some_and(|version| version < TLS_VERSION) {
            let connected = within(self.settings.times.step_max, TcpStream::connect(kafka)).await;
            let stream = connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
            let stream = stream.inspect_err(|error| debug!("peer: Kafka at {kafka}: {error}"));
            return stream.ok().map(Channel::plain);
        }
        let relay = self.links.borrow().get(&to).and_then(|link| link.relay(self.settings.node));
        let Some(relay) = relay else { return self.open_directly(to).await };
        let greeted = self.greet_through(relay, to, Purpose::Kafka).await;
        let failed = |why: &_| debug!("peer: gateway {} through gateway {}: {why}", to.0, relay.0);
        greeted.inspect_err(failed).ok().map(|greeted| greeted.channel)
    }

    /// Opens a Kafka connection without a relay.
    pub(super) async fn open_directly(&self, to: NodeId) -> Option<Channel> {
        for address in self.addresses_of(to) {
            match self.greet(to, &address, 1, Some(Purpose::Kafka)).await {
                Ok(greeted) => return Some(greeted.channel),
                Err(failed) => {
                    self.warn_once(format!("gateway {} at {address}", to.0), failed.to_string())
                }
            }
        }
        None
    }

    /// Serves another gateway as a Kafka client until it disconnects.
    pub(super) async fn serve(&self, channel: Channel, from: NodeId) {
        let mut link_ended = pin!(self.link_ended(from));
        let first = or(within(SILENCE_MAX, read_frame(&channel)), async {
            let Err::<Infallible, _>(error) = link_ended.as_mut().await;
            Err(error)
        });
        let Ok(mut first) = first.await else { return };
        if let Some(to) = relay::requested(&first) {
            let relayed = async {
                self.relay(channel, first, to).await?;
                Err(ErrorKind::UnexpectedEof.into())
            };
            return ended(from, or(link_ended, relayed).await);
        }
        if first.get(4..) == Some(STATUS_REQUEST) {
            return ended(from, or(link_ended, self.send_status(&channel)).await);
        }
        if let Some(message) = Peers::request_in(&first) {
            let responded = self.respond(&channel, Requester::Peer(from), message).await;
            return responded.unwrap_or_else(|error| ended(from, Err(error)));
        }
        let client = self.port.connect();
        let write = write(&channel, &client.replies, |reply| reply.0);
        let read = async {
            loop {
                let request = std::mem::take(&mut first).split_off(4);
                client.requests.send(request).await.map_err(|_| ErrorKind::BrokenPipe)?;
                first = within(SILENCE_MAX, read_frame(&channel)).await?;
            }
        };
        ended(from, or(link_ended, or(write, read)).await);
    }

    async fn send_status(&self, channel: &Channel) -> io::Result<Infallible> {
        let (reply, replies) = async_channel::bounded(1);
        self.status_requests.0.try_send(reply).map_err(|_| ErrorKind::ResourceBusy)?;
        write(channel, &replies, with_size).await
    }

    /// Fails when the current or next peer connection with a gateway ends.
    pub(super) fn link_ended<T>(
        &self,
        node: NodeId,
    ) -> impl Future<Output = io::Result<T>> + use<T> {
        let mut endings = self.endings.borrow_mut();
        let ending = endings.entry(node).or_insert_with(|| async_channel::bounded(1)).1.clone();
        async move {
            let _ = ending.recv().await;
            Err(io::Error::other("the peer connection has ended"))
        }
    }
}

fn with_size(body: Bytes) -> Vec<Bytes> {
    vec![Bytes::copy_from_slice(&(body.len() as u32).to_be_bytes()), body]
}

fn ended(node: NodeId, end: io::Result<Infallible>) {
    let Err(error) = end;
    debug!("peer: a Kafka connection with gateway {} has ended: {error}", node.0);
}

/// Writes frames from `source`, combining any that are already queued.
async fn write<T>(
    channel: &Channel,
    source: &Receiver<T>,
    chunks: impl Fn(T) -> Vec<Bytes>,
) -> io::Result<Infallible> {
    while let Ok(first) = source.recv().await {
        let mut frame = Frame(chunks(first));
        while frame.len() < BATCH_BYTES
            && let Ok(next) = source.try_recv()
        {
            frame.0.extend(chunks(next));
        }
        channel.write(frame).await?;
    }
    Err(io::Error::other("it is no longer needed"))
}

/// Reads the next frame, including its size prefix.
pub(super) async fn read_frame(channel: &Channel) -> io::Result<Bytes> {
    let size = channel.read_size().await?;
    let len = u32::from_be_bytes(size) as usize;
    if len > FRAME_BYTES_MAX {
        return Err(invalid(format!("a frame of {len} bytes")));
    }
    channel.read_after(&size, len, |_| ()).await
}
