//! Randomized runs in which clients publish and subscribe while the gateway may be killed at any
//! step. MQTT's guarantees must hold in every run, and each run is determined by its seed.
//!
//! ```text
//! run      the clients' actions          client   a client's protocol state
//! gateway  events at the gateways        history  the publishes and their times
//! ending   the final checks              store    the contents of the Kafka topics
//! checks   the named guarantees          order    the order of arrivals
//! faults   faults to be detected         wills    the expected outcome of wills
//! users    separate runs for permissions
//! ```
//!
//! [`super::seeds`] says how to choose seeds. `SIM_TRACE=1` prints what happens.

mod checks;
mod client;
mod ending;
mod faults;
mod gateway;
mod history;
mod order;
mod run;
mod store;
mod users;
mod wills;

use super::seeds::seeds;
use checks::{Checker, Violation};
use faults::Fault;
use run::{Tally, run_seed};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs one seed. A panic counts as a violation too.
fn outcome(seed: u64, gateways: usize, fault: Fault) -> Result<Tally, Violation> {
    catch_unwind(AssertUnwindSafe(|| run_seed(seed, gateways, fault))).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
        let what = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
        Err(Violation { checker: Checker::Serves, what })
    })
}

fn run_all(count: u64, gateways: usize) {
    let (mut total, mut failures) = (Tally::default(), Vec::new());
    for seed in super::seeds::some_seeds(count) {
        match outcome(seed, gateways, Fault::Nothing) {
            Ok(tally) => total.add(&tally),
            Err(Violation { checker, what }) => {
                failures.push(format!("SIM_SEED={seed}: {checker:?}: {what}"));
            }
        }
    }
    println!("{total:?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn mqtt_guarantees_hold_in_every_run_of_a_gateway() {
    run_all(40, 1);
}

#[test]
fn mqtt_guarantees_hold_in_every_run_of_a_site() {
    run_all(6, 3);
}

#[test]
fn a_subscription_does_not_begin_earlier_after_a_restart() {
    outcome(142, 1, Fault::Nothing).unwrap();
}

#[test]
fn a_qos_2_publish_to_a_recreated_topic_is_stored_once_across_a_kill() {
    outcome(18, 3, Fault::Nothing).unwrap();
}
