//! One simulated sensor: an MQTT connection that publishes numbered readings, and resends them
//! until they are acknowledged.

use super::ledger::Id;
use super::nursery::Device;
use super::world::{Phase, Shared};
use crate::cli::mqtt::{Broker, Connection, KEEP_ALIVE, Message, PUBACK, PUBCOMP, PUBREC, Packet};
use futures_lite::FutureExt;
use smol::Timer;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::time::{Duration, Instant};
use weir_admin::text::moment::Moment;
use weir_client::OwnedRecord;
use weir_net::Backoff;

/// The maximum number of unacknowledged readings. A sensor that has this many takes no more.
const IN_FLIGHT_MAX: usize = 64;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// A sensor with a long period checks this often whether the demo is ending.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The user property that identifies a device's reading, as `SENSOR/NUMBER/CHECKSUM`. It keeps the
/// demo's bookkeeping out of the payload.
const LABEL: &str = "demo.reading";

pub enum Model {
    /// Publishes with QoS 1 below this topic level, which tells this demo's readings from others.
    Counter(String),
    /// Publishes with QoS 2, so that a resend after the gateway's crash is not stored twice.
    Device(Device),
}

pub struct Sensor {
    index: usize,
    model: Model,
    broker: Broker,
    world: Shared,
    /// Readings whose exchange is not complete, oldest first.
    in_flight: VecDeque<Reading>,
    next_number: u64,
    due: Instant,
    period: Duration,
}

struct Reading {
    id: Id,
    payload: String,
    taken_at: Instant,
    state: State,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Unsent,
    Sent,
    /// The gateway has sent PUBREC, so only the PUBREL may be repeated (MQTT 5, 4.3.3).
    Received,
}

impl Sensor {
    pub fn new(index: usize, model: Model, broker: Broker, world: Shared) -> Sensor {
        let (in_flight, due, period) = (VecDeque::new(), Instant::now(), Duration::ZERO);
        Sensor { index, model, broker, world, in_flight, next_number: 0, due, period }
    }

    /// Publishes until the demo ends, then waits for the remaining acknowledgements.
    pub async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while !self.is_over() {
            let mut result = self.connect().await;
            if let Ok(connection) = &mut result {
                backoff.reset();
                self.world.borrow_mut().ledger.connected += 1;
                let served = self.serve(connection).await;
                self.world.borrow_mut().ledger.connected -= 1;
                result = served.and(result);
            }
            let Err(error) = result else { return };
            log::debug!("sensor {}: {error}", self.index);
            self.world.borrow_mut().sensor_error = Some(error.to_string());
            // A sensor that has started measuring continues while it is offline.
            let retry_at = Instant::now() + backoff.next_delay();
            while self.next_number > 0 && self.due < retry_at {
                Timer::at(self.due).await;
                self.measure();
            }
            Timer::at(retry_at).await;
        }
    }

    fn is_over(&self) -> bool {
        self.world.borrow().phase >= Phase::Ending && self.in_flight.is_empty()
    }

    async fn connect(&self) -> io::Result<Connection> {
        match &self.model {
            Model::Counter(run) => {
                self.broker.connect(&format!("{run}-{}", self.index), None).await
            }
            Model::Device(device) => device.connect(&self.broker).await,
        }
    }

    async fn serve(&mut self, connection: &mut Connection) -> io::Result<()> {
        for at in 0..self.in_flight.len() {
            self.send(at, connection);
        }
        let mut pinged_at = Instant::now();
        while !self.is_over() {
            if self.measure() {
                self.send(self.in_flight.len() - 1, connection);
            }
            if pinged_at.elapsed() > KEEP_ALIVE / 2 {
                pinged_at = Instant::now();
                connection.ping();
            }
            connection.flush().await?;
            let wake = async {
                Timer::at(self.due.min(Instant::now() + SLEEP_MAX)).await;
                Ok(None)
            };
            let mut next = async { connection.receive().await.map(Some) }.or(wake).await?;
            while let Some(packet) = next {
                self.handle(&packet, connection);
                next = connection.buffered();
            }
            // At a high rate, the timer is always ready.
            smol::future::yield_now().await;
        }
        connection.disconnect();
        connection.flush().await
    }

    /// Takes a reading if one is due and there is room for it, and returns whether it did.
    fn measure(&mut self) -> bool {
        let (mut world, now) = (self.world.borrow_mut(), Instant::now());
        if self.period != world.period {
            self.period = world.period;
            let turn = now + self.period.mul_f64(self.index as f64 * 0.618 % 1.0);
            self.due = world.in_step_from.unwrap_or(turn);
        }
        if now < self.due {
            return false;
        }
        self.due = (self.due + self.period).max(now);
        let is_full = self.in_flight.len() >= IN_FLIGHT_MAX || world.is_backlog_full();
        if is_full || world.phase != Phase::Publishing {
            return false;
        }
        let id = Id { sensor: self.index, number: self.next_number };
        self.next_number += 1;
        let payload = match &self.model {
            Model::Counter(_) => counter_payload(id),
            Model::Device(device) => device.payload(Moment::now().0),
        };
        world.ledger.published(id, now);
        self.in_flight.push_back(Reading { id, payload, taken_at: now, state: State::Unsent });
        true
    }

    fn send(&mut self, at: usize, connection: &mut Connection) {
        let reading = &mut self.in_flight[at];
        let packet_identifier = reading.packet_identifier();
        if reading.state == State::Received {
            return connection.release(packet_identifier);
        }
        let is_duplicate = std::mem::replace(&mut reading.state, State::Sent) == State::Sent;
        let (topic, qos) = match &self.model {
            Model::Counter(run) => (format!("{run}/sensor{}/temperature", self.index), 1),
            Model::Device(device) => (device.topic(), 2),
        };
        connection.publish(&Message {
            topic: &topic,
            payload: &reading.payload,
            qos,
            retain: false,
            is_duplicate,
            packet_identifier,
            user_property: Some((LABEL, &label(reading.id, reading.payload.as_bytes()))),
        });
    }

    fn handle(&mut self, packet: &Packet, connection: &mut Connection) {
        let is_acked = |reading: &Reading| Some(reading.packet_identifier()) == packet.identifier();
        let Some(at) = self.in_flight.iter().position(is_acked) else { return };
        let (reading, mut world) = (&mut self.in_flight[at], self.world.borrow_mut());
        if matches!(packet.head, PUBACK | PUBREC) {
            if let Some(code) = packet.error() {
                return world.fail(format!("the gateway rejected a reading: reason {code:#04x}"));
            }
            world.ledger.acked(reading.id, reading.taken_at.elapsed());
        }
        match packet.head {
            PUBREC => {
                reading.state = State::Received;
                connection.release(reading.packet_identifier());
            }
            PUBACK | PUBCOMP => {
                self.in_flight.remove(at);
                world.ledger.in_flight -= 1;
            }
            // Commands to the device have no effect.
            _ => {}
        }
    }
}

impl Reading {
    fn packet_identifier(&self) -> u16 {
        (self.id.number % 65_534 + 1) as u16
    }
}

/// Returns the id of a device's reading, and whether its payload is the one that was published.
pub fn identify_device(record: &OwnedRecord) -> Option<(Id, bool)> {
    let (_, text) = record.headers.iter().find(|(name, _)| name == LABEL)?;
    let text = std::str::from_utf8(text.as_deref()?).ok()?;
    let mut parts = text.split('/');
    let id = Id { sensor: parts.next()?.parse().ok()?, number: parts.next()?.parse().ok()? };
    Some((id, text == label(id, record.value.as_deref().unwrap_or_default())))
}

/// Returns the id of a counter's reading if it belongs to this run.
pub fn identify_counter(record: &OwnedRecord, run: &str) -> Option<Id> {
    record.key.as_deref()?.strip_prefix(run.as_bytes())?.strip_prefix(b"/sensor")?;
    let value: serde_json::Value = serde_json::from_slice(record.value.as_deref()?).ok()?;
    Some(Id { sensor: value["sensor"].as_u64()? as usize, number: value["number"].as_u64()? })
}

fn label(id: Id, payload: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    format!("{}/{}/{:08x}", id.sensor, id.number, hasher.finish() as u32)
}

fn counter_payload(Id { sensor, number }: Id) -> String {
    let wave = (number as f64 / 40.0 + sensor as f64).sin();
    let celsius = 20.0 + 5.0 * wave + (number * 7919 % 13) as f64 / 20.0;
    format!(r#"{{"sensor":{sensor},"number":{number},"celsius":{celsius:.1}}}"#)
}
