//! Routes the connections between two gateways through a third while their own link is broken.
//!
//! The dialer opens a [Kafka connection](super::clients) to the relay and sends [`REQUEST`] and the
//! other gateway's id as its first frame. The relay connects to that gateway and returns the frame.
//! From then on it copies bytes, and the two ends greet each other as on any new connection, so the
//! relay can neither read nor change their messages.

use super::channel::{Channel, invalid};
use super::clients::read_frame;
use super::greet::{Failed, Greeted, within};
use super::{Link, Peers};
use async_net::TcpStream;
use bytes::Bytes;
use futures_lite::{future, io::copy};
use smol::Timer;
use std::io;
use std::time::Duration;
use weir_core::peer::handshake::Purpose;
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

/// No Kafka request starts like this, because its API key is not negative.
const REQUEST: &[u8] = b"\xff\xffrelay";

/// The time by which a direct attempt is ahead of one through a relay.
const HEAD_START: Duration = Duration::from_millis(400);

/// The direct link is used again when it has worked this often in a row, at this interval.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_secs(3);

/// The gateway that a frame asks to be connected with, if it is such a request.
pub(super) fn requested(frame: &[u8]) -> Option<NodeId> {
    Some(NodeId(i32::from_be_bytes(frame.get(4..)?.strip_prefix(REQUEST)?.try_into().ok()?)))
}

impl Peers {
    /// The gateways that this one reaches only through a relay, each with that relay.
    pub fn relayed(&self) -> Vec<(NodeId, NodeId)> {
        let links = self.links.borrow();
        links
            .iter()
            .filter_map(|(node, link)| Some((*node, link.relay(self.settings.node)?)))
            .collect()
    }

    /// Returns the result of `direct`, unless a relay connects the gateway first or instead.
    pub(super) async fn direct_or_relayed(
        &self,
        node: NodeId,
        direct: impl Future<Output = Result<Greeted, Failed>>,
    ) -> Result<(Greeted, Option<NodeId>), Failed> {
        let relayed = async || {
            let relay = self.find_relay(node)?;
            let greeted = self.greet_through(relay, node, Purpose::Peers).await.ok()?;
            Some((greeted, Some(relay)))
        };
        let direct = async { direct.await.map(|greeted| (greeted, None)) };
        let later = async {
            loop {
                Timer::after(HEAD_START).await;
                if let Some(found) = relayed().await {
                    return Ok(found);
                }
            }
        };
        match future::or(direct, later).await {
            Err(failed) => relayed().await.ok_or(failed),
            found => found,
        }
    }

    fn find_relay(&self, to: NodeId) -> Option<NodeId> {
        let links = self.links.borrow();
        let mut direct = links.iter().filter(|(_, link)| link.relay(self.settings.node).is_none());
        direct.find(|(_, link)| link.report().reaches_directly(to)).map(|(node, _)| *node)
    }

    pub(super) async fn greet_through(
        &self,
        relay: NodeId,
        to: NodeId,
        purpose: Purpose,
    ) -> Result<Greeted, Failed> {
        let channel = self.open_directly(relay).await;
        let channel = channel.ok_or_else(|| Failed::Other("its relay cannot be reached".into()))?;
        let request = [REQUEST, &to.0.to_be_bytes()].concat();
        let request = Bytes::from([&(request.len() as u32).to_be_bytes(), &request[..]].concat());
        let connect = async {
            channel.write(Frame(vec![request.clone()])).await?;
            match read_frame(&channel).await? == request {
                true => channel.into_stream(),
                false => Err(invalid("an unexpected response")),
            }
        };
        let stream = within(self.settings.times.step_max, connect).await;
        let stream = stream.map_err(|error| Failed::Other(format!("its relay failed: {error}")))?;
        self.greet_on(stream, to, 1, Some(purpose)).await
    }

    /// Connects a gateway with the one that it has requested, and copies their bytes.
    pub(super) async fn relay(
        &self,
        channel: Channel,
        request: Bytes,
        to: NodeId,
    ) -> io::Result<()> {
        let mut far = Err(invalid("it asks for a relay to an unknown gateway"));
        for address in self.addresses_of(to) {
            far = within(self.settings.times.step_max, TcpStream::connect(address)).await;
            if far.is_ok() {
                break;
            }
        }
        let far = far?;
        far.set_nodelay(true)?;
        channel.write(Frame(vec![request])).await?;
        let near = channel.into_stream()?;
        let copy = future::or(copy(near.clone(), far.clone()), copy(far, near));
        future::or(async { copy.await.map(drop) }, self.link_ended(to)).await
    }

    /// Closes a relayed link once the direct one works again. It never returns.
    pub(super) async fn await_direct(&self, link: &Link) -> String {
        let mut passed = 0;
        while link.dialed_through().is_some() && passed < PROBES {
            Timer::after(PROBE_EVERY).await;
            let works = self.open_directly(link.hello.node).await.is_some();
            passed = if works { passed + 1 } else { 0 };
        }
        if passed == PROBES {
            link.queue.close("the direct link works again");
        }
        future::pending().await
    }
}
