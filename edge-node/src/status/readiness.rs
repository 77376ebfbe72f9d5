//! Decides whether the gateway can take readings.
//!
//! A gateway that is cut off from its site can if it acknowledges them from its own card.
//!
//! An MQTT broker that hangs keeps its last figures, so it is probed.

use super::Status;
use std::time::{Duration, Instant};
use weir_core::node::Phase;
use weir_log::Pressure;

/// An obstacle that may pass by itself counts after this long. An election takes less, and so does
/// making space in a log that wraps around.
const OBSTACLE_AFTER: Duration = Duration::from_secs(5);
/// A card has stalled if a commit takes this long. A healthy one pauses for a few seconds.
const COMMIT_MS_MAX: u64 = 20_000;
/// The MQTT broker's thread is woken at most this often.
const PROBE_EVERY: Duration = Duration::from_secs(18);
/// Health checks share a verdict for this long.
const FRESH_FOR: Duration = Duration::from_secs(1);

const NO_CONTROLLER: &str = "the site's controller is unreachable";

/// `Err` holds the reason why the gateway takes no readings.
pub type Verdict = Result<(), &'static str>;

#[derive(Default)]
pub struct Readiness {
    obstacle_since: Option<Instant>,
    probed_at: Option<Instant>,
    /// The times of the first and the latest of the probes that have failed in a row.
    mqtt_silent: Option<(Instant, Instant)>,
    verdict: Option<(Verdict, Instant)>,
    is_in_site: bool,
}

impl Readiness {
    /// Whether the MQTT broker is to be probed now.
    pub fn take_probe(&mut self, now: Instant) -> bool {
        // A broker that is still starting does not respond, and the probe would only cause a delay.
        let is_due =
            self.verdict.is_some() && self.probed_at.is_none_or(|at| now - at >= PROBE_EVERY);
        if is_due {
            self.probed_at = Some(now);
        }
        is_due
    }

    pub fn on_probed(&mut self, responds: bool, now: Instant) {
        let since = self.mqtt_silent.map_or(now, |(since, _)| since);
        self.mqtt_silent = (!responds).then_some((since, now));
    }

    /// Sets `serving` and `mqtt_silent_seconds` in a status that was just collected.
    pub fn observe(&mut self, status: &mut Status, now: Instant) {
        if !status.accepts_clients && !status.started_alone {
            *self = Readiness::default();
            status.serving = false;
            return;
        }
        let silence = self.mqtt_silent.map(|(since, latest)| (latest - since).as_secs());
        // One probe may fail on a busy machine.
        status.mqtt_silent_seconds = silence.filter(|seconds| *seconds > 0);
        let is_shut_out = status.site_gateways == 1 && !status.refusals.is_empty();
        self.is_in_site = status.accepts_clients
            && status.node.controller_reachable
            && status.cut().is_none()
            && !is_shut_out;
        let verdict = self.judge(status, now);
        (status.serving, self.verdict) = (verdict.is_ok(), Some((verdict, now)));
    }

    /// The latest verdict; `None` if the gateway did not accept clients then.
    pub fn verdict(&self) -> Option<Verdict> {
        self.verdict.map(|(verdict, _)| verdict)
    }

    pub fn is_in_site(&self) -> bool {
        self.is_in_site
    }

    pub fn is_fresh(&self, now: Instant) -> bool {
        self.verdict.is_some_and(|(_, at)| now - at < FRESH_FOR)
    }

    fn judge(&mut self, status: &Status, now: Instant) -> Verdict {
        let (node, cut) = (&status.node, status.cut());
        let lacks_site = !node.controller_reachable && cut.is_none();
        let obstacle = [
            (node.log.pressure == Pressure::Refusing, "the log is full"),
            (lacks_site, NO_CONTROLLER),
        ];
        let obstacle = obstacle.into_iter().find_map(|(holds, reason)| holds.then_some(reason));
        self.obstacle_since = obstacle.and(self.obstacle_since.or(Some(now)));
        let has_lasted = self.obstacle_since.is_some_and(|since| now - since >= OBSTACLE_AFTER);
        if node.log.disk_full {
            Err("the disk is full")
        } else if node.phase == Phase::Fenced || node.log.read_only {
            Err("the card accepts no writes")
        } else if node.commit_ms.is_some_and(|ms| ms >= COMMIT_MS_MAX) {
            Err("the card does not respond")
        } else if status.mqtt_silent_seconds.is_some() {
            Err("the MQTT broker does not respond")
        } else if let Some(cut) = cut.filter(|cut| !cut.acknowledges) {
            Err(if cut.merging { "the records of a cut are being merged" } else { NO_CONTROLLER })
        } else if lacks_site && status.started_alone {
            Err(NO_CONTROLLER)
        } else {
            obstacle.filter(|_| has_lasted).map_or(Ok(()), Err)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_mqtt::CutStatus;

    /// Observes a gateway every ten seconds for a minute, and returns when it was serving.
    fn serving(change: impl Fn(&mut Status, u64), responds: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut readiness, start) = (Readiness::default(), Instant::now());
        let is_serving = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let mut status = Status { accepts_clients: true, ..Status::default() };
            (status.node.phase, status.node.controller_reachable) = (Phase::Serving, true);
            change(&mut status, *second);
            if readiness.take_probe(now) {
                readiness.on_probed(responds(*second), now);
            }
            readiness.observe(&mut status, now);
            assert_eq!(readiness.verdict() == Some(Ok(())), status.serving);
            status.serving
        };
        (0..60).step_by(10).filter(is_serving).collect()
    }

    #[test]
    fn storage_that_fails_counts_immediately_and_a_passing_obstacle_does_not() {
        assert_eq!(serving(|status, _| status.node.phase = Phase::Fenced, |_| true), [0; 0]);
        assert_eq!(serving(|status, _| status.node.log.disk_full = true, |_| true), [0; 0]);
        assert_eq!(
            serving(|status, at| status.node.commit_ms = Some(at * 1_000), |_| true),
            [0, 10]
        );
        let obstacles: [fn(&mut Status); 2] = [
            |status| status.node.log.pressure = Pressure::Refusing,
            |status| status.node.controller_reachable = false,
        ];
        for obstacle in obstacles {
            let change = |status: &mut Status, second| {
                if [0, 20, 30, 40].contains(&second) {
                    obstacle(status);
                }
            };
            assert_eq!(serving(change, |_| true), [0, 10, 20, 50]);
        }
    }

    /// Cuts a gateway off. `acknowledges` is `None` if MQTT does not serve alone.
    fn cut_off(status: &mut Status, acknowledges: Option<bool>) {
        let cut = acknowledges.map(|acknowledges| CutStatus { acknowledges, ..Default::default() });
        status.mqtt = Some(weir_mqtt::Status { cut, ..Default::default() });
        status.node.controller_reachable = false;
    }

    #[test]
    fn a_gateway_without_its_site_is_ready_only_while_it_acknowledges() {
        let ready = |started_alone: bool, acknowledges, read_only| {
            let change = |status: &mut Status, _| {
                cut_off(status, acknowledges);
                (status.started_alone, status.accepts_clients) = (started_alone, !started_alone);
                status.node.log.read_only = read_only;
            };
            serving(change, |_| true).len()
        };
        for started_alone in [false, true] {
            assert_eq!(ready(started_alone, Some(true), false), 6);
            assert_eq!(ready(started_alone, Some(true), true), 0);
            assert_eq!(ready(started_alone, Some(false), false), 0);
        }
        assert_eq!(ready(true, None, false), 0);
    }

    #[test]
    fn a_gateway_is_in_its_site_once_it_has_a_controller_and_has_merged() {
        let is_in_site = |(controller_reachable, acknowledges)| {
            let mut status = Status { accepts_clients: true, ..Status::default() };
            cut_off(&mut status, acknowledges);
            status.node.controller_reachable = controller_reachable;
            let mut readiness = Readiness::default();
            readiness.observe(&mut status, Instant::now());
            readiness.is_in_site()
        };
        let states = [(false, None), (false, Some(true)), (true, Some(true)), (true, None)];
        assert_eq!(states.map(is_in_site), [false, false, false, true]);
    }

    #[test]
    fn the_mqtt_broker_is_unresponsive_after_two_probes() {
        assert_eq!(serving(|_, _| {}, |second| second >= 50), [0, 10, 20, 50]);
        assert_eq!(serving(|_, _| {}, |second| second != 30).len(), 6);
    }
}
