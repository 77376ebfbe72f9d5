//! In-memory connections for the bridge: Kafka frames over channels, without sockets or copies.
//!
//! Connections to the site's other gateways are passed to [`Peers`], which owns the sockets.

use super::holds::Mailbox;
use super::peer::Peers;
use super::{Route, Shared};
use async_channel::{Receiver, Sender};
use bytes::Bytes;
use smol::LocalExecutor;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use weir_client::{
    FollowerKind, LocalNode, MemoryConnection, Outlooks, Roster, SiteView, TrueTime,
};
use weir_core::node::Input;
use weir_net::SafeMode;
use weir_net::budget::Budget;
use weir_net::runtime::{lock, spawn_local};
use weir_protocol::holds::Holds;
use weir_protocol::limits::REQUESTS_IN_FLIGHT_MAX;
use weir_protocol::types::{ConnId, NodeId};
use weir_protocol::wire::Frame;

/// Opens connections from any thread.
#[derive(Clone, Debug)]
pub struct Port {
    node: NodeId,
    is_standalone: bool,
    opened: Sender<(Opened, To)>,
    pub(super) holds: Mailbox,
    pub(super) read_only: Arc<AtomicBool>,
    pub(super) site: Arc<Mutex<SiteView>>,
    pub(super) time: TrueTime,
    pub(super) roster: Roster,
    budget: Budget,
    safe_mode: SafeMode,
}

/// The server side of a new connection.
#[derive(Debug)]
pub struct Opened {
    pub requests: Receiver<Bytes>,
    pub replies: Sender<Frame>,
}

/// The destination of a connection.
#[derive(Debug)]
pub enum To {
    Node,
    /// Another gateway, and the address of its Kafka listener.
    Peer(NodeId, String),
}

impl Port {
    pub fn new(node: NodeId, is_standalone: bool) -> (Port, Receiver<(Opened, To)>) {
        let (opened, opens) = async_channel::unbounded();
        let (holds, read_only, site, time, roster, budget, safe_mode) = Default::default();
        let port = Port {
            node,
            is_standalone,
            opened,
            holds,
            read_only,
            site,
            time,
            roster,
            budget,
            safe_mode,
        };
        (port, opens)
    }

    /// Returns a port that hands out the process's memory budget and its safe mode.
    pub fn for_bridge(&self, budget: Budget, safe_mode: SafeMode) -> Port {
        self.roster.follow(safe_mode.clone());
        Port { budget, safe_mode, ..self.clone() }
    }

    fn open(&self, to: To) -> MemoryConnection {
        let (requests, requests_in) = async_channel::bounded(REQUESTS_IN_FLIGHT_MAX);
        // Replies are bounded by the requests in flight.
        let (replies_out, replies) = async_channel::unbounded();
        // If the node has stopped, the other ends are dropped here, and the client sees a closed
        // connection.
        let opened = Opened { requests: requests_in, replies: replies_out };
        let _ = self.opened.try_send((opened, to));
        MemoryConnection { requests, replies }
    }
}

impl LocalNode for Port {
    fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    fn connect(&self) -> MemoryConnection {
        self.open(To::Node)
    }

    fn connect_to(&self, node: NodeId, kafka: String) -> MemoryConnection {
        self.open(To::Peer(node, kafka))
    }

    fn node(&self) -> NodeId {
        self.node
    }

    fn hold(&self, kind: FollowerKind, holds: Holds) -> Option<Outlooks> {
        self.holds.exchange(kind, holds)
    }

    fn is_read_only(&self) -> bool {
        self.read_only.load(Ordering::Relaxed)
    }

    fn site(&self) -> SiteView {
        *lock(&self.site)
    }

    fn budget(&self) -> Budget {
        self.budget.clone()
    }

    fn safe_mode(&self) -> SafeMode {
        self.safe_mode.clone()
    }

    fn roster(&self) -> Roster {
        self.roster.clone()
    }

    fn true_time(&self) -> TrueTime {
        self.time.clone()
    }
}

pub struct Memory {
    replies: Sender<Frame>,
    in_flight: RefCell<VecDeque<u32>>,
    waker: RefCell<Option<Waker>>,
}

impl Memory {
    pub fn complete_request(&self, reply: Option<Frame>) -> usize {
        if let Some(frame) = reply {
            // The bridge may have closed the connection, in which case `Input::Closed` follows.
            let _ = self.replies.try_send(frame);
        }
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
        let bytes = self.in_flight.borrow_mut().pop_front();
        bytes.expect("the node answers a request once") as usize
    }

    pub fn close(&self) {
        self.replies.close();
    }

    async fn run(self: Rc<Self>, id: ConnId, requests: Receiver<Bytes>, shared: Rc<Shared>) {
        while let Ok(frame) = requests.recv().await {
            shared.budget.take(frame.len());
            self.in_flight.borrow_mut().push_back(frame.len() as u32);
            shared.inbox.push(Input::Request { conn: id, frame });
            poll_fn(|cx| {
                if self.in_flight.borrow().len() < REQUESTS_IN_FLIGHT_MAX {
                    return Poll::Ready(());
                }
                self.waker.replace(Some(cx.waker().clone()));
                Poll::Pending
            })
            .await;
            if self.replies.is_closed() {
                break;
            }
        }
        let held: u32 = self.in_flight.take().iter().sum();
        shared.budget.release(held as usize);
        shared.routes.borrow_mut().remove(&id);
        shared.inbox.push(Input::Closed { conn: id });
    }
}

/// Serves connections as they are opened.
pub async fn serve(
    opens: Receiver<(Opened, To)>,
    peers: Option<Rc<Peers>>,
    executor: Rc<LocalExecutor<'static>>,
    shared: Rc<Shared>,
) {
    while let Ok((opened, to)) = opens.recv().await {
        if let To::Peer(node, kafka) = to {
            // A standalone gateway has no peers, so no client requests one.
            if let Some(peers) = peers.clone() {
                spawn_local(&executor, peers.connect(node, kafka, opened)).detach();
            }
            continue;
        }
        let Opened { requests, replies } = opened;
        let id = shared.next_conn();
        let memory =
            Rc::new(Memory { replies, in_flight: RefCell::default(), waker: RefCell::default() });
        shared.routes.borrow_mut().insert(id, Route::Memory(memory.clone()));
        spawn_local(&executor, memory.run(id, requests, shared.clone())).detach();
    }
}
