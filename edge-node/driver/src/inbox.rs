//! The node's queue of inputs, from connections, the disk and the bridge.
//!
//! The queue is unbounded, because every input is already limited: requests count against the
//! [`super::budget::Budget`] and their connection's in-flight limit, disk results correspond to
//! operations that the node requested, and a connection closes only once.

use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use weir_core::node::Input;
use weir_net::runtime::lock;

#[derive(Debug, Default)]
pub struct Inbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    inputs: Vec<Input>,
    waker: Option<Waker>,
}

impl Inbox {
    pub fn push(&self, input: Input) {
        self.push_all([input]);
    }

    /// Adds all inputs at the cost of one wake-up.
    pub fn push_all(&self, inputs: impl IntoIterator<Item = Input>) {
        let waker = {
            let mut state = lock(&self.0);
            state.inputs.extend(inputs);
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Appends all queued inputs to `into`.
    pub fn take_more(&self, into: &mut Vec<Input>) {
        into.append(&mut lock(&self.0).inputs);
    }

    /// Moves all queued inputs into `into`, which must be empty. Pending while the queue is empty.
    pub fn poll_take(&self, cx: &mut Context<'_>, into: &mut Vec<Input>) -> Poll<()> {
        let mut state = lock(&self.0);
        if state.inputs.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        std::mem::swap(&mut state.inputs, into);
        Poll::Ready(())
    }
}
