//! One simulated sensor: an MQTT 3.1.1 connection that publishes readings with QoS 1.
//!
//! It has its own codec: it needs only five packet types, and a demo that shared the gateway's
//! codec would prove less.

use super::World;
use crate::cli::connect::with_options;
use crate::cli::{Failure, Login};
use crate::config::{Address, Style};
use futures_lite::{AsyncReadExt, AsyncWriteExt, FutureExt};
use log::debug;
use rustls::ClientConfig;
use smol::Timer;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_bridge::client::Stream;

/// The maximum number of unacknowledged readings per sensor.
const IN_FLIGHT_MAX: usize = 16;
const CONNECT_MAX: Duration = Duration::from_secs(5);
const CONNACK: u8 = 0x20;
const PUBACK: u8 = 0x40;
/// The content type of a TLS alert record (RFC 8446, 5.1).
const TLS_ALERT: u8 = 21;

/// The address and the login that sensors use.
#[derive(Clone)]
pub struct Mqtt {
    address: String,
    tls: Option<Arc<ClientConfig>>,
    /// Name and password.
    login: Option<(String, String)>,
}

impl Mqtt {
    pub fn new(text: &str, login: &Login) -> Result<Mqtt, Failure> {
        let text = text.trim();
        let tls = login.tls(text.to_ascii_lowercase().starts_with("mqtts:"));
        let port = if tls.is_some() { 8883 } else { 1883 };
        let style = Style { schemes: &["mqtt", "mqtts"], port: Some(port), every: false };
        let address = Address::read(text, style).map_err(|why| {
            Failure::Usage(format!("--mqtt {text}: write it as HOST:PORT: {why}"))
        })?;
        let login = login.told(&address, tls.is_some(), "mqtt.listen_tls")?;
        let tls = tls.map(|tls| tls.config()).transpose().map_err(|why| with_options(&why))?;
        Ok(Mqtt { address: address.to_string(), tls, login })
    }
}

pub struct Sensor {
    pub number: usize,
    pub broker: Mqtt,
    /// The first level of the topics, which tells this demo's readings from others.
    pub run: String,
    pub period: Duration,
    pub world: Rc<RefCell<World>>,
    /// Unacknowledged readings, oldest first. They are resent after a reconnect.
    waiting: VecDeque<Reading>,
    next: u64,
}

struct Reading {
    number: u64,
    payload: String,
    sent_at: Instant,
}

impl Reading {
    /// Packet identifiers are 1 to 65,535.
    fn packet_identifier(&self) -> u16 {
        (self.number % 65_535 + 1) as u16
    }
}

enum Event {
    Due,
    Bytes(usize),
}

impl Sensor {
    pub fn new(
        number: usize,
        broker: Mqtt,
        run: String,
        period: Duration,
        world: Rc<RefCell<World>>,
    ) -> Sensor {
        Sensor { number, broker, run, period, world, waiting: VecDeque::new(), next: 0 }
    }

    /// Publishes until the demo ends, then waits for the remaining acknowledgements.
    pub async fn run(mut self) {
        let mut pause = Duration::from_millis(100);
        while !self.is_over() {
            let mut connected = false;
            let result = self.connection(&mut connected).await;
            if connected {
                self.world.borrow_mut().ledger.connected -= 1;
                pause = Duration::from_millis(100);
            }
            if let Err(error) = result {
                debug!("sensor {}: {error}", self.number);
                self.world.borrow_mut().sensor_error = Some(error.to_string());
                Timer::after(pause).await;
                pause = (pause * 2).min(Duration::from_secs(2));
            }
        }
    }

    fn is_over(&self) -> bool {
        self.world.borrow().ending && self.waiting.is_empty()
    }

    async fn connection(&mut self, connected: &mut bool) -> io::Result<()> {
        let (address, tls) = (&self.broker.address, self.broker.tls.clone());
        let stream = Stream::connect(address, tls, CONNECT_MAX).await;
        let mut stream =
            stream.map_err(|error| io::Error::other(with_options(&error.to_string())))?;
        stream.write_all(&self.connect()).await?;
        stream.flush().await?;
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).await?;
        if let Some(message) = rejection(connack) {
            return Err(io::Error::new(ErrorKind::ConnectionRefused, message));
        }
        *connected = true;
        self.world.borrow_mut().ledger.connected += 1;
        let mut again = Vec::new();
        self.waiting.iter().for_each(|reading| self.publish(reading, true, &mut again));
        stream.write_all(&again).await?;
        stream.flush().await?;

        // Stagger the sensors, so that they do not all publish at the same time.
        let spread = self.period.mul_f64(self.number as f64 * 0.618 % 1.0);
        let mut due = Instant::now() + spread;
        let mut buffer = Vec::new();
        while !self.is_over() {
            let mut chunk = [0; 256];
            let wait = async {
                Timer::at(due).await;
                Ok(Event::Due)
            };
            let read = async { stream.read(&mut chunk).await.map(Event::Bytes) };
            match read.or(wait).await? {
                Event::Bytes(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Event::Bytes(read) => {
                    buffer.extend_from_slice(&chunk[..read]);
                    self.take_acks(&mut buffer)?;
                }
                Event::Due => {
                    due = (due + self.period).max(Instant::now());
                    let packet = self.reading();
                    stream.write_all(&packet).await?;
                    stream.flush().await?;
                }
            }
        }
        const DISCONNECT: [u8; 2] = [0xe0, 0];
        stream.write_all(&DISCONNECT).await?;
        stream.flush().await
    }

    /// Encodes the next reading. Returns no bytes if too many are in flight or the demo is ending.
    fn reading(&mut self) -> Vec<u8> {
        let mut packet = Vec::new();
        if self.waiting.len() >= IN_FLIGHT_MAX || self.world.borrow().ending {
            return packet;
        }
        let number = self.next;
        self.next += 1;
        let value = 20.0
            + 5.0 * ((number as f64 / 40.0) + self.number as f64).sin()
            + (number * 7919 % 13) as f64 / 20.0;
        let payload =
            format!("{{\"sensor\":{},\"number\":{number},\"celsius\":{value:.1}}}", self.number);
        let reading = Reading { number, payload, sent_at: Instant::now() };
        let mut world = self.world.borrow_mut();
        world.ledger.published(self.number, number, reading.sent_at);
        drop(world);
        self.publish(&reading, false, &mut packet);
        self.waiting.push_back(reading);
        packet
    }

    fn take_acks(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        while let Some(packet) = buffer.first_chunk::<4>() {
            if packet[0] != PUBACK || packet[1] != 2 {
                return Err(ErrorKind::InvalidData.into());
            }
            let identifier = u16::from_be_bytes([packet[2], packet[3]]);
            buffer.drain(..4);
            let at = self.waiting.iter().position(|r| r.packet_identifier() == identifier);
            let Some(reading) = at.and_then(|at| self.waiting.remove(at)) else { continue };
            let latency = reading.sent_at.elapsed();
            self.world.borrow_mut().ledger.acked(self.number, reading.number, latency);
        }
        Ok(())
    }

    fn connect(&self) -> Vec<u8> {
        const CLEAN_SESSION: u8 = 2;
        const NAME_AND_PASSWORD: u8 = 0xc0;
        const KEEP_ALIVE_SECONDS: u16 = 60;
        let mut body = Vec::new();
        string(&mut body, "MQTT");
        let login = self.broker.login.as_ref();
        body.extend_from_slice(&[4, CLEAN_SESSION | login.map_or(0, |_| NAME_AND_PASSWORD)]);
        body.extend_from_slice(&KEEP_ALIVE_SECONDS.to_be_bytes());
        string(&mut body, &format!("{}-{}", self.run, self.number));
        if let Some((user, password)) = login {
            string(&mut body, user);
            string(&mut body, password);
        }
        packet(0x10, &body)
    }

    fn publish(&self, reading: &Reading, duplicate: bool, out: &mut Vec<u8>) {
        const QOS_1: u8 = 0x02;
        let mut body = Vec::new();
        string(&mut body, &format!("{}/sensor{}/temperature", self.run, self.number));
        body.extend_from_slice(&reading.packet_identifier().to_be_bytes());
        body.extend_from_slice(reading.payload.as_bytes());
        out.extend(packet(0x30 | QOS_1 | u8::from(duplicate) << 3, &body));
    }
}

/// Explains a response to CONNECT, unless it accepts the connection (MQTT 3.1.1, 3.2.2.3).
fn rejection(response: [u8; 4]) -> Option<&'static str> {
    Some(match response {
        [CONNACK, _, _, 0] => return None,
        [CONNACK, _, _, 4 | 5] => "the gateway refused the MQTT login: check --user",
        [CONNACK, ..] => "the gateway refused the MQTT connection",
        [TLS_ALERT, ..] => "the --mqtt port uses TLS: pass the gateway's CA with --ca FILE",
        _ => "the --mqtt address is not an MQTT listener",
    })
}

fn string(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as u16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn packet(head: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![head];
    let mut left = body.len();
    while left >= 128 {
        out.push((left % 128) as u8 | 0x80);
        left /= 128;
    }
    out.push(left as u8);
    out.extend_from_slice(body);
    out
}
