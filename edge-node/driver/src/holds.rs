//! Passes the holds of followers from their threads to the node, and its outlooks back.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_client::{FollowerKind, Outlooks};
use weir_core::node::{Input, Node};
use weir_net::runtime::lock;
use weir_protocol::holds::{Holds, RouteHolds};
use weir_protocol::types::{Offset, Time};

/// Computing outlooks takes at most one part in this many of the node's time.
const OUTLOOK_SHARE: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Until a follower has reported its positions, all records are held, and a log that has wrapped
/// would look full of unsent ones. Outlooks wait this long for such a report.
const FIRST_REPORT_WITHIN: Duration = Duration::from_secs(60);

/// Time for which retention still waits for a mirror or sink that a reload has removed. The file
/// may have been incomplete. A query or a downlink that is added again does not resume, so
/// retention does not wait for those.
const REMOVED_KEPT_FOR: Duration = Duration::from_secs(3_600);

/// Holds the newest report in each direction. It does not wake the driver, which runs at least once
/// a second and collects the report before it handles any input.
#[derive(Clone, Debug, Default)]
pub struct Mailbox(Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
struct Contents {
    reports: BTreeMap<FollowerKind, Holds>,
    /// The last holds of removed routes, and the time at which they end.
    removed: Vec<(Holds, Instant)>,
    /// Whether the node has yet to get the reports.
    has_update: bool,
    /// Whether the mirrors have reported their positions since then.
    wants_outlooks: bool,
    holds_all: bool,
    outlooks: Option<Outlooks>,
    next_outlook: Option<Instant>,
    /// The time since which a follower holds all records for lack of positions.
    incomplete_since: Option<Instant>,
}

impl Contents {
    fn awaits_positions(&mut self, now: Instant) -> bool {
        let lacks_positions = |it: &Holds| !it.routes.is_empty() && it.topics.is_empty();
        let is_incomplete = self.reports.values().any(lacks_positions);
        self.incomplete_since = is_incomplete.then(|| self.incomplete_since.unwrap_or(now));
        self.incomplete_since.is_some_and(|since| now < since + FIRST_REPORT_WITHIN)
    }
}

impl Mailbox {
    pub fn exchange(&self, kind: FollowerKind, holds: Holds) -> Option<Outlooks> {
        let contents = &mut *lock(&self.0);
        let before = contents.reports.entry(kind).or_default();
        if matches!(kind, FollowerKind::Mirrors | FollowerKind::Sinks) {
            note_removed(&mut contents.removed, before, &holds);
        }
        let is_of_mirrors = kind == FollowerKind::Mirrors;
        if is_of_mirrors {
            contents.wants_outlooks = !holds.topics.is_empty();
        }
        contents.has_update |= is_of_mirrors || holds != *before;
        *before = holds;
        contents.outlooks.take_if(|_| is_of_mirrors)
    }

    /// Gives a new report to the node, if there is one. `holds_all` makes retention spare every
    /// record, at the lowest priority.
    pub fn deliver(&self, now: Time, node: &mut Node, holds_all: bool) {
        let mut contents = lock(&self.0);
        let count = contents.removed.len();
        contents.removed.retain(|(holds, end)| !holds.routes.is_empty() && Instant::now() < *end);
        let held_all = std::mem::replace(&mut contents.holds_all, holds_all);
        let has_changed = contents.removed.len() < count || held_all != holds_all;
        if !std::mem::take(&mut contents.has_update) && !has_changed {
            return;
        }
        let mut holds = merge(contents.reports.values());
        for (removed, _) in &contents.removed {
            if holds.routes.is_empty() {
                holds.topics.clone_from(&removed.topics);
            }
            holds.routes.extend_from_slice(&removed.routes);
        }
        if holds_all {
            let unsent = holds.topics.iter().map(|(id, count)| (*id, vec![Offset::ZERO; *count]));
            let (name, unsent) = (String::new(), unsent.collect());
            holds.routes.push(RouteHolds {
                name,
                priority: i32::MIN,
                retention_waits: true,
                unsent,
            });
        }
        let wants_outlooks = std::mem::take(&mut contents.wants_outlooks);
        node.handle(now, Input::Holds(holds));
        let at = Instant::now();
        let is_due = wants_outlooks && contents.next_outlook.is_none_or(|next| next <= at);
        if !contents.awaits_positions(at) && is_due {
            contents.outlooks = Some(Outlooks { at, routes: node.outlooks() });
            // A thread that was merely preempted must not stall the forecast for long.
            let pause = (at.elapsed() * OUTLOOK_SHARE).min(PAUSE_MAX);
            contents.next_outlook = Some(at + pause);
        }
    }
}

/// Adds the routes that a new report lacks to `removed`, and drops those that are back.
fn note_removed(removed: &mut Vec<(Holds, Instant)>, before: &Holds, new: &Holds) {
    let is_missing = |route: &RouteHolds| new.routes.iter().all(|it| it.name != route.name);
    removed.iter_mut().for_each(|(holds, _)| holds.routes.retain(is_missing));
    let routes = before.routes.iter().filter(|route| route.retention_waits && is_missing(route));
    let routes: Vec<_> = routes.map(|it| RouteHolds { priority: i32::MIN, ..it.clone() }).collect();
    if !routes.is_empty() {
        let holds = Holds { routes, topics: before.topics.clone() };
        removed.push((holds, Instant::now() + REMOVED_KEPT_FOR));
    }
}

/// Joins reports. A partition is covered only if every report that has routes covers it.
fn merge<'a>(reports: impl Iterator<Item = &'a Holds>) -> Holds {
    let mut reports = reports.filter(|report| !report.routes.is_empty());
    let mut merged = reports.next().cloned().unwrap_or_default();
    for report in reports {
        merged.routes.extend_from_slice(&report.routes);
        for (topic, count) in &mut merged.topics {
            *count = report.topics.get(topic).map_or(0, |other| *other.min(count));
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use weir_protocol::types::TopicId;

    use super::*;

    fn report(name: &str, partitions: usize) -> Holds {
        let routes = vec![weir_client::hold_from(name, &[], &|_, _| 0)];
        Holds { routes, topics: [(TopicId::NONE, partitions)].into() }
    }

    #[test]
    fn only_followers_with_holds_limit_the_covered_partitions() {
        let merged = merge([report("a", 3), Holds::default(), report("b", 2)].iter());
        assert_eq!((merged.routes.len(), merged.topics[&TopicId::NONE]), (2, 2));
    }

    #[test]
    fn outlooks_wait_a_while_for_a_follower_that_still_holds_everything() {
        let (mailbox, now) = (Mailbox::default(), Instant::now());
        let awaits = |at| lock(&mailbox.0).awaits_positions(at);
        mailbox.exchange(FollowerKind::Mirrors, report("a", 1));
        mailbox.exchange(FollowerKind::Sinks, Holds::default());
        assert!(!awaits(now));
        let first = Holds { topics: BTreeMap::new(), ..report("b", 1) };
        mailbox.exchange(FollowerKind::Queries, first);
        assert!(awaits(now) && !awaits(now + FIRST_REPORT_WITHIN));
        mailbox.exchange(FollowerKind::Queries, report("b", 1));
        assert!(!awaits(now));
    }

    #[test]
    fn the_holds_of_queries_and_downlinks_end_with_them_but_those_of_sinks_linger() {
        use FollowerKind::{Downlinks, Queries, Sinks};
        for (kind, lingering) in [(Sinks, 1), (Queries, 0), (Downlinks, 0)] {
            let mailbox = Mailbox::default();
            mailbox.exchange(kind, report("a", 1));
            mailbox.exchange(kind, Holds::default());
            let contents = lock(&mailbox.0);
            assert_eq!(merge(contents.reports.values()), Holds::default());
            assert_eq!(contents.removed.len(), lingering, "{kind:?}");
        }
    }
}
