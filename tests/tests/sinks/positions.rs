//! A sink's position through retention, resets, new topics, transactions, restores and failover.

use super::server::{Reply, Request, Server};
use super::*;
use std::collections::BTreeSet;
use std::process::Command;
use weir_client::{Broker, CommittedOffset};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::network::End;
use weir_tests::numbered::create_with;
use weir_tests::tools::run;
use weir_tests::{Site, installed};

fn log_start(client: &Client, topic: &str) -> i64 {
    smol::block_on(client.log_start(topic, 0)).unwrap()
}

fn wait_until_expired(client: &Client, topic: &str) {
    wait_for(&format!("retention of {topic}"), LIMIT, || {
        (log_start(client, topic) > 0).then_some(())
    });
}

fn committed(client: &Client) -> Vec<CommittedOffset> {
    smol::block_on(client.committed("weir.sink.s", None, false)).unwrap()
}

fn assert_ids_name_one_record_each(server: &Server) {
    let records: Vec<Value> = server.accepted().iter().flat_map(Request::records).collect();
    let ids: BTreeSet<&str> = records.iter().map(|it| it["id"].as_str().unwrap()).collect();
    assert_eq!(ids.len(), server.numbers().into_iter().collect::<BTreeSet<_>>().len(), "{ids:?}");
}

#[test]
fn unsent_records_outlive_retention_beside_a_mirror() {
    let (down, up) = (Server::responding(503), Server::responding(200));
    let centre = Gateway::new("sinks-held-centre").bootstrap();
    let config = sink("s", "held", &down.url, "")
        + &sink("hasty", "hasty", &down.url, "retention_waits = false")
        + &sink("prompt", "sent|mirrored", &up.url, "")
        + &format!("[[mirror]]\nname = 's'\nbootstrap = '{centre}'\ntopics = 'mirrored'\n");
    let (mut gateway, client) = start(Gateway::new("sinks-held").config(&config), 1);
    for (first, topic) in (0..).step_by(10).zip(["held", "mirrored", "hasty", "sent"]) {
        smol::block_on(create_with(&client, topic, 1, &[("retention.ms", "1")]));
        write_numbers(&client, topic, 0, first..first + 10);
    }
    up.wait_for((10..20).chain(30..40));
    // The stop commits, so the first retention pass after it may delete what was sent.
    assert!(gateway.stop().success());
    gateway.start();
    wait_until_expired(&client, "hasty");
    wait_until_expired(&client, "sent");
    assert_eq!([log_start(&client, "held"), log_start(&client, "mirrored")], [0, 0]);
    down.respond(200);
    gateway.restart();
    down.wait_for(0..10);
}

#[test]
fn aborted_records_are_skipped_and_deleted_ones_are_counted() {
    let server = Server::responding(503);
    let config = sink("s", "t", &server.url, "");
    let (mut gateway, client) = start(Gateway::new("sinks-missed").config(&config), 1);
    write_numbers(&client, "t", 0, 0..5);
    wait_for("the position", LIMIT, || committed(&client).pop());
    // Once it retries its first batch, only the next run can notice the deletion.
    wait_for_status(&gateway, "s", |sink| sink["requests_failed"].as_u64() > Some(0));
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 3 }];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 60_000 };
    smol::block_on(client.request(Broker::Leader("t", 0), &request)).unwrap();
    let script = "import sys, confluent_kafka as k\n\
        p = k.Producer({'bootstrap.servers': sys.argv[1], 'transactional.id': 'x'})\n\
        p.init_transactions()\n\
        for value, end in ('99', p.abort_transaction), ('5', p.commit_transaction):\n \
        p.begin_transaction(); p.produce('t', value); p.flush(); end()";
    let mut python = Command::new(installed("python").join("venv/bin/python3"));
    run(python.args(["-c", script, &gateway.bootstrap()])).success();
    assert!(gateway.stop().success());
    server.respond(200);
    gateway.start();
    server.wait_for([5]);
    assert_eq!(server.numbers(), [3, 4, 5]);
    wait_for_status(&gateway, "s", |sink| sink["records_missed"] == 3 && sink["lag"] == 0);
}

#[test]
fn a_sink_follows_resets_new_partitions_and_recreated_topics() {
    let server = Server::responding(200);
    let config = sink("s", "t", &server.url, "");
    let (gateway, client) = start(Gateway::new("sinks-follow").config(&config), 1);
    write_numbers(&client, "t", 0, 0..5);
    server.wait_for(0..5);
    // A reset that crosses the sink's own commit may be overwritten.
    wait_for("the commit", LIMIT, || committed(&client).pop().filter(|it| it.offset == 5));
    gateway.weir(&["group", "reset", "weir.sink.s", "--topic", "t", "--to", "3"]).success();
    wait_for("the repeat", LIMIT, || (server.numbers() == [0, 1, 2, 3, 4, 3, 4]).then_some(()));

    smol::block_on(client.create_partitions("t", 2)).unwrap();
    write_numbers(&client, "t", 1, 5..10);
    server.wait_for(5..10);
    smol::block_on(client.delete_topic("t")).unwrap();
    smol::block_on(create(&client, "t", 1));
    write_numbers(&client, "t", 0, 10..20);
    server.wait_for(10..20);
    assert_ids_name_one_record_each(&server);
}

#[test]
fn records_that_reuse_offsets_after_a_restore_are_sent_with_new_ids() {
    let server = Server::responding(200);
    let config = sink("s", "t", &server.url, "");
    let (mut gateway, client) = start(Gateway::new("sinks-restore").config(&config), 1);
    write_numbers(&client, "t", 0, 0..5);
    let (backup, data) = (gateway.folder().join("backup"), gateway.data());
    gateway.weir(&["backup", backup.to_str().unwrap()]).success();
    write_numbers(&client, "t", 0, 5..10);
    let ahead =
        wait_for("the commit", LIMIT, || committed(&client).pop().filter(|it| it.offset == 10));
    gateway.kill();
    std::fs::remove_dir_all(&data).unwrap();
    let restore = ["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()];
    gateway.weir(&[&restore[..], &["--without-settings"]].concat()).success();
    gateway.reconfigure(|_| String::new());
    gateway.start();
    write_numbers(&client, "t", 0, 10..20);
    // On a site, the backup of the coordinator can be newer than that of the partition.
    smol::block_on(client.commit("weir.sink.s", &[ahead])).unwrap();
    gateway.reconfigure(|_| config.clone());
    gateway.restart();
    server.wait_for(0..20);
    assert_ids_name_one_record_each(&server);
}

#[test]
fn another_gateway_takes_over_and_hands_back() {
    let mut site = Site::new("sinks-site", 3);
    let server = Server::new(&site.network.address(End::Clients), |_| Reply::Status(200));
    let config = sink("s", "t", &server.url, "");
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{config}"));
    }
    site.start_all();
    site.create("t", 3, 3, 2);
    let client = client(&site.bootstrap());
    let write = |first: u64| {
        (0..3).for_each(|at| {
            write_numbers(&client, "t", at as i32, first + at * 5..first + at * 5 + 5)
        });
    };
    write(0);
    server.wait_for(0..15);
    wait_for_status(site.gateway(2), "s", |sink| sink["state"] == "standby");
    server.respond(503);
    write(15);
    site.kill(1);
    server.respond(200);
    server.wait_for(15..30);
    site.start_all();
    wait_for_status(site.gateway(2), "s", |sink| sink["state"] == "standby");
    write(30);
    server.wait_for(30..45);
}
