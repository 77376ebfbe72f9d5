//! Downward routes copy topics of a real Apache Kafka to a gateway and its devices. The scenarios
//! run side by side against one Kafka, because starting it is the largest cost.

use serde_json::Value;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_client::{Acks, Broker, Client, OwnedRecord};
use weir_protocol::batch::Builder;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
use weir_tests::numbered::{client, create, create_with, numbers, produce, try_records};
use weir_tests::proxy::Proxy;
use weir_tests::{Gateway, Kafka, Site, long, wait_patiently};

const LIMIT: Duration = Duration::from_secs(180);

#[test]
fn commands_come_down_from_apache_kafka() {
    let (_kafka, link) = Kafka::behind_a_proxy("down-centre");
    let centre = Cluster::at(&format!("127.0.0.1:{}", link.port));
    let scenarios: [fn(&Cluster); 4] = [
        commands_reach_devices_unless_they_have_expired,
        nothing_loops_without_a_prefix,
        names_do_not_grow_with_prefixes,
        losses_are_counted_and_recreated_topics_are_followed,
    ];
    std::thread::scope(|scope| {
        for scenario in scenarios {
            let centre = &centre;
            scope.spawn(move || scenario(centre));
        }
    });
    records_arrive_once_and_in_order_through_kills_and_cuts(&centre, &link);
}

#[test]
fn the_next_gateway_of_a_site_resumes_where_the_first_one_died() {
    let mut site = Site::new("down-site", 3);
    let host = site.network.address(weir_tests::network::End::Clients);
    let mut source = Gateway::new("down-site-centre").on_host(&host);
    source.start();
    let centre = Cluster::at(&source.bootstrap());
    for number in 1..=3 {
        site.gateway(number).reconfigure(|it| format!("{it}{}", centre.route("down", "cmd", "")));
    }
    smol::block_on(create(&centre.client, "cmd", 1));
    site.start_all();
    for round in 1..=3 {
        smol::block_on(produce(&centre.client, "cmd", 1, 500, Duration::ZERO));
        match round {
            2 => site.kill(1),
            3 => site.gateway(1).start(),
            _ => {}
        }
        let found = wait_for_records(site.gateway(2), ("cmd", 0), round * 500);
        assert_eq!(numbers(&found), (0..round).flat_map(|_| 0..500).collect::<Vec<_>>());
    }
}

#[test]
fn impossible_routes_are_rejected_with_their_line() {
    let route = |name: &str, more: &str| {
        format!(
            "[[mirror]]\nname = \"{name}\"\ndirection = \"down\"\nbootstrap = [\"kafka:9092\"]\n\
             topics = [\"_x\"]\n{more}\n"
        )
    };
    for (text, expected) in [
        (route("a", "prefix = \"__\""), ":6: "),
        (route("a", "prefix = \"_\""), "would write __x"),
        (route("a", "linger_ms = 5"), "linger_ms has no effect"),
        (route("a", "") + &route("b", ""), "copied twice"),
    ] {
        let gateway = Gateway::new("down-config").config(&text);
        let mut check = std::process::Command::new(weir_tests::release_binary());
        check.args(["config", "check", "-c"]).arg(gateway.folder().join("weir.toml"));
        let output = weir_tests::tools::run(&mut check);
        assert!(output.code != Some(0) && output.stderr.contains(expected), "{}", output.stderr);
    }
}

fn records_arrive_once_and_in_order_through_kills_and_cuts(centre: &Cluster, link: &Proxy) {
    let (count, rounds) = if long() { (50_000, 30) } else { (3_000, 6) };
    smol::block_on(create(&centre.client, "bulk", 2));
    smol::block_on(produce(&centre.client, "bulk", 2, count, Duration::ZERO));
    let more = "prefix = \"c.\"\ntransaction_bytes = 16384";
    let mut gateway = started("down-faults", &centre.route("down", "bulk", more));
    for round in 0..rounds {
        let before = status(&gateway, "down")["records"].as_u64();
        wait_for_status(&gateway, "down", |it| {
            it["records"].as_u64() > before || it["state"]["state"] == "streaming" && it["lag"] == 0
        });
        if round % 3 == 2 {
            link.cut();
        } else {
            gateway.kill();
            gateway.start();
        }
    }
    for partition in 0..2 {
        let found = wait_for_records(&gateway, ("c.bulk", partition), count as usize);
        assert_eq!(numbers(&found), (0..count).collect::<Vec<_>>());
    }
}

fn commands_reach_devices_unless_they_have_expired(centre: &Cluster) {
    smol::block_on(create(&centre.client, "cmd", 1));
    centre.send_at("cmd", now_ms() - 7_200_000, "too old", &[]);
    centre.send_at("cmd", now_ms() - 60_000, "too old by itself", &[("mqtt.expiry", "30")]);
    centre.send("cmd", "first", &[("mqtt.topic", "forged"), ("mqtt.user", "admin")]);
    let downlink = "[[mqtt.downlink]]\ntopic = \"cmd\"\nto = \"set/{key}\"\n";
    let mut gateway = started("down-devices", downlink);
    drop(subscriber(&gateway, "pump", false));
    gateway.stop();
    let route = centre.route("down", "cmd", "expire_after = \"1h\"");
    gateway.reconfigure(|text| format!("{text}{route}"));
    gateway.start();
    let mut pump = subscriber(&gateway, "pump", false);
    assert_eq!(receive(&mut pump), "first");
    wait_for_status(&gateway, "down", |it| it["expired"] == 2 && it["records"] == 1);
    assert!(wait_for_records(&gateway, ("cmd", 0), 1)[0].is_external);
    let acls = gateway.weir(&["mirror", "acls", "down"]).success();
    assert!(acls.contains("Describe, Read") && acls.contains("weir.commands"), "{acls}");

    // This one reaches the gateway in time, but expires while the device is offline.
    disconnect(pump);
    let deadline = now_ms() + 8_000;
    centre.send_at("cmd", deadline - 3_600_000, "expires while waiting", &[]);
    centre.send("cmd", "second", &[]);
    wait_for_status(&gateway, "down", |it| it["partitions"][0]["source_position"] == 5);
    wait_patiently(LIMIT, || (now_ms() > deadline).then_some(())).unwrap();
    let mut pump = subscriber(&gateway, "pump", false);
    assert_eq!(receive(&mut pump), "second");
    // A command is repeated if the kill precedes the write of its PUBACK. UNSUBACK follows that.
    pump.send(&packet(0xa2, b"\0\x02\0\x05other")).unwrap();
    pump.expect(0xb0, 2).unwrap();
    disconnect(pump);

    // A device without a session gets what waited at the centre during a restart.
    gateway.kill();
    centre.send("cmd", "third", &[]);
    gateway.start();
    wait_for_status(&gateway, "down", |it| it["partitions"][0]["source_position"] == 6);
    let mut valve = subscriber(&gateway, "valve", true);
    assert_eq!(receive(&mut valve), "third");
}

fn nothing_loops_without_a_prefix(centre: &Cluster) {
    let routes = centre.route("up", "both.*", "") + &centre.route("down", "both.*", "");
    smol::block_on(create(&centre.client, "both", 1));
    let gateway = started("down-loops", &routes);
    let local = Cluster::at(&gateway.bootstrap());
    centre.send("both", "command", &[]);
    let command = wait_for_records(&gateway, ("both", 0), 1).remove(0);
    local.send("both", "reading", &[]);
    let reading = centre.wait_for("both", 2).remove(1);
    // Applications that copy the headers of their input must not lose their own records.
    centre.send("both", "derived", &headers(&reading));
    smol::block_on(create(&local.client, "both-to-both", 1));
    local.send("both-to-both", "reply", &headers(&command));
    assert_eq!(values(&centre.wait_for("both-to-both", 1)), ["reply"]);
    wait_for_records(&gateway, ("both", 0), 3);
    local.send("both", "last", &[]);
    centre.wait_for("both", 4);
    centre.send("both", "end", &[]);
    let expected = ["command", "reading", "derived", "last", "end"];
    assert_eq!(values(&wait_for_records(&gateway, ("both", 0), 5)), expected);
    assert_eq!(values(&centre.wait_for("both", 5)), expected);
}

fn names_do_not_grow_with_prefixes(centre: &Cluster) {
    let routes = centre.route("up", ".*grow.*", "prefix = \"gw1.\"")
        + &centre.route("down", ".*grow.*", "prefix = \"c.\"");
    smol::block_on(create(&centre.client, "grow", 1));
    centre.send("grow", "command", &[]);
    let gateway = started("down-names", &routes);
    let local = Cluster::at(&gateway.bootstrap());
    wait_for_records(&gateway, ("c.grow", 0), 1);
    local.send("c.grow", "reading", &[]);
    assert_eq!(values(&centre.wait_for("gw1.c.grow", 1)), ["reading"]);
    let is_logged = || gateway.log().contains("gw1.c.grow is this site's own copy").then_some(());
    assert!(wait_patiently(LIMIT, is_logged).is_some(), "{}", gateway.log());
    let topics = smol::block_on(local.client.cluster(None)).unwrap().topics;
    let names: Vec<_> = topics.iter().map(|it| &it.name).filter(|it| it.contains("grow")).collect();
    assert_eq!(names, ["c.grow"]);
}

fn losses_are_counted_and_recreated_topics_are_followed(centre: &Cluster) {
    smol::block_on(create(&centre.client, "lossy", 1));
    centre.send("lossy", "before the start", &[]);
    let mut gateway = started("down-losses", "");
    let local = Cluster::at(&gateway.bootstrap());
    smol::block_on(create_with(&local.client, "lossy", 1, &[("max.message.bytes", "2000")]));
    gateway.stop();
    gateway.reconfigure(|_| centre.route("down", "lossy", "start = \"latest\""));
    gateway.start();
    let local = Cluster::at(&gateway.bootstrap());
    wait_for_status(&gateway, "down", |it| it["partitions"][0]["source_position"] == 1);
    gateway.weir(&["mirror", "pause", "down"]).success();
    wait_for_status(&gateway, "down", |it| it["state"]["state"] == "paused");
    for value in ["deleted", &"x".repeat(3_000), "kept"] {
        centre.send("lossy", value, &[]);
    }
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 2 }];
    let topics = vec![DeleteRecordsTopic { name: "lossy".into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
    smol::block_on(centre.client.request(Broker::Leader("lossy", 0), &request)).unwrap();
    gateway.weir(&["mirror", "resume", "down"]).success();
    assert_eq!(values(&wait_for_records(&gateway, ("lossy", 0), 1)), ["kept"]);
    wait_for_status(&gateway, "down", |it| it["gaps"] == 2 && it["lag"] == 0);

    smol::block_on(centre.client.delete_topic("lossy")).unwrap();
    smol::block_on(create(&centre.client, "lossy", 2));
    centre.send("lossy", "new at the centre", &[]);
    assert_eq!(values(&wait_for_records(&gateway, ("lossy", 0), 2))[1], "new at the centre");
    smol::block_on(local.client.delete_topic("lossy")).unwrap();
    centre.send("lossy", "new here", &[]);
    assert_eq!(values(&wait_for_records(&gateway, ("lossy", 0), 1)), ["new here"]);
    assert_eq!(smol::block_on(local.client.topic("lossy")).unwrap().partitions.len(), 2);
}

struct Cluster {
    address: String,
    client: Client,
}

impl Cluster {
    fn at(address: &str) -> Cluster {
        Cluster { address: address.into(), client: client(address) }
    }

    /// A route that is named after its direction.
    fn route(&self, direction: &str, pattern: &str, more: &str) -> String {
        format!(
            "[[mirror]]\nname = \"{direction}\"\ndirection = \"{direction}\"\n\
             bootstrap = [\"{}\"]\ntopics = [\"{pattern}\"]\n{more}\n",
            self.address
        )
    }

    fn send(&self, topic: &str, value: &str, headers: &[(&str, &str)]) {
        self.send_at(topic, now_ms(), value, headers);
    }

    /// Sends idempotently, because a slow broker makes the client repeat the request.
    fn send_at(&self, topic: &str, timestamp: i64, value: &str, headers: &[(&str, &str)]) {
        let headers: Vec<_> = headers.iter().map(|(k, v)| (*k, Some(v.as_bytes()))).collect();
        let mut builder = Builder::new();
        builder.push(timestamp, Some(b"pump"), Some(value.as_bytes()), &headers);
        let producer = smol::block_on(self.client.init_producer_id(None)).unwrap();
        let batch = builder.build(Some(weir_protocol::batch::ProducerStamp {
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            base_sequence: 0,
            transactional: false,
        }));
        smol::block_on(self.client.produce(topic, 0, batch.into(), Acks::All)).unwrap();
    }

    fn at_least(&self, (topic, partition): (&str, i32), count: usize) -> Option<Vec<OwnedRecord>> {
        wait_patiently(LIMIT, || {
            smol::block_on(self.client.topic(topic)).ok()?;
            let found = smol::block_on(try_records(&self.client, topic, partition)).ok();
            found.filter(|found| found.len() >= count)
        })
    }

    fn wait_for(&self, topic: &str, count: usize) -> Vec<OwnedRecord> {
        self.at_least((topic, 0), count).unwrap_or_else(|| panic!("{count} records in {topic}"))
    }
}

fn started(name: &str, config: &str) -> Gateway {
    let mut gateway = Gateway::new(name).config(config);
    gateway.start();
    gateway
}

fn wait_for_records(gateway: &Gateway, of: (&str, i32), count: usize) -> Vec<OwnedRecord> {
    let local = Cluster::at(&gateway.bootstrap());
    local.at_least(of, count).unwrap_or_else(|| {
        let found = smol::block_on(try_records(&local.client, of.0, of.1)).map(|it| it.len());
        let route = status(gateway, "down");
        panic!("{count} records in {of:?}, but found {found:?}\n{route}\n{}", gateway.log())
    })
}

fn status(gateway: &Gateway, route: &str) -> Value {
    let text = gateway.http("/api/v1/mirror").map_or(String::new(), |(_, text)| text);
    let all: Value = serde_json::from_str(&text).unwrap_or_default();
    let mut routes = all["routes"].as_array().into_iter().flatten();
    routes.find(|it| it["name"] == route).cloned().unwrap_or_default()
}

fn wait_for_status(gateway: &Gateway, route: &str, holds: impl Fn(&Value) -> bool) {
    let found = wait_patiently(LIMIT, || holds(&status(gateway, route)).then_some(()));
    assert!(found.is_some(), "{}\n{}", status(gateway, route), gateway.log());
}

fn values(records: &[OwnedRecord]) -> Vec<&str> {
    records.iter().map(|it| std::str::from_utf8(it.value.as_ref().unwrap()).unwrap()).collect()
}

fn headers(record: &OwnedRecord) -> Vec<(&str, &str)> {
    let all = record.headers.iter();
    all.map(|(k, v)| (k.as_str(), std::str::from_utf8(v.as_ref().unwrap()).unwrap())).collect()
}

/// Connects a device and subscribes it to `set/pump`, unless its session exists.
fn subscriber(gateway: &Gateway, id: &str, is_clean: bool) -> Mqtt {
    let (mut device, exists) =
        Mqtt::connect_to(&gateway.mqtt_address(), false, id, is_clean).unwrap();
    device.stream.set_read_timeout(Some(LIMIT)).unwrap();
    if !exists {
        device.send(&packet(0x82, b"\0\x01\0\x08set/pump\x01")).unwrap();
        assert_eq!(device.receive().unwrap().0, 0x90);
    }
    device
}

fn disconnect(mut device: Mqtt) {
    device.send(&packet(0xe0, &[])).unwrap();
    assert!(device.receive().is_err());
}

/// Acknowledges the next command and returns its payload.
fn receive(device: &mut Mqtt) -> String {
    let (_, body) = device.receive().unwrap();
    let (id, payload) = body.strip_prefix(b"\0\x08set/pump").unwrap().split_at(2);
    device.send(&packet(PUBACK, id)).unwrap();
    String::from_utf8(payload.to_vec()).unwrap()
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}
