//! The centre asks sites for their logs, their devices and their readings.

mod aged;
mod pulls;

use super::releases::{start_all, three};
use super::*;
use weir_client::{Acks, OwnedRecord};
use weir_protocol::batch::Builder;
use weir_tests::mqtt::Mqtt;
use weir_tests::numbered;

const OPEN: &str = "fleet.orders_may_set=read,logs,commands,mirror,kafka,secrets";

impl Operator {
    /// A site that answers questions about `readings` and `raw`, and mirrors only the first.
    fn open_site(&self, site: &str, more: &str) -> Gateway {
        let name = format!("{}-{site}", self.name);
        centre().fleet(&["acls", &name, "--reader", self.name, "--apply"]).success();
        self.gateway(site, more).set(OPEN).set("fleet.readable=readings,raw,sensors")
    }

    fn sql(&self, sites: &str, statement: &str, options: &str) -> Output {
        let mut command = Command::new(release_binary().canonicalize().unwrap());
        command.args(["fleet", "sql", statement, "--login", "login", "--key", "key", "--site"]);
        command.arg(format!("{}-{sites}", self.name)).args(options.split_whitespace());
        tools::run_for(command.current_dir(&self.folder), 3 * LIMIT)
    }
}

/// A reading's time, sensor and payload.
type Reading = (i64, String, String);

/// Creates a topic if it is missing, and adds the readings to the partitions of their sensors.
fn store(gateway: &Gateway, topic: &str, readings: impl Iterator<Item = Reading>) {
    gateway.weir(&["topic", "create", topic, "--partitions", "2", "--if-not-exists"]).success();
    let client = numbered::client(&gateway.bootstrap());
    let count = smol::block_on(client.topic(topic)).unwrap().partitions.len() as u32;
    let mut batches = Vec::from_iter((0..count).map(|_| Builder::new()));
    let send = |at: usize, batch: Builder| {
        smol::block_on(client.produce(topic, at as i32, batch.build(None).into(), Acks::All))
            .unwrap();
    };
    for (ms, sensor, payload) in readings {
        let at = weir_client::partition_of_key(sensor.as_bytes(), count) as usize;
        batches[at].push(ms, Some(sensor.as_bytes()), Some(payload.as_bytes()), &[]);
        if batches[at].len() > 100_000 {
            send(at, std::mem::take(&mut batches[at]));
        }
    }
    batches.into_iter().enumerate().filter(|it| !it.1.is_empty()).for_each(|(at, it)| send(at, it));
}

fn header<'r>(record: &'r OwnedRecord, name: &str) -> Option<&'r str> {
    std::str::from_utf8(record.headers.iter().rfind(|it| it.0 == name)?.1.as_deref()?).ok()
}

fn serial_in(output: &Output) -> &str {
    output.stderr.strip_prefix("Question ").unwrap().split(' ').next().unwrap()
}

#[test]
fn a_site_shows_its_devices_its_readings_and_its_log_from_before_a_crash_or_a_rollback() {
    let operator = Operator::new("diagnose");
    let mut gateway = operator.open_site("a", "");
    start(&mut gateway);
    let (mut device, _) = Mqtt::connect(gateway.mqtt_port, false, "pump-probe", true).unwrap();
    device.publish("plant/flow", b"\x1b[2J41", 1, 1, false).unwrap();
    device.expect(0x40, 1).unwrap();
    store(
        &gateway,
        "secret",
        [(weir_net::runtime::wall_ms(), "safe/code".into(), "1234".into())].into_iter(),
    );
    let run = |line: &str| operator.order("a", &format!("run {line}"));
    let without_times = |text: &str| text.replace(|it: char| it.is_ascii_digit() || it == ' ', "");
    let local = gateway.weir(&["device", "list"]).success();
    assert_eq!(without_times(&run("devices").success()), without_times(&local));
    let local = gateway.weir(&["last", "--topic", "sensors"]).success();
    assert_eq!(without_times(&run("last").success()), without_times(&local));
    assert!(local.contains("plant/flow") && !local.contains('\x1b'));
    check(run("last plant/# --json"), 0, &["\"value\": \"\\u001b[2J41\""]);

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    operator.write("toml", format!("kafka.listen = '{}'", taken.local_addr().unwrap()));
    check(operator.order("a", "apply -c toml"), 1, &["failed"]);
    gateway.kill();
    gateway.start();
    // A reboot after a crash leaves only the card.
    gateway.end_with("ABRT");
    fs::remove_dir_all(gateway.folder().join("run")).unwrap();
    fs::create_dir(gateway.folder().join("run")).unwrap();
    gateway.start();
    await_status(&gateway, "a report", |it| it["fleet"]["reports"].as_u64() > Some(0));
    let logs = run("logs --since 1h").success();
    assert!(
        gateway
            .log()
            .lines()
            .filter(|it| it.contains("orders: "))
            .take(9)
            .all(|it| logs.contains(it))
    );
    assert!(logs.contains("going back from the settings") && logs.contains("SIGABRT"), "{logs}");
    let newest = run("logs --max-rows 2");
    assert!(newest.stdout.lines().count() == 2 && newest.stdout.contains("received question"));
    check(newest, 1, &["diagnose-a: it has met the limit of 2 rows"]);
}

#[test]
fn only_the_sites_own_file_decides_what_may_leave_and_only_readers_get_it() {
    let operator = Operator::new("closed");
    let mut open = operator.gateway("a", "").set(OPEN);
    start(&mut open);
    let closed = operator.started("b", "");
    for (gateway, topic) in [(&open, "readings"), (&closed, "readings")] {
        store(gateway, topic, [(1, "k".into(), format!("=text of {topic}"))].into_iter());
    }
    for (line, permission) in [
        ("run logs", "logs"),
        ("run devices", "logs"),
        ("run last", "read"),
        ("pull -t readings --since 1d", "read"),
    ] {
        check(
            operator.order("b", line),
            1,
            &[&format!("orders_may_set does not list \"{permission}\"")],
        );
    }
    assert!(!closed.data().join("recent.log").exists());
    let first = operator.sql("*", "SELECT value FROM readings", "");
    let later = format!("results {} --csv", serial_in(&first));
    check(
        first,
        1,
        &["closed-a: this login may not read closed-a.answers", "closed-b: the site's"],
    );
    centre().fleet(&["acls", "closed-a", "--reader", "closed", "--apply"]).success();
    centre().await_metadata();
    check(
        operator.fleet(&later),
        1,
        &["site,value\r\nclosed-a,'=text of readings\r\n", "from 1 site"],
    );
    assert!(!operator.fleet("results --site closed-a").success().contains("text of"));
    assert_eq!(closed.status()["fleet"]["orders"]["rejected"], Value::Null);

    let settings = weir_client::Settings {
        tls: Some(weir_net::tls::client::ClientTls {
            ca: Some(centre().ca.clone()),
            ..Default::default()
        }),
        sasl: Some(weir_client::Sasl::Scram {
            mechanism: weir_protocol::auth::scram::Mechanism::Sha256,
            username: "closed-b".into(),
            password: weir_client::Secret::Text("water".into()),
        }),
        ..weir_client::Settings::new(
            weir_client::Bootstrap::Tcp(vec![centre().tls_bootstrap()]),
            "neighbour",
        )
    };
    let read = smol::block_on(weir_client::Client::new(settings).log_range("closed-a.answers", 0));
    assert_eq!(
        read.unwrap_err().code(),
        Some(weir_protocol::error::ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    );
}

#[test]
fn a_mirror_that_an_order_adds_is_forecast_and_opens_no_topic_to_questions() {
    let operator = Operator::new("widen");
    let mut open = operator.gateway("a", "").set(OPEN);
    centre().fleet(&["acls", "widen-a", "--reader", "widen", "--apply"]).success();
    start(&mut open);
    operator.write("toml", "fleet.readable = ['.*']");
    check(
        operator.order("a", "apply -c toml"),
        2,
        &["only the site's own file can set fleet.readable"],
    );
    store(
        &open,
        "secret",
        (0..5_000).map(|it| (1_767_323_045_000 + it, "k".into(), it.to_string())),
    );
    operator.write("toml", mirror("topics = ['readings', 'secret']"));
    let forecast = "At widen-a, mirror central first sends about 5,000 stored records of secret";
    poll("the forecast", || {
        operator.order("a", "apply -c toml --dry-run").stdout.contains(forecast).then_some(())
    });
    check(operator.order("a", "apply -c toml"), 0, &["1 kept"]);
    open.weir(&["sql", "CREATE STREAM alias WITH (KAFKA_TOPIC='secret')"]).success();
    for source in
        ["secret", "alias", "__mirrors", "readings r JOIN secret s WITHIN 1 HOUR ON r.key = s.key"]
    {
        check(operator.sql("a", &format!("SELECT * FROM {source}"), ""), 1, &["fleet.readable"]);
    }
    check(
        operator.order("a", "pull -t secret --since 1d"),
        1,
        &["fleet.readable does not list secret"],
    );
    for statement in
        ["DROP STREAM alias", "SELECT * FROM readings EMIT CHANGES", "SELECT 1; SELECT 2"]
    {
        check(operator.sql("a", statement, ""), 2, &["a question"]);
    }
}

#[test]
fn an_answer_names_the_limit_that_it_has_met() {
    let operator = Operator::new("limits");
    let mut gateway = operator.open_site("a", "[uplink]\nbytes_per_month = '3MB'");
    start(&mut gateway);
    store(&gateway, "raw", (0..50_000).map(|it| (it, format!("s/{}", it % 7), pulls::noise(it))));
    let all = |options| operator.sql("a", "SELECT value FROM raw", &format!("--json {options}"));
    let rows = operator.sql("a", "SELECT key FROM raw", "--json");
    assert_eq!(rows.stdout.lines().count(), 10_000);
    check(rows, 1, &["limit of 10,000 rows"]);
    check(all("--max-bytes 10KB"), 1, &["raise --max-bytes"]);
    check(all("--max-time 1ms"), 1, &["raise --max-time"]);
    check(
        operator.sql("a", "SELECT COUNT(*) AS site FROM raw", "--csv"),
        0,
        &["_site,site\r\nlimits-a,50000"],
    );
    check(operator.sql("a", "SELECT * FROM rav", ""), 1, &["limits-a: line 1, column 15"]);
    check(
        operator.order("a", "pull -t raw --since 1970-01-01 --dry-run"),
        1,
        &["budget has no room", "50,000 records"],
    );
    check(
        operator.order("a", "pull -t raw --since 1970-01-01"),
        1,
        &["budget has no room", "copied"],
    );
    let used = gateway.status()["mirror"]["uplink"]["bytes"].as_u64().unwrap();
    assert!((2_000_000..2_800_000).contains(&used), "{used}");
}

#[test]
fn each_gateway_of_a_site_has_its_own_log_and_a_pull_survives_a_failover() {
    let operator = Operator::new("trio");
    let mut site = three(&operator).map(|more| operator.open_site("a", &more));
    start_all(&mut site);
    operator.await_shown("a", "3 of 3 up");
    let logs = operator.order("a", "run logs").success();
    let parts: Vec<&str> = logs.split("==> trio-a, gateway ").skip(1).collect();
    let is_own = |node: usize| !parts[node - 1].contains(&format!("gateway {node} is connected"));
    assert!(parts.len() == 3 && (1..=3).all(is_own), "{logs}");
    assert_eq!(logs.matches("is connected").count(), 6, "{logs}");
    let readings = pulls::readings(12_000);
    store(&site[0], "raw", readings.iter().cloned());
    operator.link.throttle(150_000);
    let serial = operator.send("a", "pull -t raw --since 1970-01-01");
    pulls::await_first("trio-a");
    site[0].kill();
    operator.link.repair();
    check(pulls::await_result(&operator, serial), 0, &["copied 12,000 records"]);
    assert_eq!(pulls::pulled("trio-a", serial).0, readings);
    check(
        operator.order("a", "run devices"),
        1,
        &["trio-a, gateway 1: the gateway is offline", "gateway 3 <=="],
    );
}

#[test]
fn config_check_says_what_a_new_mirror_or_sink_would_send_first() {
    let gateway = Gateway::started("first-sends");
    store(&gateway, "raw", pulls::readings(5_000).into_iter());
    let (path, http) =
        (gateway.folder().join("new.toml"), format!("127.0.0.1:{}", gateway.http_port));
    let sink =
        "[[sink]]\nname = 'db'\nurl = 'http://127.0.0.1:1/'\ntopics = ['raw']\nstart = 'latest'";
    let mirror = mirror(&format!(
        "bootstrap = [{:?}]\ntopics = ['r.*']\nprefix = 'first-sends.'",
        centre().bootstrap()
    ));
    fs::write(&path, format!("{mirror}{sink}")).unwrap();
    let text =
        gateway.weir(&["config", "check", "-c", path.to_str().unwrap(), "--http", &http]).success();
    assert!(text.contains("sink db starts with new records, and leaves out about 5,000"), "{text}");
    let start = "mirror central first sends about 5,000 stored records of raw, the oldest from \
                 2026-01-02, which costs about ";
    let kib: f64 = text.split_once(start).unwrap().1.split_once(" KiB").unwrap().0.parse().unwrap();
    let mut gateway = gateway.config(&mirror);
    gateway.restart();
    let ratio =
        |status: &Value| status["mirror"]["uplink"]["bytes"].as_f64().unwrap() / 1024.0 / kib;
    let is_sent = |it: &Value| it["mirror"]["routes"][0]["records"] == 5_000 && ratio(it) > 0.8;
    let ratio = ratio(&await_status(&gateway, "the backlog is sent and counted", is_sent));
    assert!(ratio < 1.25, "{ratio}");
    assert!(
        !gateway
            .weir(&["config", "check", "-c", path.to_str().unwrap(), "--http", &http])
            .success()
            .contains("first sends")
    );
}
