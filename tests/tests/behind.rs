//! Lagging consumer groups: where they resume, and how long their records have been waiting.

use std::time::Duration;
use weir_client::{
    Acks, Bootstrap, Broker, Client, CommittedOffset, ProduceTimes, Settings, ToPartition,
    Transaction, TransactionalId,
};
use weir_protocol::batch::Builder;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::{Gateway, wait_for};

/// A gateway with the topic `t`, and a client of it.
fn started(name: &str) -> (Gateway, Client) {
    let gateway = Gateway::started(name);
    gateway.weir(&["topic", "create", "t", "--partitions", "1"]).success();
    let client = Client::new(Settings::new(Bootstrap::Tcp(vec![gateway.bootstrap()]), name));
    (gateway, client)
}

fn record(value: &str) -> Builder {
    let mut builder = Builder::new();
    builder.push(1_700_000_000_000, None, Some(value.as_bytes()), &[]);
    builder
}

async fn commit(client: &Client, offset: i64) {
    let (topic, metadata) = ("t".into(), String::new());
    let committed = CommittedOffset { topic, partition: 0, offset, leader_epoch: -1, metadata };
    client.commit("g", &[committed]).await.unwrap();
}

/// Checks whether the status and `weir group describe` show a waiting record.
fn check_waiting(gateway: &Gateway, is_waiting: bool) {
    let described = gateway.weir(&["group", "describe", "g", "--json"]).success();
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    let offset = &described[0]["offsets"][0];
    assert!(offset["lag"].as_i64().unwrap() > 0, "{described}");
    assert_eq!(offset["oldest_waiting_ms"].is_u64(), is_waiting, "{described}");
    wait_for("the status agrees", Duration::from_secs(20), || {
        let status = gateway.status();
        let shown = &status["groups"][0]["offsets"][0];
        let agrees = shown["lag"] == offset["lag"];
        (agrees && shown["oldest_waiting_ms"].is_u64() == is_waiting).then_some(())
    });
}

#[test]
fn a_group_whose_offset_was_deleted_resumes_at_the_oldest_record() {
    let (gateway, client) = started("behind-deleted");
    smol::block_on(async {
        for value in ["a", "b", "c", "d"] {
            client.produce("t", 0, record(value).build(None).into(), Acks::All).await.unwrap();
        }
        commit(&client, 1).await;
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 2 }];
        let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 10_000 };
        client.request(Broker::Leader("t", 0), &request).await.unwrap();
    });
    check_waiting(&gateway, true);
    assert_eq!(gateway.weir(&["consume", "t", "--group", "g", "--count", "2"]).success(), "c\nd\n");
}

#[test]
fn markers_and_aborted_records_wait_for_no_group() {
    let (gateway, client) = started("behind-markers");
    smol::block_on(commit(&client, 0));
    let id = TransactionalId { id: "writer".into(), timeout: Duration::from_secs(60) };
    let mut writer = smol::block_on(Transaction::start(client.clone(), &id)).unwrap();
    let mut write = |commits: bool| {
        smol::block_on(async {
            writer.add(&[("t".into(), 0)], "other").await.unwrap();
            let batch = record("a").build(Some(writer.stamp("t", 0, 1))).into();
            let batch = ToPartition { topic: "t".into(), partition: 0, batch };
            writer.produce(&[batch], ProduceTimes::default()).await.remove(0).unwrap();
            writer.end(commits).await.unwrap();
        });
        wait_for("the marker is written", Duration::from_secs(20), || {
            let end = smol::block_on(client.log_end("t", 0)).unwrap();
            (end % 2 == 0).then_some(())
        });
    };
    write(true);
    smol::block_on(commit(&client, 1));
    check_waiting(&gateway, false);
    write(false);
    check_waiting(&gateway, false);
    write(true);
    check_waiting(&gateway, true);
}
