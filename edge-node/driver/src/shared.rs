//! State shared between client connections and the node's loop: the routing of responses, and the
//! limits on received requests and unread responses.

use super::budget::Budget;
use super::inbox::Inbox;
use super::memory::Memory;
use super::socket::Socket;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use weir_core::node::Input;
use weir_machine::memory::trim_heap;
use weir_net::auth::Authority;
use weir_protocol::limits::MESSAGE_BYTES_MAX;
use weir_protocol::types::ConnId;
use weir_protocol::wire::Frame;

/// The limit on unread responses across all connections: three full fetch responses, and at most a
/// 32nd of the memory.
const REPLY_BYTES_MAX: usize = 24 << 20;
const REPLY_BYTES_MIN: usize = 8 << 20;
/// Memory is returned to the system once requests and responses are this far below their peak.
const GIVE_BACK_BYTES: usize = 4 << 20;
/// The granularity with which the free capacity for responses is reported to the node.
const CAPACITY_STEP: usize = 1 << 20;
/// The size of the read buffer that all connections share. Larger reads save little more.
const SCRATCH_BYTES: usize = 64 << 10;

/// State that the connections and the node's loop share, all on one thread.
pub struct Shared {
    pub(super) inbox: Arc<Inbox>,
    pub(super) budget: Rc<Budget>,
    pub(super) authority: Arc<Authority>,
    pub(super) routes: RefCell<HashMap<ConnId, Route>>,
    pub(super) scratch: RefCell<Box<[u8]>>,
    /// The number of open client sockets.
    pub(super) sockets: Cell<usize>,
    pub(super) unsent_bytes: Cell<usize>,
    unsent_bytes_max: usize,
    /// The response capacity last reported to the node, and the response bytes queued since.
    capacity_reported: Cell<usize>,
    replied_bytes: Cell<usize>,
    /// The peak size of requests and responses since memory was last returned to the system.
    held_bytes_peak: Cell<usize>,
    /// Seconds since startup, as a coarse clock.
    pub(super) seconds: Cell<u32>,
    conn_last: Cell<u64>,
    pub(super) serving: Cell<bool>,
    /// The response to an HTTP `OPTIONS` request.
    pub(super) options_response: RefCell<bytes::Bytes>,
}

/// The destination of a connection's responses.
pub(super) enum Route {
    Socket(Rc<Socket>),
    Memory(Rc<Memory>),
}

impl Shared {
    /// `memory` is the number of bytes available to the gateway.
    pub(super) fn new(
        inbox: Arc<Inbox>,
        budget: Rc<Budget>,
        authority: Arc<Authority>,
        memory: usize,
    ) -> Shared {
        Shared {
            inbox,
            budget,
            authority,
            routes: RefCell::default(),
            options_response: RefCell::default(),
            scratch: RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice()),
            sockets: Cell::new(0),
            unsent_bytes: Cell::new(0),
            unsent_bytes_max: REPLY_BYTES_MAX.min(memory / 32).max(REPLY_BYTES_MIN),
            capacity_reported: Cell::new(0),
            replied_bytes: Cell::new(0),
            held_bytes_peak: Cell::new(0),
            seconds: Cell::new(0),
            conn_last: Cell::new(0),
            serving: Cell::new(false),
        }
    }

    /// Returns the free capacity for responses, rounded down to [`CAPACITY_STEP`].
    pub(super) fn reply_capacity(&self) -> usize {
        self.unsent_bytes_max.saturating_sub(self.unsent_bytes.get()) / CAPACITY_STEP
            * CAPACITY_STEP
    }

    /// Whether clients wait because others hold the memory for requests or responses.
    pub(super) fn is_short_of_memory(&self) -> bool {
        // The node responds only while there is capacity for the largest batch.
        let least = (self.unsent_bytes_max / 4).max(MESSAGE_BYTES_MAX as usize + CAPACITY_STEP);
        if self.reply_capacity() < least {
            weir_protocol::limit_reached!(
                "unread responses to Kafka clients are near their limit of {} MiB of memory: \
                 fetches are delayed, and clients that have stopped reading are disconnected",
                self.unsent_bytes_max >> 20
            );
        }
        self.reply_capacity() < least || self.budget.is_contended()
    }

    /// Returns the free capacity if the node's estimate may be stale. The node assumes that every
    /// response since the last report is still unread.
    pub(super) fn capacity_update(&self) -> Option<usize> {
        let room = self.reply_capacity();
        if room == self.capacity_reported.get() && self.replied_bytes.get() < CAPACITY_STEP {
            return None;
        }
        self.capacity_reported.set(room);
        self.replied_bytes.set(0);
        Some(room)
    }

    pub(super) fn replied(&self, bytes: usize) {
        self.unsent_bytes.set(self.unsent_bytes.get() + bytes);
        self.replied_bytes.set(self.replied_bytes.get() + bytes);
    }

    /// Releases bytes that were sent, or whose client has disconnected. Fetches may be waiting for
    /// them.
    pub(super) fn sent(&self, bytes: usize) {
        self.unsent_bytes.set(self.unsent_bytes.get() - bytes);
        if self.reply_capacity() > self.capacity_reported.get()
            || self.replied_bytes.get() >= CAPACITY_STEP
        {
            self.inbox.push(Input::Tick);
        }
    }

    /// Returns freed memory to the system after a peak of requests or responses, or when due.
    pub(super) fn release_memory(&self, is_due: bool) {
        let held = self.unsent_bytes.get() + self.budget.used();
        let most = self.held_bytes_peak.get().max(held);
        let done = most - held >= GIVE_BACK_BYTES || is_due;
        if done {
            trim_heap();
        }
        self.held_bytes_peak.set(if done { held } else { most });
    }

    pub(super) fn next_conn(&self) -> ConnId {
        self.conn_last.set(self.conn_last.get() + 1);
        ConnId(self.conn_last.get())
    }

    /// Completes a connection's oldest request. Returns whether the client still needed to log in.
    pub(super) fn complete_request(&self, conn: ConnId, reply: Option<Frame>) -> bool {
        let (bytes, awaits_login) = match self.routes.borrow().get(&conn) {
            Some(Route::Socket(socket)) => {
                (socket.complete_request(reply, self), socket.awaits_login())
            }
            Some(Route::Memory(memory)) => (memory.complete_request(reply), false),
            // The connection has closed, which released its bytes.
            None => return false,
        };
        self.budget.release(bytes);
        awaits_login
    }

    /// Pauses or resumes reading for a quota. In-memory connections have no quotas.
    pub(super) fn mute(&self, conn: ConnId, muted: bool) {
        if let Some(Route::Socket(socket)) = self.routes.borrow().get(&conn) {
            socket.mute(muted, self.seconds.get());
        }
    }

    pub(super) fn logged_in(&self, conn: ConnId) {
        if let Some(Route::Socket(socket)) = self.routes.borrow().get(&conn) {
            socket.logged_in();
        }
    }

    pub(super) fn close(&self, conn: ConnId) {
        match self.routes.borrow().get(&conn) {
            Some(Route::Socket(socket)) => socket.close(),
            Some(Route::Memory(memory)) => memory.close(),
            None => {}
        }
    }
}
