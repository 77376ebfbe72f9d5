//! Tests of the ledger across acknowledgements, resets, restarts and failed writes.

use super::Tally::{Episode, OnRecord, SinceStart, Stored};
use super::ledger::{ENTRIES_MAX, LossLedger};
use super::*;
use std::time::Duration;

const GOLDEN: &str = include_str!("version-1.json");

fn subject(name: &str) -> Subject {
    Subject { label: "MISSED".into(), kind: Kind::Sink, name: name.into() }
}

/// A gateway with one tally, which is observed every ten seconds.
struct World {
    ledger: LossLedger,
    now: Instant,
    file: Option<Vec<u8>>,
    is_read_only: bool,
    writes: usize,
    runs: u32,
}

impl World {
    fn new() -> World {
        let (ledger, now) = (LossLedger::default(), Instant::now());
        World { ledger, now, file: None, is_read_only: false, writes: 0, runs: 0 }
    }

    /// Returns the number that the status shows.
    fn see(&mut self, tally: Tally) -> u64 {
        self.step(vec![(subject("a"), tally)], true);
        self.ledger.losses().first().map_or(0, |loss| loss.unacknowledged)
    }

    fn step(&mut self, tallies: Vec<(Subject, Tally)>, is_complete: bool) {
        self.now += Duration::from_secs(10);
        self.ledger.observe(tallies, is_complete, self.now);
        if self.ledger.take_write(self.now) {
            self.write();
        }
    }

    fn write(&mut self) {
        let (json, changes) = self.ledger.encode();
        self.writes += 1;
        if !self.is_read_only {
            self.file = Some(json);
        }
        self.ledger.on_written((!self.is_read_only).then_some(changes), self.now);
    }

    fn acknowledge(&mut self) {
        assert!(self.ledger.acknowledge(&subject("a")));
        self.write();
    }

    fn cut_power(&mut self) {
        let decode = |json: &Vec<u8>| LossLedger::decode(json).expect("the file is valid");
        self.ledger = self.file.as_ref().map(decode).unwrap_or_default();
        self.runs += 1;
        self.ledger.start_run(self.runs);
    }

    /// The receipt that another gateway would send for what it has heard now.
    fn receipt(&self) -> Receipt {
        Receipt { subject: subject("a"), mark: self.ledger.mark(&subject("a")).expect("a loss") }
    }
}

#[test]
fn a_restart_neither_hides_a_loss_nor_brings_back_an_acknowledged_one() {
    let mut world = World::new();
    assert_eq!(world.see(SinceStart(4)), 4);
    world.cut_power();
    assert_eq!([0, 1].map(|total| world.see(SinceStart(total))), [4, 5]);
    world.acknowledge();
    assert_eq!(world.see(SinceStart(1)), 0);
    world.cut_power();
    assert_eq!([0, 1].map(|total| world.see(SinceStart(total))), [0, 1]);
}

#[test]
fn a_counter_that_a_reload_resets_keeps_adding_up() {
    let mut world = World::new();
    assert_eq!([5, 2, 2, 0, 3].map(|total| world.see(SinceStart(total))), [5, 7, 7, 7, 10]);
}

#[test]
fn a_stored_counter_stays_acknowledged_while_it_is_loaded_or_counted_again() {
    let mut world = World::new();
    assert_eq!(world.see(Stored(9)), 9);
    world.acknowledge();
    world.cut_power();
    (0..500).for_each(|_| world.step(vec![(subject("a"), Stored(0))], false));
    (0..500).for_each(|_| world.step(Vec::new(), false));
    assert_eq!([0, 9, 7, 9, 11].map(|total| world.see(Stored(total))), [0, 0, 0, 0, 2]);
}

#[test]
fn a_part_that_is_created_again_starts_without_acknowledgements() {
    for (totals, shown) in [([0, 9, 9], [0, 9, 9]), ([2, 2, 2], [0, 0, 2])] {
        let mut world = World::new();
        world.see(Stored(9));
        world.acknowledge();
        assert_eq!(totals.map(|total| world.see(Stored(total))), shown);
    }
}

#[test]
fn a_loss_on_record_ends_with_its_repair_and_the_next_one_is_new() {
    let mut world = World::new();
    assert_eq!([1, 0, 3].map(|total| world.see(OnRecord(total))), [1, 0, 3]);
    world.acknowledge();
    assert_eq!([1, 1, 1].map(|total| world.see(OnRecord(total))), [0; 3]);
    world.cut_power();
    assert_eq!(world.see(OnRecord(2)), 1);
}

#[test]
fn an_acknowledgement_covers_one_episode() {
    let mut world = World::new();
    assert_eq!(world.see(Episode(0)), 1);
    world.acknowledge();
    world.cut_power();
    assert_eq!([0, 40].map(|id| world.see(Episode(id))), [0, 1]);
}

#[test]
fn a_steady_loss_is_written_once_an_hour_and_none_never() {
    for (per_step, writes) in [(0, 0), (1, 24)] {
        let mut world = World::new();
        (1..=24 * 360).for_each(|step| _ = world.see(SinceStart(step * per_step)));
        assert_eq!(world.writes, writes);
    }
}

#[test]
fn a_read_only_card_loses_nothing_until_a_restart() {
    let mut world = World { is_read_only: true, ..World::new() };
    assert_eq!(world.see(SinceStart(2)), 2);
    world.acknowledge();
    assert_eq!([2, 3].map(|total| world.see(SinceStart(total))), [0, 1]);
    assert_eq!(world.writes, 2);
    world.is_read_only = false;
    (0..3).for_each(|_| _ = world.see(SinceStart(3)));
    world.cut_power();
    assert_eq!(world.see(SinceStart(0)), 1);
}

#[test]
fn the_ledger_is_bounded_and_forgets_parts_that_are_gone() {
    let mut world = World::new();
    let many = (0..=ENTRIES_MAX).map(|number| (subject(&number.to_string()), SinceStart(1)));
    world.step(many.collect(), true);
    assert_eq!(world.ledger.losses().len(), ENTRIES_MAX);
    assert!(!world.ledger.acknowledge(&subject(&ENTRIES_MAX.to_string())));
    (0..=360).for_each(|_| world.step(Vec::new(), true));
    assert_eq!(world.ledger.losses(), []);
}

#[test]
fn version_1_is_read_and_written() {
    let mut ledger = LossLedger::decode(GOLDEN.as_bytes()).expect("it is valid");
    let tallies = vec![(subject("a"), SinceStart(0)), (subject("b"), Stored(5))];
    ledger.observe(tallies, true, Instant::now());
    let shown: Vec<u64> = ledger.losses().iter().map(|loss| loss.unacknowledged).collect();
    assert_eq!(shown, [7, 2]);
    assert_eq!(ledger.encode().0, GOLDEN.trim_end().as_bytes());
    assert!(LossLedger::decode(GOLDEN.replace(":1,", ":2,").as_bytes()).is_err());
    for length in 0..GOLDEN.trim_end().len() {
        assert!(LossLedger::decode(&GOLDEN.as_bytes()[..length]).is_err());
    }
}

#[test]
fn a_late_receipt_covers_what_it_has_seen_and_no_later_loss() {
    for (cuts_power, later, shown) in [(false, 9, 0), (false, 10, 10), (true, 0, 0), (true, 1, 5)] {
        let mut world = World::new();
        // Only the first of these is on the card.
        assert_eq!([4, 9].map(|total| world.see(SinceStart(total))), [4, 9]);
        let receipt = world.receipt();
        if cuts_power {
            world.cut_power();
        }
        world.see(SinceStart(later));
        world.ledger.apply(&receipt);
        assert_eq!(world.see(SinceStart(later)), shown, "{cuts_power}, {later}");
    }
}

#[test]
fn a_receipt_that_comes_twice_or_out_of_order_changes_nothing() {
    for tally in [SinceStart, Stored] {
        let mut world = World::new();
        world.see(tally(2));
        let old = world.receipt();
        world.see(tally(5));
        world.acknowledge();
        world.see(tally(6));
        assert!(!world.ledger.apply(&old));
        assert_eq!(world.see(tally(6)), 1);
    }
}

#[test]
fn a_loss_names_its_clients_across_a_restart_until_it_is_acknowledged() {
    let mut world = World::new();
    let see = |world: &mut World, last: &[(&str, u64)]| {
        let last: Vec<(String, u64)> = last.iter().map(|it| (it.0.into(), it.1)).collect();
        let total = last.first().map_or(0, |it| it.1);
        world.ledger.observe(vec![(subject("a"), SinceStart(total))], true, world.now);
        world.ledger.name_clients("MISSED", &last);
        world.write();
        world.ledger.losses()[0].clients.join(" ")
    };
    assert_eq!(see(&mut world, &[("tablet", 5), ("phone", 2)]), "tablet phone");
    world.cut_power();
    assert_eq!(see(&mut world, &[("valve", 1)]), "valve tablet phone");
    world.acknowledge();
    assert_eq!(see(&mut world, &[("pump", 3), ("valve", 1)]), "pump");
}

#[test]
fn version_1_with_clients_and_receipts_is_read_and_written() {
    let golden = include_str!("version-1-site.json").trim_end();
    let ledger = LossLedger::decode(golden.as_bytes()).expect("it is valid");
    let marks: Vec<Mark> = ledger.pending().iter().map(|it| it.1.mark).collect();
    assert_eq!(marks, [Mark::GrewAt(Some((8, 1))), Mark::Count(4), Mark::Episode(2)]);
    assert_eq!(ledger.encode().0, golden.as_bytes());
}
