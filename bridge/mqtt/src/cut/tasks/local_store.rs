//! Reads the [local store](weir_protocol::local) and this gateway's replicas, and stores the state
//! of a cut.

use crate::cut::{Cut, Offsets};
use crate::delivery::{LOG, RETAINED, each_record};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use weir_client::{Error, FetchFrom, Fetched, LocalNode, OwnedRecord, RecordCursor};
use weir_client::{fetch_own, request_own};
use weir_protocol::batch::{Builder, Header};
use weir_protocol::local::{self, STATE, TOPIC};
use weir_protocol::wire::metadata::MetadataRequest;
use weir_protocol::wire::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

pub(super) const READ_BYTES: i32 = 256 << 10;

#[derive(Clone)]
pub(crate) struct LocalStore(pub Arc<dyn LocalNode>);

impl LocalStore {
    /// The cut that is not merged yet, if there is one.
    pub async fn cut(&self) -> Result<Option<Cut>, Error> {
        let end = self.end(STATE).await?;
        let mut cut = None;
        each_record(&self.read(STATE, end - 1, Duration::ZERO).await?, end - 1, |_, record, _| {
            cut = record.value.and_then(Cut::decode);
        });
        Ok(cut)
    }

    /// Stores a new cut, after making the log and the retained messages continue at its offsets.
    pub async fn begin(&self, cut: &Cut) -> Result<(), Error> {
        self.delete_below(cut.starts).await?;
        self.store(Some(cut)).await
    }

    /// Marks the cut as merged, and deletes its records.
    pub async fn finish(&self, ends: Offsets) -> Result<(), Error> {
        self.store(None).await?;
        self.delete_below(ends).await
    }

    /// Returns when the state is durable.
    pub async fn store(&self, cut: Option<&Cut>) -> Result<(), Error> {
        let mut batch = Builder::new();
        batch.push(cut.map_or(0, |cut| cut.since_ms), None, cut.map(Cut::encode).as_deref(), &[]);
        let records = Bytes::from(batch.build(None)).into();
        let partition_data = vec![PartitionProduceData { index: STATE, records }];
        let topic = TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() };
        let request = ProduceRequest { acks: -1, topic_data: vec![topic], ..Default::default() };
        let response = request_own(&*self.0, &request, 11).await?;
        for stored in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
            Error::check(stored.error_code, || "writing to the local store".into())?;
            self.trim(&[(STATE, stored.base_offset)]).await?;
        }
        Ok(())
    }

    async fn delete_below(&self, ends: Offsets) -> Result<(), Error> {
        let indexes = [local::LOG, local::RETAINED, local::RECORDS, local::SESSIONS];
        let offsets = [ends.log, ends.retained, ends.records, ends.sessions];
        self.trim(&Vec::from_iter(indexes.into_iter().zip(offsets))).await
    }

    /// Deletes the records of local partitions below these offsets.
    pub async fn trim(&self, offsets: &[(i32, i64)]) -> Result<(), Error> {
        let partition =
            |&(partition_index, offset)| DeleteRecordsPartition { partition_index, offset };
        let partitions = offsets.iter().map(partition).collect();
        let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
        request_own(&*self.0, &DeleteRecordsRequest { topics, timeout_ms: 0 }, 2).await.map(drop)
    }

    /// The end of a local partition.
    pub async fn end(&self, index: i32) -> Result<i64, Error> {
        Ok(self.read(index, i64::MAX, Duration::ZERO).await?.high_watermark)
    }

    /// Reads a local partition. Unless `wait` is zero, it waits for a record.
    pub async fn read(&self, index: i32, offset: i64, wait: Duration) -> Result<Fetched, Error> {
        self.fetch((TOPIC, index), offset, wait, READ_BYTES).await
    }

    /// Reads a topic as a cut sees it. Entries and retained messages come from the local store if
    /// they lie at or above its `starts`. Everything else comes from this gateway's replica, and
    /// counts as deleted if there is none.
    pub async fn read_topic(
        &self,
        starts: Offsets,
        from: FetchFrom,
        max_bytes: i32,
    ) -> Result<Fetched, Error> {
        let (partition, start) = match from.topic.as_str() {
            LOG => (local::LOG, starts.log),
            RETAINED => (local::RETAINED, starts.retained),
            TOPIC => (from.partition, i64::MIN),
            _ => (-1, i64::MAX),
        };
        if from.offset >= start {
            return self.fetch((TOPIC, partition), from.offset, Duration::ZERO, max_bytes).await;
        }
        let found =
            self.fetch((&from.topic, from.partition), from.offset, Duration::ZERO, max_bytes).await;
        let mut fetched = found.unwrap_or_else(|_| Fetched::new(from.topic, Default::default()));
        let earlier = fetched.headers().take_while(|batch| batch.last_offset().0 < start);
        let bytes = earlier.map(|batch| batch.batch_bytes as usize).sum();
        fetched.records.truncate(bytes);
        if fetched.records.is_empty() {
            fetched.log_start_offset = start;
        }
        Ok(fetched)
    }

    /// Like [`weir_client::Client::read_to_end`], with [`LocalStore::read_topic`].
    pub async fn read_to_end(
        &self,
        starts: Offsets,
        mut from: FetchFrom,
        apply: &mut dyn FnMut(OwnedRecord),
    ) -> Result<i64, Error> {
        loop {
            let fetched = self.read_topic(starts, from.clone(), READ_BYTES).await?;
            let start = Some(fetched.log_start_offset).filter(|start| *start < i64::MAX);
            let next =
                RecordCursor::new(fetched, from.offset).replay(apply).max(start.unwrap_or(0));
            if next <= from.offset {
                return Ok(from.offset);
            }
            from.offset = next;
        }
    }

    /// The last batch of a local partition or a replica, and the offset after it.
    pub async fn last_batch(&self, topic: &str, partition: i32) -> (Option<Header>, i64) {
        let fetch = |offset| self.fetch((topic, partition), offset, Duration::ZERO, 1);
        let end = fetch(i64::MAX).await.map_or(0, |fetched| fetched.high_watermark);
        (fetch(end - 1).await.ok().and_then(|fetched| fetched.headers().last()), end)
    }

    /// The names of the site's topics, as far as this gateway knows them.
    pub async fn topics(&self) -> Result<Vec<String>, Error> {
        let response = request_own(&*self.0, &MetadataRequest::default(), 12).await?;
        Ok(response.topics.into_iter().filter_map(|topic| topic.name).collect())
    }

    async fn fetch(
        &self,
        partition: (&str, i32),
        offset: i64,
        wait: Duration,
        max_bytes: i32,
    ) -> Result<Fetched, Error> {
        fetch_own(&*self.0, partition, offset, wait, max_bytes).await
    }
}
