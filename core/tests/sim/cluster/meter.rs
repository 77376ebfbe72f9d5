//! Writes years of readings that pack as real ones do, and reads them back.

use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::client::{Leaders, Target};
use crate::fetching::fetch_request;
use crate::node_audit::call;
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_log::{IoResult, flip};
use weir_protocol::batch::{self, Builder};
use weir_protocol::error::ErrorCode;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, Offset};
use weir_protocol::wire::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use weir_protocol::wire::topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};

/// The readings in a batch, which is a third of a pack.
pub const BATCH_RECORDS: i64 = 100;

/// The attempts, 100 ms apart, after which a site counts as stuck.
const ATTEMPTS_MAX: u32 = 300;

/// A topic with one partition.
pub struct Meter {
    pub target: Target,
    /// The serial number of each acknowledged batch, by base offset.
    acked: BTreeMap<i64, u64>,
}

fn readings(serial: u64) -> Vec<u8> {
    let (mut builder, mut rng) = (Builder::new(), Rng::new(serial));
    for index in 0..BATCH_RECORDS {
        let [a, b, c] = [0; 3].map(|_| 10_000_000 + rng.below(10_000_000));
        let value = format!(r#"{{"meter":"main","unit":"mWh","L1":{a},"L2":{b},"L3":{c}}}"#);
        builder.push(index * 1_000, Some(b"main"), Some(value.as_bytes()), &[]);
    }
    builder.build(None)
}

/// The bytes that a batch takes on flash once it is packed.
pub fn packed_batch_bytes() -> u64 {
    let batches = (0..3).flat_map(|serial| {
        let mut batch = readings(serial as u64);
        batch::stamp(&mut batch, Offset(serial * BATCH_RECORDS), 0);
        batch
    });
    match flip::pack(&batches.collect::<Vec<u8>>()) {
        IoResult::Read(pack) => pack.len() as u64 / 3,
        other => panic!("readings do not pack: {other:?}"),
    }
}

fn stuck<T>(what: String) -> Result<T, Violation> {
    Err(Violation { checker: "Converges", what })
}

impl Meter {
    pub fn create(cluster: &mut Cluster, name: &str) -> Result<Meter, Violation> {
        let value = Some(cluster.plan.min_insync.to_string());
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: 1,
            replication_factor: -1,
            configs: vec![CreatableTopicConfig { name: "min.insync.replicas".into(), value }],
            ..Default::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: false };
        match call(cluster, None, &request, 5)?.map(|response| response.topics[0].error_code) {
            Some(ErrorCode::NONE) => Ok(Meter { target: (name.into(), 0), acked: BTreeMap::new() }),
            code => stuck(format!("topic {name} is not created: {code:?}")),
        }
    }

    /// Writes so many batches, one after the other.
    pub fn write(&mut self, cluster: &mut Cluster, batches: u64) -> Verdict {
        (0..batches).try_for_each(|_| self.write_one(cluster))
    }

    fn write_one(&mut self, cluster: &mut Cluster) -> Verdict {
        let serial = self.acked.len() as u64;
        let records = Bytes::from(readings(serial)).into();
        let partition_data = vec![PartitionProduceData { index: 0, records }];
        let name = self.target.0.clone();
        let topic_data = vec![TopicProduceData { name, partition_data, ..Default::default() }];
        let request =
            ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 5_000, topic_data };
        let mut code = ErrorCode::NONE;
        for _ in 0..ATTEMPTS_MAX {
            let response = call(cluster, Some(&self.target), &request, 9)?.unwrap_or_default();
            let answer = &response.responses[0].partition_responses[0];
            code = answer.error_code;
            if code == ErrorCode::NONE {
                self.acked.insert(answer.base_offset, serial);
                return Ok(());
            }
            cluster.pass(Nanos::from_ms(100))?;
        }
        stuck(format!("{:?} accepts no readings: {code:?}", self.target))
    }

    /// Reads from an offset to the end, and returns the offsets of the acknowledged batches that
    /// are missing or differ.
    pub fn missing(&self, cluster: &mut Cluster, start: i64) -> Result<Vec<i64>, Violation> {
        let mut missing: BTreeMap<i64, u64> =
            self.acked.range(start..).map(|(a, b)| (*a, *b)).collect();
        let (mut from, end) = (start, self.acked.last_key_value().map_or(0, |(base, _)| base + 1));
        while from < end {
            let offsets = [(self.target.clone(), from)];
            let request = fetch_request(&mut cluster.world.rng, &offsets, &Leaders::new());
            let response = call(cluster, Some(&self.target), &request, 11)?.unwrap_or_default();
            let data = &response.responses[0].partitions[0];
            if data.error_code != ErrorCode::NONE {
                return stuck(format!("{:?} answers {:?} at {from}", self.target, data.error_code));
            }
            let mut rest = data.records.clone().into_first().unwrap_or_default();
            while let Some(Ok((header, batch))) = batch::next_batch(&mut rest) {
                let base = header.base_offset.0;
                let records = &batch[batch::HEADER_BYTES..];
                let is_same = |it: &u64| readings(*it)[batch::HEADER_BYTES..] == *records;
                if missing.get(&base).is_some_and(is_same) {
                    missing.remove(&base);
                }
                from = header.last_offset().0 + 1;
            }
        }
        Ok(missing.into_keys().collect())
    }
}
