//! Measures the rate at which a scratch gateway acknowledges MQTT readings at QoS 1.
//!
//! Its log is small, so it is soon full and must pack and delete as it goes, like a gateway that
//! has run for months. Its flushes are not capped, since the card is what is being measured.

use super::board::read;
use super::report::{Check, Verdict};
use crate::cli::Login;
use crate::cli::mqtt::{Broker, Connection, Message, PUBACK, Protocol};
use crate::cli::output::ProgressLine;
use crate::cli::scratch::{Directory, Port, Process};
use futures_lite::FutureExt;
use serde_json::json;
use std::cell::Cell;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use weir_admin::text::units::{format_bytes, format_count};
use weir_net::runtime::{sleep, within};
use weir_protocol::rng::Rng;

pub const LOG_BYTES: u64 = 16 << 20;

/// The readings after which the log must free space for more.
const LOG_READINGS: u64 = LOG_BYTES / 100;
const DEVICES: usize = 16;
/// The readings that a device sends before it waits for their acknowledgements.
const BURST: u16 = 100;
/// A generous estimate of the bytes written for a reading, if the kernel does not count them.
const READING_BYTES: u64 = 400;
/// The time allowed for the start, and for the acknowledgement of a burst.
const TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest run that can show throttling.
const DURATION_MIN: Duration = Duration::from_secs(60);
/// The report shows the rate in this many parts of the run.
const PARTS: usize = 6;
/// A rate that ends below this share of its best has been throttled.
const STEADY_PERCENT: u64 = 70;

/// The time since the start, and the readings acknowledged by then.
pub type Sample = (Duration, u64);

pub async fn measure(
    directory: &Directory,
    duration: Duration,
    written_max: u64,
    under_load: &mut dyn FnMut(),
) -> io::Result<Check> {
    let (kafka, mqtt) = (Port::reserve()?, Port::reserve()?);
    let settings = format!(
        "[kafka]\nlisten = '{}'\n[mqtt]\nlisten = '{}'\n[http]\nlisten = 'off'\n\
         [flash]\nbytes = {LOG_BYTES}\nflushes_per_second = 'unlimited'\nkeep_until_full = true\n",
        kafka.address, mqtt.address
    );
    let mut gateway = Process::new("gateway", directory, &settings)?;
    gateway.start().map_err(io::Error::other)?;
    let devices = within(TIMEOUT, connect(&mut gateway, &mqtt)).await;
    let devices =
        devices.ok_or(io::Error::other("the scratch gateway did not start in time"))??;
    let (acknowledged, start) = (Cell::new(0), Instant::now());
    let mut progress = ProgressLine::new(SAMPLE_INTERVAL);
    let watch = async {
        let mut samples = vec![(Duration::ZERO, 0)];
        loop {
            under_load();
            sleep(SAMPLE_INTERVAL).await;
            let (elapsed, count) = (start.elapsed(), acknowledged.get());
            samples.push((elapsed, count));
            let written = written_bytes(&gateway).unwrap_or(LOG_BYTES + count * READING_BYTES);
            if elapsed >= duration && count > 0 || written >= written_max {
                return Ok(check(&samples, written));
            }
            progress.show(|| {
                let (left, rate) =
                    (duration.saturating_sub(elapsed).as_secs(), format_count(rate(&samples)));
                format!(
                    "\x1b[K{left} s left, {rate} readings/s, {} written\r",
                    format_bytes(written)
                )
            });
        }
    };
    let result = watch.or(async { Err(publish(devices, &acknowledged).await) }).await;
    progress.clear();
    // If the gateway has crashed, its log explains more than a lost connection does.
    gateway.revive().map_err(io::Error::other)?;
    result
}

/// Connects the devices, and waits until the gateway has stored a first burst.
async fn connect(gateway: &mut Process, mqtt: &Port) -> io::Result<Vec<Device>> {
    let broker = Broker::new(&mqtt.address.to_string(), &Login::none(), Protocol::CleanV3);
    let broker = broker.map_err(|failure| io::Error::other(failure.message()))?;
    let mut devices = Vec::new();
    while devices.len() < DEVICES {
        let (name, rng) = (format!("pump-{}", devices.len()), Rng::new(devices.len() as u64));
        match broker.connect(&name, None).await {
            Ok(connection) => {
                let topic = format!("plant/{name}/state");
                devices.push(Device { connection, topic, rng, in_flight: 0 });
            }
            Err(_) => {
                gateway.revive().map_err(io::Error::other)?;
                sleep(SAMPLE_INTERVAL).await;
            }
        }
    }
    for _ in 0..2 {
        devices[0].next_burst(&Cell::new(0)).await?;
    }
    Ok(devices)
}

/// Publishes until that fails.
async fn publish(mut devices: Vec<Device>, acknowledged: &Cell<u64>) -> io::Error {
    loop {
        for device in &mut devices {
            let sent = within(TIMEOUT, device.next_burst(acknowledged)).await;
            if let Err(error) = sent.unwrap_or(Err(io::ErrorKind::TimedOut.into())) {
                return io::Error::other(format!("the gateway stopped acknowledging: {error}"));
            }
        }
        smol::future::yield_now().await;
    }
}

struct Device {
    connection: Connection,
    topic: String,
    rng: Rng,
    in_flight: u16,
}

impl Device {
    /// Waits for the acknowledgements of the last burst, and sends another.
    async fn next_burst(&mut self, acknowledged: &Cell<u64>) -> io::Result<()> {
        while self.in_flight > 0 {
            if self.connection.receive().await?.head == PUBACK {
                self.in_flight -= 1;
                acknowledged.set(acknowledged.get() + 1);
            }
        }
        for packet_identifier in 1..=BURST {
            let [heat, bar, flow] = [(); 3].map(|()| self.rng.below(100));
            let payload =
                &format!(r#"{{"temperature":21.{heat},"pressure":3.{bar},"flow":{flow}}}"#);
            let topic = &self.topic;
            self.connection.publish(&Message {
                topic,
                payload,
                qos: 1,
                packet_identifier,
                ..Message::default()
            });
        }
        self.in_flight = BURST;
        self.connection.flush().await
    }
}

/// See proc_pid_io(5).
fn written_bytes(gateway: &Process) -> Option<u64> {
    let counters = read(Path::new("/proc"), &format!("{}/io", gateway.id()?))?;
    counters.lines().find_map(|line| line.strip_prefix("wchar: "))?.parse().ok()
}

/// Returns the readings per second between the first and the last sample.
fn rate(samples: &[Sample]) -> u64 {
    let [(from, before), .., (to, after)] = samples else { return 0 };
    ((after - before) as f64 / (*to - *from).as_secs_f64()) as u64
}

/// Judges a run of two or more samples. The sustained rate is that of its last third.
pub fn check(samples: &[Sample], written_bytes: u64) -> Check {
    let last = samples.len() - 1;
    let (parts, duration) = (PARTS.min(last), samples[last].0);
    let part = |index| rate(&samples[last * index / parts..=last * (index + 1) / parts]);
    let course: Vec<u64> = (0..parts).map(part).collect();
    let sustained = rate(&samples[last * 2 / 3..]);
    // Any board is quicker until the log is full.
    let filling = (0..parts).filter(|index| samples[last * index / parts].1 < LOG_READINGS).count();
    let best = course.iter().skip(filling).copied().max().unwrap_or(0);
    let (verdict, advice) = if duration < DURATION_MIN || filling > PARTS / 2 {
        (Verdict::Unknown, "Too short to show throttling: raise --seconds or --write-max.")
    } else if sustained * 100 <= best * STEADY_PERCENT {
        (Verdict::Warning, "The rate fell: the card or the processor throttles, or had other work.")
    } else {
        (Verdict::Ok, "")
    };
    let summary = format!(
        "{} readings/s at QoS 1 by the end of {} s, with {} written. Over time: {}",
        format_count(sustained),
        duration.as_secs(),
        format_bytes(written_bytes),
        course.iter().map(|rate| format_count(*rate)).collect::<Vec<_>>().join(" / "),
    );
    Check::new(verdict, &summary).advice(advice).figures(json!({
        "readings_per_second": sustained,
        "readings_per_second_over_time": course,
        "readings": samples[last].1,
        "seconds": duration.as_secs(),
        "written_bytes": written_bytes,
    }))
}
