//! Runs a station with every feature through a month's traffic, and checks that its memory is flat.
//!
//! The station has 128 MiB, and 100 sensors that report every minute with QoS 1, which makes 4.3
//! million readings. A tenth of them are encoded as Avro. It has a live subscriber, a consumer
//! group, four queries, a sink, an MQTT source, an ACL file, mirrors in both directions and fleet
//! reports.
//!
//! | every | happens |
//! |---|---|
//! | three minutes | a client with a new identifier subscribes and leaves |
//! | hour | a sensor reconnects, a retained state changes, a command arrives, a scrape |
//! | day | an export, a SELECT, a reload, an outage of the centre; an offline session catches up |
//!
//! A day takes 20 seconds. Retention, windows, checkpoints and reports are shortened to match, and
//! the log is small enough to wrap around. The gateway's clock is not sped up, because its timeouts
//! would then expire during ordinary flushes. `WEIR_TESTS_MONTH_DAYS` sets the length [30].
//!
//! The visitors fill the history of clients within the first tenth, so that its growth up to its
//! limit is not taken for a leak. The sensors' own histories still grow, by 0.1 MiB in all, and the
//! log's write queue keeps the capacity of its largest commit of relocated frames, about 0.3 MiB.
//!
//! Buffers and caches vary by megabytes with the speed of the machine, which would hide a leak. So
//! the traffic pauses four times, from the end of the first tenth on, until they have been freed.

use crate::limits::small_gateway;
use serde_json::json;
use smol::block_on;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use weir_client::{Acks, Consumer, ConsumerSettings, EARLIEST};
use weir_protocol::batch::Builder;
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
use weir_tests::numbered::{client, create};
use weir_tests::tools::signal;
use weir_tests::web::{self, Receiver};
use weir_tests::{Gateway, free_port, long, say, skipped, wait_for};

const SENSORS: u64 = 100;
const DAY: Duration = Duration::from_secs(20);
const MINUTES_PER_DAY: u64 = 1_440;
/// A leak of one byte for every four readings exceeds this.
const GROWTH_KIB_MAX: u64 = 1_024;
/// The limit under traffic, whose rate doubles while the test makes up for a slow period.
const BUSY_GROWTH_KIB_MAX: u64 = 1_024;
/// Caches expire within 20 s, and freed memory is returned within another 20 s.
const PAUSE: Duration = Duration::from_secs(42);
const LIMIT: Duration = Duration::from_secs(120);

const QUERIES: &str = "
    CREATE TABLE means AS SELECT key, MIN(bar), MAX(bar), AVG(bar) FROM sensors
      WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 1 SECOND) GROUP BY key EMIT FINAL;
    CREATE STREAM alarms AS SELECT key, bar FROM sensors WHEN bar > 9 UNTIL bar < 5;
    CREATE STREAM changes AS SELECT key, bar FROM pressures EMIT ON CHANGE BY 2;
    CREATE STREAM pairs AS SELECT a.key, a.bar, b.bar AS other FROM alarms a
      JOIN alarms b WITHIN 1 SECOND ON a.key = b.key;";

struct Station {
    gateway: Gateway,
    centre: Gateway,
    receiver: Receiver,
    registry_port: u16,
    sensors: Vec<Mqtt>,
    /// The unacknowledged readings of each sensor.
    in_flight: u16,
    /// The messages that the live subscriber has received, and the records of the consumer group.
    delivered: Arc<AtomicU64>,
    consumed: Arc<AtomicU64>,
}

#[test]
fn the_memory_of_a_station_is_flat_after_the_first_tenth_of_a_month() {
    if !long() {
        return skipped("a month's traffic: tests/run --long");
    }
    let days: u64 = std::env::var("WEIR_TESTS_MONTH_DAYS").map_or(30, |it| it.parse().unwrap());
    let (mut station, mut start) = (Station::start(), Instant::now());
    let (mut samples, mut paused) = (Vec::new(), Vec::new());
    let pause_days = [days / 10, days * 4 / 10, days * 7 / 10, days - 1];
    for minute in 0..days * MINUTES_PER_DAY {
        let due = DAY.mul_f64(minute as f64 / MINUTES_PER_DAY as f64);
        std::thread::sleep(due.saturating_sub(start.elapsed()));
        station.minute(minute);
        if minute % 3 == 0 {
            let mut visitor = connect(&station.gateway, &format!("visitor-{minute}"), true);
            subscribe(&mut visitor, &format!("replies/{minute}"), 1);
        }
        // On a slow disk, several minutes share a flush, so that the month takes no longer.
        if start.elapsed() < due + DAY / 24 || minute % 30 == 29 {
            station.wait_for_acknowledgements();
        }
        if minute % 60 == 59 {
            station.hour(minute / 60);
            samples.push(anonymous_kib(&station.gateway));
        }
        if minute % MINUTES_PER_DAY == MINUTES_PER_DAY / 2 {
            station.day(minute);
            if pause_days.contains(&(minute / MINUTES_PER_DAY)) {
                paused.push(lowest_kib_in_a_pause(&station.gateway));
                start += PAUSE;
            }
        }
    }
    station.check_that_everything_kept_up(days * MINUTES_PER_DAY);
    // The lowest sample is 2 MiB less in a tenth that has one just after a pause or a trim.
    let busy: Vec<u64> = samples.chunks(samples.len().div_ceil(10)).map(median).collect();
    say(&format!("month: KiB of anonymous memory in pauses: {paused:?}; by tenth: {busy:?}"));
    assert!(paused.iter().all(|kib| *kib <= paused[0] + GROWTH_KIB_MAX), "{paused:?}");
    assert!(busy[2..].iter().all(|kib| *kib <= busy[1] + BUSY_GROWTH_KIB_MAX), "{busy:?}");
}

fn median(samples: &[u64]) -> u64 {
    *samples.to_vec().select_nth_unstable(samples.len() / 2).1
}

/// Samples often, to see the heap just after a trim. The scrub goes on in a pause, and the 1 MiB
/// that its next read frees can stay resident until the following trim.
fn lowest_kib_in_a_pause(gateway: &Gateway) -> u64 {
    let (start, mut lowest) = (Instant::now(), u64::MAX);
    while start.elapsed() < PAUSE {
        lowest = lowest.min(anonymous_kib(gateway));
        std::thread::sleep(Duration::from_millis(10));
    }
    lowest
}

fn anonymous_kib(gateway: &Gateway) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.pid())).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    value.trim().trim_end_matches(" kB").parse().unwrap()
}

fn configuration(centre: &Gateway, receiver: &Receiver, registry_port: u16) -> String {
    let (kafka, mqtt) = (centre.bootstrap(), centre.mqtt_address());
    let acl_file = centre.folder().join("station.acl");
    std::fs::write(&acl_file, "topic deny secret/#\ntopic readwrite #\n").unwrap();
    format!(
        r#"{}
        [auth]
        acl_file = {acl_file:?}
        [flash]
        checkpoint_bytes = "1MiB"
        scrub_days = 0.0016
        [topic_defaults]
        "retention.ms" = {}
        [schemas]
        listen = "127.0.0.1:{registry_port}"
        [fleet]
        name = "station"
        interval = "1s"
        [[mqtt.rule]]
        filter = "pumps/+"
        topic = "pressures"
        subject = "pressures-value"
        [[mqtt.downlink]]
        topic = "commands"
        to = "valves/{{key}}/set"
        [[mqtt.source]]
        name = "hq"
        url = "mqtt://{mqtt}"
        filters = ["weather/#"]
        publish = ["state/#"]
        [[mirror]]
        name = "up"
        bootstrap = ["{kafka}"]
        topics = ["sensors", "means", "alarms"]
        prefix = "station."
        [[mirror]]
        name = "down"
        direction = "down"
        bootstrap = ["{kafka}"]
        topics = ["commands"]
        "#,
        receiver.sink("cloud", "pressures"),
        (2 * DAY).as_millis()
    )
}

fn connect(gateway: &Gateway, id: &str, is_clean: bool) -> Mqtt {
    Mqtt::connect(gateway.mqtt_port, false, id, is_clean).unwrap().0
}

fn subscribe(client: &mut Mqtt, filter: &str, qos: u8) {
    let body = [&[0, 1, 0, filter.len() as u8][..], filter.as_bytes(), &[qos]].concat();
    client.send(&packet(0x82, &body)).unwrap();
    assert_eq!(client.receive().unwrap().0, 0x90);
}

/// Receives and acknowledges `count` messages with QoS 1.
fn acknowledge(client: &mut Mqtt, count: u64) {
    for _ in 0..count {
        let (_, body) = client.receive().unwrap();
        let id = 2 + usize::from(body[1]);
        client.send(&packet(PUBACK, &body[id..id + 2])).unwrap();
    }
}

/// Counts the messages of a subscriber with QoS 0, until the gateway ends.
fn count_messages(mut stream: TcpStream, count: &AtomicU64) -> std::io::Result<()> {
    stream.set_read_timeout(None)?;
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = std::io::Read::read(&mut stream, &mut buffer)? {
        let ends = buffer[..length].iter().filter(|byte| **byte == b'}').count();
        count.fetch_add(ends as u64, Ordering::Relaxed);
    }
    Ok(())
}

async fn consume(bootstrap: &str, count: &AtomicU64) -> weir_client::Result<()> {
    let topics = vec!["pressures".into()];
    let settings = ConsumerSettings { reset_to: EARLIEST, ..ConsumerSettings::default() };
    let mut consumer = Consumer::in_group(client(bootstrap), "dashboard", topics, settings);
    loop {
        consumer.poll().await?;
        consumer.commit().await?;
        let positions = consumer.positions().iter().map(|position| position.offset as u64);
        count.store(positions.sum(), Ordering::Relaxed);
        smol::Timer::after(Duration::from_millis(50)).await;
    }
}

impl Station {
    fn start() -> Station {
        let (centre, receiver) = (Gateway::started("month-centre"), Receiver::start());
        centre.weir(&["fleet", "--bootstrap", &centre.bootstrap(), "init"]).success();
        block_on(create(&client(&centre.bootstrap()), "commands", 1));
        let registry_port = free_port();
        let config = configuration(&centre, &receiver, registry_port);
        let mut gateway = small_gateway("month").config(&config).set("flash.bytes=128MiB");
        gateway.start();
        let sensors = (0..SENSORS).map(|at| connect(&gateway, &format!("s{at}"), false)).collect();
        let (in_flight, delivered, consumed) = Default::default();
        let mut station = Station {
            gateway,
            centre,
            receiver,
            registry_port,
            sensors,
            in_flight,
            delivered,
            consumed,
        };
        station.register();
        station.start_readers();
        station
    }

    fn start_readers(&mut self) {
        let mut panel = connect(&self.gateway, "panel", true);
        subscribe(&mut panel, "pumps/#", 0);
        subscribe(&mut connect(&self.gateway, "tablet", false), "plant/1", 1);
        let (delivered, consumed) = (self.delivered.clone(), self.consumed.clone());
        std::thread::spawn(move || count_messages(panel.stream, &delivered));
        self.minute(0);
        self.wait_for_acknowledgements();
        web::sql(self.gateway.http_port, QUERIES);
        let bootstrap = self.gateway.bootstrap();
        std::thread::spawn(move || block_on(consume(&bootstrap, &consumed)));
    }

    fn register(&self) {
        let fields = json!([{"name": "bar", "type": "double"}, {"name": "n", "type": "long"}]);
        let schema = json!({"type": "record", "name": "Reading", "fields": fields});
        let (code, response) =
            web::register(self.registry_port, "pressures-value", &schema).unwrap();
        assert_eq!(code, 200, "{response}");
    }

    fn minute(&mut self, minute: u64) {
        self.in_flight += 1;
        for (number, sensor) in (0..).zip(&mut self.sensors) {
            let topic = format!("{}/{number}", if number % 10 == 0 { "pumps" } else { "plant" });
            let bar = ((minute + number * 7) % 480) as f64 / 50.0;
            let reading = format!(r#"{{"bar": {bar}, "n": {minute}}}"#);
            sensor.publish(&topic, reading.as_bytes(), 1, self.in_flight, false).unwrap();
        }
    }

    fn wait_for_acknowledgements(&mut self) {
        for id in 1..=std::mem::take(&mut self.in_flight) {
            self.sensors.iter_mut().for_each(|sensor| sensor.expect(PUBACK, id).unwrap());
        }
    }

    fn hour(&mut self, hour: u64) {
        let number = hour % SENSORS;
        self.sensors[number as usize] = connect(&self.gateway, &format!("s{number}"), false);
        let mut switch = connect(&self.gateway, "switch", true);
        switch.send(&packet(0x33, b"\0\x07state/a\0\x01on")).unwrap();
        switch.expect(PUBACK, 1).unwrap();

        connect(&self.centre, "forecast", true).publish("weather/wind", b"3", 0, 0, false).unwrap();
        let (mut command, centre) = (Builder::new(), client(&self.centre.bootstrap()));
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        command.push(now, Some(b"inlet"), Some(b"open"), &[]);
        block_on(centre.produce("commands", 0, command.build(None).into(), Acks::All)).unwrap();
        self.get("/metrics");
    }

    fn day(&mut self, minute: u64) {
        self.register();
        for path in ["/", "/readings", "/api/v1/topics/alarms/records?since=earliest&format=csv"] {
            self.get(path);
        }
        web::sql(self.gateway.http_port, "SELECT key, COUNT(*) FROM alarms GROUP BY key;");
        acknowledge(&mut connect(&self.gateway, "tablet", false), minute.min(MINUTES_PER_DAY));
        signal(self.gateway.pid(), "HUP");
        self.centre.restart();
    }

    fn get(&self, path: &str) {
        let (code, response) = web::request(self.gateway.http_port, path, "").unwrap();
        assert_eq!(code, 200, "{path}: {response}");
    }

    /// A feature that had stopped would not have shown its leaks.
    fn check_that_everything_kept_up(&self, minutes: u64) {
        let pressures = minutes * SENSORS / 10;
        let status = wait_for("all readers", LIMIT, || {
            let status = self.gateway.status();
            let counts = [&self.delivered, &self.consumed].map(|it| it.load(Ordering::Relaxed));
            let is_mirrored =
                status["mirror"]["routes"].as_array()?.iter().all(|it| it["lag"] == 0);
            let is_read =
                counts.into_iter().chain([self.receiver.records()]).all(|it| it >= pressures);
            (is_mirrored && is_read).then_some(status)
        });
        for query in status["queries"].as_array().unwrap() {
            let has_run = query["state"] == "running" && query["records_out"] != 0;
            assert!(has_run && query["missed"] == 0, "{query}");
        }
        assert!(status["mqtt"]["sources"][0]["messages"].as_u64().unwrap() > 0, "{status}");
    }
}
