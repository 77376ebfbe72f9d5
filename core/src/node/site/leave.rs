//! Hands leadership to other gateways before this one stops.
//!
//! | state | event | next state |
//! |---|---|---|
//! | serving | stop | leaving, or stopping if there is no other gateway |
//! | leaving | the controller allows it to stop, or the wait times out | stopping |
//! | stopping | everything is on flash | stopped |
//!
//! The gateway keeps serving while it leaves, so clients learn the new leaders from its responses.

use super::super::{Node, Phase};
use weir_protocol::types::Time;

/// The time to wait for the other gateways to take over: two controller elections.
const LEAVE_MS: u64 = 5_000;

impl Node {
    pub(in crate::node) fn on_stop(&mut self, now: Time) {
        let me = self.settings.node;
        let others = self.image.brokers().any(|other| other.node != me && other.is_active());
        if self.phase != Phase::Serving || !others {
            return self.stop(now);
        }
        if !self.site.requests.stopping {
            log::info!("stopping: handing leadership to the other gateways");
            self.site.requests.stopping = true;
            self.site.leave_by = Some(now.plus_ms(LEAVE_MS));
            self.site.requests.expedite_heartbeat();
        }
    }

    pub(super) fn leave(&mut self, now: Time) {
        let Some(leave_by) = self.site.leave_by else { return };
        let may_stop = self.site.requests.may_stop;
        if may_stop || leave_by <= now {
            if !may_stop {
                log::warn!(
                    "the other gateways have not taken over leadership yet: they will after this \
                     one has stopped"
                );
            }
            self.site.leave_by = None;
            self.stop(now);
        }
    }

    fn stop(&mut self, now: Time) {
        self.phase = Phase::Stopping;
        self.log.wind_down();
        self.log.checkpoint(now);
    }
}
