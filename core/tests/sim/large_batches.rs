//! Level 1 with large batches. While no consumer is reading, the log writes these in several
//! pieces, straight from the producer's buffer. Any of the pieces may fail, be lost or be damaged.

use crate::checks::Violation;
use crate::faults::Faults;
use crate::log_run::LogRun;
use crate::plan::Plan;
use crate::runner::{Tally, seeds};
use std::cell::Cell;
use weir_protocol::rng::Rng;

const SEEDS: u64 = 20;

/// One run, and the number of its writes that came straight from a batch.
pub fn random(seed: u64, with_damage: bool) -> Result<(Tally, u64), Violation> {
    let mut rng = Rng::new(seed);
    let mut plan = Plan {
        slot_bytes: 4 << 20,
        checkpoint_bytes: 4 << 20,
        value_bytes_max: 200 << 10,
        life_us: 200_000,
        pause_us: 10_000,
        reads_rarely: true,
        ..Plan::random(&mut rng)
    };
    if with_damage {
        // These runs are short, so the usual rates would leave most of them undamaged.
        plan.faults = Faults { rot: 100, misdirected: 30, ..plan.faults.and_harm(&mut rng) };
    }
    let mut run = LogRun::new(seed, plan);
    run.run()?;
    Ok((run.tally(), run.uncopied_writes))
}

impl LogRun {
    /// Whether these bytes are in the buffer of a batch that a producer has sent.
    pub fn is_uncopied(&self, bytes: &[u8]) -> bool {
        let mut sent = self.partitions.values().flat_map(|it| it.history.sent.values());
        sent.any(|sent| sent.bytes.as_ptr_range().contains(&bytes.as_ptr()))
    }
}

#[test]
fn large_batches_survive_power_cuts_and_failed_writes() {
    run_seeds("large_batches_survive", false);
}

#[test]
fn damage_among_large_batches_costs_only_what_it_hits() {
    run_seeds("damage_among_large_batches", true);
}

fn run_seeds(name: &str, with_damage: bool) {
    let (runs, uncopied) = (Cell::new(0), Cell::new(0));
    let total = seeds(name, SEEDS, |seed| {
        let (tally, writes) = random(seed, with_damage)?;
        runs.set(runs.get() + 1);
        uncopied.set(uncopied.get() + writes);
        Ok(tally)
    });
    let (runs, uncopied) = (runs.get(), uncopied.get());
    assert!(runs < SEEDS || uncopied > 2 * runs, "only {uncopied} writes avoided the copy");
    assert!(runs < SEEDS || !with_damage || total.harms > runs, "only {} faults", total.harms);
}
