//! The test harness for transactions: a log that loses unflushed writes, leaders that write
//! markers, and a clock.

#![allow(clippy::unwrap_used)]

mod aborts;
mod admin;
mod protocol;
mod protocol_v2;
mod simulation;

use super::*;
use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec;
use weir_protocol::wire::producers::{InitProducerIdRequest, InitProducerIdResponse};
use weir_protocol::wire::txn::*;

const ID: &str = "pump-7";

struct World {
    transactions: Transactions,
    now: Time,
    epoch: i32,
    /// The restore point of the next coordinator.
    first_producer_id: i64,
    /// The durable records.
    log: Vec<Record>,
    /// Batches that are appended but not flushed.
    unflushed: VecDeque<(AppendToken, Vec<Record>)>,
    /// Whether each append is flushed immediately.
    flushes_itself: bool,
    /// Whether all partitions have their only replica on this gateway.
    are_local: bool,
    /// Markers that wait to be written by leaders.
    markers: VecDeque<Markers>,
    replies: BTreeMap<RequestToken, AnyResponse>,
    next_ticket: u64,
    next_producer_id: i64,
}

impl World {
    fn new() -> World {
        let mut world = World {
            transactions: Transactions::new(LeaderEpoch(0), 0),
            now: Time::ZERO.plus_ms(1_000),
            epoch: 0,
            first_producer_id: 0,
            log: Vec::new(),
            unflushed: VecDeque::new(),
            flushes_itself: true,
            are_local: false,
            markers: VecDeque::new(),
            replies: BTreeMap::new(),
            next_ticket: 0,
            next_producer_id: 1_000,
        };
        world.transactions.set_wall_clock(world.now, Some(WallTime(1_000_000)));
        world
    }

    fn reply_to(&mut self) -> RequestToken {
        self.next_ticket += 1;
        RequestToken(self.next_ticket)
    }

    /// Performs all outputs, but only queues the markers.
    fn pump(&mut self) {
        loop {
            while let Some(output) = self.transactions.poll(self.now) {
                match output {
                    Output::Respond { reply_to, response } => {
                        assert!(
                            self.replies.insert(reply_to, response).is_none(),
                            "answered twice"
                        );
                    }
                    Output::Append { token, records, producer } => {
                        assert_eq!(producer, None);
                        self.unflushed.push_back((token, records));
                        let are_local = self.are_local;
                        self.transactions.appended(token, |_| are_local);
                    }
                }
                if self.flushes_itself {
                    while self.flush() {}
                }
            }
            match self.transactions.poll_markers() {
                Some(markers) => self.markers.push_back(markers),
                None => return,
            }
        }
    }

    fn flush(&mut self) -> bool {
        let Some((token, records)) = self.unflushed.pop_front() else { return false };
        self.log.extend(records);
        self.transactions.durable(self.now, token);
        true
    }

    /// Reports the outcome of the oldest queued markers, for all their partitions.
    fn mark(&mut self, is_marked: bool) -> Option<Markers> {
        self.pump();
        let markers = self.markers.pop_front()?;
        for (topic, indexes) in &markers.partitions {
            for index in indexes {
                let id = &markers.transactional_id;
                self.transactions.marked(self.now, id, topic, *index, is_marked);
            }
        }
        self.pump();
        Some(markers)
    }

    fn pass(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        self.pump();
        while let Some(at) = self.transactions.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.pump();
        }
        self.now = end;
    }

    /// Simulates a failover or a power cut, which the first `kept` unflushed batches survive.
    /// Waiting clients get the old coordinator's responses, if it can send any.
    fn lead_anew(&mut self, kept: usize) {
        self.lead_anew_at(kept, Some(WallTime(1_000_000)));
    }

    fn lead_anew_at(&mut self, kept: usize, wall: Option<WallTime>) {
        self.pump();
        let kept = kept.min(self.unflushed.len());
        self.log.extend(self.unflushed.drain(..kept).flat_map(|(_, records)| records));
        self.unflushed.clear();
        self.markers.clear();
        self.epoch += 1;
        let begun = Transactions::new(LeaderEpoch(self.epoch), self.first_producer_id);
        let ended = core::mem::replace(&mut self.transactions, begun);
        for (reply_to, response) in ended.resign(self.now) {
            assert!(self.replies.insert(reply_to, response).is_none(), "answered twice");
        }
        self.transactions.set_wall_clock(self.now, wall);
        for record in &self.log {
            self.transactions.apply(record, None).unwrap();
        }
        self.transactions.loaded(self.now);
        self.pump();
    }

    fn ask_begin(&mut self, request: InitProducerIdRequest) -> RequestToken {
        let reply_to = self.reply_to();
        let id = request.transactional_id.clone().unwrap_or_default();
        let new_id = self.transactions.needs_producer_id(&id).then(|| {
            self.next_producer_id += 1;
            self.next_producer_id
        });
        self.transactions.init_producer_id(self.now, request, new_id, reply_to);
        self.pump();
        reply_to
    }

    fn begun(&mut self, reply_to: RequestToken) -> Result<(i64, i16), ErrorCode> {
        match self.replies.remove(&reply_to).expect("an answer") {
            AnyResponse::InitProducerId(InitProducerIdResponse {
                error_code: ErrorCode::NONE,
                producer_id,
                producer_epoch,
                ..
            }) => Ok((producer_id, producer_epoch)),
            AnyResponse::InitProducerId(response) => Err(response.error_code),
            other => panic!("{other:?}"),
        }
    }

    fn begin(&mut self) -> Result<(i64, i16), ErrorCode> {
        let reply_to = self.ask_begin(init(ID, (-1, -1)));
        self.begun(reply_to)
    }

    fn ask_enrol(&mut self, id: &str, producer: (i64, i16), partitions: &[i32]) -> RequestToken {
        let topic =
            AddPartitionsToTxnTopic { name: "readings".into(), partitions: partitions.to_vec() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.into(),
            v3_and_below_producer_id: producer.0,
            v3_and_below_producer_epoch: producer.1,
            v3_and_below_topics: vec![topic],
            ..AddPartitionsToTxnRequest::default()
        };
        let reply_to = self.reply_to();
        self.transactions.add_partitions(
            self.now,
            PartitionAddition::of_partitions(&request),
            reply_to,
        );
        self.pump();
        reply_to
    }

    fn outcome(&mut self, reply_to: RequestToken) -> Option<ErrorCode> {
        Some(match self.replies.remove(&reply_to)? {
            AnyResponse::AddPartitionsToTxn(response) => {
                let topic = &response.results_by_topic_v3_and_below[0];
                topic.results_by_partition[0].partition_error_code
            }
            AnyResponse::AddOffsetsToTxn(response) => response.error_code,
            AnyResponse::EndTxn(response) => response.error_code,
            other => panic!("{other:?}"),
        })
    }

    fn add_partitions(&mut self, producer: (i64, i16), partitions: &[i32]) -> ErrorCode {
        let reply_to = self.ask_enrol(ID, producer, partitions);
        self.outcome(reply_to).expect("an answer")
    }

    fn ask_end(&mut self, id: &str, producer: (i64, i16), committed: bool) -> RequestToken {
        let reply_to = self.reply_to();
        let request = EndTxnRequest {
            transactional_id: id.into(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            committed,
        };
        self.transactions.end(self.now, &request, reply_to);
        self.pump();
        reply_to
    }

    fn end(&mut self, producer: (i64, i16), committed: bool) -> ErrorCode {
        let reply_to = self.ask_end(ID, producer, committed);
        self.outcome(reply_to).expect("an answer")
    }

    fn state(&self) -> String {
        self.transactions.describe(ID).transaction_state
    }
}

fn init(id: &str, (producer_id, producer_epoch): (i64, i16)) -> InitProducerIdRequest {
    let transactional_id = Some(id.to_string());
    let transaction_timeout_ms = 60_000;
    InitProducerIdRequest { transactional_id, transaction_timeout_ms, producer_id, producer_epoch }
}
