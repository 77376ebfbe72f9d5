//! Downlinks deliver records written by kcat to real MQTT subscribers, including members of a
//! shared subscription.

use serde_json::Value;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_tests::tools::{Background, command, run, run_with_input};
use weir_tests::{Gateway, Site, numbered, wait_for};

const PATIENCE: Duration = Duration::from_secs(60);

const DOWNLINK: &str =
    "[[mqtt.downlink]]\ntopic = \"commands*\"\nto = \"site/{key}/set\"\nretain = true\n";

/// A shared subscription.
const GROUP: &str = "-t $share/g/job/#";

/// A `mosquitto_sub` that writes what it hears into a file.
struct Listener {
    _process: Background,
    heard: PathBuf,
}

impl Listener {
    fn new(gateway: &Gateway, name: &str, args: &str) -> Listener {
        let before = subscribers(gateway);
        let heard = gateway.folder().join(name);
        let line = format!("mosquitto_sub {} -i {name} -q 1 {args}", at(gateway));
        let output = File::create(&heard).unwrap();
        let process = Background::new(command(&line).stdout(output));
        wait_for("it is subscribed", PATIENCE, || (subscribers(gateway) > before).then_some(()));
        Listener { _process: process, heard }
    }

    fn heard(&self) -> Vec<String> {
        lines(&self.heard)
    }
}

/// The options that connect Mosquitto's clients to a gateway.
fn at(gateway: &Gateway) -> String {
    let address = gateway.mqtt_address();
    let (host, port) = address.rsplit_once(':').unwrap();
    format!("-h {host} -p {port}")
}

/// Publishes numbers with QoS 1 to a topic of the group's.
fn publish(gateway: &Gateway, numbers: Range<usize>) {
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    let line = format!("mosquitto_pub {} -t job/x -q 1 -l", at(gateway));
    run_with_input(&mut command(&line), lines.as_bytes()).success();
}

/// Waits until the members have received `count` numbers. Returns each member's count, and all
/// numbers.
fn numbers(members: &[Listener], count: usize) -> (Vec<usize>, Vec<usize>) {
    wait_for("they hear everything", PATIENCE, || {
        let heard: Vec<Vec<String>> = members.iter().map(Listener::heard).collect();
        let counts: Vec<usize> = heard.iter().map(Vec::len).collect();
        let mut all: Vec<usize> = heard.iter().flatten().map(|one| one.parse().unwrap()).collect();
        all.sort();
        (counts.iter().sum::<usize>() >= count).then_some((counts, all))
    })
}

fn lines(path: &Path) -> Vec<String> {
    std::fs::read_to_string(path).unwrap().lines().map(String::from).collect()
}

fn subscribers(gateway: &Gateway) -> u64 {
    gateway.status()["mqtt"]["subscribers"].as_u64().unwrap()
}

/// kcat writes lines of the form `key:value`.
fn write(gateway: &Gateway, topic: &str, records: &str) {
    let line = format!("kcat -b {} -P -t {topic} -K : -H unit=bar", gateway.bootstrap());
    run_with_input(&mut command(&line), records.as_bytes()).success();
}

/// Returns the messages of a client that resumes a persistent session or subscribes to retained
/// messages.
fn hears(gateway: &Gateway, count: usize, args: &str) -> Vec<String> {
    let line = format!("mosquitto_sub {} -C {count} -W 30 -v {args}", at(gateway));
    run(&mut command(&line)).stdout.lines().map(String::from).collect()
}

#[test]
fn what_kcat_writes_reaches_subscribers_now_later_and_as_retained() {
    let mut gateway = Gateway::new("downlink").config(DOWNLINK);
    gateway.start();
    let away = "-i away -c -q 1 -t site/+/set";
    run(&mut command(&format!("mosquitto_sub -p {} -E {away}", gateway.mqtt_port))).success();
    let listener = Listener::new(&gateway, "listener", "-t site/# -v");
    // The topic does not exist yet.
    write(&gateway, "commands-a", "pump:on\n");
    wait_for("the topic is found", Duration::from_secs(10), || {
        (listener.heard() == ["site/pump/set on"]).then_some(())
    });
    write(&gateway, "commands-a", "#:to nobody\nvalve:open\npump:off\n");
    let wanted = ["site/pump/set on", "site/valve/set open", "site/pump/set off"];
    wait_for("it hears the others", PATIENCE, || (listener.heard() == wanted).then_some(()));
    drop(listener);
    gateway.restart();
    assert_eq!(hears(&gateway, 3, away), wanted, "in order, to the session that was away");
    let retained = wait_for("they are retained", PATIENCE, || {
        let mut heard = hears(&gateway, 2, "-t site/#");
        heard.sort();
        (heard.len() == 2).then_some(heard)
    });
    assert_eq!(retained, ["site/pump/set off", "site/valve/set open"]);
}

#[test]
fn of_several_gateways_one_retains_a_record() {
    let mut site = Site::new("downlink-site", 3);
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{DOWNLINK}"));
    }
    let mut site = site.started();
    // Until the gateways know of each other, the downlink may change hands, and its new owner then
    // repeats the last retained copies. A SUBACK shows that the others have heard of a gateway.
    for number in 1..=3 {
        let line = format!("mosquitto_sub {} -E -t ready/{number}", at(site.gateway(number)));
        run(&mut command(&line)).success();
    }
    let records: String = (0..50).map(|number| format!("pump{number}:{number}\n")).collect();
    write(site.gateway(2), "commands", &records);
    wait_for("all are retained", PATIENCE, || {
        (hears(site.gateway(3), 50, "-t site/#").len() == 50).then_some(())
    });
    let bootstrap = site.bootstrap();
    let line = format!("kcat -b {bootstrap} -C -t __mqtt_retained -o beginning -e -q");
    assert_eq!(run(&mut command(&line)).success().lines().count(), 50, "each is written once");
}

#[test]
fn commands_outlive_retention_until_the_downlink_has_read_them() {
    let mut site = Site::new("downlink-held", 3);
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{DOWNLINK}"));
    }
    let mut site = site.started();
    let away = "-i away -c -q 1 -t site/+/set";
    run(&mut command(&format!("mosquitto_sub {} -E {away}", at(site.gateway(1))))).success();
    for topic in ["commands", "unread"] {
        site.create(topic, 1, 3, 2);
    }
    // A downlink cannot copy a record while the retained messages accept no writes.
    site.weir("topic alter __mqtt_retained --config min.insync.replicas=3").success();
    site.kill(3);
    let client = numbered::client(&site.gateway(1).bootstrap());
    let log_start = |topic| smol::block_on(client.log_start(topic, 0)).ok();
    for topic in ["commands", "unread"] {
        write(site.gateway(1), topic, "pump:on\nvalve:open\n");
        site.weir(&format!("topic alter {topic} --config retention.ms=1")).success();
    }
    wait_for("other records expire", PATIENCE, || log_start("unread").filter(|it| *it == 2));
    assert_eq!(wait_for("the log start", PATIENCE, || log_start("commands")), 0);
    site.gateway(3).start();
    assert_eq!(hears(site.gateway(1), 2, away), ["site/pump/set on", "site/valve/set open"]);
    wait_for("the commands expire", PATIENCE, || log_start("commands").filter(|it| *it == 2));
}

#[test]
fn members_of_a_shared_subscription_get_each_message_once() {
    let mut gateway = Gateway::started("shared");
    let members = ["one", "two", "three"].map(|name| Listener::new(&gateway, name, GROUP));
    // A member that has too many messages in flight is skipped, so they come in small rounds.
    for end in (30..=300).step_by(30) {
        publish(&gateway, end - 30..end);
        numbers(&members, end);
    }
    let (counts, heard) = numbers(&members, 300);
    assert_eq!(counts, [100; 3], "they take turns");
    assert_eq!(heard, (0..300).collect::<Vec<_>>());
    drop(members);
    // The group's position survives a restart while it has no members.
    publish(&gateway, 300..310);
    assert!(gateway.stop().success());
    gateway.start();
    publish(&gateway, 310..320);
    let late = Listener::new(&gateway, "late", GROUP);
    assert_eq!(numbers(&[late], 20).1, (300..320).collect::<Vec<_>>());
    let described = run(&mut describe(&gateway)).success();
    assert!(described.contains("__mqtt_delivery"), "Kafka's tools see it: {described}");
}

#[test]
fn members_on_several_gateways_share_too() {
    let mut site = Site::new("shared-site", 3).started();
    let members = [1, 2, 3].map(|number| {
        let gateway = site.gateway(number);
        Listener::new(gateway, &format!("member-{number}"), GROUP)
    });
    wait_for("all gateways are in the group", PATIENCE, || {
        // The group's coordinator may be another gateway a moment after the start.
        let described = run(describe(site.gateway(3)).arg("--json"));
        let groups = serde_json::from_str::<Value>(&described.stdout).ok()?;
        let members = groups[0]["members"].as_array()?.len();
        (members == 3 && groups[0]["state"] == "Stable").then_some(())
    });
    // All messages of one topic are in one partition. Some come twice if the coordinator moves.
    let hear = |wanted: Range<usize>| {
        wait_for("they hear everything", PATIENCE, || {
            let (counts, heard) = numbers(&members, wanted.end);
            wanted.clone().all(|number| heard.contains(&number)).then_some(counts)
        })
    };
    publish(site.gateway(3), 0..300);
    let counts = hear(0..300);
    assert!(counts.iter().all(|count| *count > 80), "their shares: {counts:?}");
    // One goes with its gateway: the others get everything.
    site.kill(2);
    publish(site.gateway(3), 300..320);
    hear(300..320);
}

/// `weir group describe` of the group above.
fn describe(gateway: &Gateway) -> Command {
    let mut command = Command::new(weir_tests::release_binary());
    command.args(["group", "describe", "$share/g/job/#", "--bootstrap", &gateway.bootstrap()]);
    command
}
