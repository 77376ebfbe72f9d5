//! The simulated site, a plant nursery: its devices, their topics and their payloads.
//!
//! A value depends only on the device and the time, so live readings continue the curves of the
//! simulated history. Days are in UTC.
//!
//! Topics and fields follow <https://www.zigbee2mqtt.io/guide/usage/mqtt_topics_and_messages.html>
//! and the `SENSOR` telemetry that Tasmota publishes.

use crate::cli::mqtt::{Broker, Connection, Message};
use std::f64::consts::TAU;
use std::io;
use weir_admin::text::moment::format_time;
use weir_protocol::rng::Rng;

/// The Kafka topics with live readings: the default topic, and that of a rule.
pub const TOPICS: [&str; 2] = ["sensors", "tasmota"];
/// The topic of the silent sensor, whose last readings must outlast the retention of the others.
pub const FREEZER_TOPIC: &str = "seed_store";
pub const PARTITIONS: i32 = 4;

pub const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// A pump runs for the first part of each cycle, and fills its tank.
const CYCLE_MS: i64 = 3 * HOUR_MS;
const PUMPING_MS: i64 = HOUR_MS;
const PUMP_WATTS: f64 = 740.0;

#[derive(Clone, Copy)]
enum Kind {
    Climate,
    Pump,
    Soil,
    Boiler,
    Tank,
    Freezer,
}

#[derive(Clone, Copy)]
pub struct Device {
    kind: Kind,
    /// Counts the devices of one kind from 1.
    number: u64,
    /// The time at which batteries were full and energy meters at zero.
    installed_ms: i64,
}

impl Device {
    /// Returns the device of a sensor, in a demo that starts at `now_ms`.
    pub fn new(index: usize, now_ms: i64) -> Device {
        const KINDS: [Kind; 5] = [Kind::Climate, Kind::Pump, Kind::Soil, Kind::Boiler, Kind::Tank];
        let (kind, number) = (KINDS[index % KINDS.len()], (index / KINDS.len()) as u64 + 1);
        Device { kind, number, installed_ms: (now_ms - 40 * DAY_MS).max(0) }
    }

    /// Returns a freezer's sensor, whose battery is empty at `empty_ms`.
    pub fn freezer(empty_ms: i64) -> Device {
        Device { kind: Kind::Freezer, number: 1, installed_ms: empty_ms - 10 * DAY_MS }
    }

    fn name(&self) -> String {
        let number = self.number;
        match self.kind {
            Kind::Climate => format!("greenhouse_{number}/climate"),
            Kind::Soil => format!("greenhouse_{number}/soil"),
            Kind::Freezer => "seed_store/freezer".into(),
            Kind::Pump => format!("pump_{number}"),
            Kind::Boiler => format!("boiler_{number}"),
            Kind::Tank => format!("tank_{number}"),
        }
    }

    fn is_tasmota(&self) -> bool {
        matches!(self.kind, Kind::Pump | Kind::Boiler)
    }

    pub fn topic(&self) -> String {
        let name = self.name();
        match self.kind {
            Kind::Climate | Kind::Soil | Kind::Freezer => format!("zigbee2mqtt/{name}"),
            Kind::Pump | Kind::Boiler => format!("tele/{name}/SENSOR"),
            Kind::Tank => format!("water/{name}/level"),
        }
    }

    pub fn kafka_topic(&self) -> &'static str {
        match self.kind {
            Kind::Freezer => FREEZER_TOPIC,
            _ => TOPICS[usize::from(self.is_tasmota())],
        }
    }

    pub async fn connect(&self, broker: &Broker) -> io::Result<Connection> {
        match self.is_tasmota() {
            true => connect_tasmota(broker, &self.name(), 0).await,
            false => broker.connect(&self.name().replace('/', "_"), None).await,
        }
    }

    pub fn payload(&self, ms: i64) -> String {
        // From -1 at 02:00 to 1 at 14:00.
        let day = (TAU * phase(ms - 8 * HOUR_MS, DAY_MS)).sin();
        let (weather, jitter) = (self.drift(ms, 2 * HOUR_MS), self.drift(ms, 20_000));
        let offset = (self.number % 4) as f64;
        match self.kind {
            Kind::Climate => {
                let warmth = 3.0 * day + 3.5 * day.max(0.0) + 1.2 * weather;
                let temperature = 18.5 + 0.8 * offset + warmth + 0.15 * jitter;
                let humidity = 72.0 - 2.6 * warmth - 0.6 * jitter;
                let fields = format!(r#""humidity":{humidity:.1},"temperature":{temperature:.2}"#);
                self.zigbee(ms, &fields)
            }
            Kind::Soil => {
                // The beds are watered twice a day, and dry out in between.
                let dry = phase(ms - self.number as i64 * HOUR_MS, DAY_MS / 2);
                let moisture = 58.0 - 19.0 * dry * (2.0 - dry) + weather + 0.2 * jitter;
                let temperature = 16.0 + 1.8 * day + 0.4 * weather;
                let fields =
                    format!(r#""soil_moisture":{moisture:.1},"temperature":{temperature:.1}"#);
                self.zigbee(ms, &fields)
            }
            Kind::Freezer => {
                let temperature = -18.5 + 1.1 * (TAU * phase(ms, 2 * HOUR_MS)).sin() + 0.2 * jitter;
                self.zigbee(ms, &format!(r#""temperature":{temperature:.1}"#))
            }
            Kind::Pump => self.energy(ms, 231.0 + 3.0 * weather + jitter),
            Kind::Boiler => format!(
                "{{\"Time\":\"{}\",\"DS18B20\":{{\"Id\":\"{:012X}\",\"Temperature\":{:.1}}},\
                 \"TempUnit\":\"C\"}}",
                tasmota_time(ms),
                0x0316_A279_4B00 + self.number,
                54.0 - 9.0 * day + 2.5 * (TAU * phase(ms, HOUR_MS)).sin() + weather + 0.3 * jitter,
            ),
            Kind::Tank => {
                let at = self.pump_clock(ms).rem_euclid(CYCLE_MS) as f64;
                let (filling, cycle) = (PUMPING_MS as f64, CYCLE_MS as f64);
                let full = (at / filling).min((cycle - at) / (cycle - filling));
                format!("{:.1}", 42.0 + 44.0 * full + 4.0 * weather + 0.2 * jitter)
            }
        }
    }

    fn zigbee(&self, ms: i64, fields: &str) -> String {
        let days = (ms - self.installed_ms) / DAY_MS;
        let battery = match self.kind {
            Kind::Freezer => (10 - days).max(1),
            _ => (100 - days / 8 - (self.number % 7) as i64 * 3).max(5),
        };
        let quality = 150.0 - (self.number % 5) as f64 * 18.0 + 14.0 * self.drift(ms, HOUR_MS / 6);
        format!(r#"{{"battery":{battery},"linkquality":{quality:.0},{fields}}}"#)
    }

    fn energy(&self, ms: i64, voltage: f64) -> String {
        const FACTOR: f64 = 0.84;
        let kilowatt_hours = |ms: i64| {
            let clock = self.pump_clock(ms);
            let pumped = clock.div_euclid(CYCLE_MS) * PUMPING_MS
                + clock.rem_euclid(CYCLE_MS).min(PUMPING_MS);
            pumped as f64 / HOUR_MS as f64 * PUMP_WATTS / 1e3
        };
        let (now, midnight) = (kilowatt_hours(ms), ms - ms.rem_euclid(DAY_MS));
        let is_on = self.pump_clock(ms).rem_euclid(CYCLE_MS) < PUMPING_MS;
        let power = if is_on { PUMP_WATTS + 16.0 * self.drift(ms, 7_000) } else { 0.0 };
        format!(
            "{{\"Time\":\"{}\",\"ENERGY\":{{\"TotalStartTime\":\"{}\",\"Total\":{:.3},\
             \"Yesterday\":{:.3},\"Today\":{:.3},\"Power\":{power:.0},\"ApparentPower\":{:.0},\
             \"Factor\":{:.2},\"Voltage\":{voltage:.0},\"Current\":{:.3}}}}}",
            tasmota_time(ms),
            tasmota_time(self.installed_ms),
            now - kilowatt_hours(self.installed_ms),
            kilowatt_hours(midnight) - kilowatt_hours(midnight - DAY_MS),
            now - kilowatt_hours(midnight),
            power / FACTOR,
            if is_on { FACTOR } else { 0.0 },
            power / FACTOR / voltage,
        )
    }

    /// Shifts the time, so that the pumps take turns.
    fn pump_clock(&self, ms: i64) -> i64 {
        ms + self.number as i64 * CYCLE_MS / 4
    }

    /// Smooth noise between -1 and 1, which changes direction about once per `step_ms`.
    fn drift(&self, ms: i64, step_ms: i64) -> f64 {
        let seed = (self.number << 48) ^ ((self.kind as u64) << 44) ^ step_ms as u64;
        let point = |step: i64| Rng::new(seed.wrapping_add(step as u64)).below(2_001) as f64;
        let (step, part) = (ms.div_euclid(step_ms), phase(ms, step_ms));
        let eased = part * part * (3.0 - 2.0 * part);
        (point(step) * (1.0 - eased) + point(step + 1) * eased) / 1e3 - 1.0
    }
}

/// Connects as Tasmota does: with a will, a retained `Online`, and a subscription to commands.
pub async fn connect_tasmota(broker: &Broker, name: &str, qos: u8) -> io::Result<Connection> {
    let topic = &format!("tele/{name}/LWT");
    let mut connection = broker.connect(name, Some((topic, "Offline"))).await?;
    connection.publish(&Message { topic, payload: "Online", retain: true, ..Message::default() });
    connection.subscribe(&format!("cmnd/{name}/#"), qos);
    Ok(connection)
}

/// Returns how much of the current period has passed, from 0 to 1.
fn phase(ms: i64, period_ms: i64) -> f64 {
    ms.rem_euclid(period_ms) as f64 / period_ms as f64
}

/// Tasmota's times have neither a fraction nor a zone.
fn tasmota_time(ms: i64) -> String {
    let mut time = format_time(ms.max(0) as u64);
    time.truncate(time.len() - ".000Z".len());
    time
}
