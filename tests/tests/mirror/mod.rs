//! Gateways mirror to a real Apache Kafka over bad links. Each record must arrive once and in
//! order, and records that cannot arrive must be reported.
//!
//! Starting Kafka costs more than most scenarios, so they share one broker and run side by side,
//! each with a gateway and a link of its own. `MIRROR_ONLY` selects the scenarios whose names
//! contain it, and `MIRROR_SEED` selects the faults.

mod faults;
mod live_first;
mod rates;
mod refusals;
mod upgrade;
pub mod way;

use std::sync::RwLock;
use std::thread;
use way::{Centre, Way};
use weir_tests::Kafka;

type Scenario = (&'static str, fn(Way));

const SCENARIOS: &[Scenario] = &[
    ("faults", faults::each_record_arrives_once_and_in_order),
    ("live-first-outage", live_first::new_records_overtake_only_a_large_backlog),
    ("live-first-recovery", live_first::a_backfill_survives_kills_expiry_and_a_restore),
    ("live-first-refill", live_first::a_restore_does_not_repeat_the_refill_of_a_backfill_topic),
    ("rate-limit", rates::the_rate_limit_holds_over_any_ten_seconds),
    ("rate-share", rates::a_backlog_does_not_starve_other_routes),
    ("gap", refusals::trimmed_records_leave_a_gap_marker_and_provenance_is_told),
    ("refused", refusals::what_the_target_refuses_comes_in_another_shape_or_as_a_gap),
    ("forgotten", refusals::what_the_target_forgets_is_not_sent_twice),
    ("upgrade-before", upgrade::an_old_position_is_taken_over_before_the_level_is_raised),
    ("upgrade-after", upgrade::an_old_position_is_taken_over_after_the_level_is_raised),
    ("upgrade-binary", upgrade::the_previous_release_hands_over_in_the_middle_of_a_stream),
];

#[test]
fn the_mirror_keeps_its_promises_to_apache_kafka() {
    let only = std::env::var("MIRROR_ONLY").unwrap_or_default();
    let scenarios: Vec<_> = SCENARIOS.iter().filter(|(name, _)| name.contains(&only)).collect();
    assert!(!scenarios.is_empty(), "no scenario's name contains {only:?}");
    let (kafka, links) = Kafka::behind_proxies("mirror-centre", scenarios.len());
    let centre = Centre { kafka, in_use: RwLock::new(()) };
    let failed: Vec<_> = thread::scope(|scope| {
        let run = |(&(name, scenario), link): (&Scenario, _)| {
            let centre = &centre;
            let thread = thread::Builder::new().name(name.into());
            (name, thread.spawn_scoped(scope, move || scenario(Way::new(name, centre, link))))
        };
        let running: Vec<_> = scenarios.into_iter().zip(links).map(run).collect();
        let ended = running.into_iter().map(|(name, thread)| (name, thread.unwrap().join()));
        ended.filter(|(_, result)| result.is_err()).map(|(name, _)| name).collect()
    });
    assert!(failed.is_empty(), "these scenarios failed: {failed:?}");
}
