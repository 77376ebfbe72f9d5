//! `weir mirror verify` and `weir mirror offsets`. The centre is a second gateway, except where
//! Apache Kafka's own behaviour matters.

mod groups;
mod verify;

use serde_json::Value;
use std::ops::Range;
use std::time::Duration;
use weir_client::{
    Acks, Broker, Client, LATEST, OwnedRecord, ProduceTimes, ToPartition, Transaction,
    TransactionalId,
};
use weir_protocol::batch::Builder;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::numbered::{batch, client, create_with, records, stamped_batch};
use weir_tests::{Gateway, wait_for};

const TOPIC: &str = "numbers";
const TARGET: &str = "gw1.numbers";
const PATIENCE: Duration = Duration::from_secs(300);

/// A gateway that mirrors one partition, and clients of both sides.
struct Station {
    gateway: Gateway,
    local: Client,
    centre: Client,
}

fn weir_centre(name: &str) -> Gateway {
    let mut centre = Gateway::new(&format!("audit-{name}-centre")).set(flash_bytes());
    centre.start();
    centre
}

fn flash_bytes() -> &'static str {
    if weir_tests::long() { "flash.bytes=1GiB" } else { "flash.bytes=128MiB" }
}

impl Station {
    fn new(name: &str, centre: &str, more: &str) -> Station {
        let route = format!(
            "[[mirror]]\nname = 'central'\nbootstrap = ['{centre}']\ntopics = ['{TOPIC}']\n\
             prefix = 'gw1.'\nlinger_ms = 10\n{more}"
        );
        let mut gateway = Gateway::new(&format!("audit-{name}")).set(flash_bytes()).config(&route);
        gateway.start();
        smol::block_on(create_with(&client(&gateway.bootstrap()), TOPIC, 1, &[]));
        // A starting mirror finds the topic immediately.
        gateway.restart();
        Station { local: client(&gateway.bootstrap()), centre: client(centre), gateway }
    }

    fn write(&self, numbers: Range<u32>, is_large: bool) {
        let step = if is_large { 30 } else { 1_000 };
        for first in numbers.clone().step_by(step) {
            let batch = batch(first..numbers.end.min(first + step as u32), is_large);
            smol::block_on(self.local.produce(TOPIC, 0, batch, Acks::All)).unwrap();
        }
    }

    fn wait_until_mirrored(&self) {
        let end = end(&self.local, TOPIC);
        wait_for("the mirror to catch up", PATIENCE, || {
            let route = self.route();
            (route["partitions"][0]["source_position"] == end && route["lag"] == 0).then_some(())
        });
    }

    /// Returns the centre's records, some of them without origin headers, as earlier releases sent
    /// those of large compressed batches.
    fn sent_without_headers(&self, indexes: Range<usize>) -> Vec<OwnedRecord> {
        let mut all = smol::block_on(records(&self.centre, TARGET, 0));
        all[indexes].iter_mut().for_each(|record| record.headers.clear());
        all
    }

    fn route(&self) -> Value {
        self.gateway.status()["mirror"]["routes"][0].clone()
    }

    fn pause(&self) {
        self.gateway.weir(&["mirror", "pause", "central"]).success();
        wait_for("the pause", PATIENCE, || {
            (self.route()["state"]["state"] == "paused").then_some(())
        });
    }

    fn resume(&self) {
        self.gateway.weir(&["mirror", "resume", "central"]).success();
    }

    /// The whole result, after checking that the exit code fits it.
    #[track_caller]
    fn verify(&self, options: &[&str]) -> Value {
        let output = self.gateway.weir(&[&["mirror", "verify", "--json"], options].concat());
        let result: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
        assert_eq!(output.code, Some(i32::from(result["agrees"] != true)), "{result}");
        result
    }

    /// The report of the partition, which must agree in this many records.
    #[track_caller]
    fn agrees(&self, verified: u32) -> Value {
        let result = self.verify(&[]);
        let report = &result["partitions"][0];
        assert!(result["agrees"] == true && report["verified"] == verified, "{result}");
        report.clone()
    }
}

fn end(client: &Client, topic: &str) -> i64 {
    smol::block_on(client.list_offsets(&[(topic.into(), 0, LATEST)])).unwrap()[0].offset
}

fn append(client: &Client, topic: &str, records: &[OwnedRecord]) {
    for records in records.chunks(400) {
        let mut builder = Builder::new();
        for it in records {
            let headers: Vec<_> = it.headers.iter().map(|(k, v)| (&**k, v.as_deref())).collect();
            builder.push(it.timestamp, it.key.as_deref(), it.value.as_deref(), &headers);
        }
        smol::block_on(client.produce(topic, 0, builder.build(None).into(), Acks::All)).unwrap();
    }
}

/// Writes ten records in a transaction that is then aborted.
fn abort_some(client: &Client, topic: &str) {
    smol::block_on(async {
        let id = TransactionalId { id: "aborting".into(), timeout: Duration::from_secs(60) };
        let mut transaction = Transaction::start(client.clone(), &id).await.unwrap();
        assert!(transaction.add(&[(topic.into(), 0)], "aborting").await.unwrap().is_empty());
        let batch = stamped_batch(0..10, false, Some(transaction.stamp(topic, 0, 10)));
        let batches = [ToPartition { topic: topic.into(), partition: 0, batch }];
        let times = ProduceTimes { repeat_for: PATIENCE, ..ProduceTimes::default() };
        transaction.produce(&batches, times).await.remove(0).unwrap();
        transaction.end(false).await.unwrap();
    });
}

fn trim(client: &Client, topic: &str, offset: i64) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = vec![DeleteRecordsTopic { name: topic.into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
    let response = smol::block_on(client.request(Broker::Leader(topic, 0), &request)).unwrap();
    assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
}
