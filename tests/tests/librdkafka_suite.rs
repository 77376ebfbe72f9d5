//! librdkafka's own test suite, run as an authenticated client against a gateway with users and
//! ACLs. `tests/clients/librdkafka_suite.txt` lists the tests that pass and what the others need.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use weir_tests::suite::{all_pass, list};
use weir_tests::tools::{run_for, run_with_input};
use weir_tests::{Gateway, installed, long, release_binary, root, say, skipped};

/// The version that `tests/setup/install` builds.
const SUITE: &str = "librdkafka-2.8.0";

/// Tests that run at the same time. They mostly wait.
const LANES: usize = 16;

const LIST: &str = "librdkafka_suite.txt";

const PASSWORD: &str = "water-21";

/// The output of tests that lose a race with themselves.
const RACES: [&str; 3] = [
    // Test 0102 resumes one consumer just as that consumer's session expires, and expects a single
    // rebalance. There are two if the other consumer rejoins first. This happens in about one run
    // in twenty, with Apache Kafka as well.
    "line 361: 0102_static_group_rebalance#consumer-4: \
     Expected rebalance event NO_ERROR got _REVOKE_PARTITIONS",
    // Test 0086 purges as soon as its first batch is acknowledged (`on_response_received`), and
    // expects the client's other thread to have sent the second one by then.
    "Expected message #10 to fail with Local: Purged in flight, not Local: Purged in queue",
    // Test 0001 allows a producer one second in all. Destroying it after its flush needs nothing
    // from the broker, but sometimes takes just that long instead of milliseconds.
    "rd_kafka_destroy(): duration 100",
];
const RACE_RETRIES: usize = 2;

fn suite() -> Option<PathBuf> {
    let suite = installed("librdkafka_suite").join(SUITE);
    let is_there = suite.join("tests/test-runner").exists();
    if !is_there {
        skipped("librdkafka's own tests: see tests/setup/install");
    }
    is_there.then_some(suite)
}

struct Setting {
    gateway: Gateway,
    suite: PathBuf,
}

impl Setting {
    /// Starts a gateway with an administrator. Anonymous clients have the same permissions as
    /// users.
    fn new(suite: PathBuf) -> Setting {
        let mut gateway = Gateway::new("librdkafka").set("kafka.num_partitions=4");
        gateway.start();
        let mut add = Command::new(release_binary());
        add.args(["user", "add", "root", "--bootstrap", &gateway.bootstrap()]);
        run_with_input(&mut add, PASSWORD.as_bytes()).success();
        let setting = Setting { gateway, suite };
        setting.write_configurations();
        setting.write_tools();
        setting
    }

    fn path(&self, name: &str) -> PathBuf {
        self.gateway.folder().join(name)
    }

    fn write_configurations(&self) {
        // The multiplier also lengthens waits that are expected to time out. Kafka's tools need
        // more time.
        let reach = |multiplier: u32| {
            let bootstrap = self.gateway.bootstrap();
            format!("bootstrap.servers={bootstrap}\ntest.timeout.multiplier={multiplier}\n")
        };
        let (open, login) = (reach(4), reach(2));
        let login = format!(
            "{login}security.protocol=SASL_PLAINTEXT\nsasl.mechanisms=SCRAM-SHA-256\n\
             sasl.username=root\nsasl.password={PASSWORD}\n"
        );
        std::fs::write(self.path("open.conf"), open).unwrap();
        std::fs::write(self.path("login.conf"), login).unwrap();
    }

    /// Kafka's tools where the tests look for them, logged in as the administrator.
    fn write_tools(&self) {
        let login = self.path("root.properties");
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n\
             sasl.jaas.config={module} required username=\"root\" password=\"{PASSWORD}\";\n"
        );
        std::fs::write(&login, text).unwrap();
        std::fs::create_dir(self.path("bin")).unwrap();
        let (kafka, login) = (root().join("tests/setup/kafka"), login.display());
        for tool in ["acls", "topics"] {
            let command = format!("{} tool {tool} --command-config {login}", kafka.display());
            let path = self.path("bin").join(format!("kafka-{tool}.sh"));
            std::fs::write(&path, format!("#!/bin/sh\nexec {command} \"$@\"\n")).unwrap();
            std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
        }
    }

    /// Repeats a test that fails with one of [`RACES`], but not one that fails in any other way.
    fn failure_after_retries(&self, test: &(String, String)) -> Option<String> {
        for _ in 0..RACE_RETRIES {
            let output = self.failure(test)?;
            if !RACES.iter().any(|race| output.contains(race)) {
                return Some(output);
            }
            say(&format!("repeating {} because of its known race", test.0));
        }
        self.failure(test)
    }

    /// Runs a test, and returns its output if it fails. A colon in the name selects a subtest.
    fn failure(&self, (test, what): &(String, String)) -> Option<String> {
        let (name, part) = test.split_once(':').unwrap_or((test, ""));
        let report = self.path(&format!("{test}.json"));
        let mut runner = Command::new(self.suite.join("tests/test-runner"));
        runner.args(["-p1", "-L"]).current_dir(self.gateway.folder());
        if !what.ends_with("whole") {
            runner.arg("-Q");
        }
        let libraries = ["src", "src-cpp"].map(|path| self.suite.join(path).display().to_string());
        runner.env("LD_LIBRARY_PATH", libraries.join(":"));
        let logs_in = !what.contains("without a login");
        runner.env("RDKAFKA_TEST_CONF", if logs_in { "login.conf" } else { "open.conf" });
        runner.env("TEST_KAFKA_VERSION", "3.9.0").env("TEST_REPORT", &report);
        runner.env("TESTS", name).env("KAFKA_PATH", self.gateway.folder());
        runner.env("BROKERS", self.gateway.bootstrap()).env("WEIR_TESTS_CACHE", installed("kafka"));
        if !part.is_empty() {
            runner.env("SUBTESTS", part);
        }
        let output = run_for(&mut runner, Duration::from_secs(300));
        let report = std::fs::read_to_string(report).unwrap_or_default();
        let report: serde_json::Value = serde_json::from_str(&report).unwrap_or_default();
        let state = &report["tests"][name]["state"];
        let passes = output.code == Some(0) && state == "PASSED";
        let said = || format!("== {test}: {state}\n{}\n{}", output.stdout, output.stderr);
        (!passes).then(said)
    }
}

#[test]
fn what_passes_of_librdkafkas_own_tests_still_does() {
    let Some(suite) = suite() else { return };
    let wanted = |what: &str| what.starts_with("passes") && (long() || !what.contains(", "));
    let tests: Vec<_> = list(LIST).into_iter().filter(|(_, what)| wanted(what)).collect();
    let (count, setting) = (tests.len(), Setting::new(suite));
    all_pass(tests, LANES, |test| setting.failure_after_retries(test));
    say(&format!("{count} of librdkafka's own tests pass"));
}

#[test]
fn the_list_names_each_of_librdkafkas_tests_that_needs_a_broker() {
    let Some(suite) = suite() else { return };
    let source = std::fs::read_to_string(suite.join("tests/test.c")).unwrap();
    let (_, table) = source.split_once("struct test tests[] = {").unwrap();
    let (table, _) = table.split_once("{NULL}").unwrap();
    let needs_a_broker = |entry: &&str| !entry.contains("_F_LOCAL") && !entry.contains("_F_MANUAL");
    let entries = table.split("_TEST(").skip(1).filter(needs_a_broker);
    let names: BTreeSet<&str> = entries.filter_map(|entry| entry.split(',').next()).collect();
    let list = list(LIST);
    let listed = list.iter().filter_map(|(test, _)| test.split(':').next());
    assert_eq!(listed.collect::<BTreeSet<_>>(), names);
}
