//! Decides which topics a source may subscribe to for their retained values, and how many at once.
//!
//! AWS IoT and Azure IoT Hub close the connection at a subscription that they do not allow
//! (eclipse-mosquitto/mosquitto#98), and AWS IoT also at the 51st ("Subscriptions per connection"
//! in its quotas). So a topic that no incoming filter covers is looked up only at a broker that
//! knows bridges, and look-ups give way to messages if they end connections all the same.

use crate::rules::settings::LookUps;
use crate::source::Source;
use std::rc::Rc;
use std::time::{Duration, Instant};

const BATCH: usize = 200;
/// At a broker that does not know bridges.
const CLOUD_BATCH: usize = 25;
const CLOUD_SUBSCRIPTIONS_MAX: usize = 50;

/// A connection that ends later than this after a look-up did not end because of it.
const HANG_UP_WITHIN: Duration = Duration::from_secs(10);
/// At a broker that has answered a look-up, the link may be at fault for fewer hang-ups than this.
const HANG_UPS_MAX: u32 = 3;
/// The time for which a hang-up limits the look-ups.
const LIMITED_FOR: Duration = Duration::from_secs(24 * 3_600);

pub(super) struct Policy {
    source: Rc<Source>,
    knows_bridges: bool,
    /// The batch size since a hang-up, and the time of that. 0 allows none.
    limit: Option<(usize, Instant)>,
    /// The start of the look-ups that are under way.
    asking_since: Option<Instant>,
    has_worked: bool,
    /// Since the last complete comparison.
    hang_ups: u32,
}

impl Policy {
    pub fn new(source: Rc<Source>) -> Policy {
        let (knows_bridges, limit, asking_since, has_worked, hang_ups) = Default::default();
        Policy { source, knows_bridges, limit, asking_since, has_worked, hang_ups }
    }

    pub fn on_accepted(&mut self, knows_bridges: bool) {
        self.knows_bridges = knows_bridges;
    }

    /// Whether look-ups have given way.
    pub fn is_stopped(&self) -> bool {
        matches!(self.limit, Some((0, _)))
    }

    /// Whether any topic may be looked up, including one that the source only sends.
    pub fn allows_all(&self) -> bool {
        let setting = self.source.settings.look_ups;
        (setting == LookUps::All || setting == LookUps::Safe && self.knows_bridges)
            && !self.is_stopped()
    }

    pub fn allows(&self, topic: &str) -> bool {
        let Source { incoming, settings, .. } = &*self.source;
        let allows_covered = settings.look_ups != LookUps::None && !self.is_stopped();
        self.allows_all()
            || incoming.filters().contains_key(topic)
            || allows_covered && incoming.qos_of(topic).is_some()
    }

    /// The number of topics to compare together.
    pub fn batch(&mut self, now: Instant) -> usize {
        self.limit.take_if(|(_, since)| *since + LIMITED_FOR <= now);
        let free = CLOUD_SUBSCRIPTIONS_MAX.saturating_sub(self.source.incoming.filters().len());
        match self.limit {
            Some((batch @ 1.., _)) => batch,
            _ if self.knows_bridges => BATCH,
            _ => free.clamp(1, CLOUD_BATCH),
        }
    }

    pub fn on_asking(&mut self, now: Instant) {
        self.asking_since = Some(now);
    }

    pub fn on_answered(&mut self) {
        self.has_worked |= self.asking_since.take().is_some();
    }

    pub fn on_compared(&mut self) {
        self.hang_ups = 0;
    }

    /// `answers` is the number of look-ups that were answered, unless all requests were.
    pub fn on_ended(&mut self, answers: Option<usize>, now: Instant) {
        let since = self.asking_since.take().filter(|since| now < *since + HANG_UP_WITHIN);
        let Some(answers) = since.and(answers) else { return };
        self.hang_ups += 1;
        self.has_worked |= answers > 0;
        // A single hang-up may be the link's at any broker.
        let is_refusing = self.limit.is_some() && !self.has_worked && !self.knows_bridges;
        if self.hang_ups >= HANG_UPS_MAX || is_refusing {
            return self.stop(now);
        }
        // Answers may have been lost with the connection, so none says nothing about the limit.
        let fitting = if answers > 0 { answers } else { usize::MAX };
        self.limit = Some(((self.batch(now).min(fitting) / 2).max(1), now));
    }

    pub fn stop(&mut self, now: Instant) {
        let Source { incoming, settings, .. } = &*self.source;
        if self.allows_all() || settings.look_ups != LookUps::None && !incoming.is_empty() {
            (self.limit, self.hang_ups) = (Some((0, now)), 0);
        }
    }
}

#[allow(clippy::unwrap_used)]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::settings;

    fn policy(look_ups: LookUps, knows_bridges: bool) -> Policy {
        let (name, url) = ("hq".into(), "mqtt://localhost".into());
        let topics = ["tele/# out", "cmd/# in", "mode in"].map(String::from).into();
        let settings = settings::Source { name, url, topics, look_ups, ..Default::default() };
        let mut policy = Policy::new(Rc::new(Source::new(&settings).unwrap()));
        policy.on_accepted(knows_bridges);
        policy
    }

    fn allowed(policy: &Policy) -> [bool; 3] {
        ["tele/a", "cmd/a", "mode"].map(|topic| policy.allows(topic))
    }

    #[test]
    fn a_topic_that_is_only_sent_is_looked_up_only_where_that_is_safe() {
        assert_eq!(allowed(&policy(LookUps::Safe, true)), [true; 3]);
        assert_eq!(allowed(&policy(LookUps::All, false)), [true; 3]);
        assert_eq!(allowed(&policy(LookUps::Safe, false)), [false, true, true]);
        assert_eq!(allowed(&policy(LookUps::None, true)), [false, false, true]);
    }

    #[test]
    fn a_broker_that_has_answered_no_look_up_may_hang_up_once() {
        let (mut policy, now) = (policy(LookUps::Safe, false), Instant::now());
        for is_stopped in [false, true] {
            policy.on_asking(now);
            policy.on_ended(Some(0), now);
            assert_eq!(policy.is_stopped(), is_stopped);
            policy.on_compared();
        }
    }

    #[test]
    fn hang_ups_shrink_the_batch_and_then_stop_the_look_ups_for_a_day() {
        let (mut policy, now) = (policy(LookUps::Safe, false), Instant::now());
        let batches = [None, Some(9), Some(0), Some(0)].map(|answers| {
            policy.on_asking(now);
            policy.on_ended(answers, now);
            (policy.batch(now), policy.is_stopped())
        });
        assert_eq!(batches, [(25, false), (4, false), (2, false), (25, true)]);
        assert_eq!(allowed(&policy), [false, false, true]);
        policy.batch(now + LIMITED_FOR);
        assert_eq!(allowed(&policy), [false, true, true]);
    }
}
