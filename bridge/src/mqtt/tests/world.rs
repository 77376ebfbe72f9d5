//! A hub, a node that is only logs, and devices: all in one thread, step by step.

use super::fetches::Fetches;
use super::sharing::Sharing;
use crate::auth::Authority;
use crate::client::{Error, ErrorKind, OwnedRecord};
use crate::ingest::{Found, FoundPartition, Ingest, LOCAL};
use crate::mqtt::clock::Clock;
use crate::mqtt::connection::Blocked;
use crate::mqtt::connection::access::Access;
use crate::mqtt::connection::source::Source;
use crate::mqtt::hub::Hub;
use crate::mqtt::hub::restore::Restored;
use crate::mqtt::hub::source as sources;
use crate::mqtt::session;
use crate::mqtt::status::Counters;
use crate::rules::Rules;
use crate::settings;
use crate::slab::Key;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use weir_core::batch::{self, HEADER_BYTES, Header};
use weir_core::error::ErrorCode;
use weir_core::types::{NodeId, TopicId};
use weir_core::wire::{ApiKey, Frame, Message, decode_request_header, encode_response, produce};

pub(super) const SESSIONS: &str = "__mqtt_sessions-1";

/// What is on flash: it survives.
pub(super) type Logs = BTreeMap<(String, i32), Vec<OwnedRecord>>;

pub(super) struct World {
    pub node: NodeId,
    pub hub: Hub,
    pub logs: Logs,
    pub now: Instant,
    /// Divided by 16 it leaves the node id: records show which gateway has written them.
    pub wall_ms: i64,
    /// What the node does before the power is cut: each append to a partition and each answer
    /// counts.
    pub steps_left: usize,
    /// The node has no space.
    pub full: bool,
    /// The node takes its time: it is sent nothing.
    pub is_slow: bool,
    /// What the node has appended can be read, but its answers do not come yet.
    pub is_late: bool,
    replies: VecDeque<Frame>,
    /// Nobody leads this partition of any topic.
    pub away: Option<i32>,
    pub topics: Topics,
    pub fetches: Fetches,
    pub sharing: Sharing,
    /// Records of a partition in one answer.
    pub fetch_records_max: usize,
}

/// What the cluster thinks of its topics.
#[derive(Debug)]
pub(super) struct Topics {
    /// They cannot be created, for a reason that may pass or not.
    pub refused: BTreeMap<String, ErrorCode>,
    /// They were there.
    pub deleted: BTreeSet<String>,
    /// Nobody leads this one.
    pub lost: Option<String>,
    pub compacted: BTreeSet<String>,
    /// More partitions than were asked for.
    pub grown: BTreeMap<String, u32>,
    pub message_bytes_max: usize,
    /// Whether a client may raise that.
    pub may_raise: bool,
}

/// A device's end of a connection.
pub(super) struct Device {
    pub key: Key,
    kept: Vec<u8>,
}

impl World {
    pub fn new(logs: Logs) -> World {
        World::with(logs, settings::Mqtt { default_partitions: 1, ..settings::Mqtt::default() })
    }

    pub fn with(logs: Logs, settings: settings::Mqtt) -> World {
        World::on(NodeId(1), logs, settings)
    }

    /// The gateway with this node id.
    pub fn on(node: NodeId, logs: Logs, settings: settings::Mqtt) -> World {
        let now = Instant::now();
        let rules = Rules::new(&settings).unwrap();
        let mut restored = Restored::default();
        let sessions = (session::topic(node), 0);
        logs.get(&sessions).into_iter().flatten().for_each(|record| restored.session(record));
        for ((topic, index), offset) in restored.positions() {
            let log = logs.get(&(topic, index)).into_iter().flatten();
            log.skip(offset as usize).for_each(|record| restored.publish(record));
        }
        let counters = Arc::new(Counters::default());
        let clock = Clock { now, wall_ms: node.0.into() };
        let hub = Hub::new(&settings, rules, counters, Ingest::new(node, 7, 0), clock);
        let steps_left = usize::MAX;
        let topics = Topics {
            refused: BTreeMap::new(),
            deleted: BTreeSet::new(),
            lost: None,
            compacted: BTreeSet::new(),
            grown: BTreeMap::new(),
            message_bytes_max: usize::MAX,
            may_raise: false,
        };
        let ended = logs.iter().map(|(partition, log)| (partition.clone(), log.len())).collect();
        let fetches = Fetches { ended, ..Fetches::default() };
        let mut world = World {
            node,
            hub,
            logs,
            now,
            wall_ms: node.0.into(),
            steps_left,
            full: false,
            is_slow: false,
            is_late: false,
            replies: VecDeque::new(),
            away: None,
            topics,
            fetches,
            sharing: Sharing::default(),
            fetch_records_max: usize::MAX,
        };
        let sources: Vec<_> = settings.source.iter().map(|s| Source::new(s).unwrap()).collect();
        world.hub.set_sources(&sources);
        for topic in std::iter::once(world.hub.sessions_topic).chain(world.hub.sources_topic) {
            assert!(!world.hub.ingest.is_open(topic));
        }
        for topic in world.hub.rule_topics.clone().into_iter().flatten() {
            world.hub.ingest.is_open(topic);
        }
        world.find_topics();
        let rules = world.hub.rules.clone();
        let maker = |name: &str| (0..rules.len()).find(|rule| rules.makes(*rule, name));
        let made = world.logs.keys().map(|(name, _)| name.as_str());
        let made = made.filter(|name| maker(name).is_some());
        for name in made.chain(restored.topics()).collect::<BTreeSet<&str>>() {
            let partitions = maker(name).map_or(1, |rule| rules.partitions(rule));
            let topic = world.hub.ingest.topic(name, partitions, false);
            world.hub.ingest.is_open(topic);
        }
        world.open_topics();
        world.learn_others(true);
        world.hub.restored(restored, now);
        world
    }

    /// Users and rights are as somebody else says.
    pub fn knows(&mut self, authority: Arc<Authority>) {
        self.hub.delivery.access = Access::new(authority).with_rules(self.hub.rules.clone());
    }

    /// Checks passwords. Whether there were any.
    fn check_logins(&mut self) -> bool {
        let asks: Vec<_> = std::iter::from_fn(|| self.hub.next_login()).collect();
        for ask in &asks {
            let authority = self.hub.delivery.access.authority().clone();
            let is_right = smol::block_on(authority.check(&ask.user, &ask.password.0));
            self.hub.checked(ask, is_right, self.now);
        }
        !asks.is_empty()
    }

    /// A Kafka client writes a record.
    pub fn write(&mut self, topic: &str, key: &str, value: &str, headers: &[(&str, &str)]) {
        let log = self.logs.entry((topic.into(), 0)).or_default();
        let bytes = |text: &str| Some(Bytes::copy_from_slice(text.as_bytes()));
        log.push(OwnedRecord {
            offset: log.len() as i64,
            timestamp: self.wall_ms / 16 * 16,
            key: bytes(key),
            value: bytes(value),
            headers: headers.iter().map(|(name, value)| ((*name).into(), bytes(value))).collect(),
            is_external: true,
        });
    }

    /// The gateway looks which topics there are.
    pub fn find_topics(&mut self) {
        let topics = self.logs.keys().map(|(topic, _)| (topic.as_str(), TopicId::NONE));
        self.hub.find_topics(topics);
    }

    pub fn clock(&self) -> Clock {
        Clock { now: self.now, wall_ms: self.wall_ms }
    }

    pub fn open_topics(&mut self) {
        while let Some(wanted) = self.hub.ingest.next_wanted() {
            let end = |index| {
                self.logs.get(&(wanted.name.clone(), index)).map_or(0, |log| log.len() as i64)
            };
            let found = |index| FoundPartition { end: end(index), leader: self.node };
            let count = self.topics.grown.get(&wanted.name).copied().unwrap_or(wanted.partitions);
            let partitions = (0..count as i32).map(found).collect();
            let compacted = self.topics.compacted.contains(&wanted.name);
            let found = Found { partitions, compacted, ..Found::default() };
            let result = match self.topics.refused.get(&wanted.name) {
                Some(error) => Err(Error::new(ErrorKind::Code(*error), "creating the topic")),
                None => Ok(found),
            };
            if let (Some(bytes), true) = (wanted.batch_bytes, self.topics.may_raise) {
                self.topics.message_bytes_max = self.topics.message_bytes_max.max(bytes);
            }
            assert!(self.hub.opened(&wanted, result, self.now), "the default topic is open");
        }
    }

    /// The broker of the first source, which has just got a connection.
    pub fn broker(&mut self) -> Device {
        let source = self.hub.sources[0].source.clone();
        let log = self.logs.get(&(sources::TOPIC.to_string(), 0)).and_then(|log| log.last());
        let record = log.and_then(|record| sources::Record::decode(record.value.as_ref()?));
        let record = record.unwrap_or_else(|| sources::Record::new(&source, "site", false));
        Device { key: self.hub.source_connected(0, record, "site", self.now), kept: Vec::new() }
    }

    pub fn connection(&mut self) -> Device {
        Device { key: self.hub.accepted(self.now).unwrap(), kept: Vec::new() }
    }

    /// A device sends bytes, and the gateway does not look yet.
    pub fn send_only(&mut self, device: &mut Device, bytes: &[u8]) {
        device.kept.extend_from_slice(bytes);
    }

    /// A device sends bytes; returns what it gets.
    pub fn send(&mut self, device: &mut Device, bytes: &[u8]) -> Vec<u8> {
        self.send_only(device, bytes);
        self.run(device)
    }

    /// Everything goes on until nothing moves or the power is cut; returns what the device gets. At
    /// a cut it gets nothing.
    pub fn run(&mut self, device: &mut Device) -> Vec<u8> {
        loop {
            let used = match self.hub.connections.get(device.key) {
                Some(connection) if connection.blocked.is_none() => {
                    let clock = self.clock();
                    self.hub.bytes(device.key, &device.kept, clock)
                }
                _ => 0,
            };
            device.kept.drain(..used);
            if self.check_logins() {
                continue;
            }
            let blocked = self.blocked(device);
            self.open_topics();
            for (topic, name) in self.hub.ingest.take_sought() {
                let count = self.topics.grown.get(&name).copied().unwrap_or_default() as i32;
                let leaders: Vec<_> = (0..count).map(|index| (index, self.node)).collect();
                self.hub.ingest.found(topic, &leaders, self.now);
            }
            let clock = self.clock();
            if blocked == Some(Blocked::Will) {
                self.hub.publish_wills(clock);
            }
            self.hub.flush_sessions(clock);
            self.hub.ingest.resume(self.now);
            let request = match self.is_slow {
                true => None,
                false => self.hub.ingest.request(LOCAL, self.now),
            };
            let mut moved = used > 0 || request.is_some();
            if let Some(request) = request {
                let Some(reply) = self.node(&request) else { return Vec::new() };
                self.replies.push_back(reply);
            }
            while !self.is_late
                && let Some(reply) = self.replies.pop_front()
            {
                moved = true;
                let clock = self.clock();
                self.hub.reply(LOCAL, reply, clock).unwrap();
            }
            let read = self.steps_left > 0
                && (self.serve_fetches() | self.move_sessions() | self.serve_groups());
            if !moved && !read && blocked == self.blocked(device) {
                break;
            }
        }
        let Some(connection) = self.hub.connections.get_mut(device.key) else { return Vec::new() };
        connection.blocked.take_if(|why| *why == Blocked::Output);
        std::mem::take(&mut connection.out)
    }

    /// The socket has taken what the device was sent.
    pub fn written(&mut self, device: &Device) {
        let Some(connection) = self.hub.connections.get_mut(device.key) else { return };
        self.hub.delivery.large_bytes -= std::mem::take(&mut connection.extras.large_bytes);
        self.hub.delivery.changed = true;
    }

    fn blocked(&self, device: &Device) -> Option<Blocked> {
        self.hub.connections.get(device.key)?.blocked
    }

    fn step(&mut self) -> bool {
        self.steps_left = self.steps_left.saturating_sub(1);
        self.steps_left > 0
    }

    /// Appends and answers, unless the power is cut before, in between, or after.
    fn node(&mut self, request: &Bytes) -> Option<Frame> {
        let (header, mut reader) = decode_request_header(request).unwrap();
        let request = produce::ProduceRequest::decode(&mut reader, header.api_version).unwrap();
        let mut response = produce::ProduceResponse::default();
        for topic in request.topic_data {
            let mut answers = Vec::new();
            for part in topic.partition_data {
                if !self.step() {
                    return None;
                }
                let log = self.logs.entry((topic.name.clone(), part.index)).or_default();
                let base_offset = log.len() as i64;
                let mut error_code = ErrorCode::NONE;
                if self.topics.deleted.contains(&topic.name) {
                    error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
                } else if self.away == Some(part.index)
                    || self.topics.lost.as_ref() == Some(&topic.name)
                {
                    error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
                } else if part.records.pieces()[0].len() > self.topics.message_bytes_max {
                    error_code = ErrorCode::MESSAGE_TOO_LARGE;
                } else if self.full {
                    error_code = ErrorCode::KAFKA_STORAGE_ERROR;
                } else {
                    append(log, &part.records.pieces()[0]);
                }
                let index = part.index;
                let answer = produce::PartitionProduceResponse {
                    index,
                    error_code,
                    base_offset,
                    ..Default::default()
                };
                answers.push(answer);
            }
            let (name, partition_responses) = (topic.name, answers);
            response.responses.push(produce::TopicProduceResponse {
                name,
                partition_responses,
                ..Default::default()
            });
        }
        let version = header.api_version;
        let frame = encode_response(&response, ApiKey::Produce, version, header.correlation_id);
        self.step().then_some(frame)
    }

    /// The records of all partitions of a topic.
    pub fn records(&self, topic: &str) -> Vec<&OwnedRecord> {
        let logs = self.logs.iter().filter(|((name, _), _)| name == topic);
        logs.flat_map(|(_, log)| log).collect()
    }

    /// The payloads in the default topic.
    pub fn payloads(&self) -> Vec<String> {
        let logs = self.logs.iter().filter(|((topic, _), _)| !topic.starts_with("__"));
        let values = logs.flat_map(|(_, log)| log).filter_map(|record| record.value.as_ref());
        values.map(|value| String::from_utf8_lossy(value).into_owned()).collect()
    }

    pub fn passes(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        let clock = self.clock();
        self.hub.tick(clock);
    }
}

pub(super) fn append(log: &mut Vec<OwnedRecord>, bytes: &[u8]) {
    let header = Header::parse(bytes).unwrap();
    for record in batch::records(&bytes[HEADER_BYTES..], header.records_count) {
        let record = record.unwrap();
        let owned = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        log.push(OwnedRecord {
            offset: log.len() as i64,
            timestamp: header.base_timestamp + record.timestamp_delta,
            key: record.key.map(owned),
            value: record.value.map(owned),
            headers: record.headers.iter().map(|(k, v)| (k.into(), v.map(owned))).collect(),
            is_external: false,
        });
    }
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

/// A CONNECT whose session outlives its connection unless it is clean.
pub(super) fn connect(v5: bool, client_id: &str, clean: bool) -> Vec<u8> {
    let head = [if v5 { 5 } else { 4 }, if clean { 2 } else { 0 }, 0, 10];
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
    while let [first, len, rest @ ..] = bytes {
        let (body, after) = rest.split_at(usize::from(*len));
        all.push((*first, body.to_vec()));
        bytes = after;
    }
    all
}
