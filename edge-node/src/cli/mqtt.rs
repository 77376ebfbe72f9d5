//! The MQTT client of the simulated devices.
//!
//! It has its own codec: it needs few packet types, and a demo that shared the gateway's codec
//! would prove less.

use crate::cli::connect::with_options;
use crate::cli::{Failure, Login};
use crate::config::{Address, Style};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use rustls::ClientConfig;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use weir_client::Stream;

pub const PUBACK: u8 = 0x40;
pub const PUBREC: u8 = 0x50;
pub const PUBCOMP: u8 = 0x70;
pub const SUBACK: u8 = 0x90;
pub const KEEP_ALIVE: Duration = Duration::from_secs(60);

const CONNACK: u8 = 0x20;
const CONNECT_MAX: Duration = Duration::from_secs(5);
const SESSION_EXPIRY_SECONDS: u32 = 7 * 86_400;
/// The content type of a TLS alert record (RFC 8446, 5.1).
const TLS_ALERT: u8 = 21;

#[derive(Clone, Copy, PartialEq)]
pub enum Protocol {
    /// MQTT 3.1.1 with clean sessions, which leave nothing behind on a running gateway.
    CleanV3,
    /// MQTT 5 with persistent sessions, which QoS 2 needs to stay exact across a reconnect.
    PersistentV5,
}

/// The address and the login that devices use.
#[derive(Clone)]
pub struct Broker {
    address: String,
    tls: Option<Arc<ClientConfig>>,
    /// Name and password.
    login: Option<(String, String)>,
    protocol: Protocol,
}

#[derive(Default)]
pub struct Message<'a> {
    pub topic: &'a str,
    pub payload: &'a str,
    pub qos: u8,
    pub retain: bool,
    pub is_duplicate: bool,
    pub packet_identifier: u16,
    pub user_property: Option<(&'a str, &'a str)>,
}

pub struct Packet {
    /// The first byte: the type and its flags.
    pub head: u8,
    body: Vec<u8>,
}

/// Packets are queued until [`Connection::flush`].
pub struct Connection {
    stream: Stream,
    protocol: Protocol,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Broker {
    pub fn new(text: &str, login: &Login, protocol: Protocol) -> Result<Broker, Failure> {
        let text = text.trim();
        let tls = login.tls(text.to_ascii_lowercase().starts_with("mqtts:"));
        let port = if tls.is_some() { 8883 } else { 1883 };
        let style = Style { schemes: &["mqtt", "mqtts"], port: Some(port), allows_wildcard: false };
        let address = Address::read(text, style).map_err(|why| {
            Failure::Usage(format!("--mqtt {text}: write it as HOST:PORT: {why}"))
        })?;
        let login = login.plain_credentials(&address, tls.is_some(), "mqtt.listen_tls")?;
        let tls = tls.map(|tls| tls.config()).transpose().map_err(|why| with_options(&why))?;
        Ok(Broker { address: address.to_string(), tls, login, protocol })
    }

    /// `will` is the topic and payload of a retained will.
    pub async fn connect(&self, id: &str, will: Option<(&str, &str)>) -> io::Result<Connection> {
        let stream = Stream::connect(&self.address, self.tls.clone(), CONNECT_MAX).await;
        let stream = stream.map_err(|error| io::Error::other(with_options(&error.to_string())))?;
        let mut connection =
            Connection { stream, protocol: self.protocol, input: Vec::new(), output: Vec::new() };
        connection.queue(0x10, &self.connect_body(id, will));
        connection.flush().await?;
        // The server may not speak MQTT, so its first bytes are not trusted as a length.
        let mut start = [0; 4];
        connection.stream.read_exact(&mut start).await?;
        if let Some(message) = rejection(start) {
            return Err(io::Error::new(ErrorKind::ConnectionRefused, message));
        }
        connection.input.extend_from_slice(&start);
        connection.receive().await?;
        Ok(connection)
    }

    fn connect_body(&self, id: &str, will: Option<(&str, &str)>) -> Vec<u8> {
        const CLEAN_SESSION: u8 = 0x02;
        const RETAINED_QOS_1_WILL: u8 = 0x2c;
        const NAME_AND_PASSWORD: u8 = 0xc0;
        const SESSION_EXPIRY_INTERVAL: u8 = 0x11;
        let is_v5 = self.protocol == Protocol::PersistentV5;
        let flags = will.map_or(0, |_| RETAINED_QOS_1_WILL)
            | self.login.as_ref().map_or(0, |_| NAME_AND_PASSWORD);
        let mut body = Vec::new();
        string(&mut body, "MQTT");
        body.extend(if is_v5 { [5, flags] } else { [4, flags | CLEAN_SESSION] });
        body.extend((KEEP_ALIVE.as_secs() as u16).to_be_bytes());
        if is_v5 {
            body.extend([5, SESSION_EXPIRY_INTERVAL]);
            body.extend(SESSION_EXPIRY_SECONDS.to_be_bytes());
        }
        string(&mut body, id);
        if let Some((topic, payload)) = will {
            self.protocol.properties(&mut body, None);
            string(&mut body, topic);
            string(&mut body, payload);
        }
        if let Some((user, password)) = &self.login {
            string(&mut body, user);
            string(&mut body, password);
        }
        body
    }
}

impl Protocol {
    fn properties(self, out: &mut Vec<u8>, user_property: Option<(&str, &str)>) {
        const USER_PROPERTY: u8 = 0x26;
        let mut properties = Vec::new();
        if let Some((name, value)) = user_property {
            properties.push(USER_PROPERTY);
            string(&mut properties, name);
            string(&mut properties, value);
        }
        if self == Protocol::PersistentV5 {
            with_length(out, &properties);
        }
    }
}

impl Connection {
    pub fn publish(&mut self, message: &Message<'_>) {
        let mut body = Vec::new();
        string(&mut body, message.topic);
        if message.qos > 0 {
            body.extend(message.packet_identifier.to_be_bytes());
        }
        self.protocol.properties(&mut body, message.user_property);
        body.extend_from_slice(message.payload.as_bytes());
        let duplicate = u8::from(message.is_duplicate) << 3;
        self.queue(0x30 | duplicate | (message.qos << 1) | u8::from(message.retain), &body);
    }

    /// Queues a PUBREL.
    pub fn release(&mut self, packet_identifier: u16) {
        self.queue(0x62, &packet_identifier.to_be_bytes());
    }

    /// Uses the packet identifier 65,535, which publishes must avoid.
    pub fn subscribe(&mut self, filter: &str, qos: u8) {
        let mut body = u16::MAX.to_be_bytes().to_vec();
        self.protocol.properties(&mut body, None);
        string(&mut body, filter);
        body.push(qos);
        self.queue(0x82, &body);
    }

    pub fn ping(&mut self) {
        self.queue(0xc0, &[]);
    }

    pub fn disconnect(&mut self) {
        self.queue(0xe0, &[]);
    }

    fn queue(&mut self, head: u8, body: &[u8]) {
        self.output.push(head);
        with_length(&mut self.output, body);
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        self.stream.flush().await
    }

    /// Waits for the next packet. Cancelling it loses nothing.
    pub async fn receive(&mut self) -> io::Result<Packet> {
        loop {
            if let Some(packet) = self.buffered() {
                return Ok(packet);
            }
            let mut chunk = [0; 256];
            match self.stream.read(&mut chunk).await? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&chunk[..count]),
            }
        }
    }

    /// Returns the next packet if it has already arrived.
    pub fn buffered(&mut self) -> Option<Packet> {
        let (&head, rest) = self.input.split_first()?;
        let digits = rest.iter().take(4).position(|digit| digit & 0x80 == 0)? + 1;
        let length = rest[..digits].iter().rfold(0, |sum, it| (sum << 7) | usize::from(it & 0x7f));
        let body = rest.get(digits..digits + length)?.to_vec();
        self.input.drain(..1 + digits + length);
        Some(Packet { head, body })
    }
}

impl Packet {
    /// The packet identifier of an acknowledgement.
    pub fn identifier(&self) -> Option<u16> {
        self.body.first_chunk().map(|bytes| u16::from_be_bytes(*bytes))
    }

    /// The reason code of a PUBACK or PUBREC, if it is an error.
    pub fn error(&self) -> Option<u8> {
        self.body.get(2).copied().filter(|code| *code >= 0x80)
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
    out.extend((text.len() as u16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// Appends bytes after their length as a variable byte integer.
fn with_length(out: &mut Vec<u8>, bytes: &[u8]) {
    let mut left = bytes.len();
    while left >= 128 {
        out.push((left % 128) as u8 | 0x80);
        left /= 128;
    }
    out.push(left as u8);
    out.extend_from_slice(bytes);
}
