//! A user who runs statements on a gateway, writes their input and waits for their results.

use serde_json::{Value, json};
use std::fmt::Debug;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_tests::numbered::client;
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Gateway, folder, release_binary};

const PATIENCE: Duration = Duration::from_secs(120);

/// A gateway that is not started yet. It keeps records with old timestamps.
pub fn gateway(name: &str) -> Gateway {
    Gateway::new(name).set("flash.bytes=128MiB").set("topic_defaults.retention.ms=-1")
}

pub fn started(mut gateway: Gateway) -> (Gateway, Operator) {
    gateway.start();
    let operator = Operator::at(&gateway);
    (gateway, operator)
}

pub fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// Returns the first value of `look` that is accepted, or panics with the last one.
#[track_caller]
pub fn eventually<T: Debug>(mut look: impl FnMut() -> T, accept: impl Fn(&T) -> bool) -> T {
    let start = Instant::now();
    loop {
        let found = look();
        if accept(&found) {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "still {found:?}");
        // Most looks start a process, and queries commit only once a second.
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Sorts rows, for results whose order depends on their partitions.
pub fn sorted(mut rows: Vec<Value>) -> Value {
    rows.sort_by_key(Value::to_string);
    Value::Array(rows)
}

/// Stays valid while its gateway restarts.
#[derive(Clone, Debug)]
pub struct Operator {
    bootstrap: String,
    http: String,
    mqtt: String,
    folder: PathBuf,
    /// The password is the same as the name.
    user: Option<String>,
}

impl Operator {
    pub fn at(gateway: &Gateway) -> Operator {
        Operator {
            bootstrap: gateway.bootstrap(),
            http: format!("{}:{}", gateway.host, gateway.http_port),
            mqtt: format!("-h {} -p {}", gateway.host, gateway.mqtt_port),
            folder: gateway.folder().into(),
            user: None,
        }
    }

    /// Adds a user and returns it. The first one is the administrator.
    pub fn add_user(&self, name: &str) -> Operator {
        self.feed(&format!("user add {name}"), name);
        fs::write(self.folder.join(format!("password-{name}")), name).unwrap();
        Operator { user: Some(name.into()), ..self.clone() }
    }

    /// Gives a command the environment that directs `weir` to the gateway as this user.
    pub fn prepare(&self, mut command: Command) -> Command {
        command.env("WEIR_BOOTSTRAP", &self.bootstrap).env("WEIR_HTTP", &self.http);
        if let Some(user) = &self.user {
            let file = self.folder.join(format!("password-{user}"));
            command.env("WEIR_USER", user).env("WEIR_PASSWORD_FILE", file);
        }
        command
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.prepare(Command::new(release_binary()));
        command.args(line.split(' '));
        command
    }

    pub fn try_weir(&self, line: &str) -> Output {
        run(&mut self.command(line))
    }

    pub fn weir(&self, line: &str) -> String {
        self.try_weir(line).success()
    }

    pub fn feed(&self, line: &str, input: &str) {
        run_with_input(&mut self.command(line), input.as_bytes()).success();
    }

    /// Writes records that are given as `key=value`, separated by spaces.
    pub fn write(&self, topic: &str, records: &str) {
        self.feed(&format!("produce {topic} -K ="), &records.replace(' ', "\n"));
    }

    /// Writes (timestamp, key, value) to a partition, without logging in.
    pub fn write_at(&self, topic: &str, partition: i32, records: &[(i64, &str, &[u8])]) {
        let mut batch = Builder::new();
        for (timestamp, key, value) in records {
            batch.push(*timestamp, Some(key.as_bytes()), Some(value), &[]);
        }
        let client = client(&self.bootstrap);
        let written = client.produce(topic, partition, batch.build(None).into(), Acks::All);
        smol::block_on(written).unwrap();
    }

    /// A `mosquitto_pub` or `mosquitto_sub` command with its options.
    pub fn mosquitto(&self, line: &str) -> Command {
        command(&format!("{line} {}", self.mqtt))
    }

    /// Publishes MQTT messages whose payloads are separated by spaces.
    pub fn publish(&self, topic: &str, payloads: &str) {
        let mut publisher = self.mosquitto(&format!("mosquitto_pub -q 1 -l -t {topic}"));
        run_with_input(&mut publisher, (payloads.replace(' ', "\n") + "\n").as_bytes()).success();
    }

    pub fn try_sql(&self, statements: &str) -> Output {
        run(self.command("sql --json").arg(statements))
    }

    pub fn sql(&self, statements: &str) -> String {
        self.try_sql(statements).success()
    }

    pub fn rows(&self, statement: &str) -> Vec<Value> {
        self.sql(statement).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns everything that a statement prints when it fails, as it must.
    #[track_caller]
    pub fn rejected(&self, statement: &str) -> String {
        let output = self.try_sql(statement);
        assert!(matches!(output.code, Some(1 | 2)), "{output:?}");
        output.stdout + &output.stderr
    }

    pub fn follow(&self, statement: &str) -> Follower {
        Follower::start(self.command("sql --json").arg(statement))
    }

    /// Returns the body of a GET request.
    pub fn get(&self, path: &str) -> String {
        let mut curl = command(&format!("curl -s --noproxy * http://{}{path}", self.http));
        curl.args(self.user.iter().map(|user| format!("-u{user}:{user}")));
        run(&mut curl).stdout
    }

    /// Returns a query's status, or null.
    pub fn status(&self, name: &str) -> Value {
        let all: Vec<Value> =
            serde_json::from_str(&self.get("/api/v1/queries")).unwrap_or_default();
        all.into_iter().find(|query| query["name"] == name).unwrap_or_default()
    }

    /// Waits until a query's status has these fields, and returns it.
    #[track_caller]
    pub fn await_status(&self, name: &str, fields: Value) -> Value {
        let fields = fields.as_object().unwrap();
        eventually(|| self.status(name), |status| fields.iter().all(|(k, v)| status[k] == *v))
    }

    /// Returns the committed records of a topic, as `weir consume --json` prints them.
    pub fn records(&self, topic: &str) -> Vec<Value> {
        let text = self.try_weir(&format!("consume {topic} --from-beginning --exit --json")).stdout;
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the committed records of a topic as `[key, value]`. JSON values are parsed.
    pub fn results(&self, topic: &str) -> Vec<Value> {
        let text = self.try_weir(&format!("consume {topic} --from-beginning --exit --key")).stdout;
        let pair = |line: &str| {
            let (key, value) = line.split_once('\t').unwrap();
            json!([key, serde_json::from_str(value).unwrap_or_else(|_| json!(value))])
        };
        text.lines().map(pair).collect()
    }

    /// Waits until a topic has as many records as expected, and compares them in any order.
    #[track_caller]
    pub fn await_results(&self, topic: &str, expected: Value) {
        let expected = expected.as_array().unwrap().clone();
        let found = eventually(|| self.results(topic), |found| found.len() >= expected.len());
        assert_eq!(sorted(found), sorted(expected), "{topic}");
    }

    /// The same for results `{"n": NUMBER}`, whatever their keys are.
    #[track_caller]
    pub fn await_numbers(&self, topic: &str, expected: &[i64]) {
        let found = eventually(|| self.results(topic), |found| found.len() >= expected.len());
        let mut numbers: Vec<i64> = found.iter().map(|one| one[1]["n"].as_i64().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, expected, "{topic}");
    }

    pub fn has_topic(&self, topic: &str) -> bool {
        self.try_weir(&format!("topic describe {topic}")).code == Some(0)
    }
}

/// A command that follows a topic. It is killed when dropped.
pub struct Follower {
    child: Child,
    folder: PathBuf,
}

impl Follower {
    pub fn start(command: &mut Command) -> Follower {
        let folder = folder("queries-follower");
        let file = File::create(folder.join("printed")).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Follower { child: command.spawn().unwrap(), folder }
    }

    pub fn printed(&self) -> String {
        fs::read_to_string(self.folder.join("printed")).unwrap()
    }

    pub fn await_exit(&mut self) -> Option<i32> {
        eventually(|| self.child.try_wait().unwrap(), Option::is_some).unwrap().code()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        fs::remove_dir_all(&self.folder).ok();
    }
}
