//! The contents of a ping: a gateway's clock and its connections. Earlier releases send empty pings,
//! and ignore these.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the format, 1 |
//! | 8 | its wall clock, in milliseconds since 1970 |
//! | 8 for each connected gateway | that gateway's id, and that of its relay or else -1 |
//!
//! The site's clock is the median of the connected gateways' clocks. Of two in the middle it is the
//! later one, because a board without a time server is behind.

use super::Peers;
use std::time::{Duration, Instant};
use weir_net::runtime::{lock, wall_ms};
use weir_protocol::types::NodeId;

const FORMAT: u8 = 1;

/// A ping that is later than this was not delayed: its sender's clock has been set back.
const DELAY_MAX_MS: i64 = 2_000;

/// Time after which a delayed ping replaces a prompt one anyway, since clocks drift.
const READING_AGE_MAX: Duration = Duration::from_secs(60);

/// A gateway whose clock is this close to the site's uses its own.
const AGREES_WITHIN_MS: u64 = 20;

/// What a peer has reported last.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// A reading of its clock, from the ping that was delayed least.
    clock: Option<(Instant, i64)>,
    /// Its connections, each with its relay if it is not direct.
    links: Vec<(NodeId, Option<NodeId>)>,
}

impl Report {
    pub fn update(&mut self, ping: &[u8], now: Instant) {
        let ping = ping.strip_prefix(&[FORMAT]).and_then(|rest| rest.split_first_chunk());
        let Some((clock_ms, links)) = ping else { return };
        let clock_ms = i64::from_be_bytes(*clock_ms);
        let delay_ms = self.clock_ms(now).map_or(0, |known| known.saturating_sub(clock_ms));
        let is_recent = self.clock.is_some_and(|(at, _)| now < at + READING_AGE_MAX);
        if !is_recent || !(1..DELAY_MAX_MS).contains(&delay_ms) {
            self.clock = Some((now, clock_ms));
        }
        let ids: Vec<_> = links.as_chunks().0.iter().map(|id| i32::from_be_bytes(*id)).collect();
        let link =
            |[node, relay]: &[i32; 2]| (NodeId(*node), (*relay >= 0).then_some(NodeId(*relay)));
        self.links = ids.as_chunks().0.iter().map(link).collect();
    }

    fn clock_ms(&self, now: Instant) -> Option<i64> {
        self.clock.map(|(at, ms)| ms.saturating_add(now.duration_since(at).as_millis() as i64))
    }

    pub fn reaches_directly(&self, node: NodeId) -> bool {
        self.links.contains(&(node, None))
    }

    /// The gateway through which the peer has dialed another.
    pub fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.links.iter().find(|(other, _)| *other == node)?.1
    }
}

impl Peers {
    /// Returns the contents of this gateway's next ping.
    pub(super) fn report(&self) -> Vec<u8> {
        let mut ping = [&[FORMAT][..], &wall_ms().to_be_bytes()].concat();
        for (node, link) in self.links.borrow().iter() {
            ping.extend(node.0.to_be_bytes());
            ping.extend(link.relay(self.settings.node).map_or(-1, |relay| relay.0).to_be_bytes());
        }
        ping
    }

    /// The clock of each connected gateway minus this one's, in milliseconds.
    pub fn clock_offsets(&self) -> Vec<(NodeId, i64)> {
        let (now, own_ms, links) = (Instant::now(), wall_ms(), self.links.borrow());
        let clocks =
            links.iter().filter_map(|(node, link)| Some((*node, link.report().clock_ms(now)?)));
        clocks.map(|(node, clock_ms)| (node, clock_ms.saturating_sub(own_ms))).collect()
    }

    /// Tells the bridge the site's time.
    pub(super) fn publish_time(&self) {
        let offsets = self.clock_offsets().into_iter().map(|(_, offset_ms)| offset_ms);
        let (median_ms, spread_ms) = median_and_spread(offsets.chain([0]).collect());
        let mut view = lock(&self.port.site);
        view.clock_spread_ms = spread_ms;
        view.time = (median_ms.unsigned_abs() > AGREES_WITHIN_MS)
            .then(|| (Instant::now(), wall_ms().saturating_add(median_ms)));
    }
}

fn median_and_spread(mut offsets: Vec<i64>) -> (i64, i64) {
    offsets.sort_unstable();
    (offsets[offsets.len() / 2], offsets[offsets.len() - 1].saturating_sub(offsets[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_ping_does_not_move_a_clock_but_a_step_does() {
        let (start, mut report) = (Instant::now(), Report::default());
        let mut clock_after = |seconds, clock_ms: i64| {
            let now = start + Duration::from_secs(seconds);
            report.update(&[&[FORMAT][..], &clock_ms.to_be_bytes()].concat(), now);
            report.clock_ms(now)
        };
        assert_eq!(clock_after(0, 50_000), Some(50_000));
        assert_eq!(clock_after(1, 50_700), Some(51_000));
        assert_eq!(clock_after(2, 9_000), Some(9_000));
        assert_eq!(clock_after(3, 70_000), Some(70_000));
    }

    #[test]
    fn one_wrong_clock_does_not_set_the_sites() {
        assert_eq!(median_and_spread(vec![0, -10_800_000, 3]), (0, 10_800_003));
        assert_eq!(median_and_spread(vec![0, 10_800_000]), (10_800_000, 10_800_000));
    }
}
