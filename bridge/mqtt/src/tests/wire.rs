//! Packets between a client and the gateway, as far as the simulated clients use them.

/// A message that a client gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub topic: String,
    pub payload: String,
    pub qos: u8,
    pub dup: bool,
    pub retain: bool,
    pub identifier: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Packet {
    Connack { present: bool, reason: u8 },
    Publish(Arrival),
    Puback(u16),
    Pubrec(u16),
    Pubrel(u16),
    Pubcomp(u16),
    Suback { identifier: u16, reason: u8 },
    Unsuback(u16),
    Disconnect(u8),
}

/// The contents of a CONNECT.
pub(super) struct Connect<'a> {
    pub name: &'a str,
    pub v5: bool,
    pub is_clean: bool,
    pub receive_maximum: u16,
    pub will: Option<&'a Will>,
}

#[derive(Clone, Debug)]
pub(super) struct Will {
    pub topic: String,
    pub payload: String,
    /// Seconds; 3.1.1 has none.
    pub delay: u32,
}

/// Seconds for which a session outlives its connection.
pub(super) const EXPIRY: u32 = 100_000;

impl Connect<'_> {
    /// Without a keep alive: a client may be silent for as long as it likes.
    pub fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.is_clean) << 1 | if self.will.is_some() { 0x0c } else { 0 };
        let head = [if self.v5 { 5 } else { 4 }, flags, 0, 0];
        let expiry = if self.is_clean { 0 } else { EXPIRY };
        let mut properties = Vec::new();
        if self.v5 {
            properties = [&[8, 17][..], &expiry.to_be_bytes(), &[33]].concat();
            properties.extend(self.receive_maximum.to_be_bytes());
        }
        let will = self.will.map_or(Vec::new(), |will| {
            let delay = [&[5, 24][..], &will.delay.to_be_bytes()].concat();
            let properties = if self.v5 { &delay[..] } else { &[] };
            [properties, &text(&will.topic), &text(&will.payload)].concat()
        });
        packet(0x10, &[&text("MQTT"), &head, &properties, &text(self.name), &will])
    }
}

/// Decodes the packets that a client received, ignoring an incomplete last one.
pub(super) fn decode(v5: bool, mut bytes: &[u8]) -> Vec<Packet> {
    let mut all = Vec::new();
    while let Some((first, body, rest)) = frame(bytes) {
        let identifier = || u16::from_be_bytes([body[0], body[1]]);
        all.push(match first >> 4 {
            2 => Packet::Connack { present: body[0] == 1, reason: body[1] },
            3 => Packet::Publish(message(v5, first, body)),
            4 => Packet::Puback(identifier()),
            5 => Packet::Pubrec(identifier()),
            6 => Packet::Pubrel(identifier()),
            7 => Packet::Pubcomp(identifier()),
            9 => Packet::Suback { identifier: identifier(), reason: body[body.len() - 1] },
            11 => Packet::Unsuback(identifier()),
            14 => Packet::Disconnect(body.first().copied().unwrap_or(0)),
            _ => panic!("no packet for a client: {first:#x} {body:x?}"),
        });
        bytes = rest;
    }
    all
}

/// Splits off the first packet, if it is complete: its first byte, its body and the rest.
pub(super) fn frame(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (first, mut rest) = bytes.split_first()?;
    let (mut len, mut shift) = (0, 0);
    loop {
        let (byte, after) = rest.split_first()?;
        (len, rest) = (len | usize::from(byte & 0x7f) << shift, after);
        if byte & 0x80 == 0 {
            break;
        }
        shift += 7;
    }
    let (body, rest) = rest.split_at_checked(len)?;
    Some((*first, body, rest))
}

fn message(v5: bool, first: u8, body: &[u8]) -> Arrival {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let len = usize::from(u16::from_be_bytes([body[0], body[1]]));
    let (topic, mut rest) = body[2..].split_at(len);
    let qos = first >> 1 & 3;
    let mut identifier = 0;
    if qos > 0 {
        identifier = u16::from_be_bytes([rest[0], rest[1]]);
        rest = &rest[2..];
    }
    if v5 {
        // These tests use no properties, so their length has one byte.
        rest = &rest[1 + usize::from(rest[0])..];
    }
    let (dup, retain) = (first & 8 != 0, first & 1 != 0);
    let payload = unpadded(text(rest));
    Arrival { topic: text(topic), payload, qos, dup, retain, identifier }
}

/// Removes the padding that may follow a space in a payload.
pub(super) fn unpadded(mut payload: String) -> String {
    payload.truncate(payload.find(' ').unwrap_or(payload.len()));
    payload
}

/// A packet with this first byte.
pub(super) fn packet(first: u8, body: &[&[u8]]) -> Vec<u8> {
    let (body, mut out) = (body.concat(), vec![first]);
    let mut len = body.len();
    while len > 0x7f {
        out.push(len as u8 | 0x80);
        len >>= 7;
    }
    out.push(len as u8);
    out.extend(body);
    out
}

pub(super) fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// A CONNECT whose session outlives its connection unless it is clean. No keep alive.
pub(super) fn connect(v5: bool, client_id: &str, clean: bool) -> Vec<u8> {
    let head = [if v5 { 5 } else { 4 }, if clean { 2 } else { 0 }, 0, 0];
    let expiry: &[u8] = if clean { &[0] } else { &[5, 17, 0, 0, 1, 0] };
    let properties = if v5 { expiry } else { &[] };
    packet(0x10, &[&text("MQTT"), &head, properties, &text(client_id)])
}

pub(super) fn publish(v5: bool, flags: u8, topic: &str, identifier: u16, payload: &str) -> Vec<u8> {
    let identifier = identifier.to_be_bytes();
    let identifier: &[u8] = if flags & 6 == 0 { &[] } else { &identifier };
    let properties: &[u8] = if v5 { &[0] } else { &[] };
    packet(0x30 | flags, &[&text(topic), identifier, properties, payload.as_bytes()])
}

pub(super) fn pubrel(identifier: u16) -> Vec<u8> {
    packet(0x62, &[&identifier.to_be_bytes()])
}

/// First bytes and bodies.
pub(super) fn packets(mut bytes: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut all = Vec::new();
    while let Some((first, body, rest)) = frame(bytes) {
        all.push((first, body.to_vec()));
        bytes = rest;
    }
    all
}
