//! The fixture `d9579376`: a site of three gateways of release 0.4.0, and its centre.
//!
//! | part | state at the power cut |
//! |---|---|
//! | packs | every gateway has packed its replica of the history |
//! | orders | the site has kept an order with a mirror's priority and a query |
//! | commands | 0 and 1 are delivered, 2 to 4 wait for an offline pump, 5 waits at the centre |
//! | a cut | gateway 3 has acknowledged readings alone, and has not merged them |
//!
//! The JSON holds the serials of the kept orders. The key that signed them is not kept.

use super::level::raise_level;
use super::trio::{self, LIMIT};
use super::{archive, extract, history, is_wanted};
use serde_json::{Value, json};
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use weir_client::{Acks, OwnedRecord};
use weir_protocol::batch::Builder;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::numbered::{client, create, try_records};
use weir_tests::tools::{command, run};
use weir_tests::{Gateway, folder, release_binary, wait_for};

const NAME: &str = "d9579376";
const HISTORY: u32 = 4_000;
/// The readings before the cut, and those that gateway 3 stored alone.
const BEFORE_CUT: Range<u16> = 0..10;
const IN_CUT: Range<u16> = 10..110;

const CONFIG: &str = r#"
[mqtt]
acknowledge_alone = true
# The offline sessions must outlive the fixture.
session_expiry_max = 2000000000

[[mqtt.rule]]
filter = "tank/#"
topic = "levels"
partitions = 1

[[mqtt.downlink]]
topic = "doses"
to = "set/{key}"
qos = 2

[[mirror]]
name = "central"
bootstrap = ["CENTRE"]
topics = ["levels"]
prefix = "{site}."

[[mirror]]
name = "commands"
direction = "down"
bootstrap = ["CENTRE"]
topics = ["doses"]
receipts = "receipts"

[fleet]
name = "pump-07"
mirror = "central"
interval = "1s"
orders_may_set = ["mirror", "queries"]
"#;

#[test]
fn a_site_of_d9579376_carries_on_with_its_packs_orders_commands_and_cut() {
    if is_wanted(NAME) {
        make();
    }
    let folder = folder(NAME);
    let orders = extract(NAME, &folder);
    let mut plant = Plant::new(folder);

    plant.site[2].launch();
    plant.await_cut();
    // Without the centre, the order and the open commands can only come from the stores.
    trio::start(&mut plant.site);
    assert!(plant.site.iter().all(history::is_packed));
    assert_eq!(history::read(&plant.bootstrap()), 0..HISTORY);
    plant.check_order(&orders);
    assert_eq!(plant.receive("pump", 3), [2, 3, 4]);
    plant.check_levels(0..IN_CUT.end);

    // A repeat would arrive before the new command or reading that ends each step.
    plant.centre.start();
    plant.send_commands(6..7);
    assert_eq!(plant.receive("pump", 2), [5, 6]);
    plant.await_receipts(7);
    raise_level(&plant.site[0]);
    plant.site.iter_mut().for_each(Gateway::kill);
    trio::start(&mut plant.site);
    plant.send_commands(7..8);
    assert_eq!(plant.receive("pump", 1), [7]);
    plant.await_receipts(8);
    plant.publish(IN_CUT.end..IN_CUT.end + 1);
    plant.check_levels(IN_CUT.end..IN_CUT.end + 1);
    let mirrored = await_records(&plant.centre.bootstrap(), "pump-07.levels", IN_CUT.end + 1);
    assert_eq!(numbers(&mirrored), Vec::from_iter(0..=IN_CUT.end));
    assert_eq!(history::read(&plant.bootstrap()), 0..HISTORY);
    plant.check_order(&orders);

    trio::check_logs(&mut plant.site);
    plant.remove();
}

fn make() {
    let folder = folder(NAME);
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-t", "ed25519", "-N", "", "-C", "fixture", "-f", "key"]);
    run(keygen.current_dir(&folder)).success();
    let mut plant = Plant::new(folder);
    plant.centre.start();
    plant.centre.weir(&["fleet", "init"]).success();
    smol::block_on(create(&client(&plant.centre.bootstrap()), "doses", 1));
    trio::start_at_highest_level(&mut plant.site);

    smol::block_on(create(&client(&plant.bootstrap()), history::TOPIC, 1));
    history::write(&plant.bootstrap(), 0..HISTORY);
    plant.site.iter().for_each(history::await_packing);

    for (device, filter) in [("pump", "set/#"), ("office", "tank/#")] {
        run(plant.subscriber(device, filter).arg("-E")).success();
    }
    plant.publish(BEFORE_CUT);
    let orders = plant.order();

    plant.send_commands(0..2);
    assert_eq!(plant.receive("pump", 2), [0, 1]);
    plant.await_receipts(2);
    plant.send_commands(2..5);
    await_records(&plant.bootstrap(), "doses", 5);

    plant.site[..2].iter_mut().for_each(Gateway::kill);
    wait_for("the cut", LIMIT, || plant.site[2].status()["mqtt"]["cut"].as_object().map(drop));
    plant.publish(IN_CUT);
    plant.await_cut();
    plant.site[2].kill();
    plant.send_commands(5..6);
    assert!(plant.centre.stop().success());
    archive(NAME, &orders, &plant.folder, &["1", "2", "3", "centre", "key.pub"]);
    plant.remove();
}

/// A site and its centre, with their data directories in one directory.
struct Plant {
    folder: PathBuf,
    site: [Gateway; 3],
    centre: Gateway,
}

impl Plant {
    fn new(folder: PathBuf) -> Plant {
        let centre = Gateway::new("released-centre")
            .in_folder(&folder.join("centre"))
            .set("flash.bytes=32MiB")
            .set("flash.keep_until_full=true");
        let config = CONFIG.replace("CENTRE", &centre.bootstrap());
        let config = format!("{config}order_keys = {:?}", folder.join("key.pub"));
        let site = trio::new(&folder, ["32MiB"; 3], &config);
        Plant { folder, site, centre }
    }

    fn bootstrap(&self) -> String {
        trio::bootstrap(&self.site)
    }

    /// Waits until gateway 3 reports the readings of the cut as unmerged.
    fn await_cut(&self) {
        await_status(&self.site[2], "the unmerged readings", |status| {
            status["mqtt"]["cut"]["records"] == IN_CUT.len()
        });
    }

    /// Sends the order, and returns its serials once the site has kept it.
    fn order(&self) -> Value {
        await_status(&self.site[0], "a report", |it| it["fleet"]["reports"].as_u64() > Some(0));
        fs::write(self.folder.join("toml"), "[[mirror]]\nname = 'central'\npriority = 3").unwrap();
        let query = "CREATE STREAM copies AS SELECT value AS n FROM levels";
        fs::write(self.folder.join("sql"), query).unwrap();
        let line = "fleet apply --config toml --queries sql --key key --yes --site pump-07 -b";
        let mut apply = Command::new(release_binary().canonicalize().unwrap());
        apply.args(line.split(' ')).arg(self.centre.bootstrap());
        run(apply.current_dir(&self.folder)).success();
        let orders = self.site[0].status()["fleet"]["orders"].take();
        json!({ "config": orders["config"].as_u64().unwrap(), "queries": orders["queries"] })
    }

    fn check_order(&self, serials: &Value) {
        await_status(&self.site[0], "the ordered settings", |status| {
            let (orders, routes) = (&status["fleet"]["orders"], &status["mirror"]["routes"]);
            let mut routes = routes.as_array().into_iter().flatten();
            ["config", "queries"].iter().all(|part| orders[part] == serials[part])
                && routes.any(|it| it["name"] == "central" && it["priority"] == 3)
        });
    }

    /// Publishes readings at gateway 3, with their numbers as payloads.
    fn publish(&self, numbers: Range<u16>) {
        let (mut sensor, _) = Mqtt::connect(self.site[2].mqtt_port, false, "tank", true).unwrap();
        for number in numbers {
            let payload = number.to_string();
            sensor.publish("tank/level", payload.as_bytes(), 1, number + 1, false).unwrap();
            sensor.expect(PUBACK, number + 1).unwrap();
        }
    }

    /// Checks that the topic and the ordered query have every reading once, and that an offline
    /// session receives exactly the `new` ones.
    fn check_levels(&self, new: Range<u16>) {
        let all = Vec::from_iter(0..new.end);
        let stored = await_records(&self.bootstrap(), "levels", new.end);
        assert_eq!(numbers(&stored), all);
        let is_merged = |it: &&OwnedRecord| it.headers.iter().any(|it| it.0 == "mqtt.merged");
        let merged: Vec<_> = stored.iter().filter(is_merged).cloned().collect();
        assert_eq!(numbers(&merged), Vec::from_iter(IN_CUT));
        let results = await_records(&self.bootstrap(), "copies", new.end);
        let results: Vec<Value> = results.iter().map(|it| value(it)["n"].take()).collect();
        assert_eq!(results, all, "the results of the ordered query");
        assert_eq!(self.receive("office", new.len()), Vec::from_iter(new));
    }

    /// Writes commands at the centre, with their offsets as payloads.
    fn send_commands(&self, offsets: Range<u16>) {
        let mut batch = Builder::new();
        for offset in offsets {
            let payload = offset.to_string();
            batch.push(weir_net::runtime::wall_ms(), Some(b"pump"), Some(payload.as_bytes()), &[]);
        }
        let (centre, batch) = (client(&self.centre.bootstrap()), batch.build(None).into());
        smol::block_on(centre.produce("doses", 0, batch, Acks::All)).unwrap();
    }

    /// Waits until the centre has a receipt for so many commands. All must say `delivered`.
    fn await_receipts(&self, count: u16) {
        wait_for("the receipts", LIMIT, || {
            let receipts = await_records(&self.centre.bootstrap(), "receipts", count);
            let receipts: Vec<Value> = receipts.iter().map(value).collect();
            assert!(receipts.iter().all(|it| it["outcome"] == "delivered"), "{receipts:?}");
            (0..count).all(|offset| receipts.iter().any(|it| it["offset"] == offset)).then_some(())
        });
    }

    /// Resumes a persistent session, and returns its next messages. Subscribing again to an
    /// unused filter leaves the stored subscription as the only source of messages.
    fn receive(&self, device: &str, count: usize) -> Vec<u16> {
        let mut subscriber = self.subscriber(device, "unused");
        let output = run(subscriber.args(["-W", "60", "-C", &count.to_string()]));
        output.stdout.lines().map(|line| line.parse().unwrap()).collect()
    }

    fn subscriber(&self, device: &str, filter: &str) -> Command {
        let port = self.site[0].mqtt_port;
        command(&format!("mosquitto_sub -h 127.0.0.1 -p {port} -q 2 -c -i {device} -t {filter}"))
    }

    fn remove(self) {
        drop((self.site, self.centre));
        fs::remove_dir_all(self.folder).unwrap();
    }
}

fn await_status(gateway: &Gateway, what: &str, is_wanted: impl Fn(&Value) -> bool) {
    wait_for(what, LIMIT, || {
        let (_, body) = gateway.http("/api/v1/status")?;
        serde_json::from_str(&body).ok().filter(&is_wanted)
    });
}

/// Waits until partition 0 of a topic has at least so many records, and returns all of them.
fn await_records(bootstrap: &str, topic: &str, count: u16) -> Vec<OwnedRecord> {
    let client = client(bootstrap);
    wait_for(&format!("{count} records in {topic}"), LIMIT, || {
        let records = smol::block_on(try_records(&client, topic, 0)).ok()?;
        (records.len() >= usize::from(count)).then_some(records)
    })
}

fn value(record: &OwnedRecord) -> Value {
    serde_json::from_slice(record.value.as_deref().unwrap()).unwrap()
}

fn numbers(records: &[OwnedRecord]) -> Vec<u16> {
    records.iter().map(|record| value(record).as_u64().unwrap() as u16).collect()
}
