//! The tree of sensors, and its agreement with `weir last` and `/api/v1/last`.

use super::browser;
use serde_json::Value;
use std::time::Duration;
use weir_client::{Acks, Broker, Client};
use weir_protocol::batch::Builder;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_tests::numbered::{client, create, first_timestamp};
use weir_tests::tools::{command, rss_kib, run, run_for, run_with_input};
use weir_tests::{Gateway, Site, long, release_binary, say, skipped, wait_for};

const PATIENCE: Duration = Duration::from_secs(180);
const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const RETAINED: &[(&str, &str)] = &[("mqtt.retain", "1")];

const PLUG: &str = r#"{"Time":"2026-12-26T10:05:00","ENERGY":{
"TotalStartTime":"2026-01-04T18:21:07","Total":412.806,"Yesterday":1.204,"Today":0.377,"Period":4,
"Power":46,"ApparentPower":61,"ReactivePower":40,"Factor":0.75,"Voltage":231,"Current":0.264}}"#;

/// A Zigbee2MQTT payload of about 270 bytes, whose temperature comes after the first 200.
fn climate(n: usize) -> String {
    format!(
        "{{\"battery\":{},\"humidity\":{}.{:02},\"humidity_calibration\":0,\"last_seen\":\
         \"2026-12-26T10:{:02}:{:02}.000Z\",\"linkquality\":{},\"power_outage_count\":{},\
         \"pressure\":10{:02}.4,\"update\":{{\"installed_version\":587765297,\"state\":\"idle\"}},\
         \"temperature\":{}.{:02},\"voltage\":3005}}",
        100 - n % 40,
        38 + n % 17,
        n % 97,
        n % 60,
        n % 59,
        40 + n % 200,
        n % 9,
        n % 30,
        18 + n % 7,
        n * 7 % 100,
    )
}

/// Writes the records that devices would have left in the past.
struct Past {
    client: Client,
    topic: &'static str,
    batch: Builder,
}

impl Past {
    fn of(gateway: &Gateway, topic: &'static str) -> Past {
        let client = client(&gateway.bootstrap());
        smol::block_on(create(&client, topic, 1));
        Past { client, topic, batch: Builder::new() }
    }

    fn add(&mut self, name: &str, value: &[u8], ages: &[i64], more: &[(&str, &str)]) {
        let headers = [&[("mqtt.topic", name)], more].concat();
        let headers: Vec<_> = headers.iter().map(|(k, v)| (*k, Some(v.as_bytes()))).collect();
        for age in ages {
            self.batch.push(first_timestamp() - age, Some(name.as_bytes()), Some(value), &headers);
        }
        if self.batch.len() > 100_000 {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let batch = std::mem::replace(&mut self.batch, Builder::new());
        if !batch.is_empty() {
            let batch = batch.build(None).into();
            smol::block_on(self.client.produce(self.topic, 0, batch, Acks::All)).unwrap();
        }
    }
}

/// The ages of six readings at an interval, oldest first.
fn series(interval: i64, last: i64) -> Vec<i64> {
    (0..6).rev().map(|n| last + n * interval).collect()
}

fn api(gateway: &Gateway, query: &str) -> Value {
    wait_for("the log is read", PATIENCE, || {
        let (_, body) = gateway.http(&format!("/api/v1/last?{query}"))?;
        serde_json::from_str::<Value>(&body).ok().filter(|last| last["complete"] == true)
    })
}

/// Each sensor of the API as "TOPIC NAME VALUE".
fn listed(gateway: &Gateway, query: &str) -> Vec<String> {
    let line = |it: &Value| [3, 0, 1].map(|at| it[at].as_str().unwrap_or("-")).join(" ");
    api(gateway, query)["sensors"].as_array().unwrap().iter().map(line).collect()
}

fn page(gateway: &Gateway, query: &str) -> String {
    wait_for("the page", PATIENCE, || gateway.http(&format!("/readings?{query}"))).1
}

/// Waits until a page has read enough of the log to contain a text.
fn page_with(gateway: &Gateway, path: &str, text: &str) -> String {
    wait_for(text, PATIENCE, || Some(gateway.http(path)?.1).filter(|page| page.contains(text)))
}

fn last(gateway: &Gateway, args: &[&str]) -> Value {
    serde_json::from_str(&gateway.weir(&[&["last", "--json"], args].concat()).success()).unwrap()
}

fn names(last: &Value) -> Vec<&str> {
    last.as_object().unwrap().keys().map(String::as_str).collect()
}

/// A house with Zigbee2MQTT, Tasmota and Home Assistant, in which three sensors have stopped.
fn house(gateway: &Gateway) -> Past {
    let mut past = Past::of(gateway, "house");
    let at_boots = [5 * DAY, 3 * DAY, 3 * DAY - HOUR, 2 * DAY];
    past.add("zigbee2mqtt/cellar", climate(1).as_bytes(), &series(10 * MINUTE, 4 * DAY), &[]);
    past.add("tele/freezer/SENSOR", PLUG.as_bytes(), &series(5 * MINUTE, 2 * HOUR), RETAINED);
    past.add("garden/rain", b"0.4", &series(HOUR, 3 * DAY), &[]);
    past.add("meter/water", b"18342.117", &series(DAY, 30 * HOUR), &[]);
    past.add("tele/freezer/LWT", b"Offline", &series(MINUTE, 2 * HOUR), RETAINED);
    past.add("tele/washer/SENSOR", PLUG.as_bytes(), &series(HOUR, 0), &[]);
    past.add("zigbee2mqtt/kitchen", climate(2).as_bytes(), &series(HOUR, 0), &[]);
    past.add("zigbee2mqtt/kitchen/availability", br#"{"state":"online"}"#, &[DAY], RETAINED);
    past.add("zigbee2mqtt/bridge/info", br#"{"version":"2.6.0"}"#, &series(HOUR, DAY), RETAINED);
    past.add("homeassistant/sensor/0x1/battery/config", b"{}", &series(HOUR, DAY), RETAINED);
    past.add("heating/target", b"20.5", &[5 * DAY], RETAINED);
    past.add("heating/firmware", b"1.4.2", &at_boots, RETAINED);
    past.add("heating/status", b"offline", &[2 * DAY], &[]);
    past.flush();
    past
}

#[test]
fn silent_sensors_are_the_same_everywhere_and_after_a_restart() {
    let mut gateway = Gateway::started("tree-silent");
    house(&gateway);
    gateway.restart();
    let silent = ["garden/rain", "tele/freezer/SENSOR", "zigbee2mqtt/cellar"];
    assert_eq!(names(&last(&gateway, &["--silent"])), silent);
    assert_eq!(names(&last(&gateway, &["--silent", "2d"])), [silent[0], silent[2]]);
    assert_eq!(last(&gateway, &[])["meter/water"]["interval_ms"], DAY);
    let all = api(&gateway, "");
    let name = |at: &Value| all["sensors"][at.as_u64().unwrap() as usize][0].as_str().unwrap();
    assert_eq!(all["silent"].as_array().unwrap().iter().map(name).collect::<Vec<_>>(), silent);
    let page = page(&gateway, "silent=1");
    assert!(page.contains("3 silent sensors"), "{page}");
    assert!(silent.iter().all(|name| page.contains(&format!(">{name}</a>"))), "{page}");
    let first = page_with(&gateway, "/", "3 of 8 sensors");
    assert!(silent.iter().all(|name| first.contains(name)) && !first.contains("All is well"));
}

#[test]
fn discovery_topics_are_no_sensors_but_can_be_found() {
    const CONFIG: &str = "homeassistant/sensor/0x1/battery/config";
    let gateway = Gateway::started("tree-discovery");
    let mut past = house(&gateway);
    // A sensor whose will replaces its value is still a sensor.
    past.add("meter/water", b"offline", &[0], &[]);
    past.flush();
    let counts = ["", "auxiliary=0", "auxiliary=1"].map(|query| listed(&gateway, query).len());
    assert_eq!(counts, [13, 8, 5]);
    assert_eq!(api(&gateway, "filter=battery")["auxiliary"], serde_json::json!([0]));
    let tree = page(&gateway, "");
    assert!(tree.contains(">8 sensors<") && !tree.contains("homeassistant"), "{tree}");
    for query in ["auxiliary=1", "filter=battery"] {
        assert!(page(&gateway, query).contains(CONFIG), "{query}");
    }
    let table = gateway.weir(&["last"]);
    assert!(table.stdout.lines().count() == 9 && table.stderr.contains("5 discovery"), "{table:?}");
    assert!(gateway.weir(&["last", "#"]).success().contains(CONFIG));
    assert_eq!(last(&gateway, &[])[CONFIG]["auxiliary"], true);
}

#[test]
fn a_device_is_shown_with_its_own_values_even_on_a_topic_that_others_use() {
    let gateway = Gateway::started("tree-devices");
    for n in 1..=6 {
        let port = gateway.mqtt_port;
        run(&mut command(&format!("mosquitto_pub -p {port} -q 1 -i pump{n} -t flow -m {n}.5")))
            .success();
    }
    let mut past = Past::of(&gateway, "imported");
    past.add("level", b"9", &[0], &[("mqtt.client_id", "pump1")]);
    past.flush();
    // These are more devices than the cache holds.
    for n in (1..=6).chain([1]) {
        assert_eq!(listed(&gateway, &format!("device=pump{n}")), [format!("sensors flow {n}.5")]);
    }
    assert!(page_with(&gateway, "/device?id=pump2", ">flow</a>").contains(">2.5<"));
    assert_eq!(listed(&gateway, "filter=flow"), ["sensors flow 6.5"]);
}

#[test]
fn stations_stay_apart_and_results_are_no_sensors() {
    let gateway = Gateway::started("tree-stations");
    let origin = |cluster| [("weir.cluster", cluster), ("weir.topic", "sensors")];
    for (topic, value, age, headers) in [
        ("a.sensors", "1", HOUR, &origin("A")[..]),
        ("a.sensors.backfill", "0", 2 * HOUR, &origin("A")),
        ("b.sensors", "2", 0, &origin("B")),
        // A mirror forwards large compressed batches without its headers.
        ("c.sensors", "3", MINUTE, &[]),
        ("hook.rejected", "4", 0, &[]),
    ] {
        let mut past = Past::of(&gateway, topic);
        past.add("plant/flow", value.as_bytes(), &[age], headers);
        past.flush();
    }
    gateway.weir(&["produce", "boiler", "--value", "61"]).success();
    gateway.weir(&["sql", "CREATE STREAM hot AS SELECT * FROM boiler"]).success();
    gateway.weir(&["produce", "hot", "--value", "5"]).success();
    let expected = [
        "boiler boiler 61",
        "c.sensors plant/flow 3",
        "a.sensors plant/flow 1",
        "b.sensors plant/flow 2",
    ];
    wait_for("the query is known", PATIENCE, || {
        listed(&gateway, "filter=hot").is_empty().then_some(())
    });
    assert_eq!(listed(&gateway, ""), expected);
    assert_eq!(listed(&gateway, "filter=a/%2B/flow"), expected[2..3]);
    let last = last(&gateway, &[]);
    let keys = ["boiler", "plant/flow", "plant/flow (a.sensors)", "plant/flow (c.sensors)"];
    assert_eq!((names(&last), &last["plant/flow"]["station"]), (keys.to_vec(), &"b".into()));
}

#[test]
fn deleted_records_and_topics_leave_no_values() {
    let gateway = Gateway::started("tree-deleted");
    let write = |names: &[&str]| {
        let mut past = Past::of(&gateway, "t");
        names.iter().for_each(|name| past.add(name, b"1", &[0], &[]));
        past.flush();
    };
    write(&["a", "b", "c"]);
    assert_eq!(listed(&gateway, ""), ["t a 1", "t b 1", "t c 1"]);
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 2 }];
    let topics = vec![DeleteRecordsTopic { name: "t".into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 60_000 };
    smol::block_on(client(&gateway.bootstrap()).request(Broker::Leader("t", 0), &request)).unwrap();
    assert_eq!(listed(&gateway, ""), ["t c 1"]);
    gateway.weir(&["topic", "delete", "t"]).success();
    write(&["d", "e", "f", "g"]);
    assert_eq!(listed(&gateway, ""), ["t d 1", "t e 1", "t f 1", "t g 1"]);
    gateway.weir(&["topic", "delete", "t"]).success();
    assert_eq!(listed(&gateway, ""), [""; 0]);
}

#[test]
fn names_and_counts_come_only_from_topics_that_the_user_may_read() {
    let gateway = Gateway::started("tree-acls");
    for (topic, names) in [("open", &["hall/a", "hall/b"][..]), ("vault", &["hall/a", "hall/code"])]
    {
        let mut past = Past::of(&gateway, topic);
        names.iter().for_each(|name| past.add(name, topic.as_bytes(), &series(HOUR, 2 * DAY), &[]));
        past.flush();
    }
    assert_eq!(listed(&gateway, "").len(), 4);
    let password = gateway.folder().join("password");
    std::fs::write(&password, "correct horse").unwrap();
    for line in ["user add chief", "acl add chief read --topic vault --user chief"] {
        let binary = release_binary();
        let mut weir = command(&format!("{} {line} -b {}", binary.display(), gateway.bootstrap()));
        run_with_input(weir.env("WEIR_PASSWORD_FILE", &password), b"correct horse\n").success();
    }
    assert_eq!(listed(&gateway, ""), ["open hall/a open", "open hall/b open"]);
    assert_eq!(api(&gateway, "")["records"], 12);
    let page = page(&gateway, "");
    assert!(page.contains(">2 sensors<") && page.contains(">2 silent<"), "{page}");
    assert!(!page.contains("vault") && !page.contains("hall%2Fcode"), "{page}");
    assert!(!page_with(&gateway, "/", "2 of 2 sensors").contains("hall/code"));
}

#[test]
fn values_follow_a_new_leader_and_a_partition_without_one_is_named() {
    if !long() {
        return skipped("the sensors of a site that loses a gateway: tests/run --long");
    }
    let mut site = Site::new("tree-site", 3).started();
    site.create("copied", 3, 3, 2);
    site.create("single", 1, 1, 1);
    site.weir("produce copied --value 1").success();
    site.weir("produce single --value 7").success();
    let lost = site.leader("single", 0).unwrap();
    let other = lost % 3 + 1;
    assert_eq!(listed(site.gateway(other), ""), ["copied copied 1", "single single 7"]);
    site.kill(lost);
    let gateway = site.gateway(other);
    wait_for("a write", PATIENCE, || {
        (gateway.weir(&["produce", "copied", "--value", "2"]).code == Some(0)).then_some(())
    });
    wait_for("the new value", PATIENCE, || {
        let page = page(gateway, "");
        [">2<", ">7<", "single has no leader"].iter().all(|it| page.contains(it)).then_some(())
    });
    site.gateway(lost).start();
    assert_eq!(listed(site.gateway(other), ""), ["copied copied 2", "single single 7"]);
}

/// The oldest record is several windows back, and the API's response takes several chunks.
#[test]
fn every_sensor_of_a_large_site_is_found_in_little_memory() {
    let count = if long() { 50_000 } else { 3_000 };
    let mut gateway = Gateway::started("tree-large");
    let mut past = Past::of(&gateway, "site");
    past.add("tank/level", b"4711", &[3 * DAY], &[]);
    for n in 0..count {
        let name = format!("zigbee2mqtt/building-{}/room-{}/climate-{n}", n % 20, n / 20 % 250);
        past.add(&name, climate(n).as_bytes(), &[0], &[]);
    }
    past.flush();
    gateway.restart();
    gateway.http("/topics");
    let before = rss_kib(gateway.pid());
    // The indexer reserves memory of its own while it catches up, which is not the page's.
    wait_for("the index is built", Duration::from_secs(60), || {
        let is_built = gateway.status()["index"]["waiting_records"] == 0;
        (!long() || is_built && gateway.data().join("index").exists()).then_some(())
    });
    assert_eq!(listed(&gateway, "filter=tank"), ["site tank/level 4711"]);
    assert_eq!(api(&gateway, "")["sensors"].as_array().unwrap().len(), count + 1);
    let tree = page(&gateway, "");
    assert!(tree.contains(">tank/level</a>") && tree.len() < 20_000, "{tree}");
    let found = page(&gateway, &format!("filter=BUILDING-19+climate-{}", count - 1));
    assert!(found.contains(">1 sensor<") && found.contains(">temperature<"), "{found}");
    let grown = rss_kib(gateway.pid()).saturating_sub(before);
    say(&format!("{count} sensors take {grown} KiB"));
    assert!(grown < 20 << 10, "{grown} KiB");
}

#[test]
fn a_person_browses_the_tree_and_finds_the_silent_sensors() {
    if !weir_tests::chromium::prepare("the console") {
        return;
    }
    let gateway = Gateway::started("tree-browser");
    let mut past = house(&gateway);
    for n in 1..=130 {
        past.add(&format!("pump/{n}/flow"), n.to_string().as_bytes(), &series(HOUR, 0), &[]);
    }
    let deep = ["odd", &"/x".repeat(1_000)].concat();
    for name in ["odd/<img src=x onerror=alert(1)>", "odd/\u{202e}\x1b[2J", &deep] {
        past.add(name, b"<script>alert(1)</script>", &[0], &[]);
    }
    past.add(&["odd/", &"W".repeat(60_000)].concat(), &b"[".repeat(60_000), &[0], &[]);
    past.add("odd/camera", b"\xff\xd8\xff\xe0\0\x10JFIF\0\x01", &[0], &[]);
    past.flush();
    api(&gateway, "");
    let mut script = browser::script("tree", &gateway);
    run_for(script.arg(gateway.mqtt_port.to_string()), Duration::from_secs(600)).success();
}
