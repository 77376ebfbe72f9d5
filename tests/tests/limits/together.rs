//! Every feature at its stated limit, on one gateway with 128 MiB.
//!
//! The features take their memory first and keep reading, so the broker must find its reserved
//! share afterwards. With `--long`, the broker reaches all of its limits too, and every query and
//! sink reads the readings whose acknowledgements are timed.

use super::{CAP_MIB, Load, PATIENCE, console, kafka, mqtt, peak_mib, small_gateway};
use serde_json::json;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use weir_tests::mqtt::{Mqtt, PUBACK};
use weir_tests::web::{self, Receiver};
use weir_tests::{Gateway, free_port, long, say, wait_for, wait_within};

const QUERIES: usize = 100;
/// These queries keep a waveform for each sensor, which takes most of the memory for state.
const LARGE_QUERIES: usize = 3;
const WAVES: u64 = 100;
const SINKS: usize = 64;
const SELECTS: usize = 8;
/// The SELECTs, two exports and a listing of all schemas.
const CLIENTS: usize = SELECTS + 3;
const DELAY_MAX: Duration = Duration::from_secs(1);

struct Station {
    gateway: Gateway,
    centre: Gateway,
    receiver: Receiver,
    registry_port: u16,
    /// The clients whose request has succeeded at least once.
    served: AtomicUsize,
}

/// Sets a flag when dropped, so that the clients also stop after a failure.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn every_feature_at_its_limit_fits_the_smallest_board_and_delays_no_reading() {
    let mut station = Station::start();
    let (mut readings, is_over) = (0, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let (station, _stop) = (&station, Stop(is_over));
        let gateway = &station.gateway;
        readings += station.while_publishing(|| {
            station.fill_registry();
            station.create_queries();
            kafka::waves(gateway, WAVES);
            kafka::largest_batch(gateway, "backfill");
            for number in 0..CLIENTS {
                scope.spawn(move || station.keep_reading(number, is_over));
            }
            let has_served_all = || station.served.load(Ordering::Relaxed) == CLIENTS;
            wait_for("all clients", PATIENCE, || has_served_all().then_some(()));
        });
        readings += kafka::readings(gateway, if long() { 20_000 } else { 200 });
        let before = readings;
        readings += station.while_publishing(|| _ = station.wait_for_readers(before));

        // The broker's own loads delay readings, since they share its threads and the log.
        let mut loads: Vec<Load> = vec![groups, mqtt::wills];
        if long() {
            loads.insert(0, console);
            loads.extend([kafka::producers as Load, mqtt::retained, mqtt::flood]);
        }
        // This one comes last, because others subscribe too.
        loads.push(mqtt::subscriptions);
        let _held: Vec<_> = loads.iter().map(|load| station.apply(*load)).collect();
        readings += kafka::readings(gateway, if long() { 20_000 } else { 200 });
        let pause = Duration::from_secs(if long() { 20 } else { 1 });
        readings += station.while_publishing(|| std::thread::sleep(pause));
        station.apply(mqtt::large_packets);
        station.apply(kafka::large_requests);
    });
    assert_eq!(station.wait_for_readers(readings), readings);

    let peak = peak_mib(&station.gateway);
    say(&format!("limits-together: peak of {peak} MiB"));
    assert!(peak <= CAP_MIB, "{peak} MiB");
    if long() {
        station.gateway.restart();
        readings += kafka::readings(&station.gateway, 100);
        assert_eq!(station.wait_for_readers(readings), readings);
    }
}

/// Uses up the groups that the sinks and the mirrors have left, and the memory for offsets.
fn groups(gateway: &Gateway) -> Vec<TcpStream> {
    kafka::create(&kafka::client(gateway), "read", 100);
    let name = |at| format!("group-{at}");
    assert!(kafka::commit_until_rejected(gateway, name, 1, 0) > 900);
    assert!(kafka::commit_until_rejected(gateway, name, 100, 4_096) >= 20);
    Vec::new()
}

impl Station {
    fn start() -> Station {
        let (centre, receiver) = (Gateway::started("limits-centre"), Receiver::start());
        let registry_port = free_port();
        let mut config = format!("[schemas]\nlisten = \"127.0.0.1:{registry_port}\"\n");
        if long() {
            config += "[[mqtt.rule]]\nfilter = \"pump/bar\"\ntopic = \"readings\"\n";
        }
        for (name, topic) in [("a", "readings"), ("b", if long() { "large" } else { "waves" })] {
            let to = centre.bootstrap();
            config += &format!("[[mirror]]\nname = {name:?}\nbootstrap = [{to:?}]\n");
            config += &format!("topics = [{topic:?}]\nprefix = \"gw.\"\n");
        }
        config.extend((0..SINKS).map(|number| receiver.sink(&format!("s{number}"), "readings")));
        let mut gateway = small_gateway("limits-together").config(&config);
        gateway.start();
        assert!(gateway.status()["memory_shortfall"].is_null(), "the configuration fits");
        kafka::create(&kafka::client(&gateway), "waves", 1);
        if !long() {
            kafka::create(&kafka::client(&gateway), "readings", 1);
        }
        Station { gateway, centre, receiver, registry_port, served: AtomicUsize::new(0) }
    }

    fn apply(&self, load: Load) -> Vec<TcpStream> {
        let held = load(&self.gateway);
        if long() {
            say(&format!("limits-together: peak of {} MiB so far", peak_mib(&self.gateway)));
        }
        held
    }

    fn fill_registry(&self) {
        let rejected = (0..1_000).find_map(|number| {
            let (name, doc) = (format!("R{number}"), "d".repeat(200_000));
            let schema = json!({"type": "record", "name": name, "doc": doc, "fields": []});
            let (code, response) = web::register(self.registry_port, &name, &schema).unwrap();
            (code != 200).then_some((number, response))
        });
        let (count, response) = rejected.expect("there is a limit");
        assert!(count >= 10, "{count} schemas: {response}");
    }

    /// Of the small queries, every other one keeps a window for each sensor.
    fn create_queries(&self) {
        let windows = "WINDOW TUMBLING (SIZE 1 DAY) GROUP BY key EMIT FINAL";
        let statement = |n| match n {
            ..LARGE_QUERIES => {
                format!("CREATE TABLE large{n} AS SELECT key, LAST(value) FROM waves {windows};")
            }
            _ if n % 2 == 0 => {
                format!("CREATE TABLE q{n} AS SELECT key, AVG(bar) FROM readings {windows};")
            }
            _ => format!("CREATE STREAM q{n} AS SELECT key, bar FROM readings WHERE bar > 8;"),
        };
        web::sql(self.gateway.http_port, &(0..QUERIES).map(statement).collect::<String>());
    }

    /// Repeats a SELECT, an export or a listing of all schemas. Each may be rejected for lack of
    /// memory, but must get a response.
    fn keep_reading(&self, number: usize, is_over: &AtomicBool) {
        let (http, sql) = (self.gateway.http_port, "/api/v1/sql");
        let (port, path, body) = match number {
            0 => (http, "/api/v1/topics/waves/records?since=earliest&format=csv", ""),
            1 => (http, "/api/v1/topics/backfill/records?last=1&format=csv", ""),
            2 => (self.registry_port, "/schemas", ""),
            3 | 4 => (http, sql, "SELECT COUNT(*) FROM backfill;"),
            _ => (http, sql, "SELECT key, MAX(bar) FROM readings GROUP BY key;"),
        };
        let mut was_served = false;
        while !is_over.load(Ordering::Relaxed) {
            let (code, response) = web::request(port, path, body).unwrap();
            assert!(matches!(code, 200 | 429 | 503), "{path}: {response}");
            if code == 200 && !std::mem::replace(&mut was_served, true) {
                self.served.fetch_add(1, Ordering::Relaxed);
            }
            let pause = Duration::from_secs(if long() || !was_served { 1 } else { 10 });
            wait_within(pause, || is_over.load(Ordering::Relaxed).then_some(()));
        }
    }

    /// Does the work while a device publishes, and checks its acknowledgements. Returns the number
    /// of records that the device has added to `readings`.
    fn while_publishing(&self, work: impl FnOnce()) -> u64 {
        let is_over = &AtomicBool::new(false);
        let (count, delay) = std::thread::scope(|scope| {
            let (device, stop) = (scope.spawn(|| self.publish(is_over)), Stop(is_over));
            work();
            drop(stop);
            device.join().unwrap()
        });
        say(&format!("limits-together: {count} acknowledgements, delayed by up to {delay:?}"));
        assert!(delay <= DELAY_MAX, "{delay:?}");
        if long() { count } else { 0 }
    }

    /// Returns the number of readings and the longest delay. Each reading also goes to the centre,
    /// which has no features. Its response time is that of the machine's disk, and is deducted.
    /// So is the share of the delay that is due to the machine's load.
    fn publish(&self, is_over: &AtomicBool) -> (u64, Duration) {
        let connect = |to: &Gateway| Mqtt::connect(to.mqtt_port, true, "pump", true).unwrap().0;
        let mut devices = [&self.centre, &self.gateway].map(connect);
        let (mut count, mut longest) = (0, Duration::ZERO);
        while !is_over.load(Ordering::Relaxed) {
            for device in &mut devices {
                device.publish("pump/bar", br#"{"bar": 2.5}"#, 1, 1, false).unwrap();
            }
            let [control, station] = devices.each_mut().map(|device| {
                device.expect(PUBACK, 1).unwrap();
                Instant::now()
            });
            (count, longest) =
                (count + 1, longest.max((station - control).div_f64(weir_tests::load())));
            std::thread::sleep(Duration::from_millis(100));
        }
        (count, longest)
    }

    /// Waits until every query, every sink and the mirror have read at least this many readings.
    /// Returns the number at the centre.
    fn wait_for_readers(&self, readings: u64) -> u64 {
        wait_for("the queries and sinks", PATIENCE * 2, || {
            std::thread::sleep(Duration::from_millis(500));
            (self.receiver.records() >= readings * SINKS as u64).then_some(())?;
            let status = self.gateway.status();
            let (queries, sinks) = (status["queries"].as_array()?, status["sinks"].as_array()?);
            assert!(sinks.iter().all(|sink| sink["records_rejected"] == 0), "{sinks:?}");
            let is_done = |query: &&serde_json::Value| {
                assert!(query["state"] != "failed" && query["unreadable"] == 0, "{query}");
                let is_large = query["inputs"][0] == "waves";
                query["records_in"].as_u64() >= Some(if is_large { WAVES } else { readings })
            };
            (queries.iter().filter(is_done).count() == QUERIES).then_some(())
        });
        let args = ["consume", "gw.readings", "--from-beginning", "--exit"];
        let mirrored = || self.centre.weir(&args).stdout.lines().count() as u64;
        wait_for("the mirror", PATIENCE, || Some(mirrored()).filter(|count| *count >= readings))
    }
}
