//! Prepares the site's state for a gateway that hears only its own sensors.

use super::Steps;
use super::codec::Reader;
use super::state::clock_of;

impl Steps<'_> {
    /// Keeps the sensors of other gateways from looking silent, and their windows from closing
    /// half empty. A condition that must hold for a time still does: no row has said otherwise.
    pub fn hear_only(self, gateway: u8) {
        let is_foreign = |timer: &[u8]| {
            let mut reader = Reader(self.state.get(timer).unwrap_or_default());
            reader.integer();
            self.plan.slots.iter().for_each(|_| drop(reader.value()));
            reader.0.first() != Some(&gateway)
        };
        let foreign = self.state.keys().filter(|key| key[0] == b'Z' && is_foreign(key));
        for timer in foreign.cloned().collect::<Vec<_>>() {
            self.state.remove(&timer);
            self.state.remove(&clock_of(&timer).unwrap_or_default());
        }
        self.state.park_timers();
    }
}
