//! Tests `weir fleet` with reports that the tests make up, most of them at a Weir of their own.

mod logins;
mod serve;

use crate::fleet::harness::{LIMIT, fleet, fleet_json};
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_client::compress::compress;
use weir_client::{Acks, Client};
use weir_mirror::fleet::record::{Signed, SiteKey, TOPIC};
use weir_protocol::batch::{Builder, Codec, seal};
use weir_tests::tools::{self, Output};
use weir_tests::{Gateway, numbered, release_binary, wait_for};

const DAY_MS: i64 = 86_400_000;
/// The pause between checks that start a process.
const POLL_EVERY: Duration = Duration::from_millis(400);

/// A Weir as the centre, with a status topic that no other test uses.
struct Hub {
    gateway: Gateway,
    client: Client,
}

impl Hub {
    fn without_topic(name: &str) -> Hub {
        let gateway = Gateway::started(name);
        Hub { client: numbered::client(&gateway.bootstrap()), gateway }
    }

    fn new(name: &str) -> Hub {
        let hub = Hub::without_topic(name);
        hub.fleet(&["init"]).success();
        hub
    }

    fn fleet(&self, args: &[&str]) -> Output {
        fleet(&self.gateway.bootstrap(), args)
    }

    fn json(&self, args: &[&str]) -> Value {
        fleet_json(&self.gateway.bootstrap(), args)
    }

    /// Each site as `name:state`, worst first.
    fn states(&self, args: &[&str]) -> String {
        states(&self.json(args))
    }

    fn send(&self, records: &[Signed]) {
        send(&self.client, now_ms(), records);
    }
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn states(listing: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap().to_string();
    let sites = listing["sites"].as_array().into_iter().flatten();
    let sites = sites.map(|site| text(&site["name"]) + ":" + &text(&site["state"]));
    sites.collect::<Vec<_>>().join(" ")
}

/// The report of a healthy site with some fields changed, signed by the key of a card.
fn report(site: &str, card: u8, changes: Value) -> Signed {
    let mut report = json!({
        "format": 1, "site": site, "version": "1.2.3", "run": "first", "next_seconds": 3_600,
        "clock_ms": now_ms(), "clock_trusted": true, "node": 1, "gateways": 1, "gateways_up": 1,
    });
    report.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    SiteKey::from_seed(&[card; 32]).sign_value(site, report.to_string().into())
}

fn healthy(site: &str) -> Signed {
    report(site, 1, json!({}))
}

fn unsigned(key: &str, value: &[u8]) -> Signed {
    let headers = [("a", String::new()), ("b", String::new())];
    Signed { key: key.into(), value: value.into(), headers }
}

fn send(client: &Client, timestamp: i64, records: &[Signed]) {
    let mut batch = Builder::new();
    for Signed { key, value, headers } in records {
        let headers = headers.each_ref().map(|(name, value)| (*name, Some(value.as_bytes())));
        batch.push(timestamp, Some(key.as_bytes()), Some(value), &headers);
    }
    smol::block_on(client.produce(TOPIC, 0, batch.build(None).into(), Acks::All)).unwrap();
}

fn weir_fleet(args: &[&str]) -> Command {
    let mut command = Command::new(release_binary());
    command.arg("fleet").args(args);
    command
}

/// Runs `weir fleet --json` on a machine whose clock is wrong.
fn with_shifted_clock(days: i64, args: &[&str]) -> Value {
    let mut command = weir_fleet(args);
    command.env("LD_PRELOAD", tools::shifted_clock());
    command.env("CLOCK_SHIFT_SECONDS", (days * 86_400).to_string());
    let output = tools::run(command.arg("--json"));
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
fn sites_are_listed_worst_first_and_silence_is_measured_by_the_centres_clock() {
    let hub = Hub::without_topic("view-list");
    // Without a centre's clock to read, the shift shows.
    let shifted = with_shifted_clock(9, &["--bootstrap", &hub.gateway.bootstrap()]);
    assert!(shifted["now_ms"].as_i64().unwrap() > now_ms() + 8 * DAY_MS, "{shifted}");
    hub.fleet(&["expect", "new", "fine"]).success();
    let critical = json!([{ "severity": "critical", "label": "READ-ONLY", "summary": "Dead." }]);
    let certificate = json!({ "name": "tls.certificate", "expires_ms": now_ms() + 5 * DAY_MS });
    let sites = [
        ("dead", json!({ "next_seconds": 1 })),
        ("fine", json!({ "labels": { "region": "north" }, "loss_in_seconds": 100 })),
        ("ahead", json!({ "version": "9.0.0" })),
        ("off", json!({ "stopped": true })),
        ("spent", json!({ "over_budget": true })),
        ("broken", json!({ "problems": critical })),
        ("late", json!({ "backlog_seconds": 1_000, "labels": { "region": "south" } })),
        ("later", json!({ "backlog_seconds": 9_000 })),
        ("small", json!({ "backlog_records": 9, "backlog_seconds": 99, "loss_in_seconds": 999 })),
        ("worn", json!({ "card_days": 30 })),
        ("in-1970", json!({ "clock_ms": 5_000 })),
        ("old", json!({ "version": "1.1.10" })),
        ("quiet", json!({ "sensors": 9, "sensors_silent": 1, "silent_names": ["well/level"] })),
        ("expiring", json!({ "certificate": certificate })),
        ("limping", json!({ "gateways": 3, "gateways_up": 2 })),
    ];
    hub.send(&sites.map(|(name, changes)| report(name, 1, changes)));
    let expected = "dead:silent new:missing off:stopped broken:failing spent:budget later:behind \
                    late:behind small:losing worn:wear in-1970:clock old:version quiet:sensors \
                    expiring:certificate limping:warning ahead:ok fine:ok";
    wait_for("the dead site is silent", LIMIT, || {
        std::thread::sleep(POLL_EVERY);
        (hub.json(&["show", "dead"])["state"] == "silent").then_some(())
    });
    assert_eq!(hub.states(&[]), expected);
    for days in [-9, 9] {
        let listing = with_shifted_clock(days, &["--bootstrap", &hub.gateway.bootstrap()]);
        assert_eq!((&*states(&listing), &listing["clock"]), (expected, &json!("centre")));
    }

    let Output { code, stdout, .. } = hub.fleet(&[]);
    assert_eq!(code, Some(1));
    assert!(stdout.lines().all(|line| line.chars().count() <= 80), "{stdout}");
    for part in ["VERSION", "16 sites: 1 silent, 1 missing", "1 of 9 (well/level)"] {
        assert!(stdout.contains(part), "{stdout}");
    }
    assert!(hub.fleet(&["--label", "region=north"]).success().contains("1 site: 1 ok"));
    assert_eq!(hub.states(&["list", "--label", "region", "--problems"]), "late:behind");
    assert_eq!(hub.states(&["--site", "l*t*r", "--site", "new"]), "new:missing later:behind");
    assert_eq!(hub.fleet(&["--label", "region=west"]).code, Some(1));
    assert!(hub.fleet(&["show", "fine"]).success().contains("region=north"));
    assert_eq!(hub.fleet(&["show", "worn"]).code, Some(1));
    hub.fleet(&["expect", &"x".repeat(63)]).success();
    let table = hub.fleet(&[]).stdout;
    assert!(table.contains("VERSION") && table.lines().all(|it| it.len() <= 80), "{table}");
    assert!(hub.fleet(&["show", "Wron"]).stderr.contains("did you mean \"worn\""));
}

#[test]
fn two_cards_are_a_conflict_but_a_restart_a_failover_and_a_new_card_are_not() {
    let hub = Hub::new("view-conflict");
    let run = |site, card, run: &str, run_ms: i64| {
        report(site, card, json!({ "run": run, "run_ms": run_ms }))
    };
    let member = |node: i32| {
        let changes = json!({
            "run": node.to_string(), "run_ms": DAY_MS, "node": node, "gateways": 3, "gateways_up": 3
        });
        report("failover", 1, changes)
    };
    let names = ["copied", "twins", "restarted", "replaced"];
    hub.send(&names.map(|name| run(name, 1, "a", DAY_MS)));
    hub.send(&[member(1), member(2), member(1)]);
    hub.send(&[run("copied", 1, "b", 0), run("twins", 2, "b", 0)]);
    hub.send(&[run("restarted", 1, "b", 0), run("replaced", 2, "b", 0)]);
    assert_eq!(hub.fleet(&[]).code, Some(0));
    // One card may report more often than the other.
    for _ in 0..3 {
        hub.send(&[run("copied", 1, "a", DAY_MS), run("twins", 1, "a", DAY_MS)]);
    }
    let others = "failover:ok replaced:ok restarted:ok";
    assert_eq!(hub.states(&[]), format!("copied:conflict twins:conflict {others}"));
    let cards = |name| {
        let site = hub.json(&["show", name]);
        Value::from_iter(site["cards"].as_array().unwrap().iter().map(|it| it["state"].clone()))
    };
    assert_eq!(cards("twins"), json!(["conflict", "conflict"]));
    assert_eq!(cards("replaced"), json!(["current", "replaced"]));
    assert_eq!(cards("restarted"), json!(["current"]));

    hub.send(&[report("twins", 2, json!({ "run": "b", "stopped": true }))]);
    hub.send(&[run("twins", 1, "a", DAY_MS)]);
    hub.fleet(&["forget", "copied"]).success();
    assert_eq!(hub.states(&[]), format!("{others} twins:ok"));
}

#[test]
fn a_bad_record_spoils_only_its_own_row() {
    let hub = Hub::new("view-hostile");
    let mut forged = healthy("forged");
    forged.value = report("forged", 1, json!({ "card_days": 9_999 })).value;
    let escape = "\x1b[2J\u{202e}\r\n\u{9b}";
    let (min, max) = (i64::MIN, u64::MAX);
    let extreme = json!({
        "clock_ms": min, "run_ms": max, "backlog_seconds": max, "backlog_records": max,
        "loss_in_seconds": max, "card_days": max, "uptime_seconds": max, "log_bytes": max,
        "certificate": { "name": escape, "expires_ms": min }, "version": escape,
        "sensors_silent": 1, "silent_names": [escape], "labels": { "a": escape },
    });
    hub.send(&[
        healthy("good"),
        healthy("upgraded"),
        report("upgraded", 1, json!({ "format": 2, "next_seconds": "soon" })),
        forged,
        report("extreme", 1, extreme),
        report("huge", 1, json!({ "padding": "x".repeat(500_000) })),
        unsigned(&format!("garbage/{escape}"), b"\xff\x00"),
        unsigned("nested/00", "{\"a\":".repeat(1_500).as_bytes()),
        unsigned(&format!("{escape}good"), b"{}"),
    ]);
    let expected = "\"?[2J????good\":invalid forged:invalid garbage:invalid huge:invalid \
                    nested:invalid upgraded:newer extreme:behind good:ok";
    assert_eq!(hub.states(&[]), expected);
    for args in [&["list"][..], &["--json"], &["show", "extreme"], &["show", "garbage"]] {
        let Output { code, stdout, .. } = hub.fleet(args);
        let is_plain = |c: char| c == '\n' || !c.is_control() && c != '\u{202e}';
        assert!(code == Some(1) && stdout.chars().all(is_plain), "{code:?} {stdout:?}");
    }

    let mut bomb = Builder::new();
    bomb.push(now_ms(), Some(b"bomb/00"), Some(&vec![0; 9 << 20]), &[]);
    let (header, section) = bomb.into_section();
    let bomb = seal(header, Codec::Zstd, &compress(Codec::Zstd, &section).unwrap(), None);
    smol::block_on(hub.client.produce(TOPIC, 0, bomb.into(), Acks::All)).unwrap();
    hub.send(&[healthy("forged")]);
    assert_eq!(hub.fleet(&["forget", "--invalid"]).success(), "forgot 1 invalid key\n");
    hub.fleet(&["forget", "garbage,huge", "nested", "upgraded", "extreme"]).success();
    let listing = hub.json(&[]);
    assert_eq!(states(&listing), "forged:ok good:ok");
    assert!(listing["problems"].to_string().contains("too large to decompress"), "{listing}");
}

#[test]
fn a_flood_of_keys_does_not_crowd_out_real_sites() {
    let hub = Hub::new("view-flood");
    hub.send(&[healthy("before")]);
    for batch in 0..5 {
        let junk = |number| unsigned(&format!("junk-{batch}-{number}/0"), b"x");
        hub.send(&(0..8_250).map(junk).collect::<Vec<_>>());
    }
    hub.send(&(0..200).map(|number| unsigned(&format!("?{number}"), b"x")).collect::<Vec<_>>());
    hub.send(&[healthy("after")]);
    let listing = hub.json(&[]);
    assert!(states(&listing).ends_with("after:ok before:ok"));
    assert!(listing["summary"]["sites"].as_u64().unwrap() < 1_000, "{}", listing["summary"]);
    assert!(listing["notes"].to_string().contains("Not listed"), "{}", listing["notes"]);
}

#[test]
fn a_missing_empty_or_misconfigured_topic_is_a_problem_that_init_repairs() {
    let hub = Hub::without_topic("view-init");
    let complaint = || {
        let output = hub.fleet(&[]);
        assert_eq!(output.code, Some(1), "{output:?}");
        output.stdout.replace("\n  ", " ")
    };
    hub.fleet(&["init", "--dry-run"]).success();
    assert!(complaint().contains("has no topic"));
    hub.gateway.weir(&["topic", "create", TOPIC, "--partitions", "3"]).success();
    assert!(complaint().contains("No site has reported yet"));

    // The sites date their own reports, and a clock that is ahead must not silence the others.
    hub.send(&[healthy("right")]);
    send(&hub.client, now_ms() + 1_800_000, &[healthy("ahead")]);
    let unsure = report("unsure", 1, json!({ "clock_trusted": false }));
    send(&hub.client, now_ms() - DAY_MS, &[unsure, healthy("dead")]);
    assert_eq!(hub.states(&[]), "dead:silent ahead:clock unsure:clock right:ok");
    assert!(complaint().contains("CreateTime") && complaint().contains("deletes old records"));

    assert_eq!(hub.json(&["init"])["repaired"].as_array().unwrap().len(), 3);
    assert_eq!(hub.json(&["init"])["repaired"], json!([]));
    hub.send(&["ahead", "unsure", "dead"].map(healthy));
    assert!(hub.fleet(&[]).success().contains("4 sites: 4 ok"));
}

#[test]
fn expected_sites_are_read_as_people_list_them() {
    let hub = Hub::new("view-expect");
    let file = hub.gateway.folder().join("sites.csv");
    let text = "\u{feff}# Süd\r\n\"a\",b; c\r\n\r\nd\ta # again\r\n";
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .unwrap();
    hub.fleet(&["expect", "--file", file.to_str().unwrap()]).success();
    let piped = |input: &str| {
        let mut command = weir_fleet(&["-b", &hub.gateway.bootstrap(), "expect", "-"]);
        tools::run_with_input(&mut command, input.as_bytes())
    };
    assert_eq!(piped("\u{feff}007\r\n").success(), "expected 007\n");
    assert_eq!([piped("").code, piped("e\npump.7\n").code], [Some(2); 2]);
    let mistyped = hub.fleet(&["forget", "a", "07"]);
    assert!(mistyped.code == Some(1) && mistyped.stderr.contains("\"007\""), "{mistyped:?}");
    hub.fleet(&["forget", "b"]).success();
    assert_eq!(hub.fleet(&["expect"]).success(), "007\na\nc\nd\n");
}
