//! Runs the recipes of the manual for Telegraf and Kafka Connect. Connect's configurations are
//! taken from the page, and only their addresses and paths are replaced.

use crate::manual::follow;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_tests::gateway::http_get;
use weir_tests::kafka::script;
use weir_tests::tools::{Background, command, run};
use weir_tests::{Gateway, free_port, installed, long, root, skipped, wait_for};

/// Programs in Java are slow to start on a busy machine.
const LIMIT: Duration = Duration::from_secs(240);

#[test]
fn connect_copies_each_line_in_and_out_though_the_gateway_is_killed() {
    let mut gateway = Gateway::started("recipe-connect");
    let (port, folder) = (free_port(), gateway.folder().to_path_buf());
    let rest = ("127.0.0.1:8083", &*format!("127.0.0.1:{port}"));
    let jars = installed("kafka").join("kafka-4.3.1-connect");
    let changes = [
        ("127.0.0.1:9092", &*gateway.bootstrap()),
        ("/opt/kafka/libs", jars.to_str().unwrap()),
        rest,
    ];
    let worker = save(&folder, "worker.properties", &changes);
    let mut connect = script();
    connect.args(["connect", "org.apache.kafka.connect.cli.ConnectDistributed"]).arg(worker);
    let _connect = start(&mut connect, &folder.join("connect.log"));
    wait_for("Connect to serve", LIMIT, || {
        http_get("127.0.0.1", port, "/health").filter(|(code, _)| *code == 200)
    });

    let numbers = |all: Range<u32>| all.map(|number| format!("{number}\n")).collect::<String>();
    let mut file = File::create(folder.join("lines.txt")).unwrap();
    file.write_all(numbers(0..1_000).as_bytes()).unwrap();
    let connectors =
        save(&folder, "connectors.sh", &[("/srv/plant", folder.to_str().unwrap()), rest]);
    // A worker rejects changes while it rebalances. Repeating a PUT does no harm.
    wait_for("the connectors to be accepted", LIMIT, || {
        (run(command("bash -e").arg(&connectors)).code == Some(0)).then_some(())
    });
    let archived_up_to = |last: u32| {
        wait_for(&format!("line {last} in the archive"), LIMIT, || {
            let text = fs::read_to_string(folder.join("archive.txt")).ok()?;
            text.contains(&format!("\n{last}\n")).then_some(text)
        })
    };
    archived_up_to(999);
    for from in [1_000, 2_000] {
        file.write_all(numbers(from..from + 1_000).as_bytes()).unwrap();
        gateway.restart();
    }

    let archive = archived_up_to(2_999);
    let complete_lines = archive.rsplit_once('\n').unwrap().0.lines();
    assert_eq!(count_in_order(complete_lines.map(|line| line.parse().unwrap())), 3_000);
    let servers = gateway.bootstrap();
    let read = format!("kcat -b {servers} -C -t lines -e -q -X isolation.level=read_committed");
    assert_eq!(run(&mut command(&read)).success(), numbers(0..3_000));
}

#[test]
fn telegraf_brings_every_modbus_reading_though_the_gateway_is_killed() {
    if !has_telegraf() || !installed("pymodbus").join("pymodbus/bin/python").exists() {
        return skipped("Telegraf with Modbus, for --long with Go: see tests/setup/install");
    }
    follow("how-to/modbus.md");
}

#[test]
fn telegraf_brings_named_readings_to_postgresql_though_the_gateway_is_killed() {
    if !has_telegraf() || !has_postgresql() {
        return skipped("Telegraf with PostgreSQL, for --long with Go: see tests/setup/install");
    }
    follow("how-to/postgresql.md");
}

fn has_telegraf() -> bool {
    long() && installed("telegraf").join("telegraf").exists()
}

fn has_postgresql() -> bool {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    versions.flatten().any(|version| version.path().join("bin/initdb").exists())
}

/// Returns the code block of the page that starts with this text.
fn block(start: &str) -> String {
    let page = fs::read_to_string(root().join("edge-node/docs/kafka.md")).unwrap();
    let mut blocks = page.split("```").skip(1).step_by(2).map(|it| it.split_once('\n').unwrap().1);
    blocks.find(|block| block.starts_with(start)).expect(start).into()
}

/// Saves the block whose first line names a file, with some replacements.
fn save(folder: &Path, name: &str, changes: &[(&str, &str)]) -> PathBuf {
    let mut text = block(&format!("# {name}\n"));
    for (old, new) in changes {
        assert!(text.contains(old), "{name} does not contain {old}");
        text = text.replace(old, new);
    }
    fs::write(folder.join(name), text).unwrap();
    folder.join(name)
}

fn start(command: &mut Command, log: &Path) -> Background {
    let log = File::options().append(true).create(true).open(log).unwrap();
    Background::new(command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log))
}

/// Counts the distinct numbers, which start at 0. They may repeat, but none may be left out.
fn count_in_order(numbers: impl Iterator<Item = u32>) -> u32 {
    numbers.fold(0, |next, number| {
        assert!(number <= next, "{next} is missing before {number}");
        next.max(number + 1)
    })
}
