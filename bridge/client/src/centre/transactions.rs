//! Handles the requests of producers, and offset commits.

use bytes::Bytes;
use weir_protocol::batch::{Header, next_batch};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::offsets::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic, OffsetFetchRequest, OffsetFetchResponse,
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use weir_protocol::wire::produce::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};
use weir_protocol::wire::producers::{InitProducerIdRequest, InitProducerIdResponse};
use weir_protocol::wire::txn::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult,
    EndTxnRequest, EndTxnResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};

use super::State;
use super::coordinator::Claim;
use crate::decode_records;

/// The error code for a rejected batch, and the indexes of the offending records.
type BatchRejection = (ErrorCode, Vec<i32>);

impl State {
    pub(super) fn produce(
        &mut self,
        node: i32,
        request: ProduceRequest,
        version: i16,
    ) -> ProduceResponse {
        let id = request.transactional_id;
        let responses = request.topic_data.into_iter().map(|topic| {
            let partitions = topic.partition_data.into_iter().map(|data| {
                let index = data.index;
                let appended =
                    self.append(node, id.as_deref().map(|id| (id, version)), &topic.name, data);
                let (error_code, records) = appended.as_ref().err().cloned().unwrap_or_default();
                let error = |batch_index| BatchIndexAndErrorMessage {
                    batch_index,
                    batch_index_error_message: Some("not a record for this topic".into()),
                };
                PartitionProduceResponse {
                    index,
                    error_code,
                    base_offset: appended.unwrap_or(-1),
                    record_errors: records.into_iter().map(error).collect(),
                    ..Default::default()
                }
            });
            let partition_responses = partitions.collect();
            TopicProduceResponse { name: topic.name, partition_responses, ..Default::default() }
        });
        let responses = responses.collect();
        let throttle = self.script.throttle.unwrap_or_default();
        let throttle_time_ms = throttle.as_millis() as i32;
        ProduceResponse { responses, throttle_time_ms, ..Default::default() }
    }

    fn append(
        &mut self,
        node: i32,
        transaction: Option<(&str, i16)>,
        topic: &str,
        data: PartitionProduceData,
    ) -> Result<i64, BatchRejection> {
        let mut records = data.records.pieces().concat().into();
        let all = |code| (code, Vec::new());
        self.batch_bytes += Bytes::len(&records);
        let batch = next_batch(&mut records).ok_or(all(ErrorCode::INVALID_RECORD))?;
        let (header, batch) = batch.map_err(|error| all(error.code()))?;
        if let Some((id, version)) = transaction {
            self.count_batch(id, version, &header, topic, data.index).map_err(all)?;
        }
        self.leader_log(node, topic, data.index).map_err(all)?;
        self.check(topic, &header, &batch)?;
        let log = self.leader_log(node, topic, data.index).map_err(all)?;
        log.append(&header, &batch).map_err(all)
    }

    /// Checks that the partition is in the transaction, and that the transaction has not timed out.
    /// From version 12 on, the request itself adds the partition.
    fn count_batch(
        &mut self,
        transactional_id: &str,
        version: i16,
        header: &Header,
        topic: &str,
        partition: i32,
    ) -> Result<(), ErrorCode> {
        self.topics.get(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let bytes_max = self.script.transaction_bytes_max.unwrap_or(usize::MAX);
        let producer = self.producer(Claim {
            transactional_id,
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
        });
        // Produce reports a fenced producer as INVALID_PRODUCER_EPOCH.
        let producer = producer.map_err(|_| ErrorCode::INVALID_PRODUCER_EPOCH)?;
        if version >= 12 {
            producer.open();
            producer.partitions.insert((topic.to_string(), partition));
        }
        if !producer.partitions.contains(&(topic.to_string(), partition)) {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        producer.bytes += header.batch_bytes as usize;
        if producer.bytes > bytes_max {
            self.time_out(transactional_id);
            return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        Ok(())
    }

    fn check(&self, topic: &str, header: &Header, batch: &Bytes) -> Result<(), BatchRejection> {
        let script = &self.script;
        if script.denied.contains(topic) {
            return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, Vec::new()));
        }
        if script.without_replicas.contains(topic) {
            return Err((ErrorCode::NOT_ENOUGH_REPLICAS, Vec::new()));
        }
        if script.timestamp_max.is_some_and(|max| header.max_timestamp > max) {
            return Err((ErrorCode::INVALID_TIMESTAMP, Vec::new()));
        }
        let records = decode_records(header, batch, i64::MIN);
        let records = records.map_err(|_| (ErrorCode::INVALID_RECORD, Vec::new()))?;
        let mut invalid = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let value = record.value.as_deref().unwrap_or_default();
            if script.invalid.is_some_and(|bad| value.starts_with(bad.as_bytes())) {
                invalid.push(index as i32);
            }
        }
        if invalid.is_empty() { Ok(()) } else { Err((ErrorCode::INVALID_RECORD, invalid)) }
    }

    pub(super) fn producer_id(&mut self, request: InitProducerIdRequest) -> InitProducerIdResponse {
        let timeout_max = self.script.transaction_timeout_max;
        let timeout_max = timeout_max.map_or(900_000, |max| max.as_millis() as i32);
        let id = request.transactional_id.unwrap_or_default();
        let producer = self.scripted().and_then(|()| {
            if request.transaction_timeout_ms > timeout_max {
                return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
            }
            self.init_producer(Claim {
                transactional_id: &id,
                producer_id: request.producer_id,
                producer_epoch: request.producer_epoch,
            })
        });
        let error_code = producer.err().unwrap_or_default();
        let (producer_id, producer_epoch) = producer.unwrap_or((-1, -1));
        InitProducerIdResponse { error_code, producer_id, producer_epoch, ..Default::default() }
    }

    /// If one partition is rejected, none is added, as in Kafka's `KafkaApis`.
    pub(super) fn add_partitions(
        &mut self,
        request: AddPartitionsToTxnRequest,
    ) -> AddPartitionsToTxnResponse {
        let topics = request.v3_and_below_topics;
        let code = |topic: &str| match self.scripted {
            Some(code) => code,
            None if self.script.denied.contains(topic) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            None if self.topics.contains_key(topic) => ErrorCode::NONE,
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        };
        let codes: Vec<ErrorCode> = topics.iter().map(|topic| code(&topic.name)).collect();
        let refused = codes.iter().any(|code| code.is_error());
        let mut added = Ok(());
        if !refused {
            let producer = self.producer(Claim {
                transactional_id: &request.v3_and_below_transactional_id,
                producer_id: request.v3_and_below_producer_id,
                producer_epoch: request.v3_and_below_producer_epoch,
            });
            added = producer.map(|producer| {
                producer.open();
                for topic in &topics {
                    let partitions = topic.partitions.iter().map(|p| (topic.name.clone(), *p));
                    producer.partitions.extend(partitions);
                }
            });
        }
        let results = topics.into_iter().zip(codes).map(|(topic, code)| {
            let partition_error_code = match (code.is_error(), refused) {
                (true, _) => code,
                (false, true) => ErrorCode::OPERATION_NOT_ATTEMPTED,
                (false, false) => added.err().unwrap_or_default(),
            };
            let result = |partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code,
            };
            let results_by_partition = topic.partitions.into_iter().map(result).collect();
            AddPartitionsToTxnTopicResult { name: topic.name, results_by_partition }
        });
        let results_by_topic_v3_and_below = results.collect();
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() }
    }

    pub(super) fn add_offsets(
        &mut self,
        request: AddOffsetsToTxnRequest,
    ) -> AddOffsetsToTxnResponse {
        let producer = self.scripted().and_then(|()| {
            self.producer(Claim {
                transactional_id: &request.transactional_id,
                producer_id: request.producer_id,
                producer_epoch: request.producer_epoch,
            })
        });
        let error_code = producer.map(|producer| producer.open()).err().unwrap_or_default();
        AddOffsetsToTxnResponse { error_code, ..Default::default() }
    }

    pub(super) fn commit_in_transaction(
        &mut self,
        request: TxnOffsetCommitRequest,
        version: i16,
    ) -> TxnOffsetCommitResponse {
        let group = request.group_id;
        let known: Vec<String> = self.topics.keys().cloned().collect();
        let count = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let mut producer = self.offsets_fit(count).and_then(|()| {
            self.producer(Claim {
                transactional_id: &request.transactional_id,
                producer_id: request.producer_id,
                producer_epoch: request.producer_epoch,
            })
        });
        if let (Ok(producer), 5..) = (&mut producer, version) {
            producer.open();
        }
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.into_iter().map(|asked| {
                let code = match &mut producer {
                    Err(code) => *code,
                    Ok(_) if !known.contains(&topic.name) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    Ok(producer) => {
                        let key = (group.clone(), topic.name.clone(), asked.partition_index);
                        let metadata = asked.committed_metadata.unwrap_or_default();
                        producer.offsets.insert(key, (asked.committed_offset, metadata));
                        ErrorCode::NONE
                    }
                };
                let partition_index = asked.partition_index;
                TxnOffsetCommitResponsePartition { partition_index, error_code: code }
            });
            let partitions = partitions.collect();
            TxnOffsetCommitResponseTopic { name: topic.name, partitions }
        });
        TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
    }

    fn offsets_fit(&self, count: usize) -> Result<(), ErrorCode> {
        self.scripted()?;
        match self.script.offsets_max.is_some_and(|max| count > max) {
            true => Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
            false => Ok(()),
        }
    }

    pub(super) fn end(&mut self, request: EndTxnRequest, version: i16) -> EndTxnResponse {
        let claim = Claim {
            transactional_id: &request.transactional_id,
            producer_id: request.producer_id,
            producer_epoch: request.producer_epoch,
        };
        let ended = self.scripted().and_then(|()| match version {
            5.. => self.end_and_bump(claim, request.committed),
            _ => self.end_transaction(claim, request.committed).map(|()| (-1, -1)),
        });
        let error_code = ended.err().unwrap_or_default();
        let (producer_id, producer_epoch) = ended.unwrap_or((-1, -1));
        EndTxnResponse { error_code, producer_id, producer_epoch, ..Default::default() }
    }

    pub(super) fn commit(&mut self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        let count = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let error_code = self.offsets_fit(count).err().unwrap_or_default();
        let topics = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.into_iter().map(|asked| {
                let partition_index = asked.partition_index;
                if !error_code.is_error() {
                    let key = (request.group_id.clone(), topic.name.clone(), partition_index);
                    let metadata = asked.committed_metadata.unwrap_or_default();
                    self.coordinator.offsets.insert(key, (asked.committed_offset, metadata));
                }
                OffsetCommitResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            OffsetCommitResponseTopic { name: topic.name, partitions, ..Default::default() }
        });
        OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
    }

    /// Omits partitions without an offset, as Kafka does when all partitions are requested.
    pub(super) fn committed(&self, request: OffsetFetchRequest) -> OffsetFetchResponse {
        let asked = |topic: &str, partition: i32| {
            request.topics.as_ref().is_none_or(|topics| {
                let mut topics = topics.iter();
                topics.any(|t| t.name == topic && t.partition_indexes.contains(&partition))
            })
        };
        let offsets = self.coordinator.offsets.iter();
        let offsets = offsets.filter(|((g, t, p), _)| *g == request.group_id && asked(t, *p));
        let topics = offsets.map(|((_, topic, partition), (offset, metadata))| {
            let partition = OffsetFetchResponsePartition {
                partition_index: *partition,
                committed_offset: *offset,
                metadata: Some(metadata.clone()),
                ..Default::default()
            };
            OffsetFetchResponseTopic { name: topic.clone(), partitions: vec![partition] }
        });
        OffsetFetchResponse {
            topics: topics.collect(),
            error_code: self.scripted.unwrap_or_default(),
            ..Default::default()
        }
    }
}
