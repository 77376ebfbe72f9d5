//! Lets the simulation run the MQTT thread step by step.

use super::Net;
use super::reactor::Ready;
use futures_lite::future;
use std::time::Instant;
use weir_net::runtime;

impl Net {
    /// Handles the sockets that are ready and a timer that is due, without waiting.
    pub fn poll_events(&self) {
        self.block_on(future::yield_now());
        if self.deadline().is_some_and(|at| at <= runtime::now()) {
            self.reactor.timer_at().set(None);
            self.ready(Ready::Time);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.reactor.timer_at().get()
    }
}
