//! Randomized simulation of producers that commit, abort, hang, are fenced and return, while the
//! coordinator crashes or moves and partition leaders go offline.
//!
//! There are four checkers, each with a [`Mutation`] that it must catch:
//!
//! - AllOrNothing: either all of a transaction's records are committed, or none.
//! - AnsweredHolds: the EndTxn response matches the actual outcome.
//! - FencedStaysOut: nothing written with an old epoch is committed after a newer epoch was issued.
//! - NothingHangs: no transaction stays open.

use super::*;
use alloc::collections::BTreeSet;
use alloc::format;
use weir_protocol::rng::Rng;

const PARTITIONS: i32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mutation {
    None,
    /// Batches are reported as durable before they are flushed.
    DurableBeforeFlush,
    /// A leader acknowledges a marker without writing it.
    LoseMarkers,
    /// Leaders accept writes from an older epoch.
    TakeFenced,
    /// Half of the partitions commit regardless of the marker.
    CommitAnyway,
}

/// One record in a partition.
#[derive(Clone, Copy, Debug)]
struct Written {
    producer: (i64, i16),
    /// A number that identifies the transaction across all clients.
    transaction: u64,
    /// `None` while it is open.
    committed: Option<bool>,
    /// Whether a newer epoch had been issued when the record was written.
    is_late: bool,
}

#[derive(Clone, Debug, Default)]
struct Partition {
    records: Vec<Written>,
    /// The newest epoch of each producer.
    epochs: BTreeMap<i64, i16>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Has no producer id or epoch yet.
    Out,
    Beginning(RequestToken),
    /// Between transactions.
    Idle,
    Enrolling(RequestToken, i32),
    /// In a transaction, with some partitions.
    Open,
    Ending(RequestToken, bool),
}

/// An instance of a producer; two share each transactional id.
#[derive(Clone, Debug)]
struct Client {
    id: String,
    producer: (i64, i16),
    step: Step,
    transaction: u64,
    enrolled: BTreeSet<i32>,
}

struct Simulation {
    world: World,
    rng: Rng,
    mutation: Mutation,
    clients: Vec<Client>,
    partitions: Vec<Partition>,
    transactions: u64,
    /// The outcomes that EndTxn reported, by transaction.
    answered: BTreeMap<u64, bool>,
    /// The newest producer id and epoch issued for each transactional id.
    newest: BTreeMap<String, (i64, i16)>,
}

type Checked = Result<(), String>;

impl Simulation {
    fn new(seed: u64, mutation: Mutation) -> Simulation {
        let mut world = World::new();
        world.flushes_itself = false;
        let client = |place: usize| Client {
            id: format!("pump-{}", place / 2),
            producer: (-1, -1),
            step: Step::Out,
            transaction: 0,
            enrolled: BTreeSet::new(),
        };
        Simulation {
            world,
            rng: Rng::new(seed),
            mutation,
            clients: (0..4).map(client).collect(),
            partitions: vec![Partition::default(); PARTITIONS as usize],
            transactions: 0,
            answered: BTreeMap::new(),
            newest: BTreeMap::new(),
        }
    }

    fn run(&mut self, steps: usize) -> Checked {
        for _ in 0..steps {
            match self.rng.below(100) {
                0 => self.replace_coordinator(),
                1 => self.world.pass(70_000),
                2..=9 => {
                    let ms = self.rng.below(400);
                    self.world.pass(ms);
                }
                10..=34 => self.flush(),
                35..=49 => self.mark(85),
                _ => {
                    let who = self.rng.below(self.clients.len() as u64) as usize;
                    self.act(who);
                }
            }
        }
        self.calm_down();
        self.check()
    }

    fn flush(&mut self) {
        if self.mutation == Mutation::DurableBeforeFlush {
            if let Some((token, records)) = self.world.unflushed.pop_front() {
                self.world.transactions.durable(self.world.now, token);
                // The batch may never reach flash.
                if self.rng.percent(70) {
                    self.world.log.extend(records);
                }
            }
        } else {
            self.world.flush();
        }
        self.world.pump();
    }

    fn replace_coordinator(&mut self) {
        let kept = self.rng.below(3) as usize;
        self.world.lead_anew(kept);
    }

    /// Lets leaders write markers. Some are offline and fail.
    fn mark(&mut self, percent: u64) {
        self.world.pump();
        let Some(markers) = self.world.markers.pop_front() else { return };
        for (topic, indexes) in &markers.partitions {
            for index in indexes {
                let is_marked = self.rng.percent(percent);
                if is_marked && (self.mutation != Mutation::LoseMarkers || self.rng.percent(80)) {
                    self.write_marker(*index, &markers);
                }
                let id = &markers.transactional_id;
                self.world.transactions.marked(self.world.now, id, topic, *index, is_marked);
            }
        }
        self.world.pump();
    }

    fn write_marker(&mut self, index: i32, markers: &Markers) {
        let committed =
            markers.committed || self.mutation == Mutation::CommitAnyway && index % 2 == 0;
        let partition = &mut self.partitions[index as usize];
        let epoch = partition.epochs.entry(markers.producer_id).or_insert(-1);
        *epoch = (*epoch).max(markers.producer_epoch);
        let open = partition.records.iter_mut().filter(|it| it.committed.is_none());
        for record in open.filter(|it| it.producer.0 == markers.producer_id) {
            record.committed = Some(committed);
        }
    }

    fn act(&mut self, who: usize) {
        self.world.pump();
        let client = self.clients[who].clone();
        match client.step {
            Step::Out => {
                let reply_to = self.world.ask_begin(init(&client.id, (-1, -1)));
                self.clients[who].step = Step::Beginning(reply_to);
            }
            Step::Beginning(reply_to) if self.world.replies.contains_key(&reply_to) => {
                self.clients[who].step = match self.world.begun(reply_to) {
                    Ok(producer) => {
                        self.clients[who].producer = producer;
                        let newest = self.newest.entry(client.id).or_insert(producer);
                        *newest = producer.max(*newest);
                        Step::Idle
                    }
                    Err(_) => Step::Out,
                };
            }
            // Occasionally the instance stops, and a new one replaces it.
            Step::Idle | Step::Open if self.rng.percent(4) => self.clients[who].step = Step::Out,
            Step::Idle => {
                self.transactions += 1;
                self.clients[who].transaction = self.transactions;
                self.clients[who].enrolled.clear();
                self.add_partitions(who);
            }
            Step::Enrolling(reply_to, index) => match self.world.outcome(reply_to) {
                Some(ErrorCode::NONE) => {
                    self.clients[who].enrolled.insert(index);
                    self.clients[who].step = Step::Open;
                }
                Some(ErrorCode::CONCURRENT_TRANSACTIONS) => self.add_partitions(who),
                Some(_) => self.clients[who].step = Step::Out,
                None => {}
            },
            Step::Open if self.rng.percent(20) => self.add_partitions(who),
            Step::Open if self.rng.percent(25) => {
                let committed = self.rng.percent(60);
                let reply_to = self.world.ask_end(&client.id, client.producer, committed);
                self.clients[who].step = Step::Ending(reply_to, committed);
            }
            Step::Open => self.write(who),
            Step::Ending(reply_to, committed) => match self.world.outcome(reply_to) {
                Some(ErrorCode::NONE) => {
                    self.answered.insert(client.transaction, committed);
                    self.clients[who].step = Step::Idle;
                }
                Some(code) if code.is_retriable() => {
                    let reply_to = self.world.ask_end(&client.id, client.producer, committed);
                    self.clients[who].step = Step::Ending(reply_to, committed);
                }
                Some(_) => self.clients[who].step = Step::Out,
                None => {}
            },
            Step::Beginning(_) => {}
        }
    }

    fn add_partitions(&mut self, who: usize) {
        let index = self.rng.below(PARTITIONS as u64) as i32;
        let Client { id, producer, .. } = self.clients[who].clone();
        let reply_to = self.world.ask_enrol(&id, producer, &[index]);
        self.clients[who].step = Step::Enrolling(reply_to, index);
    }

    fn write(&mut self, who: usize) {
        let client = &self.clients[who];
        let at = self.rng.below(client.enrolled.len() as u64) as usize;
        let index = *client.enrolled.iter().nth(at).unwrap();
        let partition = &mut self.partitions[index as usize];
        let (id, epoch) = client.producer;
        let known = partition.epochs.entry(id).or_insert(epoch);
        if *known > epoch && self.mutation != Mutation::TakeFenced {
            self.clients[who].step = Step::Out;
            return;
        }
        *known = epoch.max(*known);
        let newest = self.newest.get(&client.id);
        partition.records.push(Written {
            producer: client.producer,
            transaction: client.transaction,
            committed: None,
            is_late: newest.is_some_and(|newest| *newest > client.producer),
        });
    }

    /// Runs without clients or faults, so that all transactions can end.
    fn calm_down(&mut self) {
        for _ in 0..300 {
            while self.world.flush() {}
            self.world.pump();
            self.mark(100);
            self.world.pass(1_000);
        }
    }

    fn check(&self) -> Checked {
        let mut outcomes: BTreeMap<u64, bool> = BTreeMap::new();
        for record in self.partitions.iter().flat_map(|partition| &partition.records) {
            let Some(committed) = record.committed else {
                return Err(format!("NothingHangs: {record:?}"));
            };
            if record.is_late && committed {
                return Err(format!("FencedStaysOut: {record:?}"));
            }
            if *outcomes.entry(record.transaction).or_insert(committed) != committed {
                return Err(format!("AllOrNothing: {record:?}"));
            }
        }
        for (transaction, committed) in &self.answered {
            if outcomes.get(transaction).is_some_and(|outcome| outcome != committed) {
                return Err(format!("AnsweredHolds: {transaction} is not {committed}"));
            }
        }
        Ok(())
    }
}

#[test]
fn transactions_keep_their_promises_under_random_faults() {
    for seed in 0..200 {
        if let Err(why) = Simulation::new(seed, Mutation::None).run(800) {
            panic!("seed {seed}: {why}");
        }
    }
}

#[test]
fn each_checker_finds_its_mutation() {
    let found = |mutation: Mutation, checker: &str| {
        let runs = (0..100).filter_map(|seed| Simulation::new(seed, mutation).run(800).err());
        let why: Vec<String> = runs.collect();
        assert!(why.iter().any(|why| why.starts_with(checker)), "{checker} not among {why:?}");
    };
    found(Mutation::DurableBeforeFlush, "AnsweredHolds");
    found(Mutation::LoseMarkers, "NothingHangs");
    found(Mutation::TakeFenced, "FencedStaysOut");
    found(Mutation::CommitAnyway, "AllOrNothing");
}
