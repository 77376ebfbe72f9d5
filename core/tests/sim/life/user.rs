//! A simulated user: a client that sends every kind of request, one at a time, for its own topics
//! and groups, and keeps a ledger of acknowledged operations.
//!
//! If a response is lost, the outcome is unknown until the next start reveals it. An idempotent
//! producer resends its batch regardless, and the batch must be stored exactly once.

use super::compare::Moment;
use super::ledger::{Change, Committed, Configs, Ledger, Record, Topic};
use super::read_only;
use super::reading::Seen;
use super::requests::{self, Answer};
use crate::checks::{StateAsAcknowledged, Verdict};
use crate::client::{Call, Context, Target, read};
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::Nanos;
use weir_protocol::wire::producers::InitProducerIdRequest;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
/// Kafka's default of `message.timestamp.after.max.ms`.
const AHEAD_MAX_MS: i64 = 60 * MINUTE_MS;

pub struct User {
    /// The name prefix of its topics and groups.
    pub prefix: String,
    ledger: Ledger,
    asked: Option<PendingChange>,
    doubt: Option<Change>,
    /// The change to resend, and whether it is already stored.
    repeats: Option<(Change, bool)>,
    producer: Option<Producer>,
    /// Whether it acts seldom, for runs with long lifetimes.
    quiet: bool,
}

/// An idempotent producer, with the next sequence of each partition. Sequences continue when a
/// topic is deleted and recreated.
#[derive(Debug, Default)]
struct Producer {
    id: i64,
    epoch: i16,
    sequences: BTreeMap<Target, i32>,
}

struct PendingChange {
    change: Change,
    answer: Answer,
    /// Whether this is a resend of a batch that is already stored.
    is_there: bool,
    /// The gateway's wall clock.
    wall_ms: i64,
}

impl User {
    pub fn new(prefix: String, quiet: bool) -> User {
        User {
            prefix,
            ledger: Ledger::default(),
            asked: None,
            doubt: None,
            repeats: None,
            producer: None,
            quiet,
        }
    }

    pub fn act(&mut self, context: &mut Context<'_>, in_flight: usize) -> Nanos {
        if in_flight == 0 && self.doubt.is_none() {
            if self.repeats.is_none() && context.rng.percent(15) {
                self.ask_question(context);
            } else {
                let again = self.repeats.take();
                let (change, is_there) = again.unwrap_or_else(|| (self.decide(context), false));
                let answer = requests::ask(context, &self.ledger, &change);
                self.asked = Some(PendingChange {
                    change,
                    answer,
                    is_there,
                    wall_ms: context.shared.wall_ms,
                });
            }
        }
        match self.quiet && context.rng.percent(20) {
            true => context.pause_ms(1, 10_000),
            false => context.pause_ms(1, 40),
        }
    }

    fn ask_question(&mut self, context: &mut Context<'_>) {
        match self.producer {
            None if context.rng.percent(50) => {
                context.ask(&InitProducerIdRequest::default(), 5, Call::InitProducerId);
            }
            _ => read_only::ask(context, &self.prefix, self.ledger.topics.keys().next()),
        }
    }

    fn decide(&mut self, context: &mut Context<'_>) -> Change {
        let name = format!("{}{}", self.prefix, context.rng.below(4));
        let Some(topic) = self.ledger.topics.get(&name) else {
            let partitions = 1 + context.rng.below(3) as usize;
            return Change::Create { topic: name, partitions, configs: some_configs(context.rng) };
        };
        let index = context.rng.below(topic.partitions.len() as u64);
        let (partition, of) = (&topic.partitions[index as usize], (name.clone(), index as i32));
        let end = partition.records.len() as u64;
        match context.rng.below(100) {
            0..6 => Change::Delete { topic: name },
            6..10 if topic.partitions.len() < 6 => {
                Change::Grow { topic: name, partitions: topic.partitions.len() + 1 }
            }
            10..18 => {
                let (configs, whole) = (some_configs(context.rng), context.rng.percent(30));
                Change::Configure { topic: name, configs, whole }
            }
            18..26 if topic.cleans_up_by("delete") && end > 0 => {
                let left = end - partition.log_start as u64;
                let before = partition.log_start + context.rng.below(left + 1) as i64;
                Change::DeleteRecords { of, before }
            }
            26..46 => self.decide_group(context, of, end),
            _ => {
                let records = some_records(context, topic);
                let producer = self.producer.as_mut().filter(|_| context.rng.percent(60));
                let stamp = producer.map(|producer| producer.stamp(&of, records.len()));
                Change::Produce { to: of, records, stamp }
            }
        }
    }

    fn decide_group(&self, context: &mut Context<'_>, of: Target, end: u64) -> Change {
        let group = format!("{}g{}", self.prefix, context.rng.below(3));
        let known = self.ledger.groups.get(&group);
        match context.rng.below(10) {
            0 if known.is_some() => Change::DeleteGroup { group },
            1 if known.is_some_and(|offsets| offsets.contains_key(&of)) => {
                Change::DeleteOffset { group, of }
            }
            _ => {
                let offset = context.rng.below(end + 1) as i64;
                let committed = Committed { offset, sent_ms: context.shared.true_ms };
                Change::Commit { group, of, committed }
            }
        }
    }

    pub fn answer(&mut self, context: &mut Context<'_>, call: Call, frame: &Bytes) -> Verdict {
        match call {
            Call::Change => {}
            Call::InitProducerId => {
                let response = read::<InitProducerIdRequest>(frame, 5)?;
                let (id, epoch) = (response.producer_id, response.producer_epoch);
                let producer = Producer { id, epoch, ..Producer::default() };
                self.producer = (response.error_code == ErrorCode::NONE).then_some(producer);
                return Ok(());
            }
            call => return read_only::answered(call, frame),
        }
        let Some(PendingChange { change, answer, is_there, wall_ms }) = self.asked.take() else {
            return StateAsAcknowledged::fails("an answer that nobody asked for".into());
        };
        let now_ms = context.shared.true_ms;
        let code = answer(frame)?;
        log::debug!("{code:?} for {change:?}");
        match code {
            ErrorCode::NONE if is_there => Ok(()),
            ErrorCode::NONE => {
                self.ledger.expire(now_ms);
                self.ledger.apply(&change);
                Ok(())
            }
            // Its offsets have expired, or their topics were deleted.
            ErrorCode::GROUP_ID_NOT_FOUND if self.ledger.may_lack_group(&change, now_ms) => Ok(()),
            // The request had no effect.
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => Ok(()),
            code if code.is_retriable() => {
                self.doubt = Some(change);
                Ok(())
            }
            ErrorCode::INVALID_TIMESTAMP
                if is_ahead(&change, wall_ms.min(context.shared.wall_ms)) =>
            {
                // Like real clients, use a new producer id after abandoning a batch.
                self.producer = None;
                Ok(())
            }
            code => StateAsAcknowledged::fails(format!("{code:?} for {change:?}")),
        }
    }

    pub fn lost(&mut self) {
        self.doubt = self.doubt.take().or(self.asked.take().map(|asked| asked.change));
    }

    /// Checks the state that a client reads against the ledger. Only a restart resolves a request
    /// in doubt.
    pub fn compare(&mut self, seen: &Seen, started: bool, at: Moment) -> Verdict {
        if self.doubt.is_some() && !started {
            return Ok(());
        }
        self.ledger.expire(at.true_ms);
        let mut verdict = StateAsAcknowledged::check(&self.ledger, seen, at);
        if let Some(change) = self.doubt.take() {
            let is_there = verdict.is_err();
            log::debug!("{change:?} was in doubt and is there: {is_there}");
            if is_there {
                self.ledger.apply(&change);
                self.ledger.expire(at.true_ms);
                verdict = StateAsAcknowledged::check(&self.ledger, seen, at).map_err(|done| {
                    let undone = verdict.expect_err("somebody looked");
                    super::violation(format!("{}; with {change:?}: {}", undone.what, done.what))
                });
            }
            match change.may_be_repeated(at.true_ms) {
                true => self.repeats = Some((change, is_there)),
                // A sequence may be missing, so continue with a new producer id.
                false => self.producer = None,
            }
        }
        for (name, topic) in &mut self.ledger.topics {
            topic.id = seen.topics.get(name).map(|seen| seen.id);
        }
        verdict
    }
}

impl Producer {
    fn stamp(&mut self, of: &Target, records: usize) -> ProducerStamp {
        let next = self.sequences.entry(of.clone()).or_default();
        let base_sequence = *next;
        *next += records as i32;
        let (producer_id, producer_epoch) = (self.id, self.epoch);
        ProducerStamp { producer_id, producer_epoch, base_sequence, transactional: false }
    }
}

/// Whether a gateway with this clock may reject a timestamp.
fn is_ahead(change: &Change, wall_ms: i64) -> bool {
    let Change::Produce { records, .. } = change else { return false };
    let newest = records.iter().filter_map(|record| record.timestamp).max();
    newest.is_some_and(|newest| newest > wall_ms + AHEAD_MAX_MS)
}

fn some_configs(rng: &mut Rng) -> Configs {
    let mut configs = Configs::new();
    for (name, values) in [
        ("retention.ms", &["-1", "20000", "3600000", "86400000"][..]),
        ("cleanup.policy", &["delete", "compact", "compact,delete"]),
        ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
        ("delete.retention.ms", &["0", "3600000"]),
    ] {
        if rng.percent(25) {
            let value = values[rng.below(values.len() as u64) as usize];
            configs.insert(name.into(), value.into());
        }
    }
    configs
}

/// Records of one device, whose clock may be wrong.
fn some_records(context: &mut Context<'_>, topic: &Topic) -> Vec<Record> {
    let true_ms = context.shared.true_ms;
    let time = match context.rng.below(6) {
        0 => -1,
        // Readings that were buffered while the link was down.
        1 => true_ms - context.rng.below(9 * DAY_MS as u64) as i64,
        2 => true_ms + context.rng.below(50 * MINUTE_MS as u64) as i64,
        3 => true_ms,
        // The gateway's stamp for readings without their own time.
        _ => context.shared.wall_ms,
    };
    let stamped = topic.configs.get("message.timestamp.type").is_some_and(|v| v == "LogAppendTime");
    let count = 1 + context.rng.below(4);
    let records = (0..count).map(|_| {
        context.shared.next_id += 1;
        let keyed = topic.is_compacted() || context.rng.percent(50);
        let key = keyed.then(|| vec![context.rng.below(8) as u8]);
        let mut value = context.shared.next_id.to_be_bytes().to_vec();
        value.resize(8 + context.rng.below(context.shared.value_bytes_max) as usize, 7);
        let tombstone = keyed && context.rng.percent(10);
        let timestamp = (!stamped).then_some(time);
        let value = (!tombstone).then_some(value);
        Record { key, value, timestamp, sent_ms: true_ms, may_go: false }
    });
    records.collect()
}
