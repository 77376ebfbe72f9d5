//! CommandsOnce: commands go from a real Apache Kafka to a pump with QoS 2, through link cuts,
//! kills, restores, new cards and wrong clocks. A long run sends 10,000.

use serde_json::Value;
use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;
use weir_client::{Acks, Client};
use weir_net::runtime::wall_ms;
use weir_protocol::batch::Builder;
use weir_protocol::rng::Rng;
use weir_tests::mqtt::{Mqtt, PUBCOMP, PUBREC, packet};
use weir_tests::numbered::{client, create, try_records};
use weir_tests::proxy::Proxy;
use weir_tests::{Gateway, Kafka, long, tools, wait_for, wait_patiently};

const PER_ROUND: usize = 100;

/// Every fourth command has this lifetime.
const LIFETIME_MS: i64 = 2_000;

/// The time that a command may take from the gateway's socket into the pump's list.
const TRANSIT_MS: i64 = 1_500;

/// A command that waits for this long and still arrives is late.
const OUTAGE: Duration = Duration::from_millis((LIFETIME_MS + TRANSIT_MS + 500) as u64);

const CONFIG: &str = r#"
[fleet]
name = "pump-07"

[[mqtt.downlink]]
topic = "doses"
to = "set/{key}"
qos = 2

[[mirror]]
name = "commands"
direction = "down"
topics = ["doses"]
partition = "site"
receipts = "receipts"
"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Cut,
    Outage,
    PumpAway,
    Kill,
    /// A power cut, after which the clock is wrong by so many hours.
    Clock(i64),
    BackUp,
    Restore,
    NewCard,
}

const FAULTS: [Fault; 10] = {
    use Fault::*;
    [BackUp, Cut, Kill, Clock(-72), Restore, PumpAway, Clock(5), NewCard, Outage, Clock(0)]
};

#[test]
fn a_command_arrives_at_most_once_and_in_time_and_has_a_true_receipt() {
    let (kafka, links) = Kafka::behind_proxies("commands-centre", 1);
    let centre = client(&kafka.bootstrap());
    smol::block_on(create(&centre, "doses", 1));
    let config = format!("{CONFIG}bootstrap = [\"{}\"]\n", links[0].address());
    let mut gateway = Gateway::new("commands-once").config(&config);
    gateway.set_env("LD_PRELOAD", tools::shifted_clock().to_str().unwrap());
    gateway.start();
    let (pump, address) = (Pump::default(), gateway.mqtt_address());
    let mut plant = Plant { gateway, link: &links[0], centre, pump: &pump, sent: BTreeMap::new() };
    let receipts = std::thread::scope(|scope| {
        let _running = StopsPump(&pump);
        scope.spawn(|| pump.run(&address));
        let mut faults = FAULTS.to_vec();
        let mut random = Rng::new(1);
        faults.extend((0..90).filter(|_| long()).map(|_| FAULTS[random.below(10) as usize]));
        for fault in faults {
            plant.live_through(fault, Duration::from_millis(random.below(300)));
        }
        plant.wait_for_receipts()
    });
    let mut arrivals = BTreeMap::new();
    for (offset, at_ms) in pump.arrivals.lock().unwrap().iter().copied() {
        let command = plant.sent.get(&offset).unwrap_or_else(|| panic!("{offset} is not ours"));
        assert!(arrivals.insert(offset, at_ms).is_none(), "{command:?} has arrived twice");
        let is_late = command.deadline_ms.is_some_and(|ms| at_ms > ms + TRANSIT_MS);
        assert!(!is_late, "{command:?} has arrived at {at_ms}");
    }
    let mut outcomes = BTreeMap::<&str, usize>::new();
    for (offset, command) in &plant.sent {
        // Any other outcome overrides `unknown`.
        let is_known = receipts[offset].iter().any(|it| it["outcome"] != "unknown");
        let mut valid =
            receipts[offset].iter().filter(|it| !is_known || it["outcome"] != "unknown");
        valid.clone().for_each(|it| assert_true(it, command, arrivals.get(offset).copied()));
        *outcomes.entry(valid.next_back().unwrap()["outcome"].as_str().unwrap()).or_default() += 1;
    }
    println!("{} commands, {} arrived, receipts {outcomes:?}", plant.sent.len(), arrivals.len());
    assert!(outcomes["delivered"] > plant.sent.len() / 2 && outcomes["expired"] > 0);
}

#[test]
fn a_command_whose_key_gives_no_valid_topic_is_rejected() {
    let mut centre = Gateway::new("commands-nameless-centre");
    centre.start();
    let config = format!("{CONFIG}bootstrap = [\"{}\"]\n", centre.bootstrap());
    let centre = client(&centre.bootstrap());
    smol::block_on(create(&centre, "doses", 1));
    smol::block_on(create(&centre, "receipts", 1));
    let mut gateway = Gateway::new("commands-nameless").config(&config);
    gateway.start();
    let mut batch = Builder::new();
    batch.push(wall_ms(), Some(b"pump-07/pump/#"), Some(b"on"), &[]);
    smol::block_on(centre.produce("doses", 0, batch.build(None).into(), Acks::All)).unwrap();
    let receipt = wait_for("it has a receipt", Duration::from_secs(60), || {
        let records = smol::block_on(try_records(&centre, "receipts", 0)).ok()?;
        let mut receipts =
            records.iter().flat_map(|it| serde_json::from_slice(it.value.as_ref()?).ok());
        receipts.find(|it: &Value| it["outcome"] != "held")
    });
    assert_eq!((&receipt["outcome"], receipt.get("client")), (&"rejected".into(), None));
    assert!(receipt["reason"].as_str().unwrap().contains("no valid MQTT topic"), "{receipt}");
}

fn assert_true(receipt: &Value, command: &Command, arrived_ms: Option<i64>) {
    let is_true = match receipt["outcome"].as_str().unwrap() {
        "delivered" => {
            let is_timely = |ms: i64| (ms - receipt["time"].as_i64().unwrap()).abs() < 60_000;
            arrived_ms.is_some_and(is_timely) && receipt["client"] == "pump" && receipt["qos"] == 2
        }
        "expired" => arrived_ms.is_none() && command.deadline_ms.is_some(),
        "unknown" => command.is_in_doubt,
        _ => false,
    };
    assert!(is_true && receipt["site"] == "pump-07", "{receipt}: {command:?}, {arrived_ms:?}");
}

#[derive(Debug)]
#[expect(dead_code, reason = "failures print the fields")]
struct Command {
    offset: i64,
    fault: Fault,
    deadline_ms: Option<i64>,
    /// Whether it had no receipt yet when the card was lost, or can have expired on its way.
    is_in_doubt: bool,
}

struct Plant<'a> {
    gateway: Gateway,
    link: &'a Proxy,
    centre: Client,
    pump: &'a Pump,
    /// By offset, which is also the payload.
    sent: BTreeMap<i64, Command>,
}

impl Plant<'_> {
    /// Sends half of a round's commands `lead` before the fault, and half while it lasts.
    fn live_through(&mut self, fault: Fault, lead: Duration) {
        let backup = self.gateway.folder().join("backup");
        let (backup_path, data) = (backup.to_str().unwrap(), self.gateway.data());
        self.send(fault);
        sleep(lead);
        match fault {
            Fault::Cut => drop(self.link.cut()),
            Fault::Outage => self.link.take_down(),
            Fault::PumpAway => self.pump.is_away.store(true, Relaxed),
            Fault::BackUp => drop(self.gateway.weir(&["backup", backup_path]).success()),
            _ => self.gateway.kill(),
        }
        if matches!(fault, Fault::Restore | Fault::NewCard) {
            let receipts = self.receipts();
            let open = self.sent.iter_mut().filter(|(offset, _)| !receipts.contains_key(offset));
            open.for_each(|(_, command)| command.is_in_doubt = true);
            std::fs::remove_dir_all(&data).unwrap();
        }
        self.send(fault);
        match fault {
            Fault::Outage | Fault::PumpAway => sleep(OUTAGE),
            Fault::Clock(hours) => {
                self.gateway.set_env("CLOCK_SHIFT_SECONDS", &(hours * 3_600).to_string());
                sleep(OUTAGE);
            }
            Fault::Restore if backup.exists() => {
                let data = data.to_str().unwrap();
                self.gateway.weir(&["restore", backup_path, "--data", data]).success();
            }
            Fault::NewCard if backup.exists() => std::fs::remove_dir_all(&backup).unwrap(),
            _ => {}
        }
        self.link.repair();
        self.pump.is_away.store(false, Relaxed);
        if !self.gateway.is_running() {
            self.gateway.start();
        }
        self.gateway.weir(&["mirror", "resume", "commands"]).success();
        self.wait_for_receipts();
    }

    /// Sends half a round's commands, and one for another site.
    fn send(&mut self, fault: Fault) {
        let first = smol::block_on(self.centre.log_end("doses", 0)).unwrap();
        let (mut batch, now_ms) = (Builder::new(), wall_ms());
        let seconds = (LIFETIME_MS / 1_000).to_string();
        batch.push(now_ms, Some(b"pump-08/pump"), Some(first.to_string().as_bytes()), &[]);
        for offset in (first + 1..).take(PER_ROUND / 2) {
            let deadline_ms = (offset % 4 == 0).then_some(now_ms + LIFETIME_MS);
            let expiry = deadline_ms.map(|_| ("mqtt.expiry", Some(seconds.as_bytes())));
            let value = offset.to_string();
            batch.push(now_ms, Some(b"pump-07/pump"), Some(value.as_bytes()), expiry.as_slice());
            let is_in_doubt = deadline_ms.is_some() && !matches!(fault, Fault::Cut | Fault::Outage);
            self.sent.insert(offset, Command { offset, fault, deadline_ms, is_in_doubt });
        }
        let batch = batch.build(None).into();
        smol::block_on(self.centre.produce("doses", 0, batch, Acks::All)).unwrap();
    }

    /// The final receipts, by offset.
    fn receipts(&self) -> BTreeMap<i64, Vec<Value>> {
        let mut receipts = BTreeMap::<i64, Vec<Value>>::new();
        let topic = smol::block_on(self.centre.find_topic("receipts")).unwrap();
        for partition in topic.iter().flat_map(|topic| &topic.partitions) {
            let records = smol::block_on(try_records(&self.centre, "receipts", partition.index));
            for record in records.unwrap_or_default() {
                let receipt: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                if receipt["outcome"] != "held" {
                    receipts.entry(receipt["offset"].as_i64().unwrap()).or_default().push(receipt);
                }
            }
        }
        receipts
    }

    fn wait_for_receipts(&self) -> BTreeMap<i64, Vec<Value>> {
        let missing = |receipts: &BTreeMap<i64, _>| {
            self.sent.values().find(|command| !receipts.contains_key(&command.offset))
        };
        let complete = || Some(self.receipts()).filter(|receipts| missing(receipts).is_none());
        wait_patiently(Duration::from_secs(90), complete).unwrap_or_else(|| {
            panic!("{:?} has no receipt\n{}", missing(&self.receipts()), self.gateway.log())
        })
    }
}

/// A device with a persistent session, which doses when a PUBLISH arrives (MQTT 3.1.1, 4.3.3).
#[derive(Default)]
struct Pump {
    /// The payloads, each with its time.
    arrivals: Mutex<Vec<(i64, i64)>>,
    is_away: AtomicBool,
    is_stopped: AtomicBool,
}

/// Ends the pump's thread, also after a panic.
struct StopsPump<'a>(&'a Pump);

impl Drop for StopsPump<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Relaxed);
    }
}

impl Pump {
    fn run(&self, address: &str) {
        let mut unreleased = HashSet::new();
        while !self.is_stopped.load(Relaxed) {
            if self.is_away.load(Relaxed) || self.serve(address, &mut unreleased).is_err() {
                sleep(Duration::from_millis(100));
            }
        }
    }

    fn serve(&self, address: &str, unreleased: &mut HashSet<Vec<u8>>) -> std::io::Result<()> {
        let (mut mqtt, has_session) = Mqtt::connect_to(address, false, "pump", false)?;
        if !has_session {
            unreleased.clear();
        }
        mqtt.send(&packet(0x82, b"\0\x01\0\x08set/pump\x02"))?;
        while !self.is_away.load(Relaxed) && !self.is_stopped.load(Relaxed) {
            // The response ends the wait for a packet.
            mqtt.send(&packet(0xc0, &[]))?;
            loop {
                match mqtt.receive()? {
                    (0x34 | 0x3c, body) => {
                        let (id, payload) =
                            body.strip_prefix(b"\0\x08set/pump").unwrap().split_at(2);
                        if unreleased.insert(id.to_vec()) {
                            let offset = std::str::from_utf8(payload).unwrap().parse().unwrap();
                            self.arrivals.lock().unwrap().push((offset, wall_ms()));
                        }
                        mqtt.send(&packet(PUBREC, id))?;
                    }
                    (0x62, id) => {
                        unreleased.remove(&id);
                        mqtt.send(&packet(PUBCOMP, &id))?;
                    }
                    (0x90, _) => {}
                    (0xd0, _) => break,
                    other => panic!("{other:?}"),
                }
            }
            sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}
