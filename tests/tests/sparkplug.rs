//! Sparkplug's certificates, together with ACLs, limits, restarts, sources and downlinks. Sites and
//! restores are covered by `tests/life`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK, PUBREC, packet};
use weir_tests::tools::{command, python, run, run_with_input};
use weir_tests::{Gateway, release_binary, root, wait_for};

const ROOT: &str = "$sparkplug/certificates/";
const ALL: &str = "$sparkplug/certificates/#";
const NODE: &str = "spBv1.0/g/NBIRTH/n";
const DEVICE: &str = "spBv1.0/g/DBIRTH/n/d";
const OTHER: &str = "spBv1.0/h/NBIRTH/n";
const NONE: [&str; 0] = [];

/// An MQTT 5 client that shows messages as `TOPIC PAYLOAD`, with `$` for [`ROOT`] and with
/// ` retained` if the flag is set.
struct Client {
    mqtt: Mqtt,
    messages: Vec<String>,
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

impl Client {
    fn new(gateway: &Gateway) -> Client {
        Client::connect(gateway, 0x02, &text(""))
    }

    /// A user whose password is the same as the name.
    fn of(gateway: &Gateway, user: &str) -> Client {
        Client::connect(gateway, 0xc2, &[text(""), text(user), text(user)].concat())
    }

    /// A session that outlives its connection.
    fn persistent(gateway: &Gateway) -> Client {
        let (mqtt, _) = Mqtt::connect(gateway.mqtt_port, true, "host", false).unwrap();
        Client { mqtt, messages: Vec::new() }
    }

    fn connect(gateway: &Gateway, flags: u8, payload: &[u8]) -> Client {
        let mut mqtt = Mqtt::raw(gateway.mqtt_port, true).unwrap();
        let body = [&text("MQTT"), &[5, flags, 0, 0, 0][..], payload].concat();
        mqtt.send(&packet(0x10, &body)).unwrap();
        assert_eq!(mqtt.receive().unwrap().1[1], 0, "CONNACK");
        Client { mqtt, messages: Vec::new() }
    }

    /// Returns the reason code of the SUBACK.
    fn subscribe(&mut self, filter: &str) -> u8 {
        self.mqtt.send(&packet(0x82, &[&[0, 1, 0], &text(filter)[..], &[1]].concat())).unwrap();
        self.response(0x90)[3]
    }

    /// Publishes with the flags of a fixed header. Returns the reason code of the response.
    fn publish_with(&mut self, flags: u8, topic: &str, payload: &str) -> u8 {
        let body = [&text(topic), &[0, 1, 0][..], payload.as_bytes()].concat();
        self.mqtt.send(&packet(0x30 | flags, &body)).unwrap();
        self.response(if flags & 4 == 0 { PUBACK } else { PUBREC }).get(2).copied().unwrap_or(0)
    }

    fn publish(&mut self, topic: &str, payload: &str) {
        assert_eq!(self.publish_with(2, topic, payload), 0, "{topic}");
    }

    fn response(&mut self, kind: u8) -> Vec<u8> {
        loop {
            if let Some(body) = self.receive(kind) {
                return body;
            }
        }
    }

    /// Reads a packet, which is a message or else of this kind.
    fn receive(&mut self, kind: u8) -> Option<Vec<u8>> {
        let (first, body) = self.mqtt.receive().unwrap();
        if first >> 4 != 3 {
            assert_eq!(first, kind, "{body:?}");
            return Some(body);
        }
        let (topic, rest) = body[2..].split_at(usize::from(body[1]));
        let (id, rest) = rest.split_at(if first & 6 == 0 { 0 } else { 2 });
        if !id.is_empty() {
            self.mqtt.send(&packet(PUBACK, id)).unwrap();
        }
        assert_eq!(rest[0], 0, "no header of the gateway becomes a property");
        let topic = String::from_utf8_lossy(topic).replace(ROOT, "$");
        let flag = if first & 1 == 1 { " retained" } else { "" };
        self.messages.push(format!("{topic} {}{flag}", String::from_utf8_lossy(&rest[1..])));
        None
    }

    /// The messages that come before one that is published now.
    fn drain(&mut self) -> Vec<String> {
        assert_eq!(self.subscribe("end"), 1);
        self.publish("end", "");
        while self.messages.last().is_none_or(|last| last != "end ") {
            self.receive(0);
        }
        self.mqtt.send(&packet(0xa2, &[&[0, 1, 0], &text("end")[..]].concat())).unwrap();
        self.response(0xb0);
        self.messages.drain(..).filter(|message| message != "end ").collect()
    }

    fn subscribed(mut self, filter: &str) -> Client {
        assert_eq!(self.subscribe(filter), 1, "{filter}");
        self
    }
}

fn certificates(gateway: &Gateway) -> Vec<String> {
    Client::new(gateway).subscribed(ALL).drain()
}

fn live(topic: &str, payload: &str) -> String {
    format!("${topic} {payload}")
}

fn retained(topic: &str, payload: &str) -> String {
    format!("${topic} {payload} retained")
}

fn started(name: &str, toml: &str) -> Gateway {
    let mut gateway = Gateway::new(name).config(toml);
    gateway.start();
    gateway
}

/// Runs a command as the user `admin`, and returns its output.
fn administer(gateway: &Gateway, line: &str, input: &str) -> String {
    let password = gateway.folder().join("password");
    let mut weir = Command::new(release_binary());
    weir.args(line.split(' ')).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    weir.env("WEIR_HTTP", format!("127.0.0.1:{}", gateway.http_port));
    if password.exists() {
        weir.env("WEIR_USER", "admin").env("WEIR_PASSWORD_FILE", &password);
    }
    let output = run_with_input(&mut weir, input.as_bytes());
    if line == "user add admin" {
        fs::write(&password, input).unwrap();
        fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).unwrap();
    }
    if line.starts_with("acl check") { output.stdout } else { output.success() }
}

#[test]
fn a_late_host_decodes_data_and_the_manuals_rule_keeps_a_node_in_order() {
    let page = fs::read_to_string(root().join("edge-node/docs/mqtt.md")).unwrap();
    let (_, section) = page.split_once("\n## Sparkplug\n").unwrap();
    let rule = section.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
    let gateway = started("sparkplug-paho", rule);
    let decoded = run(python("sparkplug.py").arg(gateway.mqtt_port.to_string())).success();
    assert_eq!(decoded, "flow 7.5\nopening 0.25\nspBv1.0/plant/NDEATH/pump\n");
    let mut kcat = command(&format!("kcat -b {} -C -t sparkplug -c 5 -f", gateway.bootstrap()));
    let records = run(kcat.arg("%k %h\n")).success();
    let kinds = records
        .lines()
        .map(|line| line.strip_prefix("plant/pump mqtt.topic=spBv1.0/plant/")?.split('/').next());
    let expected = ["NBIRTH", "DBIRTH", "NDATA", "DDATA", "NDEATH"].map(Some);
    assert_eq!(kinds.collect::<Vec<_>>(), expected, "{records}");
    assert_eq!(certificates(&gateway).len(), 2, "a death removes no certificate");
}

#[test]
fn the_newest_births_are_delivered_and_survive_a_crash() {
    let mut gateway = Gateway::started("sparkplug-crash");
    let mut watcher = Client::new(&gateway).subscribed("$sparkplug/#");
    let mut everything = Client::new(&gateway).subscribed("#");
    let mut worker = Client::new(&gateway).subscribed(&format!("$share/w/{ROOT}{NODE}"));
    Client::persistent(&gateway).subscribe(ALL);
    let mut node = Client::new(&gateway);
    node.publish(NODE, "1");
    node.publish(NODE, "2");
    assert_eq!(node.publish_with(5, DEVICE, "3"), 0, "with QoS 2 and the retain flag");
    let others = ["g/NDATA/n", "g/NBIRTH/n/d", "g/DBIRTH/n", "g/DBIRTH/n/d/x", "NBIRTH/n"];
    others.iter().for_each(|topic| node.publish(&format!("spBv1.0/{topic}"), "no birth"));
    let expected = [live(NODE, "1"), live(NODE, "2"), live(DEVICE, "3")];
    assert_eq!(watcher.drain(), expected);
    assert_eq!(everything.drain().len(), 3 + others.len());
    worker.receive(0);
    assert_eq!(worker.messages, [live(NODE, "1")]);
    gateway.kill();
    gateway.start();
    assert_eq!(certificates(&gateway), [retained(NODE, "2"), retained(DEVICE, "3")]);
    assert_eq!(Client::persistent(&gateway).drain(), expected);
    let births = Client::new(&gateway).subscribed("spBv1.0/#").drain();
    assert_eq!(births, [format!("{DEVICE} 3 retained")], "a birth itself keeps its flag");
    Client::new(&gateway).publish(NODE, "");
    assert_eq!(certificates(&gateway), [retained(DEVICE, "3")]);
}

#[test]
fn neither_clients_nor_wills_nor_downlinks_forge_a_certificate() {
    let downlink = "[[mqtt.downlink]]\ntopic = \"down\"\nto = \"{key}\"\nretain = true\n";
    let gateway = started("sparkplug-forged", downlink);
    let forged = format!("{ROOT}{NODE}");
    let mut client = Client::new(&gateway);
    client.publish(NODE, "real");
    let mut watcher = Client::new(&gateway).subscribed(ALL);
    assert_eq!(watcher.drain(), [retained(NODE, "real")]);
    for (flags, payload) in [(2, "forged"), (3, "forged"), (5, "forged"), (3, "")] {
        assert_eq!(client.publish_with(flags, &forged, payload), 0x87);
    }
    // Wills are published in the order in which their connections are taken over.
    for (topic, payload) in [(&*forged, "forged"), (DEVICE, "will")] {
        let will = [text("dying"), vec![0], text(topic), text(payload)].concat();
        let _dying = Client::connect(&gateway, 0x2e, &will);
        Client::connect(&gateway, 0x02, &text("dying"));
    }
    watcher.receive(0);
    gateway.weir(&["topic", "create", "down", "-p", "1"]).success();
    let mut kcat = command(&format!("kcat -b {} -P -t down -K =", gateway.bootstrap()));
    run_with_input(&mut kcat, format!("{forged}=forged\n{OTHER}=record\n").as_bytes()).success();
    watcher.mqtt.stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    watcher.receive(0);
    assert_eq!(watcher.drain(), [live(DEVICE, "will"), live(OTHER, "record")]);
    let expected = [retained(NODE, "real"), retained(DEVICE, "will"), retained(OTHER, "record")];
    assert_eq!(certificates(&gateway), expected);
}

#[test]
fn a_source_brings_births_but_no_certificates() {
    let remote = Gateway::started("sparkplug-remote");
    let url = format!("mqtt://{}", remote.mqtt_address());
    let filters = r#"filters = ["spBv1.0/g/#", "$sparkplug/#"]"#;
    let toml = format!("[[mqtt.source]]\nname = \"far\"\nurl = {url:?}\n{filters}\n");
    let gateway = started("sparkplug-source", &toml);
    let mut node = Client::new(&remote);
    Client::new(&gateway).publish(OTHER, "local");
    node.publish(OTHER, "remote");
    // It arrives whether the source has subscribed by now or not.
    node.publish_with(3, NODE, "1");
    wait_for("both certificates and the birth", Duration::from_secs(60), || {
        (gateway.status()["mqtt"]["sources"][0]["messages"].as_u64()? >= 3).then_some(())
    });
    assert_eq!(certificates(&gateway), [retained(OTHER, "local"), retained(NODE, "1")]);
    assert_eq!(Client::new(&gateway).subscribed("$replay/0/$sparkplug/#").drain(), NONE);
}

#[test]
fn a_birth_is_accepted_when_its_certificate_cannot_be_retained() {
    let toml = "[mqtt]\nretained_max = 1\npacket_bytes_max = 1000\n";
    let gateway = started("sparkplug-limits", toml);
    let (mut node, mut watcher) = (Client::new(&gateway), Client::new(&gateway).subscribed(ALL));
    let births = [(NODE, "1"), (DEVICE, "2"), (NODE, "3")];
    births.iter().for_each(|(topic, payload)| node.publish(topic, payload));
    assert_eq!(watcher.drain(), births.map(|(topic, payload)| live(topic, payload)));
    assert_eq!(certificates(&gateway), [retained(NODE, "3")]);
    assert!(gateway.log().contains("mqtt.retained_max"));
    let (mut old, _) = Mqtt::connect(gateway.mqtt_port, false, "large", true).unwrap();
    old.publish(NODE, &[b'x'; 2_000], 1, 1, false).unwrap();
    old.expect(PUBACK, 1).unwrap();
    assert_eq!(certificates(&gateway), NONE, "the old aliases may be wrong by now");
}

#[test]
fn a_certificate_is_for_those_who_may_read_its_birth() {
    let rule = "[[mqtt.rule]]\nfilter = \"spBv1.0/{group}/#\"\ntopic = \"sp-{group}\"\n";
    let gateway = started("sparkplug-acls", &format!("[auth]\ndefault = \"deny\"\n{rule}"));
    let users: [(&str, &[&str], &[&str]); 4] = [
        ("ann", &["--mqtt spBv1.0/g/#"], &[NODE]),
        ("bob", &["--mqtt $sparkplug/#"], &[]),
        ("cat", &["--mqtt spBv1.0/#", "--topic sp-g --deny"], &[OTHER]),
        ("dan", &["--mqtt spBv1.0/#", "--mqtt $sparkplug/+/+/h/# --deny"], &[NODE]),
    ];
    administer(&gateway, "user add admin", "admin");
    administer(&gateway, "acl add * all --mqtt end", "");
    for (user, acls, _) in users {
        administer(&gateway, &format!("user add {user}"), user);
        for acl in acls {
            administer(&gateway, &format!("acl add {user} read {acl}"), "");
        }
    }
    let watch = |user| Client::of(&gateway, user).subscribed("$sparkplug/#");
    let watchers = users.map(|(user, ..)| watch(user));
    let mut admin = Client::of(&gateway, "admin");
    [NODE, OTHER].iter().for_each(|topic| admin.publish(topic, "x"));
    assert_eq!(admin.publish_with(3, &format!("{ROOT}{NODE}"), "forged"), 0x87);
    assert_eq!(Client::of(&gateway, "ann").publish_with(2, DEVICE, "denied"), 0x87);
    for ((user, _, readable), mut watcher) in users.into_iter().zip(watchers) {
        let shown = |show: fn(&str, &str) -> String| -> Vec<String> {
            readable.iter().map(|topic| show(topic, "x")).collect()
        };
        assert_eq!(watcher.drain(), shown(live), "{user}");
        assert_eq!(watch(user).drain(), shown(retained), "{user}");
        for topic in [NODE, OTHER] {
            let line = format!("acl check {user} read --mqtt {ROOT}{topic}");
            let verdict = administer(&gateway, &line, "");
            assert_eq!(verdict.starts_with("yes"), readable.contains(&topic), "{line}: {verdict}");
        }
    }
    assert_eq!(Client::of(&gateway, "bob").subscribe(ALL), 0x87);
    assert_eq!(Client::of(&gateway, "ann").subscribe(&format!("{ROOT}{OTHER}")), 0x87);
}
