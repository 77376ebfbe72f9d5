//! Charges fetch responses to the memory budget as they arrive.
//!
//! The size of a response is not known in advance, since its first batch may exceed the limits of
//! the request. Reserving for the worst case would let a few long polls occupy the whole budget.
//! So a fetch starts with nothing reserved, and its connection charges the response before copying
//! it. A response that does not fit is dropped, and fetched again once its size is reserved.

use std::sync::Mutex;

use weir_net::budget::{Budget, Pool, Reservation};
use weir_net::runtime::lock;

/// Responses up to this size are free, so that idle readers never wait.
const FREE_BYTES_MAX: usize = 16 << 10;

/// The use that a client's fetches make of the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Charging {
    Off,
    Waiting,
    Immediate,
}

/// The memory for the responses to one fetch, which has a request for each leader.
pub(super) struct Intake {
    budget: Budget,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Memory that is reserved already. With it, the fetch does not queue behind waiting tasks.
    prepaid: Option<Reservation>,
    offered_bytes: usize,
    has_dropped: bool,
}

impl Intake {
    pub fn new(budget: Budget, prepaid: Option<Reservation>) -> Intake {
        Intake { budget, state: Mutex::new(State { prepaid, ..State::default() }) }
    }

    /// Reserves the memory for a response, or returns `None` if it must be dropped.
    pub fn admit(&self, bytes: usize) -> Option<Reservation> {
        if bytes <= FREE_BYTES_MAX {
            return Some(Budget::unlimited().empty(Pool::Fetch));
        }
        let mut state = lock(&self.state);
        let reservation = match &mut state.prepaid {
            Some(prepaid) => {
                let grown = prepaid.try_grow(bytes.saturating_sub(prepaid.bytes()));
                grown.ok().map(|()| prepaid.split(bytes))
            }
            None => self.budget.try_reserve(Pool::Fetch, bytes).ok(),
        };
        state.offered_bytes += bytes;
        state.has_dropped |= reservation.is_none();
        reservation
    }

    /// The size of all responses, if any of them was dropped.
    pub fn needed_bytes(&self) -> Option<usize> {
        let state = lock(&self.state);
        state.has_dropped.then_some(state.offered_bytes)
    }
}
