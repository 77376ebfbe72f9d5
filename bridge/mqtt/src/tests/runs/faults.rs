//! Tests the checkers themselves: each injected fault must be detected by the right one.

use super::checks::{Checker, Violation};
use super::outcome;
use crate::delivery::Safeguard;

/// The fault that is injected into a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Nothing,
    /// A safeguard of the gateway is disabled.
    Without(Safeguard),
    /// The DUP flag is cleared before a message reaches its client.
    DupCleared,
    /// All messages reach a client with the same packet identifier.
    OneIdentifier,
    /// The gateway is told of a larger Receive Maximum than its client has.
    LargerWindow,
    /// A DISCONNECT does not arrive.
    DisconnectLost,
    /// A power cut loses writes that the medium had reported as flushed.
    FlushIgnored,
    /// A client repeats a publish with QoS 2 under another packet identifier.
    RepeatedAsNew,
}

const SEEDS_MAX: u64 = 100;

/// Searches for a seed in which `checker` fails, ignoring other checkers' failures.
fn must_find(fault: Fault, checker: Checker) {
    for seed in super::seeds(SEEDS_MAX) {
        if let Err(Violation { checker: other, what }) = outcome(seed, 1, fault)
            && other == checker
        {
            println!("{fault:?}: found by {checker:?} in seed {seed}: {what}");
            return;
        }
    }
    panic!("{fault:?}: {checker:?} noticed nothing in {SEEDS_MAX} seeds: it is blind");
}

/// Safeguards that few runs need have scenarios in [`crate::tests::safeguards`].
#[test]
fn each_disabled_safeguard_is_detected() {
    for (safeguard, checker) in [
        (Safeguard::Window, Checker::Finished),
        (Safeguard::Cursor, Checker::Complete),
        (Safeguard::QueueOrder, Checker::ConnectionOrder),
    ] {
        must_find(Fault::Without(safeguard), checker);
    }
}

#[test]
fn each_fault_around_the_gateway_is_found() {
    for (fault, checker) in [
        (Fault::DupCleared, Checker::RepeatedWithDup),
        (Fault::OneIdentifier, Checker::PacketIdentifiers),
        (Fault::LargerWindow, Checker::ReceiveMaximum),
        (Fault::DisconnectLost, Checker::WillInTime),
        (Fault::FlushIgnored, Checker::SessionPresent),
        (Fault::FlushIgnored, Checker::AckedIsDurable),
        (Fault::RepeatedAsNew, Checker::StoredOnce),
    ] {
        must_find(fault, checker);
    }
}
