//! Tests the client against a simulated cluster with injected faults.

#![allow(clippy::unwrap_used)]

use std::time::Duration;

use bytes::Bytes;
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::ApiKey;

use super::handling::TABLE;
use super::{
    Acks, Client, CommittedOffset, EARLIEST, FetchFrom, FetchLimits, Handling, ProduceTimes,
    RequestKind, ToPartition, Transaction, TransactionalId,
};
use crate::centre::Centre;

fn batch(value: &str) -> Bytes {
    let mut builder = Builder::new();
    builder.push(1_000, None, Some(value.as_bytes()), &[]);
    builder.build(None).into()
}

async fn transaction(client: &Client) -> Transaction {
    let id = TransactionalId { id: "t".into(), timeout: Duration::from_secs(60) };
    Transaction::start(client.clone(), &id).await.unwrap()
}

/// Injects each code of the table once. Retriable codes are retried, and the others are returned.
#[test]
fn each_error_code_is_handled_as_in_the_table() {
    let centre = Centre::start(1);
    centre.create("t", 1);
    let client = centre.client();
    smol::block_on(async {
        for (code, _) in TABLE {
            for (asked, key) in [
                (RequestKind::Produce, ApiKey::Produce),
                (RequestKind::Fetch, ApiKey::ListOffsets),
                (RequestKind::Group, ApiKey::OffsetFetch),
                (RequestKind::Transaction, ApiKey::InitProducerId),
            ] {
                centre.script(|script| script.errors.push_back((key, *code)));
                let before = centre.requests(key);
                let answer = match asked {
                    RequestKind::Produce => {
                        client.produce("t", 0, batch("x"), Acks::All).await.err()
                    }
                    RequestKind::Fetch => {
                        client.list_offsets(&[("t".into(), 0, EARLIEST)]).await.err()
                    }
                    RequestKind::Group => client.committed("g", None, true).await.err(),
                    RequestKind::Transaction => {
                        let id = TransactionalId { id: "t".into(), timeout: Duration::ZERO };
                        client.init_producer_id(Some(&id)).await.err()
                    }
                };
                let repeats = Handling::of(asked, *code).repeats();
                let expected = (!repeats).then_some(*code);
                assert_eq!(answer.and_then(|e| e.code()), expected, "{asked:?} {code}");
                let requests = centre.requests(key) - before;
                assert_eq!(requests, 1 + usize::from(repeats), "{asked:?} {code}");
            }
        }
    });
}

#[test]
fn a_new_leader_is_found_immediately_after_the_old_one_dies() {
    let centre = Centre::start(3);
    centre.create("t", 3);
    let client = centre.client();
    smol::block_on(async {
        client.produce("t", 1, batch("before"), Acks::All).await.unwrap();
        let from = [FetchFrom { topic: "t".into(), partition: 1, offset: 0 }];
        assert_eq!(client.fetch(&from, FetchLimits::default()).await.unwrap().len(), 1);
        centre.stop_node(2);
        centre.elect("t", 1, 3);
        // The first fetch fails, and the second finds the new leader.
        let _ = client.fetch(&from, FetchLimits::default()).await;
        let fetched = client.fetch(&from, FetchLimits::default()).await.unwrap();
        assert_eq!((fetched[0].error_code, fetched[0].high_watermark), (ErrorCode::NONE, 1));
        // The old leader is back, but not as the leader.
        centre.start_node(2);
        centre.elect("t", 1, 1);
        client.produce("t", 1, batch("after"), Acks::All).await.unwrap();
    });
    assert_eq!(centre.values("t", 1), ["before", "after"]);
}

#[test]
fn stale_metadata_from_a_partitioned_broker_is_replaced() {
    let centre = Centre::start(3);
    centre.create("t", 3);
    let client = centre.client();
    smol::block_on(async {
        for partition in 0..3 {
            client.produce("t", partition, batch("before"), Acks::All).await.unwrap();
        }
        centre.script(|script| script.cut_off = Some(1));
        centre.elect("t", 0, 2);
        client.produce("t", 0, batch("after"), Acks::All).await.unwrap();
    });
    assert_eq!(centre.values("t", 0), ["before", "after"]);
}

#[test]
fn a_throttled_connection_gets_no_requests() {
    let centre = Centre::start(1);
    centre.create("t", 1);
    centre.script(|script| script.throttle = Some(Duration::from_millis(60)));
    let client = centre.client();
    smol::block_on(async {
        for _ in 0..4 {
            client.produce("t", 0, batch("x"), Acks::All).await.unwrap();
        }
    });
    assert_eq!((centre.values("t", 0).len(), centre.unthrottled()), (4, 0));
}

#[test]
fn a_transaction_reports_rejected_partitions_and_commits_the_rest() {
    let centre = Centre::start(1);
    centre.create("allowed", 2);
    centre.create("denied", 2);
    centre.script(|script| {
        script.denied.insert("denied".into());
        script.transaction_timeout_max = Some(Duration::from_secs(20));
    });
    smol::block_on(async {
        let mut transaction = transaction(&centre.client()).await;
        let partitions: Vec<_> =
            [("denied", 0), ("allowed", 1), ("denied", 1)].map(|(t, p)| (t.to_string(), p)).into();
        let refused = transaction.add(&partitions, "g").await.unwrap();
        let named: Vec<_> = refused.iter().map(|r| (r.topic.as_str(), r.partition)).collect();
        assert_eq!(named, [("denied", 0), ("denied", 1)]);
        assert_eq!(refused[0].error.code(), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        let mut builder = Builder::new();
        builder.push(1_000, None, Some(b"x"), &[]);
        let batch = builder.build(Some(transaction.stamp("allowed", 1, 1))).into();
        let batch = ToPartition { topic: "allowed".into(), partition: 1, batch };
        transaction.produce(&[batch], ProduceTimes::default()).await[0].as_ref().unwrap();
        transaction.end(true).await.unwrap();
    });
    assert_eq!(centre.values("allowed", 1), ["x"]);
}

#[test]
fn a_large_offset_commit_is_split_into_requests_that_fit() {
    let centre = Centre::start(1);
    centre.create("t", 1);
    // A real coordinator accepts a megabyte of records in one batch.
    centre.script(|script| script.offsets_max = Some(2_500));
    let offsets: Vec<CommittedOffset> = (0..6_000)
        .map(|partition| CommittedOffset {
            topic: "t".into(),
            partition,
            offset: 7,
            leader_epoch: -1,
            metadata: String::new(),
        })
        .collect();
    smol::block_on(async {
        let client = centre.client();
        client.commit("plain", &offsets).await.unwrap();
        let transaction = transaction(&client).await;
        transaction.add(&[], "exactly-once").await.unwrap();
        assert_eq!(transaction.commit_offsets("exactly-once", &offsets).await.unwrap(), []);
        assert_eq!(centre.position("exactly-once", "t", 5_999), None);
        transaction.end(true).await.unwrap();
    });
    assert_eq!(centre.position("plain", "t", 5_999), Some(7));
    assert_eq!(centre.position("exactly-once", "t", 5_999), Some(7));
}

/// A producer returns after a week, when its id, offsets and records have all expired.
#[test]
fn an_expired_producer_gets_an_error_and_can_start_again() {
    let centre = Centre::start(1);
    centre.create("t", 1);
    smol::block_on(async {
        let client = centre.client();
        let invalidations = transaction(&client).await;
        client.produce("t", 0, batch("old"), Acks::All).await.unwrap();
        let at = |offset| CommittedOffset {
            topic: "t".into(),
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata: String::new(),
        };
        client.commit("g", &[at(1)]).await.unwrap();
        centre.forget_producers();
        centre.forget_positions();
        centre.forget_records();
        let error = invalidations.add(&[("t".into(), 0)], "g").await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
        assert_eq!(client.committed("g", None, true).await.unwrap(), []);
        let start = client.list_offsets(&[("t".into(), 0, EARLIEST)]).await.unwrap();
        assert_eq!(start[0].offset, 1);
        transaction(&client).await.add(&[("t".into(), 0)], "g").await.unwrap();
    });
}
