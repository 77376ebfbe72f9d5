//! Share groups (KIP-932) with Kafka's own clients and tools: each record is held by one member at
//! a time.
//!
//! With `WEIR_TESTS_REFERENCE=kafka` the same scenarios run against a real Apache Kafka.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_protocol::rng::Rng;
use weir_tests::kafka::{ask, console_producer, script};
use weir_tests::tools::Background;
use weir_tests::{Broker, Site, wait_for, wait_within};

const LIMIT: Duration = Duration::from_secs(120);

/// A topic with numbered lines, and a group that begins with the first of them.
fn filled(servers: &str, partitions: &str, lines: usize) -> String {
    ask(servers, "topics", &["--create", "--topic", "t", "--partitions", partitions]).success();
    let of_group = ["--alter", "--entity-type", "groups", "--entity-name", "g"];
    let earliest = ["--add-config", "share.auto.offset.reset=earliest"];
    ask(servers, "configs", &[&of_group[..], &earliest].concat()).success();
    let lines: String = (0..lines).map(|n| format!("{n}\n")).collect();
    console_producer(servers, "t", &[], &lines);
    lines
}

/// Returns the lines that one group member receives, sorted by number.
fn consume(servers: &str, more: &[&str]) -> String {
    let of_group = ["--topic", "t", "--group", "g", "--timeout-ms", "15000"];
    let said = ask(servers, "console-share-consumer", &[&of_group[..], more].concat()).success();
    let mut numbers: Vec<usize> = said.lines().filter_map(|line| line.parse().ok()).collect();
    numbers.sort_unstable();
    numbers.iter().map(|number| format!("{number}\n")).collect()
}

/// The rows of `kafka-share-groups --describe`: start offset and lag by partition.
fn described(servers: &str) -> BTreeMap<i32, (i64, i64)> {
    let said = ask(servers, "share-groups", &["--describe", "--group", "g"]).success();
    let rows = said.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows = rows.filter(|words| words.first() == Some(&"g") && words.len() == 5);
    rows.map(|words| {
        let number = |at: usize| words[at].parse().unwrap_or(-1);
        (words[2].parse().unwrap(), (number(3), number(4)))
    })
    .collect()
}

#[test]
fn kafkas_tools_read_describe_reset_and_delete_a_share_group() {
    let broker = Broker::started("share-tools");
    let servers = broker.bootstrap();
    let lines = filled(&servers, "2", 100);
    assert_eq!(consume(&servers, &["--max-messages", "100"]), lines);
    let groups = |args: &str| {
        let args: Vec<&str> = args.split(' ').collect();
        ask(&servers, "share-groups", &args).success()
    };
    assert!(groups("--list").lines().any(|line| line == "g"));
    assert!(groups("--describe --group g --state").contains("Empty"));
    let lag: i64 = described(&servers).values().map(|(_, lag)| (*lag).max(0)).sum();
    assert_eq!(lag, 0, "all are accepted");
    if let Broker::Weir(gateway) = &broker {
        let said = gateway.weir(&["group", "describe"]).success();
        assert!(said.contains("g: Empty, simple"), "{said}");
        gateway.weir(&["group", "reset", "g", "--to", "-10"]).success();
        let lag: i64 = described(&servers).values().map(|(_, lag)| lag).sum();
        assert!((10..=20).contains(&lag), "{lag}: ten records of each partition that has any");
    }
    groups("--reset-offsets --group g --topic t --to-earliest --execute");
    let lag: i64 = described(&servers).values().map(|(_, lag)| lag).sum();
    assert_eq!(lag, 100);
    assert_eq!(consume(&servers, &["--max-messages", "100", "--reject"]), lines);
    let lag: i64 = described(&servers).values().map(|(_, lag)| (*lag).max(0)).sum();
    assert_eq!(lag, 0, "all are rejected");
    groups("--delete-offsets --group g --topic t");
    groups("--reset-offsets --group g --topic t --to-latest --execute");
    groups("--delete --group g");
    assert!(!groups("--list").lines().any(|line| line == "g"));
}

/// A member that writes what it gets into a file, until it is ended.
fn member(broker: &str, servers: &str, number: usize) -> (Background, std::path::PathBuf) {
    let file = weir_tests::folder(&format!("{broker}-{number}")).join("got");
    let mut command: Command = script();
    command.args(["tool", "verifiable-share-consumer", "--bootstrap-server", servers]);
    command.args(["--topic", "t", "--group-id", "g", "--acknowledgement-mode", "sync"]);
    command.arg("--verbose").stdin(Stdio::null()).stdout(std::fs::File::create(&file).unwrap());
    (Background::new(&mut command), file)
}

/// Counts the deliveries of each record to a member that acknowledged it.
fn acknowledged(files: &[std::path::PathBuf]) -> BTreeMap<String, u32> {
    let mut times = BTreeMap::new();
    for file in files {
        for line in std::fs::read_to_string(file).unwrap_or_default().lines() {
            let Ok(event) = serde_json::from_str::<serde_json::Value>(line) else { continue };
            if event["name"] == "record_data" {
                *times.entry(event["value"].as_str().unwrap_or_default().into()).or_default() += 1;
            }
        }
    }
    times
}

#[test]
fn three_members_share_one_partition() {
    let broker = Broker::started("share-members");
    let servers = broker.bootstrap();
    filled(&servers, "1", 1);
    let members: Vec<_> = (0..3).map(|n| member("share-members", &servers, n)).collect();
    let files: Vec<_> = members.iter().map(|(_, file)| file.clone()).collect();
    wait_for("the group to begin", LIMIT, || (acknowledged(&files).len() == 1).then_some(()));
    let lines: String = (1..3_000).map(|n| format!("{n}\n")).collect();
    console_producer(&servers, "t", &[], &lines);
    let times = wait_for("all records", LIMIT, || {
        Some(acknowledged(&files)).filter(|times| times.len() == 3_000)
    });
    assert!(times.values().all(|times| *times == 1), "each record is for one member");
}

#[test]
fn a_share_group_reads_everything_though_gateways_are_killed() {
    let mut site = Site::new("share-site", 3).started();
    let servers = site.bootstrap();
    filled(&servers, "2", 10);
    let members: Vec<_> = (0..2).map(|n| member("share-site", &servers, n)).collect();
    let files: Vec<_> = members.iter().map(|(_, file)| file.clone()).collect();
    wait_for("the group to begin", LIMIT, || (acknowledged(&files).len() == 10).then_some(()));
    let seed = std::env::var("WEIR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| std::process::id().into());
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    for round in 0..3 {
        let lines: String = (0..500).map(|n| format!("{round}-{n}\n")).collect();
        let mut producer = script();
        producer.args(["tool", "console-producer", "--bootstrap-server", &servers]);
        producer.args(["--topic", "t", "--request-timeout-ms", "5000"]);
        // By default it drops a record after three retries, which an election can use up.
        producer.args(["--message-send-max-retries", "1000"]);
        let producing = std::thread::spawn(move || {
            weir_tests::tools::run_with_input(&mut producer, lines.as_bytes()).success()
        });
        site.kill(1 + rng.below(3) as usize);
        wait_within(Duration::from_secs(3), || None::<()>);
        site.start_all();
        producing.join().unwrap();
    }
    wait_for("all records", LIMIT, || (acknowledged(&files).len() >= 1_510).then_some(()));
}
