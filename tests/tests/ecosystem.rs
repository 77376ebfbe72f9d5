//! Kafka Streams, MirrorMaker 2 and Apache Flink run unmodified, in exactly-once mode, with
//! gateways as their only brokers. `recipes.rs` does the same for Kafka Connect.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use weir_tests::kafka::{ask, console_producer, script};
use weir_tests::tools::{Background, command, run, run_for, run_with_input};
use weir_tests::{Gateway, free_port, long, skipped, wait_for};

/// Programs in Java take their time to begin on a busy machine.
const LIMIT: Duration = Duration::from_secs(240);

/// Reads a topic with `read_committed`.
fn committed(gateway: &Gateway, topic: &str) -> Vec<String> {
    let servers = gateway.bootstrap();
    let read = format!("kcat -b {servers} -C -t {topic} -e -q -X isolation.level=read_committed");
    run(&mut command(&read)).stdout.lines().map(String::from).collect()
}

fn numbers(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

/// A program of Kafka Connect, with its log in the folder.
fn connect(folder: &Path, class: &str, properties: &str) -> Background {
    let path = folder.join(format!("{class}.properties"));
    fs::write(&path, properties).unwrap();
    let said = File::create(folder.join(format!("{class}.log"))).unwrap();
    let class = format!("org.apache.kafka.connect.{class}");
    Background::new(script().args(["connect", &class]).arg(path).stdout(said))
}

/// With the Streams group protocol (KIP-1071), the gateway creates the repartition and changelog
/// topics and assigns the tasks, which continue after it is killed.
#[test]
fn kafka_streams_counts_each_line_once_though_the_gateway_is_killed() {
    let mut gateway = Gateway::started("streams");
    for (topic, partitions) in [("lines", "3"), ("counts", "1")] {
        gateway.weir(&["topic", "create", topic, "--partitions", partitions]).success();
    }
    let lines: String = (0..1_000).map(|number| format!("line{}\n", number % 10)).collect();
    let write = format!("kcat -b {} -P -t lines", gateway.bootstrap());
    run_with_input(&mut command(&write), lines.as_bytes()).success();
    let state = gateway.folder().join("state");
    let said = File::create(gateway.folder().join("counts.log")).unwrap();
    let mut counts = script();
    counts.args(["counts", &gateway.bootstrap(), "counter"]).arg(&state).arg("hall:7070");
    let _counts = Background::new(counts.stdout(said));
    let read = format!(
        "kcat -b {} -C -t counts -e -q -X isolation.level=read_committed -f %k=%s\\n",
        gateway.bootstrap()
    );
    let counted = |each: u32| {
        wait_for("all lines to be counted", LIMIT, || {
            let read = run(&mut command(&read)).stdout;
            let all = (0..10).all(|line| read.lines().any(|it| it == format!("line{line}={each}")));
            all.then_some(read)
        })
    };
    counted(100);
    gateway.kill();
    gateway.start();
    run_with_input(&mut command(&write), lines.as_bytes()).success();
    let counted = counted(200);
    // Counted twice, a line would have come further.
    let last = |line: &str| line.split('=').nth(1).and_then(|count| count.parse::<u32>().ok());
    assert_eq!(counted.lines().filter_map(last).max(), Some(200), "{counted}");
    let described =
        ask(&gateway.bootstrap(), "streams-groups", &["--describe", "--group", "counter"]);
    assert!(described.success().contains("counter-KSTREAM-AGGREGATE-STATE-STORE"));
    assert!(gateway.weir(&["group", "describe"]).success().contains("counter: "));
}

#[test]
fn mirror_maker_copies_each_record_once_from_one_gateway_to_another() {
    if !long() {
        return skipped("MirrorMaker 2 takes half a minute to begin: --long");
    }
    let (source, mut target) = (Gateway::started("mm-source"), Gateway::started("mm-target"));
    source.weir(&["topic", "create", "lines", "--partitions", "1"]).success();
    console_producer(&source.bootstrap(), "lines", &[], &numbers(0..1_000));
    let servers = source.bootstrap();
    let read = format!("kcat -b {servers} -G readers -c 600 -X auto.offset.reset=earliest lines");
    run(&mut command(&read)).success();
    let factors: String = ["", "config.storage.", "offset.storage.", "status.storage."]
        .map(|of| format!("{of}replication.factor=-1\n"))
        .concat();
    let more: String = ["checkpoints", "heartbeats", "offset-syncs"]
        .map(|of| format!("{of}.topic.replication.factor=-1\n"))
        .concat();
    let properties = format!(
        "clusters=edge,centre\nedge.bootstrap.servers={}\ncentre.bootstrap.servers={}\n\
         edge->centre.enabled=true\nedge->centre.topics=lines\nedge->centre.groups=readers\n\
         centre.exactly.once.source.support=enabled\ndedicated.mode.enable.internal.rest=true\n\
         listeners=http://127.0.0.1:{}\nplugin.discovery=service_load\n{factors}{more}\
         sync.group.offsets.enabled=true\nsync.group.offsets.interval.seconds=1\n\
         emit.checkpoints.interval.seconds=1\n",
        source.bootstrap(),
        target.bootstrap(),
        free_port()
    );
    let _mirror_maker = connect(source.folder(), "mirror.MirrorMaker", &properties);
    let copied = |target: &Gateway, count: usize| {
        wait_for("the copy", LIMIT, || {
            let read = committed(target, "edge.lines");
            (read.len() >= count).then_some(read)
        })
    };
    copied(&target, 1_000);
    console_producer(&source.bootstrap(), "lines", &[], &numbers(1_000..2_000));
    target.restart();
    let all = numbers(0..2_000);
    assert!(copied(&target, 2_000).iter().map(String::as_str).eq(all.lines()));
    wait_for("the group to have offsets there", LIMIT, || {
        let groups = target.status()["groups"].to_string();
        (groups.contains("readers") && groups.contains("edge.lines")).then_some(())
    });
}

/// The last complete checkpoint in a folder of Flink's.
fn last_checkpoint(folder: &Path) -> PathBuf {
    let entries = |folder: &Path| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let checkpoints = entries(folder).flat_map(|job| entries(&job).collect::<Vec<_>>());
    let complete = checkpoints.filter(|checkpoint| checkpoint.join("_metadata").exists());
    complete.max_by_key(|path| path.metadata().unwrap().modified().unwrap()).unwrap()
}

#[test]
fn flink_commits_what_was_prepared_before_it_was_killed() {
    if !long() {
        return skipped("Apache Flink takes a minute, and 80 MB of jars: --long");
    }
    let mut gateway = Gateway::started("flink");
    gateway.weir(&["topic", "create", "numbers", "--partitions", "1"]).success();
    let checkpoints = gateway.folder().join("checkpoints");
    fs::create_dir(&checkpoints).unwrap();
    let flink = |gateway: &Gateway, halt_at: &str, resume: Option<PathBuf>| {
        let mut flink = script();
        flink.args(["flink", &gateway.bootstrap(), "numbers", "5000", "250"]);
        run_for(flink.arg(&checkpoints).arg(halt_at).args(resume), Duration::from_secs(240))
    };
    assert_eq!(flink(&gateway, "3", None).code, Some(3), "it ends itself");
    gateway.restart();
    flink(&gateway, "1000000", Some(last_checkpoint(&checkpoints))).success();
    let all = numbers(0..5_000);
    assert!(committed(&gateway, "numbers").iter().map(String::as_str).eq(all.lines()));
}
