//! Deliberate bugs that prove the checkers can fail: the right checker must catch each one.
//!
//! The simulator injects most of them at the core's boundary. For example, a response sent before
//! the flush is modelled as a disk that reports `Done` too early. Internal guards that are not
//! visible at the boundary are disabled with a [`Fault`](weir_log::Fault).

use crate::faults::Faults;
use crate::plan::{Bug, Plan};
use crate::runner::must_find;
use crate::{cleaning, damage, log_tests, node_tests};

fn log_must_find(bug: Bug, checkers: &[&str], change: impl Fn(&mut Plan)) {
    must_find(&format!("{bug:?}"), checkers, |seed| {
        log_tests::random(seed, |plan| {
            plan.bug = bug;
            change(plan);
        })
    });
}

fn node_must_find(bug: Bug, checkers: &[&str], change: impl Fn(&mut Plan)) {
    must_find(&format!("{bug:?} of a node"), checkers, |seed| {
        node_tests::random(seed, |plan| {
            plan.bug = bug;
            change(plan);
        })
    });
}

#[test]
fn acknowledge_before_flush_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays"];
    log_must_find(Bug::AcknowledgeBeforeFlush, checkers, |_| {});
    // A producer may notice the loss of its acknowledged batch first, as a gap in its sequence.
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    node_must_find(Bug::AcknowledgeBeforeFlush, checkers, |_| {});
}

#[test]
fn retrying_a_failed_sync_is_found() {
    // A log that was truncated may end inside a batch that it should not have.
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::RetryFailedSync, checkers, |plan| plan.faults.flush_error = 20);
    node_must_find(Bug::RetryFailedSync, checkers, |plan| plan.faults.flush_error = 20);
}

#[test]
fn waste_of_flash_is_found() {
    for bug in [Bug::FlushEachWrite, Bug::WriteInPieces] {
        log_must_find(bug, &["KindToFlash"], |_| {});
    }
    must_find("MoveAllAtOnce", &["KindToFlash"], |seed| {
        cleaning::random(seed, |plan| plan.bug = Bug::MoveAllAtOnce)
    });
}

#[test]
fn a_forgotten_sequence_is_found() {
    log_must_find(Bug::ForgetSequences, &["OrderKept"], |plan| plan.resend_at_start = true);
}

#[test]
fn serving_unflushed_records_is_found() {
    // A search by timestamp misses records that its client has already received.
    log_must_find(Bug::ServeUnflushed, &["CommittedStays", "OrderKept"], |_| {});
}

#[test]
fn a_forgotten_offset_commit_is_found() {
    // Use long lifetimes, since a group needs seconds to form.
    node_must_find(Bug::ForgetCommits, &["OffsetsNeverGoBack"], |plan| plan.life_us = 1_000_000);
}

#[test]
fn a_forgotten_assignment_is_found() {
    let checkers = &["GroupOwnsEachPartitionOnce"];
    node_must_find(Bug::ForgetAssignments, checkers, |plan| plan.life_us = 1_000_000);
}

#[test]
fn a_log_without_checkpoints_is_found() {
    // With long lifetimes and frequent checkpoints, recovery without one has much more to read.
    log_must_find(Bug::NoCheckpoints, &["AlwaysStarts"], |plan| {
        plan.retention = false;
        plan.life_us = 1_000_000;
        plan.checkpoint_bytes = u64::from(plan.slot_bytes);
        plan.slots = 60;
    });
}

#[test]
fn a_log_that_outgrows_its_budget_is_found() {
    log_must_find(Bug::TooManySlots, &["Bounded"], |_| {});
}

#[test]
fn a_resurrected_tail_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::ResurrectTails, checkers, |plan| plan.faults = Faults::default());
}

#[test]
fn a_truncation_that_is_not_logged_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::ForgetTruncations, checkers, |plan| plan.truncates = true);
}

#[test]
fn holes_that_a_start_forgets_are_found() {
    log_must_find(Bug::ForgetHoles, &["CommittedStays"], |plan| {
        plan.faults = Faults::default();
        plan.truncates = false;
    });
}

#[test]
fn holes_that_a_start_forgets_are_found_beside_truncations_and_damage() {
    let checkers = &["CommittedStays"];
    log_must_find(Bug::ForgetHoles, checkers, |plan| {
        plan.faults = Faults::default();
        plan.truncates = true;
    });
    must_find("ForgetHoles beside damage", checkers, |seed| {
        damage::random(seed, |plan| {
            plan.bug = Bug::ForgetHoles;
            plan.faults.rot = 50;
        })
    });
}

#[test]
fn a_hole_that_covers_what_follows_a_truncation_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::UncutHoles, checkers, |plan| {
        plan.truncates = true;
        plan.replaces = true;
    });
}

#[test]
fn a_log_start_that_a_start_forgets_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::ForgetLogStarts, checkers, |plan| {
        plan.faults = Faults::default();
        plan.retention = true;
    });
}

#[test]
fn records_that_expire_before_their_time_are_found() {
    for bug in [Bug::FollowWallClock, Bug::KeepArrivals] {
        log_must_find(bug, &["CommittedStays"], |plan| {
            plan.faults = Faults::default();
            plan.retention = true;
            plan.truncates = bug == Bug::KeepArrivals;
            // Use long lifetimes, so that a truncation and the records after it can age.
            (plan.life_us, plan.pause_us) = (1_000_000, 2_000);
        });
    }
}

#[test]
fn reuse_of_a_slot_without_its_sequence_is_found() {
    let checkers = &["AckedIsDurable", "CommittedStays", "OrderKept"];
    log_must_find(Bug::ReuseWithoutSegSeq, checkers, |plan| plan.faults = Faults::default());
}
