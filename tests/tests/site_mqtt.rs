//! MQTT clients of a site: messages published at one gateway are delivered at another, and client
//! state survives the loss of a gateway. `SITE_SEED` and `SITE_ROUNDS` determine which gateway
//! fails and when.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use weir_protocol::rng::Rng;
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::tools::{Background, command, run, run_with_input};
use weir_tests::{Site, long, wait_for};

const DOWNLINK: &str =
    "[[mqtt.downlink]]\ntopic = \"commands\"\nto = \"site/{key}/set\"\nretain = true\n";

/// Numbers that a device publishes, and that a Kafka client writes.
const PUBLISHED: usize = 150;
const WRITTEN: usize = 20;

fn publish(site: &mut Site, gateway: usize, topic: &str, payload: &str) {
    let line = format!("mosquitto_pub -q 1 -t {topic} -m {payload}");
    run(&mut site.mosquitto(gateway, &line)).success();
}

/// Returns the messages of a persistent session, in order of arrival.
fn listen(site: &mut Site, gateway: usize, count: usize) -> Vec<String> {
    let line = format!("mosquitto_sub -c -i listener -q 1 -R -t plant/# -v -W 30 -C {count}");
    let text = run(&mut site.mosquitto(gateway, &line)).success();
    text.lines().map(String::from).collect()
}

#[test]
fn a_client_finds_everything_at_another_gateway_when_its_own_is_lost() {
    let mut site = Site::new("site-mqtt", 3).started();
    run(&mut site.mosquitto(1, "mosquitto_sub -c -i listener -q 1 -t plant/# -E")).success();
    let with_will = "mosquitto_sub -i pump -t none --will-topic plant/pump --will-payload gone \
                     --will-qos 1 --will-retain";
    let mut pump = site.mosquitto(1, with_will);
    let pump = Background::new(pump.stdout(Stdio::null()).stderr(Stdio::null()));
    publish(&mut site, 2, "plant/a", "1");
    assert_eq!(listen(&mut site, 3, 1), ["plant/a 1"]);
    let is_connected = |site: &mut Site| {
        let status = site.gateway(1).status();
        (status["mqtt"]["connections"].as_u64() == Some(1)).then_some(())
    };
    wait_for("the pump is connected", Duration::from_secs(20), || is_connected(&mut site));
    publish(&mut site, 1, "plant/a", "2");
    site.kill(1);
    publish(&mut site, 2, "plant/a", "3");
    let mut heard = listen(&mut site, 2, 3);
    // Only the messages of one topic have an order.
    heard.sort_by_key(|line| line.split(' ').next().map(String::from));
    assert_eq!(heard, ["plant/a 2", "plant/a 3", "plant/pump gone"]);
    // A later subscriber receives it, although the topic of retained messages may also have lost
    // its leader.
    let line = "mosquitto_sub -t plant/# -v -W 30 -C 1";
    let retained = run(&mut site.mosquitto(3, line)).success();
    assert_eq!(retained.trim(), "plant/pump gone");
    drop(pump);
}

/// A `mosquitto_sub` that writes what it hears into a file until it is dropped.
struct Listener {
    _process: Background,
    heard: PathBuf,
}

impl Listener {
    fn new(site: &mut Site, gateway: usize, name: &str, args: &str) -> Listener {
        let heard = site.gateway(gateway).folder().join(name);
        let mut listener =
            site.mosquitto(gateway, &format!("mosquitto_sub -i {name} -q 1 -v {args}"));
        let output = File::create(&heard).unwrap();
        let process = Background::new(listener.stdout(output).stderr(Stdio::null()));
        Listener { _process: process, heard }
    }

    fn heard(&self) -> BTreeSet<String> {
        fs::read_to_string(&self.heard).unwrap().lines().map(String::from).collect()
    }
}

/// Publishes a number to two topics, and again at the next gateway until it is acknowledged.
fn publish_surely(site: &mut Site, device: &mut Option<Mqtt>, gateways: &[usize], number: usize) {
    let mut next = gateways.iter().cycle();
    for (id, topic) in [(1, "job/x"), (2, "plant/x")] {
        wait_for("a publish is acknowledged", Duration::from_secs(60), || {
            if device.is_none() {
                let address = site.gateway(*next.next().unwrap()).mqtt_address();
                *device = Some(Mqtt::connect_to(&address, false, "device", true).ok()?.0);
            }
            let connection = device.as_mut().unwrap();
            let payload = number.to_string();
            let sent = connection.publish(topic, payload.as_bytes(), 1, id, false);
            let answered = sent.and_then(|()| connection.expect(PUBACK, id));
            answered.inspect_err(|_| *device = None).ok()
        });
    }
}

/// Writes one command per pump. If the election of a controller is slow, all gateways disconnect
/// their clients for a moment, and kcat would exit without `-E`.
fn write(bootstrap: &str, numbers: std::ops::Range<usize>) {
    let records: String = numbers.map(|number| format!("pump{number}:{number}\n")).collect();
    let line = format!("kcat -b {bootstrap} -P -E -t commands -K :");
    run_with_input(&mut command(&line), records.as_bytes()).success();
}

/// Starts three gateways, and waits until they all have the cluster level that a downlink needs.
fn site_with_downlink(name: &str) -> Site {
    let mut site = Site::new(name, 3);
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{DOWNLINK}"));
    }
    let mut site = site.started();
    wait_for("the cluster level is raised", Duration::from_secs(60), || {
        (1..=3).any(|it| site.gateway(it).log().contains("raising the cluster")).then_some(())
    });
    // The level is committed when a later change is.
    site.create("later", 1, 3, 2);
    site
}

/// Loses one of three gateways while they serve an offline session, a shared subscription and
/// retained commands.
fn lose_one(seed: u64) {
    let mut rng = Rng::new(seed);
    let lost = 1 + rng.below(3) as usize;
    let left: Vec<usize> = (1..=3).filter(|number| *number != lost).collect();
    let (when, home) = (20 + rng.below(100) as usize, 1 + rng.below(3) as usize);
    println!("seed {seed}: gateway {lost} is lost after {when}; the session is from {home}");
    let mut site = site_with_downlink(&format!("site-mqtt-lost-{seed}"));
    write(&site.bootstrap(), 0..1);
    let filters = "-t plant/# -t site/#";
    let session = format!("mosquitto_sub -c -i away -q 1 {filters} -E");
    run(&mut site.mosquitto(home, &session)).success();
    let members: Vec<Listener> = [lost, left[0]]
        .map(|gateway| {
            Listener::new(&mut site, gateway, &format!("on-{gateway}"), "-t $share/g/job/#")
        })
        .into();
    wait_for("both members have subscribed", Duration::from_secs(30), || {
        let mut count = |gateway| site.gateway(gateway).status()["mqtt"]["subscribers"].as_u64();
        (count(lost) >= Some(1) && count(left[0]) >= Some(1)).then_some(())
    });
    let mut device = None;
    for number in 0..PUBLISHED {
        if number == when {
            write(&site.bootstrap(), 1..WRITTEN / 2);
            site.kill(lost);
            write(&site.bootstrap(), WRITTEN / 2..WRITTEN);
        }
        publish_surely(&mut site, &mut device, &[lost, left[0], left[1]], number);
    }
    let lines = |topic: &str| (0..PUBLISHED).map(|number| format!("{topic} {number}")).collect();
    let published: BTreeSet<String> = lines("plant/x");
    let command = |number| format!("site/pump{number}/set {number}");
    let written: BTreeSet<String> = (1..WRITTEN).map(command).collect();
    let back = Listener::new(&mut site, left[1], "away", &format!("-c {filters}"));
    let new = Listener::new(&mut site, left[0], "new", "-t site/#");
    let soon = Duration::from_secs(60);
    let missing = |wanted: &BTreeSet<String>, heard: &BTreeSet<String>| {
        wanted.difference(heard).next().cloned()
    };
    let all = || members.iter().flat_map(Listener::heard).collect::<BTreeSet<String>>();
    for (what, wanted, heard) in [
        ("the session has its messages", &published, &(|| back.heard()) as &dyn Fn() -> _),
        ("the session has the commands", &written, &|| back.heard()),
        ("the commands are retained", &written, &|| new.heard()),
        ("the group has its messages", &lines("job/x"), &all),
    ] {
        let what = format!("seed {seed}: {what}");
        wait_for(&what, soon, || missing(wanted, &heard()).is_none().then_some(()));
    }
}

#[test]
fn a_downlink_of_a_new_site_starts_while_a_gateway_is_down() {
    let mut site = site_with_downlink("site-mqtt-new");
    site.kill(2);
    write(&site.bootstrap(), 0..1);
    let heard = run(&mut site.mosquitto(1, "mosquitto_sub -t site/# -v -W 60 -C 1")).success();
    assert_eq!(heard.trim(), "site/pump0/set 0");
}

#[test]
fn a_command_that_is_written_without_a_controller_arrives_after_the_election() {
    let mut site = site_with_downlink("site-mqtt-election");
    site.kill(2);
    site.kill(3);
    wait_for("the last gateway is cut off", Duration::from_secs(60), || {
        site.gateway(1).log().contains("controller unreachable").then_some(())
    });
    let bootstrap = site.bootstrap();
    let writer = std::thread::spawn(move || write(&bootstrap, 0..1));
    std::thread::sleep(Duration::from_secs(3));
    assert!(!writer.is_finished(), "kcat keeps trying");
    site.gateway(3).start();
    writer.join().unwrap();
    let heard = run(&mut site.mosquitto(1, "mosquitto_sub -t site/# -v -W 60 -C 1")).success();
    assert_eq!(heard.trim(), "site/pump0/set 0");
}

#[test]
fn nothing_that_was_acknowledged_is_lost_with_any_one_gateway() {
    let number = |name: &str| std::env::var(name).ok()?.parse().ok();
    let from: u64 = number("SITE_SEED").unwrap_or(1);
    let rounds = number("SITE_ROUNDS").unwrap_or(if long() { 30 } else { 2 });
    (from..from + rounds).for_each(lose_one);
}
