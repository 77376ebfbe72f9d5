//! Produces record batches to the leader of a partition.

use std::time::Duration;

use bytes::Bytes;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
    TopicProduceData,
};

use super::connection::{RequestOptions, typed};
use super::error::{Error, ErrorKind, RecordError, Result, explained};
use super::fetch::join_all;
use super::handling::{Handling, RequestKind};
use super::{Broker, Client, RETRY_BACKOFF, Retries};
use weir_net::runtime::{self, Boxed};

/// The replicas that must have a batch before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    Leader = 1,
    All = -1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Produced {
    pub base_offset: i64,
    /// -1 unless the topic uses `LogAppendTime`.
    pub log_append_time_ms: i64,
    /// The time for which a gateway's own client may hold back its next records, to spare the card.
    pub patience: Duration,
}

/// A batch and its destination.
#[derive(Clone, Debug)]
pub struct ToPartition {
    pub topic: String,
    pub partition: i32,
    pub batch: Bytes,
}

/// Time limits for producing.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProduceTimes {
    /// The time for which batches are retried after retriable errors.
    pub repeat_for: Duration,
    /// The time that the link needs to transfer the batches, which extends the request timeout.
    pub carry: Duration,
}

impl Client {
    /// Appends one batch, and retries after retriable errors. A retry may duplicate a batch that
    /// has no producer id.
    pub fn produce<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        batch: Bytes,
        acks: Acks,
    ) -> Boxed<'a, Result<Produced>> {
        let retries = Retries {
            request_kind: Some(RequestKind::Produce),
            ..Retries::new(self, Broker::Leader(topic, partition))
        };
        Box::pin(
            retries.run(move || self.produce_once(None, topic, partition, batch.clone(), acks)),
        )
    }

    /// Appends one batch, which belongs to a transaction if an id is given.
    pub fn produce_once<'a>(
        &'a self,
        transactional_id: Option<&'a str>,
        topic: &'a str,
        partition: i32,
        batch: Bytes,
        acks: Acks,
    ) -> Boxed<'a, Result<Produced>> {
        Box::pin(async move {
            let to = Broker::Leader(topic, partition);
            let batch = ToPartition { topic: topic.to_string(), partition, batch };
            let request = self.produce_request(transactional_id, &[&batch], acks);
            let response = self.request(to, &request).await?;
            self.produced(&response, &batch)
        })
    }

    /// Appends one batch to each of several partitions, with one concurrent request per leader.
    /// Retries after retriable errors; leaders deduplicate batches that have a producer id.
    ///
    /// A batch that timed out is not retried, because the link would again be too slow for it.
    pub fn produce_many<'a>(
        &'a self,
        transactional_id: Option<&'a str>,
        batches: &'a [ToPartition],
        times: ProduceTimes,
    ) -> Boxed<'a, Vec<Result<Produced>>> {
        let options = RequestOptions { held: times.carry, ..Default::default() };
        Box::pin(self.produce_in(transactional_id, batches, options, times.repeat_for))
    }

    pub(super) async fn produce_in(
        &self,
        transactional_id: Option<&str>,
        batches: &[ToPartition],
        options: RequestOptions<'_>,
        repeat_for: Duration,
    ) -> Vec<Result<Produced>> {
        // The previous transaction's markers are still being written. That is no fault of the
        // partition, so it gets the time that AddPartitionsToTxn would have had.
        let time_max = |error: &Error| match error.code() {
            Some(ErrorCode::CONCURRENT_TRANSACTIONS) => repeat_for.max(self.settings().retry_for),
            _ => repeat_for,
        };
        let start = runtime::now();
        let mut backoff = RETRY_BACKOFF;
        let all: Vec<&ToPartition> = batches.iter().collect();
        let mut answers = self.produce_round(transactional_id, &all, options).await;
        loop {
            let next = runtime::elapsed(start) + backoff.peek();
            let again = |answer: &Result<Produced>| {
                answer.as_ref().is_err_and(|error| may_retry(error) && next <= time_max(error))
            };
            let open: Vec<usize> = (0..batches.len()).filter(|i| again(&answers[*i])).collect();
            if open.is_empty() {
                return answers;
            }
            runtime::sleep(backoff.next_delay()).await;
            let wanted: Vec<&ToPartition> = open.iter().map(|i| &batches[*i]).collect();
            let found = self.produce_round(transactional_id, &wanted, options).await;
            for (index, answer) in open.into_iter().zip(found) {
                answers[index] = answer;
            }
        }
    }

    /// Sends each batch once.
    async fn produce_round(
        &self,
        transactional_id: Option<&str>,
        batches: &[&ToPartition],
        options: RequestOptions<'_>,
    ) -> Vec<Result<Produced>> {
        let partitions: Vec<_> = batches.iter().map(|b| (b.topic.as_str(), b.partition)).collect();
        let found = match self.leaders(&partitions).await {
            Ok(found) => found,
            Err(error) => return batches.iter().map(|_| Err(error.clone())).collect(),
        };
        let mut leaders: SmallMap<i32, Vec<&ToPartition>> = SmallMap::new();
        for (batch, leader) in batches.iter().zip(&found) {
            if let Ok(leader) = leader {
                leaders.entry(*leader).or_default().push(batch);
            }
        }
        let mut requests = Vec::new();
        for (leader, batches) in leaders {
            let request = self.produce_request(transactional_id, &batches, Acks::All);
            requests.push(async move {
                let response = self.exchange(Broker::Node(leader), &request, options);
                (leader, typed::<ProduceRequest>(response.await))
            });
        }
        let responses: SmallMap<i32, _> = join_all(requests).await.into_iter().collect();
        let answers = batches.iter().zip(found).map(|(batch, leader)| match &responses[&leader?] {
            Ok(response) => self.produced(response, batch),
            Err(error) => Err(error.clone()),
        });
        answers.collect()
    }

    fn produce_request(
        &self,
        transactional_id: Option<&str>,
        batches: &[&ToPartition],
        acks: Acks,
    ) -> ProduceRequest {
        let mut topic_data: Vec<TopicProduceData> = Vec::new();
        for batch in batches {
            let partition = PartitionProduceData {
                index: batch.partition,
                records: batch.batch.clone().into(),
            };
            match topic_data.iter_mut().find(|topic| topic.name == batch.topic) {
                Some(topic) => topic.partition_data.push(partition),
                None => topic_data.push(TopicProduceData {
                    name: batch.topic.clone(),
                    partition_data: vec![partition],
                    ..Default::default()
                }),
            }
        }
        ProduceRequest {
            transactional_id: transactional_id.map(str::to_string),
            acks: acks as i16,
            timeout_ms: self.settings().request_timeout.as_millis() as i32,
            topic_data,
        }
    }

    /// Extracts one batch's result. Fails with `Malformed` if the response omits its partition.
    fn produced(&self, response: &ProduceResponse, batch: &ToPartition) -> Result<Produced> {
        let (topic, partition) = (&batch.topic, batch.partition);
        let answers = response.responses.iter().filter(|answer| answer.name == *topic);
        let mut answers = answers.flat_map(|answer| &answer.partition_responses);
        let context = || format!("producing to {topic}-{partition}");
        let answer = answers.find(|answer| answer.index == partition);
        let answer = answer.ok_or_else(|| Error::malformed(context()))?;
        if Handling::of(RequestKind::Produce, answer.error_code) == Handling::Refresh {
            self.forget(Broker::Leader(topic, partition));
        }
        if answer.error_code.is_error() {
            return Err(rejection(context(), answer));
        }
        Ok(Produced {
            base_offset: answer.base_offset,
            log_append_time_ms: answer.log_append_time_ms,
            patience: patience(response),
        })
    }
}

/// The time for which the next records may wait. A gateway sends it as a negative throttle time.
pub fn patience(response: &ProduceResponse) -> Duration {
    Duration::from_millis(response.throttle_time_ms.min(0).unsigned_abs().into())
}

/// Whether a retry of the same batch may succeed.
fn may_retry(error: &Error) -> bool {
    error.kind != ErrorKind::TimedOut && error.handling(Some(RequestKind::Produce)).repeats()
}

/// Describes a rejected batch, with the broker's error message if there is one.
fn rejection(context: String, answer: &PartitionProduceResponse) -> Error {
    let message = answer.record_errors.iter().find_map(|it| it.batch_index_error_message.clone());
    let context = explained(context, message.or_else(|| answer.error_message.clone()));
    let records = answer.record_errors.iter().map(|record| RecordError {
        index: record.batch_index,
        message: record.batch_index_error_message.clone().unwrap_or_default(),
    });
    Error { kind: ErrorKind::Code(answer.error_code), context, records: records.collect() }
}
