//! Copies state out of the delivery log before a full disk can delete it.
//!
//! A restart rebuilds three things from the log: small queues, unreleased QoS 2 publishes, and the
//! positions of downlinks. A full disk spares only the newest part of the log
//! ([`kept_tail_bytes`]), and a burst can write that much in milliseconds.
//! So rounds are driven by the growth of the log, never by a timer. A round runs as soon as the
//! entry that makes it due is queued, and its records are sent along with that entry.
//!
//! Most messages are acknowledged promptly, so a round saves only the state that the previous round
//! has already seen. After a large entry it saves everything. Either way, the log grows by less
//! than three steps before state that is durable in it is saved.

use super::Hub;
use weir_protocol::limits::kept_tail_bytes;

/// A round visits every session, so the steps grow with their number.
const STEP_BYTES_PER_SESSION: u64 = 64;
const STEP_BYTES_MIN: u64 = 128 << 10;

/// Three steps must fit into half of the kept part, because parking may wait for the other half.
const STEPS_KEPT_MIN: u64 = 8;

impl Hub {
    /// Runs a round if the log has grown by a step.
    pub(super) fn run_safekeeping(&mut self) {
        let step = self.sessions.persistent_count() as u64 * STEP_BYTES_PER_SESSION;
        let step_max = kept_tail_bytes(self.settings.flash_bytes) / STEPS_KEPT_MIN;
        let step = step.max(STEP_BYTES_MIN).min(step_max);
        let grown = self.rounds.begin_safekeeping(self.delivery.appended_bytes(), step);
        let Some(grown) = grown else { return };
        let saves_all = grown >= 2 * step;
        self.delivery.park(saves_all);
        // A session is written once for each of its unreleased QoS 2 publishes.
        for key in self.sessions.with_open_publishes() {
            let Some(session) = self.sessions.get_mut(key) else { continue };
            let mut is_due = false;
            for exchange in session.open.values_mut().filter(|it| it.pending == 0 && it.rounds < 2)
            {
                exchange.rounds = if saves_all { 2 } else { exchange.rounds + 1 };
                is_due |= exchange.rounds == 2;
            }
            self.sessions.mark_outdated(is_due.then_some(key));
        }
    }
}
