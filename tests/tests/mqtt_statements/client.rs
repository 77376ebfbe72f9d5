//! A client that sends exactly the packets that a test specifies, and returns the responses.

use std::time::Duration;
use weir_tests::mqtt::{Mqtt, PUBACK, packet};
pub use weir_tests::mqtt::{PUBCOMP, PUBREC};

pub const DISCONNECT: u8 = 0xe0;
pub const PUBREL: u8 = 0x62;

/// CONNECT's flag.
pub const CLEAN: u8 = 2;

/// The gateway, and what keeps a case apart from the others.
#[derive(Clone, Copy)]
pub struct World {
    pub port: u16,
    pub v5: bool,
    pub number: usize,
}

pub struct Client {
    pub mqtt: Mqtt,
    v5: bool,
    next: u16,
}

/// The fields of a CONNECT other than its client identifier.
#[derive(Default)]
pub struct Connect<'a> {
    pub flags: u8,
    pub keep_alive: u16,
    /// Of MQTT 5.
    pub properties: &'a [u8],
    /// The payload after the client identifier.
    pub rest: &'a [u8],
}

#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    pub dup: bool,
    pub qos: u8,
    pub retain: bool,
    pub topic: String,
    pub id: u16,
    pub properties: Vec<u8>,
    pub payload: String,
}

/// A string or binary data with its length.
pub fn text(text: impl AsRef<[u8]>) -> Vec<u8> {
    let text = text.as_ref();
    [&(text.len() as u16).to_be_bytes(), text].concat()
}

impl World {
    /// A topic that no other case uses.
    pub fn topic(&self, name: &str) -> String {
        format!("s{}-{}/{name}", self.number, self.v5)
    }

    pub fn id(&self, name: &str) -> String {
        format!("s{}-{}-{name}", self.number, self.v5)
    }

    /// A clean session.
    pub fn client(&self, name: &str) -> Client {
        let (client, answer) = self.connect(name, Connect { flags: CLEAN, ..Connect::default() });
        assert_eq!(answer[..2], [0, 0], "CONNACK");
        client
    }

    /// A session that lasts a minute, and whether it was there.
    pub fn lasting(&self, name: &str) -> (Client, bool) {
        let properties = &[17, 0, 0, 0, 60];
        let (client, answer) = self.connect(name, Connect { properties, ..Connect::default() });
        assert_eq!(answer[1], 0, "CONNACK");
        (client, answer[0] == 1)
    }

    /// A client, and the body of the CONNACK.
    pub fn connect(&self, name: &str, connect: Connect) -> (Client, Vec<u8>) {
        let mut client = self.raw();
        client.mqtt.send(&self.connect_packet(&self.id(name), &connect)).unwrap();
        let (first, body) = client.mqtt.receive().unwrap();
        assert_eq!(first, 0x20, "the first packet is a CONNACK (MQTT-3.2.0-1)");
        (client, body)
    }

    pub fn connect_packet(&self, id: &str, connect: &Connect) -> Vec<u8> {
        let mut body = text("MQTT");
        body.extend([if self.v5 { 5 } else { 4 }, connect.flags]);
        body.extend(connect.keep_alive.to_be_bytes());
        if self.v5 {
            body.push(connect.properties.len() as u8);
            body.extend(connect.properties);
        }
        body.extend(text(id));
        body.extend(connect.rest);
        packet(0x10, &body)
    }

    pub fn raw(&self) -> Client {
        Client { mqtt: Mqtt::raw(self.port, self.v5).unwrap(), v5: self.v5, next: 0 }
    }

    /// Encodes a will, which follows the client identifier.
    pub fn will(&self, properties: &[u8], topic: &str, payload: &str) -> Vec<u8> {
        let length: &[u8] = if self.v5 { &[properties.len() as u8] } else { &[] };
        let properties = if self.v5 { properties } else { &[] };
        [length, properties, &text(topic), &text(payload)].concat()
    }
}

impl Client {
    fn next(&mut self) -> u16 {
        self.next += 1;
        self.next
    }

    /// Sends a packet with a new packet identifier; gives that.
    fn ask(&mut self, first: u8, rest: &[u8]) -> u16 {
        let id = self.next();
        let properties: &[u8] = if self.v5 { &[0] } else { &[] };
        self.mqtt.send(&packet(first, &[&id.to_be_bytes(), properties, rest].concat())).unwrap();
        id
    }

    /// Returns the reason code for each filter in a SUBACK or UNSUBACK.
    fn answer(&mut self, first: u8, id: u16) -> Vec<u8> {
        let (got, body) = self.mqtt.receive().unwrap();
        assert_eq!((got, &body[..2]), (first, &id.to_be_bytes()[..]), "{body:x?}");
        body[if self.v5 { 3 } else { 2 }..].to_vec()
    }

    /// Filters with their options; gives the reason codes.
    pub fn subscribe(&mut self, filters: &[(&str, u8)]) -> Vec<u8> {
        let pair = |(filter, options): &(&str, u8)| [&text(filter)[..], &[*options]].concat();
        let id = self.ask(0x82, &filters.iter().flat_map(pair).collect::<Vec<u8>>());
        self.answer(0x90, id)
    }

    /// A SUBSCRIBE whose SUBACK comes among messages.
    pub fn resubscribe(&mut self, filter: &str, options: u8) {
        self.ask(0x82, &[&text(filter)[..], &[options]].concat());
    }

    pub fn unsubscribe(&mut self, filters: &[&str]) -> Vec<u8> {
        let id = self.ask(0xa2, &filters.iter().flat_map(text).collect::<Vec<u8>>());
        self.answer(0xb0, id)
    }

    /// Publishes to the end of the exchange. `flags` are those of the packet's first byte.
    pub fn publish(&mut self, flags: u8, topic: &str, payload: &str) {
        self.publish_with(flags, topic, &[], payload);
    }

    pub fn publish_with(&mut self, flags: u8, topic: &str, properties: &[u8], payload: &str) {
        let id = self.next();
        self.send_publish((flags, id), topic, properties, payload);
        match (flags >> 1) & 3 {
            0 => self.quiet(),
            1 => self.mqtt.expect(PUBACK, id).unwrap(),
            _ => {
                self.mqtt.expect(PUBREC, id).unwrap();
                self.mqtt.release(id).unwrap();
                self.mqtt.expect(PUBCOMP, id).unwrap();
            }
        }
    }

    pub fn send_publish(
        &mut self,
        (flags, id): (u8, u16),
        topic: &str,
        properties: &[u8],
        payload: &str,
    ) {
        let mut body = text(topic);
        if flags & 6 != 0 {
            body.extend(id.to_be_bytes());
        }
        if self.v5 {
            body.push(properties.len() as u8);
            body.extend(properties);
        }
        body.extend(payload.as_bytes());
        self.mqtt.send(&packet(0x30 | flags, &body)).unwrap();
    }

    /// The next packet, which is a message, but for the answers to `resubscribe`.
    pub fn message(&mut self) -> Message {
        let (first, body) = loop {
            let packet = self.mqtt.receive().expect("a message comes");
            if packet.0 != 0x90 {
                break packet;
            }
        };
        assert_eq!(first >> 4, 3, "no message but {first:x} {body:x?}");
        let qos = (first >> 1) & 3;
        let (topic, mut rest) =
            body[2..].split_at(usize::from(body[0]) << 8 | usize::from(body[1]));
        let mut id = 0;
        if qos > 0 {
            id = u16::from_be_bytes([rest[0], rest[1]]);
            rest = &rest[2..];
        }
        let mut properties = &[][..];
        if self.v5 {
            (properties, rest) = rest[1..].split_at(rest[0].into());
        }
        Message {
            dup: first & 8 != 0,
            qos,
            retain: first & 1 != 0,
            topic: String::from_utf8(topic.to_vec()).unwrap(),
            id,
            properties: properties.to_vec(),
            payload: String::from_utf8(rest.to_vec()).unwrap(),
        }
    }

    /// The payload of the next message, which is acknowledged.
    pub fn payload(&mut self) -> String {
        let Message { qos, id, payload, .. } = self.message();
        match qos {
            0 => {}
            1 => self.acknowledge(PUBACK, id),
            _ => {
                self.acknowledge(PUBREC, id);
                self.mqtt.expect(PUBREL, id).unwrap();
                self.acknowledge(PUBCOMP, id);
            }
        }
        payload
    }

    pub fn acknowledge(&mut self, first: u8, id: u16) {
        self.mqtt.send(&packet(first, &id.to_be_bytes())).unwrap();
    }

    /// Nothing but the answer to a PINGREQ comes (MQTT-3.12.4-1).
    pub fn quiet(&mut self) {
        self.mqtt.send(&packet(0xc0, &[])).unwrap();
        assert_eq!(self.mqtt.receive().unwrap(), (0xd0, Vec::new()));
    }

    /// The gateway ends the connection; the reason that a DISCONNECT gives.
    pub fn ends(&mut self) -> Option<u8> {
        let mut reason = None;
        while let Ok((first, body)) = self.mqtt.receive() {
            assert_eq!(first, DISCONNECT, "{body:x?}");
            reason = Some(body.first().copied().unwrap_or(0));
        }
        reason
    }

    /// The connection is cut without a DISCONNECT.
    pub fn cut(self) {}

    /// DISCONNECT, with what follows the fixed header.
    pub fn leave(mut self, body: &[u8]) {
        self.mqtt.send(&packet(DISCONNECT, body)).unwrap();
        self.ends();
    }

    /// Messages may come later than this from now on: for what takes its time.
    pub fn patience(&mut self, limit: Duration) {
        self.mqtt.stream.set_read_timeout(Some(limit)).unwrap();
    }
}
