//! Tests the writer against a simulated target that rejects batches or has a slow link.

use std::time::Duration;

use weir_client::centre::Centre;
use weir_client::{Client, TransactionalId};
use weir_protocol::batch::{Builder, Codec};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;
use weir_protocol::wire::ApiKey;

use crate::position::{Position, Positions};
use crate::progress::{Key, Progress};
use crate::send::batch_set::{BatchSet, PartitionBatches};
use crate::send::link::Link;
use crate::send::rebatch::TargetBatch;
use crate::send::writer::{Outcome, Writer, Written};
use crate::settings::Route;
use crate::status::Handle;
use crate::store::RouteStore;
use crate::tests::world::{World, block_on};
use crate::usage::{Account, Usage};

const GROUP: &str = "weir.site.route";

/// A writer of some topics with one partition each, all at position 0.
async fn writer(centre: &Centre, topics: &[&str], request_timeout: Duration) -> Writer {
    let (mut writer, _) = start(centre.client_within(request_timeout), link(request_timeout)).await;
    for topic in topics {
        centre.create(topic, 1);
        writer.written.insert(key(topic), written(topic, 0));
    }
    writer
}

/// Starts the writer of a route that has no budget.
async fn start(client: Client, link: Link) -> (Writer, Positions) {
    let id = TransactionalId { id: GROUP.into(), timeout: link.transaction_timeout() };
    let account = Account::new(&Usage::new(client.clone(), &[Route::default()], &Handle::new()), 0);
    let store = RouteStore::new(client.clone(), "route");
    Writer::start(client, Some(&id), GROUP.into(), link, account, store).await.unwrap()
}

fn link(request_timeout: Duration) -> Link {
    Link::new(&Route { request_timeout_ms: request_timeout.as_millis() as u64, ..Route::default() })
}

fn written(topic: &str, position: i64) -> Written {
    let position = Position::new(TopicId([1; 16]), Progress::at(position));
    Written { target_topic: topic.into(), target_partitions: 1, position }
}

fn key(topic: &str) -> Key {
    (topic.into(), 0)
}

/// The records from the writer's position up to `to`, in batches of `per_batch`. Each value is the
/// record's offset, padded to `bytes`.
fn part(writer: &Writer, topic: &str, to: i64, per_batch: usize, bytes: usize) -> PartitionBatches {
    let offsets: Vec<i64> = (writer.written[&key(topic)].position.progress.position..to).collect();
    let batches = offsets.chunks(per_batch).map(|offsets| {
        let mut builder = Builder::new();
        for offset in offsets {
            builder.push(1_000, None, Some(format!("{offset:<bytes$}").as_bytes()), &[]);
        }
        let (header, section) = builder.into_section();
        let (first, last) = (offsets[0], offsets[offsets.len() - 1]);
        TargetBatch::new(header, Codec::None, section.into(), (first, last))
    });
    PartitionBatches {
        key: key(topic),
        batches: batches.collect(),
        gap: None,
        next: to,
        loops: 0,
        epoch: None,
    }
}

fn batch_set(parts: Vec<PartitionBatches>) -> BatchSet {
    BatchSet { parts, ..BatchSet::default() }
}

/// Commits the parts, and describes the outcome of each.
async fn commit(writer: &mut Writer, parts: Vec<PartitionBatches>) -> Vec<String> {
    let outcomes = writer.commit(&batch_set(parts), false).await.unwrap();
    let word = |outcome| match outcome {
        Outcome::Committed => "committed".to_string(),
        Outcome::Rejected(rejection) => format!("refused {:?}", rejection.records),
        Outcome::Later { error, .. } => error.code().map_or("silent", ErrorCode::name).to_string(),
    };
    outcomes.into_iter().map(word).collect()
}

fn numbers(range: std::ops::Range<i64>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

/// Two topics, one of which the centre rejects for a while.
fn one_topic_waits(forbid: fn(&Centre), allow: fn(&Centre), code: ErrorCode, old: bool) {
    let _world = World::start();
    let centre = Centre::start(1);
    if old {
        centre.script(|script| {
            script.versions_max.insert(ApiKey::InitProducerId, 1);
        });
    }
    block_on(async {
        let mut writer = writer(&centre, &["bad", "good"], Duration::from_secs(2)).await;
        forbid(&centre);
        for to in [10, 20, 30] {
            let parts = vec![part(&writer, "bad", 30, 5, 0), part(&writer, "good", to, 5, 0)];
            assert_eq!(commit(&mut writer, parts).await, [code.name(), "committed"]);
            assert_eq!(centre.position(GROUP, "good", 0), Some(to));
        }
        assert_eq!(centre.position(GROUP, "bad", 0), None);
        allow(&centre);
        let parts = vec![part(&writer, "bad", 30, 5, 0)];
        assert_eq!(commit(&mut writer, parts).await, ["committed"]);
    });
    for topic in ["bad", "good"] {
        assert_eq!(centre.values(topic, 0), numbers(0..30), "{topic}");
    }
}

#[test]
fn a_rejected_topic_stops_no_other() {
    let forbid = |centre: &Centre| {
        centre.script(|s| {
            s.denied.insert("bad".into());
        })
    };
    let allow = |centre: &Centre| centre.script(|s| s.denied.clear());
    one_topic_waits(forbid, allow, ErrorCode::TOPIC_AUTHORIZATION_FAILED, false);
}

#[test]
fn a_topic_without_replicas_or_without_a_leader_stops_no_other() {
    let forbid = |centre: &Centre| {
        centre.script(|s| {
            s.without_replicas.insert("bad".into());
        })
    };
    let allow = |centre: &Centre| centre.script(|s| s.without_replicas.clear());
    one_topic_waits(forbid, allow, ErrorCode::NOT_ENOUGH_REPLICAS, false);
    one_topic_waits(forbid, allow, ErrorCode::NOT_ENOUGH_REPLICAS, true);
    let forbid = |centre: &Centre| centre.elect("bad", 0, -1);
    let allow = |centre: &Centre| centre.elect("bad", 0, 1);
    one_topic_waits(forbid, allow, ErrorCode::LEADER_NOT_AVAILABLE, false);
}

#[test]
fn records_that_the_target_names_are_named_by_their_source_offsets() {
    let _world = World::start();
    let centre = Centre::start(1);
    centre.script(|script| script.invalid = Some("7"));
    block_on(async {
        let mut writer = writer(&centre, &["t"], Duration::from_secs(2)).await;
        let parts = vec![part(&writer, "t", 10, 5, 0)];
        let rejected = r#"refused [(7, "not a record for this topic")]"#;
        assert_eq!(commit(&mut writer, parts).await, [rejected]);
        assert_eq!(writer.written[&key("t")].position.progress.position, 0);
    });
}

/// 400 KB over a link that needs two seconds for it, with a timeout of half a second.
#[test]
fn a_batch_set_crosses_a_slow_link_in_parts_and_once() {
    let _world = World::start();
    let centre = Centre::start(1);
    centre.script(|script| script.link_bytes_per_second = Some(200_000));
    block_on(async {
        let mut writer = writer(&centre, &["t"], Duration::from_millis(500)).await;
        let parts = vec![part(&writer, "t", 400, 10, 1_000)];
        assert_eq!(commit(&mut writer, parts).await, ["committed"]);
    });
    assert_eq!(centre.records("t", 0).len(), 400);
    assert!(centre.batch_bytes() < 450_000, "{} bytes", centre.batch_bytes());
}

#[test]
fn a_transaction_timeout_shrinks_the_next_transaction() {
    let _world = World::start();
    let centre = Centre::start(1);
    centre.script(|script| script.transaction_bytes_max = Some(20_000));
    let link = link(Duration::from_secs(2));
    block_on(async {
        for _ in 0..10 {
            let (mut writer, committed) = start(centre.client(), link.clone()).await;
            let position = committed.values().next().map_or(0, |it| it.progress.position);
            if position == 0 {
                centre.create("t", 1);
            }
            writer.written.insert(key("t"), written("t", position));
            let batch_set = batch_set(vec![part(&writer, "t", 100, 1, 1_000)]);
            if writer.commit(&batch_set, false).await.is_ok() {
                return;
            }
        }
        panic!("nothing arrives");
    });
    assert_eq!(centre.records("t", 0).len(), 100);
}

/// As when a topic is compacted at the target and its records have no keys.
#[test]
fn a_rejected_batch_needs_no_new_producer() {
    let _world = World::start();
    let centre = Centre::start(1);
    centre.script(|script| script.invalid = Some("7"));
    block_on(async {
        let mut writer = writer(&centre, &["t", "other"], Duration::from_secs(2)).await;
        let parts = vec![part(&writer, "t", 10, 5, 0), part(&writer, "other", 5, 5, 0)];
        let rejected = r#"refused [(7, "not a record for this topic")]"#;
        assert_eq!(commit(&mut writer, parts).await, [rejected, "committed"]);
        centre.script(|script| script.invalid = None);
        let parts = vec![part(&writer, "t", 10, 5, 0), part(&writer, "other", 9, 2, 0)];
        assert_eq!(commit(&mut writer, parts).await, ["committed", "committed"]);
    });
    assert_eq!(centre.values("t", 0), numbers(0..10));
    assert_eq!(centre.values("other", 0), numbers(0..9));
    assert_eq!(centre.requests(ApiKey::InitProducerId), 1);
}
