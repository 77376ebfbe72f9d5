//! Acts on topics as Kafka clients and operators do, through Weir's own client.

use super::World;
use bytes::Bytes;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use weir_client::{
    Acks, Bootstrap, Broker, Client, FetchFrom, FetchLimits, NewTopic, OwnedRecord, RecordCursor,
    Settings,
};
use weir_net::runtime;
use weir_protocol::batch::{Builder, ProducerStamp};
use weir_protocol::client_ids::MQTT_CLIENT_ID;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::configs::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource, IncrementalAlterableConfig,
};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

/// Kafka's `ConfigResource.Type.TOPIC`.
const RESOURCE_TOPIC: i8 = 2;

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Woken>) {
        self.0.store(true, Relaxed);
    }
}

impl World {
    /// A Kafka client, connected to a gateway that runs.
    pub fn client(&mut self) -> Client {
        let running = self.running();
        self.client.take_if(|(through, _)| !running.contains(through));
        if self.client.is_none() {
            self.client = Some((running[0], self.client_named("test")));
        }
        self.client.clone().unwrap().1
    }

    fn client_named(&self, client_id: &str) -> Client {
        let port = self.cluster.test_port(self.running()[0]);
        let mut settings = Settings::new(Bootstrap::Local(port), client_id);
        settings.request_timeout = Duration::from_secs(10);
        Client::new(settings)
    }

    /// Runs the world until a future is ready.
    pub fn block_on<T>(&mut self, future: impl Future<Output = T>) -> T {
        let (mut future, woken) = (pin!(future), Arc::new(Woken::default()));
        let waker = Waker::from(woken.clone());
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            self.wait("a Kafka request ends", |_| woken.0.swap(false, Relaxed));
        }
    }

    pub fn topics(&mut self) -> Vec<String> {
        let client = self.client();
        let cluster = self.block_on(client.cluster(None)).unwrap();
        let mut names: Vec<String> = cluster.topics.into_iter().map(|topic| topic.name).collect();
        names.sort();
        names
    }

    /// Zero if the topic does not exist.
    pub fn partitions_count(&mut self, topic: &str) -> i32 {
        let client = self.client();
        self.block_on(client.topic(topic)).map_or(0, |topic| topic.partitions.len() as i32)
    }

    pub fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let (name, configs) = (name.into(), configs.collect());
        let topic = NewTopic { name, partitions, replication_factor: -1, configs };
        let client = self.client();
        match self.block_on(client.create_topic(&topic)) {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            result => result.unwrap(),
        }
    }

    pub fn delete_topic(&mut self, name: &str) {
        let client = self.client();
        self.block_on(client.delete_topic(name)).unwrap();
    }

    pub fn add_partitions(&mut self, name: &str, count: i32) {
        let client = self.client();
        self.block_on(client.create_partitions(name, count)).unwrap();
    }

    pub fn set_config(&mut self, topic: &str, name: &str, value: &str) {
        let (name, value) = (name.into(), Some(value.into()));
        let resource = IncrementalAlterConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: topic.into(),
            configs: vec![IncrementalAlterableConfig { name, config_operation: 0, value }],
        };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        let client = self.client();
        let response = self.block_on(client.request(Broker::Controller, &request)).unwrap();
        assert_eq!(response.responses[0].error_code, ErrorCode::NONE);
    }

    /// Deletes a partition's records below an offset, as retention does; -1 deletes all of them.
    pub fn trim(&mut self, topic: &str, partition_index: i32, offset: i64) {
        let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
        let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 5_000 };
        let (client, to) = (self.client(), Broker::Leader(topic, partition_index));
        let delete = client.retry(to, async || {
            let response = client.request(to, &request).await?;
            let code = response.topics[0].partitions[0].error_code;
            weir_client::Error::check(code, || format!("trimming {topic}"))
        });
        self.block_on(delete).unwrap();
    }

    /// A Kafka client writes a record to the first partition. A missing topic is created.
    pub fn write(&mut self, topic: &str, key: &str, value: &str, headers: &[(&str, &str)]) {
        let client = self.client();
        self.produce(&client, topic, record(key, value.as_bytes(), headers, None));
    }

    /// Writes a record as the MQTT broker of an earlier run did.
    pub fn store(
        &mut self,
        topic: &str,
        key: impl AsRef<[u8]>,
        value: &[u8],
        headers: &[(&str, &str)],
    ) {
        let client = self.client_named(MQTT_CLIENT_ID);
        self.produce(&client, topic, record(key, value, headers, None));
    }

    fn produce(&mut self, client: &Client, topic: &str, batch: Bytes) {
        if self.partitions_count(topic) == 0 {
            self.create_topic(topic, 1, &[]);
        }
        self.block_on(client.produce(topic, 0, batch, Acks::All)).unwrap();
    }

    /// The durable records of a partition from an offset, or from its start.
    pub fn read(&mut self, topic: &str, partition: i32, from: i64) -> Vec<OwnedRecord> {
        let (client, mut records) = (self.client(), Vec::new());
        if self.cluster.machines.len() == 1 && !self.machine().holds_flushes {
            // Starts a lazy flush, as the fetch of a client on the network would.
            let _ = self.block_on(client.log_end(topic, partition));
        }
        let mut at = [FetchFrom { topic: topic.into(), partition, offset: from }];
        let limits = FetchLimits { max_wait: Duration::ZERO, min_bytes: 0, ..Default::default() };
        for _ in 0..10_000 {
            let fetched = self.block_on(client.fetch(&at, limits)).ok().and_then(|mut it| it.pop());
            match fetched.as_ref().map(|fetched| (fetched.error_code, fetched)) {
                Some((ErrorCode::NONE, fetched)) => {
                    let mut cursor = RecordCursor::new(fetched.clone(), at[0].offset);
                    let next = cursor.replay(&mut |record| records.push(record));
                    if next >= fetched.last_stable_offset || next == at[0].offset {
                        return records;
                    }
                    at[0].offset = next;
                }
                Some((ErrorCode::OFFSET_OUT_OF_RANGE, _)) => {
                    let start = self.log_start(topic, partition);
                    if start <= at[0].offset {
                        return records;
                    }
                    at[0].offset = start;
                }
                _ => {
                    client.forget(Broker::Leader(topic, partition));
                    self.passes_ms(100);
                }
            }
        }
        panic!("{topic}-{partition} cannot be read");
    }

    pub fn log_start(&mut self, topic: &str, partition: i32) -> i64 {
        let (client, wanted) = (self.client(), [(topic.into(), partition, weir_client::EARLIEST)]);
        self.block_on(client.list_offsets(&wanted)).unwrap()[0].offset
    }

    /// The records of all partitions of a topic.
    pub fn records(&mut self, topic: &str) -> Vec<OwnedRecord> {
        let partitions = 0..self.partitions_count(topic);
        partitions.flat_map(|partition| self.read(topic, partition, 0)).collect()
    }

    pub fn values(&mut self, topic: &str) -> Vec<String> {
        let values = self.records(topic).into_iter().filter_map(|record| record.value);
        values.map(|value| text_of(Some(&value))).collect()
    }

    /// The values in all topics but the internal ones.
    pub fn payloads(&mut self) -> Vec<String> {
        let topics = self.topics().into_iter().filter(|topic| !topic.starts_with("__"));
        topics.flat_map(|topic| self.values(&topic)).collect()
    }
}

/// A batch of one record.
pub(in crate::tests) fn record(
    key: impl AsRef<[u8]>,
    value: &[u8],
    headers: &[(&str, &str)],
    stamp: Option<ProducerStamp>,
) -> Bytes {
    let headers = headers.iter().map(|(name, value)| (*name, Some(value.as_bytes())));
    let (mut builder, headers) = (Builder::new(), headers.collect::<Vec<_>>());
    builder.push(runtime::wall_ms(), Some(key.as_ref()), Some(value), &headers);
    builder.build(stamp).into()
}

pub(in crate::tests) fn header(record: &OwnedRecord, name: &str) -> Option<String> {
    let (_, value) = record.headers.iter().find(|(key, _)| key == name)?;
    Some(text_of(value.as_ref()))
}

pub(in crate::tests) fn text_of(bytes: Option<&Bytes>) -> String {
    String::from_utf8_lossy(bytes.map_or(&[], |bytes| bytes)).into_owned()
}
