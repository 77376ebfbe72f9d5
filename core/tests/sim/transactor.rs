//! A simulated transactional producer and `read_committed` consumer, and their shared history.
//!
//! Transactions are coordinated either by gateways (see `coordinated`) or by the producer itself,
//! which tests a partition's handling of batches and markers in isolation. In that mode it starts a
//! new epoch for each transaction, as protocol version 2 does (KIP-890), so that requests from a
//! closed connection cannot end a later transaction.

use crate::checks::Violation;
use crate::client::{Call, Context, Target, read, unframed};
use crate::coordinated::Coordinated;
use crate::node_tests;
use crate::plan::{Bug, Plan};
use crate::runner::{Tally, must_find, seeds};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use weir_protocol::batch::{self, Builder, HEADER_BYTES, ProducerStamp};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{Nanos, Time};
use weir_protocol::wire::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use weir_protocol::wire::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use weir_protocol::wire::txn::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopic, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use weir_protocol::wire::{self, ApiKey, Message as _};

/// The transactors' topic, which has one partition.
pub const LEDGER: &str = "ledger";
const PRODUCE_VERSION: i16 = 9;
/// The first Produce version that adds partitions to the transaction.
const ENROLLING_VERSION: i16 = 12;
const FETCH_VERSION: i16 = 12;
const MARKERS_VERSION: i16 = 1;
/// Far from the ids that gateways allocate.
const FIRST_PRODUCER: i64 = 1 << 40;

/// A transaction: producer id and epoch.
type Id = (i64, i16);

/// The transactors' shared knowledge of each transaction.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Records of transactions that are, or will be, committed.
    committed: BTreeMap<Id, u32>,
    /// The transactions whose end was acknowledged.
    finished: BTreeSet<Id>,
    open: BTreeSet<Id>,
    begun: u64,
    /// The last stable offset reported in each leader epoch.
    told: BTreeMap<i32, i64>,
    /// The last stable offset that lags the high watermark, and the time since which it has.
    still: Option<(i64, Time)>,
    /// The number of reads that have reached the end.
    pub passes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Its coordinator gives it an epoch.
    Begin,
    Send(u32),
    End,
    Read,
}

pub struct Transactor {
    pub id: Id,
    records: u32,
    pub commits: bool,
    pub step: Step,
    reader: Reader,
    pub coordinated: Option<Coordinated>,
}

/// The maximum time that a last stable offset may stall. Transactions are aborted after a second,
/// and a standalone gateway restarts immediately, but a site's gateways may be cut off for long.
const STILL_MAX: Nanos = Nanos(10_000_000_000);
const STILL_MAX_AT_SITES: Nanos = Nanos(40_000_000_000);

/// One pass through the partition, from start to end.
#[derive(Default)]
struct Reader {
    at: i64,
    seen: BTreeMap<Id, u32>,
    /// The transactions that the pass must have seen by the end.
    due: Vec<(Id, u32)>,
    /// At the time of the request: whether no transaction was open, how many had started, and the
    /// highest reported stable offset.
    asked: (bool, u64, i64),
    epoch: i32,
}

impl Ledger {
    /// Checks that the last stable offset has not stalled for too long.
    fn check_still(
        &mut self,
        (now, is_site): (Time, bool),
        stable: i64,
        high_watermark: i64,
    ) -> Result<(), Violation> {
        let still = self.still.filter(|(at, _)| *at == stable && stable < high_watermark);
        let (_, since) = *self.still.insert(still.unwrap_or((stable, now)));
        if now.since(since) > if is_site { STILL_MAX_AT_SITES } else { STILL_MAX } {
            let what = format!("it is {stable} of {high_watermark} since {since:?}");
            return fails("StableOffsetMoves", what);
        }
        Ok(())
    }
}

fn fails<T>(checker: &'static str, what: String) -> Result<T, Violation> {
    Err(Violation { checker, what })
}

pub fn target() -> Target {
    (LEDGER.into(), 0)
}

impl Transactor {
    /// With `coordinated`, gateways coordinate its transactions.
    pub fn new(index: u64, coordinated: bool) -> Transactor {
        Transactor {
            id: (FIRST_PRODUCER + index as i64, 0),
            records: 0,
            commits: true,
            step: Step::Read,
            reader: Reader::default(),
            coordinated: coordinated.then(|| Coordinated::new(index)),
        }
    }

    pub fn act(&mut self, context: &mut Context<'_>, in_flight: usize) -> Nanos {
        if in_flight > 0 {
            return context.pause_ms(1, 10);
        }
        if let Some(pause) = self.coordinate(context) {
            return pause;
        }
        match self.step {
            Step::Begin => {}
            Step::Send(index) => self.send(context, index),
            Step::End => self.end(context),
            Step::Read => self.fetch(context),
        }
        context.pause_ms(1, 30)
    }

    /// Starts a transaction.
    pub fn begin(&mut self, context: &mut Context<'_>) {
        match &self.coordinated {
            None => self.id.1 += 1,
            Some(coordinated) if !coordinated.has_begun => {
                self.step = Step::Begin;
                return;
            }
            Some(_) => {}
        }
        self.records = 1 + context.rng.below(4) as u32;
        self.commits = context.rng.percent(50);
        let ledger = &mut context.shared.ledger;
        ledger.open.insert(self.id);
        ledger.begun += 1;
        self.step = Step::Send(0);
    }

    fn send(&mut self, context: &mut Context<'_>, index: u32) {
        let (producer_id, producer_epoch) = self.id;
        let mut builder = Builder::new();
        let value = format!("{producer_id} {producer_epoch} {index}");
        builder.push(context.shared.now_ms, None, Some(value.as_bytes()), &[]);
        let stamp = ProducerStamp {
            producer_id,
            producer_epoch,
            base_sequence: index as i32,
            transactional: true,
        };
        let records = Bytes::from(builder.build(Some(stamp))).into();
        let partition_data = vec![PartitionProduceData { index: 0, records }];
        let name = LEDGER.into();
        let (transactional_id, version) = match &self.coordinated {
            Some(coordinated) => (coordinated.transactional_id.clone(), ENROLLING_VERSION),
            None => (format!("{producer_id}"), PRODUCE_VERSION),
        };
        let request = ProduceRequest {
            transactional_id: Some(transactional_id),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData { name, partition_data, ..Default::default() }],
        };
        context.ask(&request, version, Call::Transact);
    }

    fn end(&mut self, context: &mut Context<'_>) {
        if self.commits {
            context.shared.ledger.committed.insert(self.id, self.records);
        }
        if self.coordinated.is_some() {
            return self.end_coordinated(context);
        }
        let topic = WritableTxnMarkerTopic { name: LEDGER.into(), partition_indexes: vec![0] };
        let marker = WritableTxnMarker {
            producer_id: self.id.0,
            producer_epoch: self.id.1,
            transaction_result: self.commits,
            topics: vec![topic],
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker] };
        context.ask(&request, MARKERS_VERSION, Call::Transact);
    }

    fn fetch(&mut self, context: &mut Context<'_>) {
        let ledger = &mut context.shared.ledger;
        let reader = &mut self.reader;
        if reader.at == 0 {
            let finished = ledger.committed.iter().filter(|(id, _)| ledger.finished.contains(id));
            reader.due = finished.map(|(id, count)| (*id, *count)).collect();
            reader.seen.clear();
        }
        reader.epoch = context.leaders.get(&target()).map_or(-1, |(_, epoch)| *epoch);
        let told = ledger.told.range(..=reader.epoch).map(|(_, told)| *told).max();
        reader.asked = (ledger.open.is_empty(), ledger.begun, told.unwrap_or(0));
        let partition = FetchPartition {
            current_leader_epoch: reader.epoch,
            fetch_offset: reader.at,
            partition_max_bytes: 1 << (8 + context.rng.below(8)),
            ..Default::default()
        };
        let topic = LEDGER.into();
        let topics = vec![FetchTopic { topic, partitions: vec![partition], ..Default::default() }];
        let (isolation_level, max_bytes) = (1, 1 << 20);
        let request = FetchRequest { isolation_level, max_bytes, topics, ..Default::default() };
        context.ask(&request, FETCH_VERSION, Call::Transact);
    }

    pub fn answer(
        &mut self,
        context: &mut Context<'_>,
        call: &Call,
        frame: &Bytes,
    ) -> Result<(), Violation> {
        if matches!(call, Call::Find | Call::Coordinate) {
            return self.answer_coordinated(context, call, frame);
        }
        let code = match self.step {
            Step::Begin => return Ok(()),
            Step::Send(_) => {
                let version = match self.coordinated {
                    Some(_) => ENROLLING_VERSION,
                    None => PRODUCE_VERSION,
                };
                let response = read::<ProduceRequest>(frame, version)?;
                response.responses[0].partition_responses[0].error_code
            }
            Step::End => {
                let response = read::<WriteTxnMarkersRequest>(frame, MARKERS_VERSION)?;
                response.markers[0].topics[0].partitions[0].error_code
            }
            Step::Read => {
                let response = read::<FetchRequest>(frame, FETCH_VERSION)?;
                let data = &response.responses[0].partitions[0];
                match data.error_code {
                    ErrorCode::NONE => return self.take(context, data),
                    code => code,
                }
            }
        };
        match code {
            ErrorCode::NONE => self.go_on(context),
            code if code.is_retriable() => context.shared.refused(code),
            code if self.is_fenced_by(code) => self.give_up(context),
            code => {
                let (step, at, short) = (self.step, self.reader.at, context.shared.short);
                let what = format!("{step:?} of {:?} got {code:?}, at {at}, {short}", self.id);
                fails("CommittedOnce", what)?;
            }
        }
        Ok(())
    }

    /// Records that its transaction was aborted, by itself or by its coordinator.
    pub fn give_up(&mut self, context: &mut Context<'_>) {
        let ledger = &mut context.shared.ledger;
        ledger.open.remove(&self.id);
        ledger.committed.remove(&self.id);
        self.step = Step::Read;
    }

    pub fn go_on(&mut self, context: &mut Context<'_>) {
        self.step = match self.step {
            Step::Send(index) if index + 1 < self.records => Step::Send(index + 1),
            Step::Send(_) => Step::End,
            Step::Begin | Step::End | Step::Read => {
                let ledger = &mut context.shared.ledger;
                ledger.open.remove(&self.id);
                ledger.finished.insert(self.id);
                Step::Read
            }
        };
    }

    /// Reads as a consumer of committed records does (`CompletedFetch` of the Java client).
    fn take(&mut self, context: &mut Context<'_>, data: &PartitionData) -> Result<(), Violation> {
        let ledger = &mut context.shared.ledger;
        let (none_open, begun, told) = self.reader.asked;
        let (stable, high_watermark) = (data.last_stable_offset, data.high_watermark);
        if stable < told {
            return fails("StableOffsetMoves", format!("it went back from {told} to {stable}"));
        }
        let is_site = !context.leaders.is_empty();
        ledger.check_still((context.now, is_site), stable, high_watermark)?;
        // A coordinator responds before its markers are written.
        let none_open = none_open && self.coordinated.is_none();
        if none_open && begun == ledger.begun && stable < high_watermark {
            let what = format!("it is {stable} of {high_watermark}, and no transaction is open");
            return fails("StableOffsetMoves", what);
        }
        let last = ledger.told.entry(self.reader.epoch).or_default();
        *last = stable.max(*last);
        let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
        let mut aborting = BTreeSet::new();
        let mut rest = Bytes::from(data.records.pieces().concat());
        let reader = &mut self.reader;
        let before = reader.at;
        while let Some(next) = batch::next_batch(&mut rest) {
            let Ok((header, batch)) = next else {
                return fails("CommittedOnce", format!("a bad batch behind {}", reader.at));
            };
            reader.at = header.last_offset().0 + 1;
            aborted.retain(|it| it.first_offset >= reader.at || !aborting.insert(it.producer_id));
            if header.is_control() {
                aborting.remove(&header.producer_id);
                continue;
            }
            if aborting.contains(&header.producer_id) {
                continue;
            }
            let id = (header.producer_id, header.producer_epoch);
            for _ in batch::records(&batch[HEADER_BYTES..], header.records_count) {
                let seen = reader.seen.entry(id).or_default();
                let expected = header.base_sequence as u32;
                if !ledger.committed.contains_key(&id) || *seen != expected {
                    let at = header.base_offset;
                    let what = format!("record {expected} of {id:?} at {at}, after {seen} of it");
                    return fails("CommittedOnce", what);
                }
                *seen += 1;
            }
        }
        if reader.at > before {
            return Ok(());
        }
        // Other open transactions hide later completed ones from readers.
        let is_end = stable == high_watermark;
        let missing = |(id, count): &&(Id, u32)| reader.seen.get(id) != Some(count);
        if let Some((id, count)) = reader.due.iter().find(missing).filter(|_| is_end) {
            let what = format!("{:?} of {count} records of {id:?} are read", reader.seen.get(id));
            return fails("CommittedOnce", what);
        }
        let whole = |(id, seen): &(&Id, &u32)| ledger.committed.get(id) == Some(seen);
        if let Some((id, seen)) = reader.seen.iter().find(|one| !whole(one)).filter(|_| is_end) {
            return fails("CommittedOnce", format!("{seen} records of {id:?}, not all"));
        }
        ledger.passes += u64::from(is_end);
        // Occasionally read from the start again.
        if context.rng.percent(20) {
            reader.at = 0;
        }
        self.begin(context);
        Ok(())
    }
}

/// Fakes the response to a WriteTxnMarkers frame, as a broker that does not store the marker.
pub fn pretend_ended(frame: &Bytes) -> Option<Bytes> {
    let (header, mut reader) = wire::decode_request_header(frame).ok()?;
    if header.api_key != ApiKey::WriteTxnMarkers as i16 {
        return None;
    }
    let request = WriteTxnMarkersRequest::decode(&mut reader, header.api_version).ok()?;
    let partition = WritableTxnMarkerPartitionResult::default();
    let topic = WritableTxnMarkerTopicResult { name: LEDGER.into(), partitions: vec![partition] };
    let markers = request.markers.iter().map(|marker| WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: vec![topic.clone()],
    });
    let response = WriteTxnMarkersResponse { markers: markers.collect() };
    let key = ApiKey::WriteTxnMarkers;
    let frame = wire::encode_response(&response, key, header.api_version, header.correlation_id);
    Some(unframed(&frame))
}

/// Rewrites a fetch to request all records, regardless of the client's isolation level.
pub fn uncommitted(frame: Bytes) -> Bytes {
    let asked = wire::decode_request_header(&frame).ok();
    let Some((header, mut reader)) = asked.filter(|(it, _)| it.api_key == ApiKey::Fetch as i16)
    else {
        return frame;
    };
    let (version, correlation) = (header.api_version, header.correlation_id);
    let Ok(request) = FetchRequest::decode(&mut reader, version) else { return frame };
    let request = FetchRequest { isolation_level: 0, ..request };
    unframed(&wire::encode_request(&request, version, correlation, Some("sim")))
}

/// A run of a standalone gateway with ample disk space.
pub fn alone(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    node_tests::random(seed, |plan| {
        (plan.transactors, plan.retention) = (3, false);
        // No records are deleted for lack of space.
        (plan.slots, plan.value_bytes_max, plan.life_us) = (400, 64, 1_000_000);
        change(plan);
    })
}

#[test]
fn committed_records_are_read_once_and_no_others_whatever_is_cut() {
    seeds("committed_records_are_read_once", 8, |seed| alone(seed, |_| {}));
}

#[test]
fn faults_in_the_handling_of_transactions_are_found() {
    let checkers = &["CommittedOnce", "StableOffsetMoves"];
    for bug in [Bug::ForgetTransactions, Bug::ForgetMarkers, Bug::ReadUncommitted] {
        must_find(&format!("{bug:?}"), checkers, |seed| alone(seed, |plan| plan.bug = bug));
    }
}
