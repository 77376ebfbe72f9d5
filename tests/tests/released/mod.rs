//! The stores and interfaces of earlier releases still work with this one.
//!
//! Each fixture is a store or a site's stores (`NAME.tar.xz`), and what clients found there
//! (`NAME.json`):
//!
//! | fixture | contents |
//! |---|---|
//! | `log-format-1` | a store filled by the first release |
//! | `cluster-level-3` | client quotas, and the arrival times of records |
//! | `cluster-level-4` | a user and ACLs |
//! | `cluster-level-5` | committed, aborted and open transactions |
//! | `cluster-level-6` | also transactions of protocol version 2 |
//! | `cluster-level-7` | a KIP-848 consumer group with a member |
//! | `cluster-level-8` | a share group |
//! | `cluster-level-9` | a streams group with a member |
//! | `cluster-level-10` | the saved positions of a mirror |
//! | `cluster-level-11` | packed readings |
//! | `cluster-level-12` | a site whose follower has copied packs, and has wrapped its log |
//! | `f7e68136` | that release's schemas, query state and mirror positions |
//! | `d9579376` | a site of 0.4.0 with packs, an order, open commands and an unmerged cut |
//!
//! The module `backups` covers the fixtures that contain backups. A new format gets its own test
//! and fixture. To create it with the binary in `WEIR_BIN`, run `tests/setup/install` and then:
//!
//! `FIXTURE=log-format-2 cargo test --workspace --test system log_format_2`

mod backups;
mod copied;
mod d9579376;
mod f7e68136;
mod history;
mod level;
mod mirrors;
mod packs;
mod rolling;
mod surface;
mod trio;

use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use weir_client::Broker;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::Request;
use weir_protocol::wire::acls::{AclCreation, CreateAclsRequest, DescribeAclsRequest};
use weir_protocol::wire::quotas::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, AlteredQuotas,
    DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest, EntityData, QuotaOperation,
    ScramCredentialUpsertion,
};
use weir_protocol::wire::share_fetch::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, FetchPartition, FetchTopic,
    ShareAcknowledgeRequest, ShareFetchRequest,
};
use weir_protocol::wire::share_group::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
};
use weir_protocol::wire::streams_group::{
    StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest, Subtopology, Topology,
};
use weir_tests::Gateway;
use weir_tests::numbered::client;
use weir_tests::tools::{python, run};

fn here(name: &str) -> PathBuf {
    weir_tests::root().join("tests/tests/released").join(name)
}

fn found(gateway: &Gateway) -> Value {
    let text = run(python("released.py").args(["read", &gateway.bootstrap()])).success();
    let mut found: Value = serde_json::from_str(&text).unwrap();
    let quotas = ask(gateway, &DescribeClientQuotasRequest::default()).entries;
    let values = quotas.iter().flatten().flat_map(|entry| &entry.values);
    let quotas = Value::Object(values.map(|one| (one.key.clone(), json!(one.value))).collect());
    found.as_object_mut().unwrap().insert("quotas".into(), quotas);
    let access = access(gateway);
    if !access.is_empty() {
        found.as_object_mut().unwrap().insert("access".into(), json!(access));
    }
    let shares = shares(gateway);
    if !shares.is_empty() {
        found.as_object_mut().unwrap().insert("shares".into(), json!(shares));
    }
    let streams = streams(gateway);
    if !streams.is_empty() {
        found.as_object_mut().unwrap().insert("streams".into(), json!(streams));
    }
    found
}

/// The streams group's subtopologies, and the tasks of its members.
fn streams(gateway: &Gateway) -> Vec<String> {
    let request =
        StreamsGroupDescribeRequest { group_ids: vec!["counter".into()], ..Default::default() };
    let described = ask(gateway, &request).groups.remove(0);
    let subtopologies = described.topology.into_iter().flat_map(|it| it.subtopologies).flatten();
    let subtopologies =
        subtopologies.map(|it| format!("{} {:?}", it.subtopology_id, it.source_topics));
    let tasks = described.members.iter().flat_map(|member| &member.assignment.active_tasks);
    subtopologies
        .chain(tasks.map(|it| format!("{} {:?}", it.subtopology_id, it.partitions)))
        .collect()
}

/// A member of a streams group, as Kafka Streams says it.
fn stream(gateway: &Gateway) {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["readings".into()],
        ..Subtopology::default()
    };
    let none = Some(Vec::new());
    let mut request = StreamsGroupHeartbeatRequest {
        group_id: "counter".into(),
        member_id: "thread".into(),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: none.clone(),
        standby_tasks: none.clone(),
        warmup_tasks: none,
        process_id: Some("instance".into()),
        ..StreamsGroupHeartbeatRequest::default()
    };
    weir_tests::wait_for("tasks", std::time::Duration::from_secs(20), || {
        let said = ask(gateway, &request);
        assert_eq!(said.error_code, ErrorCode::NONE, "{said:?}");
        (request.member_epoch, request.topology) = (said.member_epoch, None);
        request.rebalance_timeout_ms = -1;
        said.active_tasks.filter(|tasks| !tasks.is_empty())
    });
}

/// The share group's progress: partition, start offset and lag.
fn shares(gateway: &Gateway) -> Vec<(i32, i64, i64)> {
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: "workers".into(), topics: None };
    let described = ask(gateway, &DescribeShareGroupOffsetsRequest { groups: vec![group] });
    let topics = described.groups.into_iter().flat_map(|group| group.topics);
    let partitions = topics.flat_map(|topic| topic.partitions);
    partitions.map(|it| (it.partition_index, it.start_offset, it.lag)).collect()
}

/// A share group that has accepted one record behind others, in a partition that it starts again.
fn share(gateway: &Gateway) {
    let partition = AlterShareGroupOffsetsRequestPartition { partition_index: 0, start_offset: 0 };
    let topic = AlterShareGroupOffsetsRequestTopic {
        topic_name: "readings".into(),
        partitions: vec![partition],
    };
    let begin = AlterShareGroupOffsetsRequest { group_id: "workers".into(), topics: vec![topic] };
    let begun = ask(gateway, &begin);
    assert_eq!(begun.error_code, ErrorCode::NONE, "{begun:?}");
    let topic_id = begun.responses[0].topic_id;
    let client = client(&gateway.bootstrap());
    let (group_id, member_id) = (Some("workers".into()), Some("ann".into()));
    let partitions = vec![FetchPartition::default()];
    let fetch = ShareFetchRequest {
        group_id: group_id.clone(),
        member_id: member_id.clone(),
        max_wait_ms: 5_000,
        max_records: 3,
        share_acquire_mode: 1,
        topics: vec![FetchTopic { topic_id, partitions }],
        ..ShareFetchRequest::default()
    };
    let fetched = smol::block_on(client.request(Broker::Any, &fetch)).unwrap();
    let acquired = &fetched.responses[0].partitions[0].acquired_records;
    let batch = AcknowledgementBatch {
        first_offset: acquired[0].last_offset,
        last_offset: acquired[0].last_offset,
        acknowledge_types: vec![1],
    };
    let partition =
        AcknowledgePartition { partition_index: 0, acknowledgement_batches: vec![batch] };
    let acknowledge = ShareAcknowledgeRequest {
        group_id,
        member_id,
        share_session_epoch: 1,
        topics: vec![AcknowledgeTopic { topic_id, partitions: vec![partition] }],
        ..ShareAcknowledgeRequest::default()
    };
    let said = smol::block_on(client.request(Broker::Any, &acknowledge)).unwrap();
    assert_eq!(said.responses[0].partitions[0].error_code, ErrorCode::NONE, "{said:?}");
}

/// Users, and the resources that have ACLs.
fn access(gateway: &Gateway) -> Vec<String> {
    let users = ask(gateway, &DescribeUserScramCredentialsRequest::default()).results;
    let users = users.into_iter().map(|user| format!("{} {:?}", user.user, user.credential_infos));
    // "Any" does not include MQTT's resource type, which must be requested separately.
    let acls = [1, 100].map(|resource_type_filter| {
        let request = DescribeAclsRequest {
            resource_type_filter,
            pattern_type_filter: 1,
            operation: 1,
            permission_type: 1,
            ..Default::default()
        };
        ask(gateway, &request).resources
    });
    let acls = acls.into_iter().flatten().map(|resource| format!("{resource:?}"));
    users.chain(acls).collect()
}

fn set_access(gateway: &Gateway) {
    let upsertion = ScramCredentialUpsertion {
        name: "ann".into(),
        mechanism: 2,
        iterations: 4_096,
        salt: (&b"salt"[..]).into(),
        salted_password: vec![7; 64].into(),
    };
    let request =
        AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
    assert_eq!(ask(gateway, &request).results[0].error_code, ErrorCode::NONE);
    let creations = [(2, "readings"), (100, "plant/%u/#")].map(|(resource_type, name)| {
        let (principal, host) = ("User:ann".into(), "*".into());
        AclCreation {
            resource_type,
            resource_name: name.into(),
            resource_pattern_type: 3,
            principal,
            host,
            operation: 3,
            permission_type: 3,
        }
    });
    let request = CreateAclsRequest { creations: creations.into() };
    let results = ask(gateway, &request).results;
    assert!(results.iter().all(|result| result.error_code == ErrorCode::NONE), "{results:?}");
}

fn ask<R: Request + Sync>(gateway: &Gateway, request: &R) -> R::Response {
    smol::block_on(client(&gateway.bootstrap()).request(Broker::Any, request)).unwrap()
}

fn set_quota(gateway: &Gateway) {
    let entity = vec![EntityData { entity_type: "client-id".into(), entity_name: None }];
    let op = QuotaOperation { key: "producer_byte_rate".into(), value: 1e9, remove: false };
    let entries = vec![AlteredQuotas { entity, ops: vec![op] }];
    let request = AlterClientQuotasRequest { entries, ..Default::default() };
    assert_eq!(ask(gateway, &request).entries[0].error_code, ErrorCode::NONE);
}

/// As small as a store gets, so that the fixture is small, too.
fn gateway(name: &str) -> Gateway {
    Gateway::new(name).set("flash.bytes=64MiB")
}

#[test]
fn a_store_of_log_format_1_opens_whole() {
    opens_whole("log-format-1");
}

#[test]
fn a_store_of_cluster_level_3_opens_whole() {
    opens_whole("cluster-level-3");
}

#[test]
fn a_store_of_cluster_level_4_opens_whole() {
    opens_whole("cluster-level-4");
}

#[test]
fn a_store_of_cluster_level_5_opens_whole() {
    opens_whole("cluster-level-5");
}

#[test]
fn a_store_of_cluster_level_6_opens_whole() {
    opens_whole("cluster-level-6");
}

#[test]
fn a_store_of_cluster_level_7_opens_whole() {
    opens_whole("cluster-level-7");
}

#[test]
fn a_store_of_cluster_level_8_opens_whole() {
    opens_whole("cluster-level-8");
}

#[test]
fn a_store_of_cluster_level_9_opens_whole() {
    opens_whole("cluster-level-9");
}

/// The log grows where it is, and what a backup of it makes is the same again.
#[test]
fn a_store_of_log_format_1_gets_a_larger_log_and_another_board() {
    let (gateway, left) = unpacked("log-format-1");
    let mut gateway = gateway.set("flash.bytes=128MiB");
    gateway.start();
    assert_eq!(gateway.status()["log"]["slots"], 30);
    assert_eq!(found(&gateway), left, "in a larger log");
    let (copy, data) = (gateway.folder().join("copy"), gateway.folder().join("board"));
    gateway.weir(&["backup", copy.to_str().unwrap()]).success();
    gateway.kill();
    let restore = ["restore", copy.to_str().unwrap(), "--data", data.to_str().unwrap()];
    gateway.weir(&restore).success();
    let mut restored = Gateway::new("released-board").in_folder(&data);
    restored.start();
    assert_eq!(found(&restored), left, "on another board");
}

/// A gateway with a store that is not started yet, and what clients found there.
fn unpacked(name: &str) -> (Gateway, Value) {
    let gateway = gateway(name);
    let left = extract(name, gateway.folder());
    (gateway, left)
}

/// Extracts a fixture into a directory, and returns its JSON.
fn extract(name: &str, into: &Path) -> Value {
    let mut unpack = Command::new("tar");
    run(unpack.arg("-C").arg(into).arg("-xJf").arg(here(&format!("{name}.tar.xz")))).success();
    let left = std::fs::read_to_string(here(&format!("{name}.json"))).unwrap();
    serde_json::from_str(&left).unwrap()
}

/// Whether `FIXTURE` requests that this fixture be created again.
fn is_wanted(name: &str) -> bool {
    std::env::var("FIXTURE").is_ok_and(|made| made == name)
}

fn opens_whole(name: &str) {
    if is_wanted(name) {
        make(name);
    }
    opens_whole_as_it_is(name);
}

fn opens_whole_as_it_is(name: &str) {
    let (mut gateway, left) = unpacked(name);
    gateway.start();
    assert_eq!(found(&gateway), left, "after the upgrade");
    // The data that the new release writes at startup and shutdown changes nothing either.
    assert!(gateway.stop().success());
    gateway.start();
    assert_eq!(found(&gateway), left, "after a restart");
}

fn make(name: &str) {
    let mut gateway = filled();
    gateway.start();
    pack(gateway, name, &["data"]);
}

/// A stopped gateway whose store has something of everything.
fn filled() -> Gateway {
    let mut gateway = gateway("released-made");
    for turn in ["0", "1", "2"] {
        gateway.start();
        let port = gateway.mqtt_port.to_string();
        run(python("released.py").args(["fill", &gateway.bootstrap(), &port, turn])).success();
        set_quota(&gateway);
        set_access(&gateway);
        share(&gateway);
        stream(&gateway);
        // One power cut and one orderly stop lie behind it, and another cut at its end.
        if turn == "1" { assert!(gateway.stop().success()) } else { gateway.kill() }
    }
    gateway
}

/// Kills a gateway, and keeps some of its folders and what its clients found as a fixture.
fn pack(mut gateway: Gateway, name: &str, folders: &[&str]) {
    let ledger = found(&gateway);
    gateway.kill();
    archive(name, &ledger, gateway.folder(), folders);
}

/// Writes a fixture: its JSON, and an archive of some entries of a directory.
fn archive(name: &str, ledger: &Value, from: &Path, entries: &[&str]) {
    let ledger = serde_json::to_string_pretty(ledger).unwrap();
    std::fs::write(here(&format!("{name}.json")), ledger + "\n").unwrap();
    let mut pack = Command::new("tar");
    pack.env("XZ_OPT", "-9e").arg("-C").arg(from).args(["-S", "-cJf"]);
    run(pack.arg(here(&format!("{name}.tar.xz"))).args(entries)).success();
}
