//! InitProducerId and DescribeProducers. Producer ids come from blocks that the controller
//! allocates in the metadata log, so that none is used twice, even after a power cut.

use super::Node;
use super::changes::{After, Ask};
use super::connections::Caller;
use alloc::collections::VecDeque;
use core::ops::Range;
use weir_protocol::auth::{Operation, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::Time;
use weir_protocol::wire::producers::{
    DescribeProducersRequest, DescribeProducersResponse, InitProducerIdRequest,
    InitProducerIdResponse, PartitionResponse, ProducerState, TopicResponse,
};
use weir_protocol::wire::txn::EndTxnRequest;
use weir_protocol::wire::{AnyRequest, ApiKey};

/// Producer ids in a block, as in Kafka. A restart skips the rest of it.
const BLOCK: i64 = 1000;

/// A random number of ids, up to this many, is skipped before each block. A gateway that starts
/// from an old copy of its card therefore does not reissue the ids of active producers, whose
/// records would be dropped as duplicates. The id space still holds four billion blocks.
const SKIPPED_MAX: u64 = 1 << 32;

/// Returns the next block, relative to the lowest unused id.
pub(super) fn next_block(rng: &mut Rng) -> Range<i64> {
    let first = rng.below(SKIPPED_MAX) as i64;
    first..first + BLOCK
}

#[derive(Debug, Default)]
pub(super) struct ProducerIds {
    block: Range<i64>,
    /// Requests that wait for the next block.
    waiting: VecDeque<(Caller, For)>,
}

/// The request that needs a producer id.
#[derive(Debug)]
pub(super) enum For {
    /// A producer without a transactional id.
    Nobody,
    /// A transactional producer, through its coordinator.
    Begin(InitProducerIdRequest),
    End(EndTxnRequest),
}

impl ProducerIds {
    pub fn drain(&mut self) -> impl Iterator<Item = Caller> + use<> {
        core::mem::take(&mut self.waiting).into_iter().map(|(caller, _)| caller)
    }
}

impl Node {
    pub(super) fn on_init_producer_id(
        &mut self,
        now: Time,
        caller: Caller,
        request: InitProducerIdRequest,
    ) {
        let asking = self.asking(caller);
        let refused = match &request.transactional_id {
            Some(id) if !asking.may(Operation::Write, ResourceType::TransactionalId, id) => {
                Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            }
            Some(_) => None,
            None if asking.may_cluster(Operation::IdempotentWrite)
                || asking.may_write_something() =>
            {
                None
            }
            None => Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
        };
        if let Some(error_code) = refused {
            self.counts.error(ApiKey::InitProducerId, error_code);
            let response = InitProducerIdResponse {
                error_code,
                producer_epoch: -1,
                ..InitProducerIdResponse::default()
            };
            return self.reply(caller, &response);
        }
        let whose = match request.transactional_id {
            Some(_) => match self.begin_producer(now, caller, request, None) {
                Some(request) => For::Begin(request),
                None => return,
            },
            None => For::Nobody,
        };
        self.want_producer_id(now, caller, whose);
    }

    pub(super) fn want_producer_id(&mut self, now: Time, caller: Caller, whose: For) {
        self.producer_ids.waiting.push_back((caller, whose));
        if !self.producer_ids.block.is_empty() {
            return self.on_producer_ids(now, self.producer_ids.block.clone());
        }
        if self.producer_ids.waiting.len() == 1 {
            self.ask_producer_ids(now);
        }
    }

    fn ask_producer_ids(&mut self, now: Time) {
        let Some(own) = self.image.broker(self.settings.node) else {
            return self.on_no_producer_ids(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        };
        let ask = Ask::ProducerIds { node: own.node, epoch: own.epoch };
        self.ask(now, ask, After::ProducerIds);
    }

    /// Fails all waiting requests, because the controller did not allocate a block.
    pub(super) fn on_no_producer_ids(&mut self, error_code: ErrorCode) {
        for (caller, whose) in core::mem::take(&mut self.producer_ids.waiting) {
            if let For::End(request) = whose {
                self.refuse_transaction(caller, &AnyRequest::EndTxn(request), error_code);
                continue;
            }
            self.counts.error(ApiKey::InitProducerId, error_code);
            let response = InitProducerIdResponse {
                error_code,
                producer_epoch: -1,
                ..InitProducerIdResponse::default()
            };
            self.reply(caller, &response);
        }
    }

    pub(super) fn on_producer_ids(&mut self, now: Time, block: Range<i64>) {
        self.producer_ids.block = block;
        while !self.producer_ids.waiting.is_empty() {
            let Some(producer_id) = self.producer_ids.block.next() else {
                return self.ask_producer_ids(now);
            };
            let Some((caller, whose)) = self.producer_ids.waiting.pop_front() else { return };
            match whose {
                For::Nobody => {
                    let response = InitProducerIdResponse { producer_id, ..Default::default() };
                    self.reply(caller, &response);
                }
                For::Begin(request) => {
                    self.begin_producer(now, caller, request, Some(producer_id));
                }
                For::End(request) => self.end_and_bump(now, caller, request, Some(producer_id)),
            }
        }
    }

    pub(super) fn on_describe_producers(
        &mut self,
        caller: Caller,
        request: DescribeProducersRequest,
    ) {
        let mut response = DescribeProducersResponse::default();
        for asked in request.topics {
            let topic = self.asking(caller).topic(&self.image, &asked.name, Operation::Read);
            let partitions = asked.partition_indexes.iter().map(|index| {
                let number = topic.ok().and_then(|topic| topic.partition(*index));
                let Some(view) = number.and_then(|number| self.log.partition(number)) else {
                    return PartitionResponse {
                        partition_index: *index,
                        error_code: topic.err().unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                        ..PartitionResponse::default()
                    };
                };
                let active = view.producers.active().map(|producer| ProducerState {
                    producer_id: producer.producer_id,
                    producer_epoch: i32::from(producer.producer_epoch),
                    last_sequence: producer.last_sequence,
                    last_timestamp: producer.last_timestamp,
                    coordinator_epoch: producer.coordinator_epoch,
                    current_txn_start_offset: producer.transaction_start.map_or(-1, |at| at.0),
                });
                PartitionResponse {
                    partition_index: *index,
                    active_producers: active.collect(),
                    ..PartitionResponse::default()
                }
            });
            let partitions = partitions.collect();
            response.topics.push(TopicResponse { name: asked.name, partitions });
        }
        self.reply(caller, &response);
    }
}
