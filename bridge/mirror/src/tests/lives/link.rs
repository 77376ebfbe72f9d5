//! The link between a mirror and a real node at the centre.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use weir_client::{LocalNode, MemoryConnection, simulated};
use weir_net::runtime::{self, lock};
use weir_protocol::wire::producers::InitProducerIdRequest;
use weir_protocol::wire::{ApiKey, Message, decode_request_header};

/// The address that the centre's node advertises.
pub(super) const CENTRE: &str = "gateway-1:9092";

const ROUND_TRIP: Duration = Duration::from_millis(10);

/// The request after which the link fails. It takes effect, but its response is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    AtCommit,
    AfterRequests(u64),
}

#[derive(Clone)]
pub(super) struct Link(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_down: bool,
    cut: Option<Cut>,
    connections: Vec<smol::Task<Option<()>>>,
    /// The transactional ids that have reached the centre.
    identities: BTreeSet<String>,
}

impl Link {
    pub fn to(centre: Arc<dyn LocalNode>) -> Link {
        let link = Link(Arc::default());
        let shared = link.clone();
        simulated::listen(CENTRE, move || {
            let is_up = !lock(&shared.0).is_down;
            is_up.then(|| shared.relay(centre.connect()))
        });
        link
    }

    pub fn arm(&self, cut: Cut) {
        lock(&self.0).cut = Some(cut);
    }

    pub fn fail(&self) {
        let mut state = lock(&self.0);
        state.is_down = true;
        state.connections.clear();
    }

    /// Returns whether the link was down.
    pub fn mend(&self) -> bool {
        let mut state = lock(&self.0);
        state.cut = None;
        std::mem::take(&mut state.is_down)
    }

    pub fn identities(&self) -> BTreeSet<String> {
        lock(&self.0).identities.clone()
    }

    fn relay(&self, far: MemoryConnection) -> MemoryConnection {
        let (requests, received) = async_channel::unbounded();
        let (responses, replies) = async_channel::unbounded();
        let link = Arc::downgrade(&self.0);
        let relay = runtime::spawn(async move {
            loop {
                let request: Bytes = received.recv().await.ok()?;
                runtime::sleep(ROUND_TRIP / 2).await;
                let is_last = lock(&*link.upgrade()?).note(&request);
                far.requests.send(request).await.ok()?;
                let response = far.replies.recv().await.ok()?;
                if is_last {
                    Link(link.upgrade()?).fail();
                }
                runtime::sleep(ROUND_TRIP / 2).await;
                responses.try_send(response).ok()?;
            }
        });
        lock(&self.0).connections.push(relay);
        MemoryConnection { requests, replies }
    }
}

impl State {
    /// Returns whether the link fails after this request.
    fn note(&mut self, request: &Bytes) -> bool {
        let (header, mut reader) = decode_request_header(request).unwrap();
        if header.api_key == ApiKey::InitProducerId as i16 {
            let request = InitProducerIdRequest::decode(&mut reader, header.api_version).unwrap();
            self.identities.extend(request.transactional_id);
        }
        let is_due = |cut: &mut Cut| match cut {
            Cut::AtCommit => header.api_key == ApiKey::EndTxn as i16,
            Cut::AfterRequests(left) => std::mem::replace(left, left.saturating_sub(1)) == 0,
        };
        self.cut.take_if(is_due).is_some()
    }
}
