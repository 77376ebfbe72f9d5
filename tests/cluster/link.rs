//! In-memory Kafka connections to the nodes, and the ways in which a test can delay them.

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_client::without_size;
use weir_client::{LocalNode, MemoryConnection, SiteView};
use weir_net::runtime;
use weir_protocol::limits::REQUESTS_IN_FLIGHT_MAX;
use weir_protocol::types::{ConnId, NodeId};
use weir_protocol::wire::fetch::FetchRequest;
use weir_protocol::wire::{ApiKey, Frame, Message, decode_request_header, encode_request};

/// Delays between a gateway's MQTT broker and the nodes. Nothing is lost or made up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// Produce requests do not reach the nodes.
    pub produce_requests: bool,
    /// Records are appended and can be read, but the Produce responses wait.
    pub produce_responses: bool,
    pub fetch_responses: bool,
    /// Fetches return one batch at a time.
    pub small_fetches: bool,
    /// The time that a response from another gateway takes.
    pub round_trip: Duration,
}

/// Opens connections for one client.
pub(super) struct Port {
    /// The gateway whose MQTT broker is the client; `None` for the test itself.
    pub owner: Option<usize>,
    pub node: NodeId,
    pub is_standalone: bool,
    pub opened: Sender<Link>,
    pub is_fenced: Arc<AtomicBool>,
    pub site: Arc<Mutex<SiteView>>,
}

impl LocalNode for Port {
    fn connect(&self) -> MemoryConnection {
        self.connect_to(self.node, String::new())
    }

    fn connect_to(&self, node: NodeId, _: String) -> MemoryConnection {
        let (requests, requests_in) = async_channel::bounded(REQUESTS_IN_FLIGHT_MAX);
        let (replies_out, replies) = async_channel::unbounded();
        let _ = self.opened.try_send(Link {
            owner: self.owner,
            to: (node.0 - 1) as usize,
            conn: ConnId(0),
            requests: requests_in,
            replies: replies_out,
            delayed: None,
            in_flight: VecDeque::new(),
            responses: VecDeque::new(),
        });
        MemoryConnection { requests, replies }
    }

    fn is_read_only(&self) -> bool {
        self.is_fenced.load(Relaxed)
    }

    fn site(&self) -> SiteView {
        *self.site.lock().unwrap()
    }

    fn node(&self) -> NodeId {
        self.node
    }

    fn is_standalone(&self) -> bool {
        self.is_standalone
    }
}

/// The node's end of a connection.
pub(super) struct Link {
    pub owner: Option<usize>,
    pub to: usize,
    pub conn: ConnId,
    requests: Receiver<Bytes>,
    replies: Sender<Frame>,
    delayed: Option<Bytes>,
    /// The APIs of the requests whose responses the client has not received.
    in_flight: VecDeque<i16>,
    /// Each with the time at which the node has sent it.
    responses: VecDeque<(Frame, Instant)>,
}

impl Link {
    pub fn next_request(&mut self, delays: Delays) -> Option<Bytes> {
        if self.in_flight.len() >= REQUESTS_IN_FLIGHT_MAX {
            return None;
        }
        let request = self.delayed.take().or_else(|| self.requests.try_recv().ok())?;
        let api = i16::from_be_bytes([request[0], request[1]]);
        if api == ApiKey::Produce as i16 && delays.produce_requests {
            self.delayed = Some(request);
            return None;
        }
        self.in_flight.push_back(api);
        let is_small = api == ApiKey::Fetch as i16 && delays.small_fetches;
        Some(if is_small { smallest(&request) } else { request })
    }

    pub fn respond(&mut self, frame: Frame) {
        self.responses.push_back((frame, runtime::now()));
    }

    /// The time at which the next response arrives, while it is on its way.
    pub fn arrival(&self, delays: Delays) -> Option<Instant> {
        let (_, sent_at) = self.responses.front().filter(|_| self.owner != Some(self.to))?;
        Some(*sent_at + delays.round_trip).filter(|at| *at > runtime::now())
    }

    pub fn has_response(&self, delays: Delays) -> bool {
        let is_delayed = |api: i16| {
            api == ApiKey::Produce as i16 && delays.produce_responses
                || api == ApiKey::Fetch as i16 && delays.fetch_responses
        };
        !self.responses.is_empty()
            && !is_delayed(self.in_flight[0])
            && self.arrival(delays).is_none()
    }

    pub fn deliver_response(&mut self) {
        self.in_flight.pop_front();
        let _ = self.replies.try_send(self.responses.pop_front().unwrap().0);
    }

    /// Whether the client waits to join a group, which a coordinator delays on purpose.
    pub fn is_joining(&self) -> bool {
        self.in_flight.contains(&(ApiKey::JoinGroup as i16))
    }

    pub fn is_closed(&self) -> bool {
        self.replies.is_closed()
    }
}

/// Lowers the limits of a Fetch request, so that the node returns only the first batch (KIP-74).
fn smallest(request: &Bytes) -> Bytes {
    let (header, mut reader) = decode_request_header(request).unwrap();
    let mut fetch = FetchRequest::decode(&mut reader, header.api_version).unwrap();
    fetch.max_bytes = 1;
    let client_id = header.client_id.as_deref();
    without_size(encode_request(&fetch, header.api_version, header.correlation_id, client_id))
}
