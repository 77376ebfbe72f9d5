//! Tests transaction protocol 2 against a simulated cluster. `tests/tests/client.rs` runs it
//! against Apache Kafka.

#![allow(clippy::unwrap_used)]

use weir_protocol::batch::Builder;

use super::*;
use crate::centre::Centre;

fn centre() -> Centre {
    let centre = Centre::start(1);
    centre.create("a", 1);
    centre.create("b", 1);
    centre.script(|script| script.transactions_v2 = true);
    centre
}

fn start(centre: &Centre) -> Transaction {
    let id = TransactionalId { id: "t".into(), timeout: Duration::from_secs(60) };
    smol::block_on(Transaction::start(centre.client(), &id)).unwrap()
}

/// Writes a record and an offset, and leaves the transaction open.
fn write(transaction: &mut Transaction, topic: &str, value: i64) -> Result<()> {
    smol::block_on(async {
        if let Some(rejected) = transaction.add(&[(topic.into(), 0)], "g").await?.pop() {
            return Err(rejected.error);
        }
        let mut builder = Builder::new();
        builder.push(1_000, None, Some(value.to_string().as_bytes()), &[]);
        let batch = builder.build(Some(transaction.stamp(topic, 0, 1))).into();
        let batch = ToPartition { topic: topic.into(), partition: 0, batch };
        transaction.produce(&[batch], ProduceTimes::default()).await.remove(0)?;
        let (topic, metadata) = (topic.into(), String::new());
        let at = CommittedOffset { topic, partition: 0, offset: value, leader_epoch: -1, metadata };
        transaction.commit_offsets("g", &[at]).await.map(drop)
    })
}

/// Commits a record and returns the number of requests that added something to the transaction.
fn commit(centre: &Centre, transaction: &mut Transaction, value: i64) -> usize {
    let adds = [ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn];
    let count = || adds.iter().map(|key| centre.requests(*key)).sum::<usize>();
    let before = count();
    write(transaction, "a", value).unwrap();
    smol::block_on(transaction.end(true)).unwrap();
    assert_eq!(centre.position("g", "a", 0), Some(value));
    count() - before
}

#[test]
fn only_the_first_transaction_adds_its_partition_and_group() {
    let centre = centre();
    let mut transaction = start(&centre);
    assert_eq!([1, 2, 3].map(|value| commit(&centre, &mut transaction, value)), [2, 0, 0]);
    assert_eq!(centre.values("a", 0), ["1", "2", "3"]);
}

#[test]
fn lost_responses_aborts_and_empty_commits_leave_each_record_once() {
    let centre = centre();
    let mut transaction = start(&centre);
    commit(&centre, &mut transaction, 1);
    for (key, value) in [(ApiKey::EndTxn, 2), (ApiKey::TxnOffsetCommit, 3)] {
        centre.script(|script| script.lose_response = Some(key));
        commit(&centre, &mut transaction, value);
    }
    write(&mut transaction, "a", 99).unwrap();
    assert!(smol::block_on(transaction.renew()).unwrap());
    smol::block_on(transaction.end(true)).unwrap();
    let busy = (ApiKey::Produce, ErrorCode::CONCURRENT_TRANSACTIONS);
    centre.script(|script| script.errors.push_back(busy));
    commit(&centre, &mut transaction, 4);
    assert_eq!(centre.values("a", 0), ["1", "2", "3", "4"]);
}

#[test]
fn a_fenced_producer_can_neither_write_nor_renew() {
    let centre = centre();
    let mut old = start(&centre);
    commit(&centre, &mut old, 1);
    let mut new = start(&centre);
    for value in [2, 3] {
        let written = write(&mut old, "a", 99);
        let fenced = [ErrorCode::INVALID_PRODUCER_EPOCH, ErrorCode::PRODUCER_FENCED];
        assert!(fenced.contains(&written.unwrap_err().code().unwrap()));
        let renewed = smol::block_on(old.renew());
        assert_eq!(renewed.unwrap_err().code(), Some(ErrorCode::PRODUCER_FENCED));
        commit(&centre, &mut new, value);
    }
    assert_eq!(centre.values("a", 0), ["1", "2", "3"]);
}

#[test]
fn a_revoked_permission_is_named_and_costs_one_batch() {
    let centre = centre();
    let mut transaction = start(&centre);
    write(&mut transaction, "b", 1).unwrap();
    commit(&centre, &mut transaction, 1);
    centre.script(|script| _ = script.denied.insert("b".into()));
    let before = centre.requests(ApiKey::Produce);
    for _ in 0..3 {
        let error = write(&mut transaction, "b", 2).unwrap_err();
        assert!(error.to_string().contains("the Write permission on topic b"), "{error}");
        smol::block_on(transaction.renew()).unwrap();
    }
    assert_eq!(centre.requests(ApiKey::Produce), before + 1);
    assert_eq!(commit(&centre, &mut transaction, 2), 0);
}

#[test]
fn the_protocol_follows_the_feature_between_transactions() {
    let centre = centre();
    let mut transaction = start(&centre);
    commit(&centre, &mut transaction, 1);
    for (enabled, values, adds) in [(false, [2, 3], [0, 2]), (true, [4, 5], [2, 0])] {
        centre.script(|script| script.transactions_v2 = enabled);
        transaction.client.disconnect();
        assert_eq!(values.map(|value| commit(&centre, &mut transaction, value)), adds);
    }
    assert_eq!(centre.values("a", 0), ["1", "2", "3", "4", "5"]);
}
