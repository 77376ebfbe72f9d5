//! The table of sensors: one entry for each name in each Kafka topic, in tree order.

use super::cadence::Cadence;
use super::text::{Dictionary, Text};
use super::{HEADER_MQTT_TOPIC, with_site};
use crate::records::{can_spare, grow_cache, is_needed_back};
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;
use weir_mirror::{GAP, HEADER_CLUSTER, HEADER_SITE, HEADER_TIMESTAMP, HEADER_TOPIC};
use weir_net::budget::{Budget, Pool, Reservation};
use weir_protocol::batch::Record;
use weir_value::sensor::{is_control_topic, is_reading};

/// The memory of an entry apart from its text, including the index and the allocator's share.
const ENTRY_BYTES: usize = 150;
/// The table reserves its memory in steps of this size.
const STEP_BYTES: usize = 256 << 10;
/// A table that has lacked memory is built again once the budget can spare this much more.
const REBUILD_BYTES: usize = 2 << 20;
/// A record that is this much older than the one it replaces shows that a clock was set back.
const CLOCK_STEP_MS: i64 = 60_000;

/// Bounds the memory of the table.
#[derive(Clone, Copy, Default)]
pub struct Limits {
    pub sensors: usize,
    pub bytes: usize,
    /// Characters that are kept of each value.
    pub value_chars: usize,
}

/// A record, and where it was read.
pub struct Arrival<'a> {
    /// An index into [`Table::sources`].
    pub source: u32,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    /// Whether a Kafka client wrote the record, rather than the gateway.
    pub is_external: bool,
    /// Has the decoded value, but the stored key: names must not reveal a schema.
    pub record: &'a Record<'a>,
    pub schema_id: Option<u32>,
}

/// A Kafka topic.
#[derive(Default)]
pub(super) struct Source {
    pub name: String,
    /// The prefix that a mirror has given the topic, without its dot. Empty if there is none.
    pub station: String,
    pub records: u64,
    /// Whether any sensors were omitted because of the limits.
    pub is_full: bool,
}

/// A sensor's latest record, and what was learned from its earlier ones.
pub(super) struct Entry {
    pub text: Text,
    pub source: u32,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    /// The size of the complete value.
    pub value_bytes: u32,
    pub schema_id: Option<NonZeroU32>,
    pub cadence: Cadence,
    /// Entries of one name and one feed are the same sensor, which has moved between Kafka topics.
    pub feed: u32,
    value_hash: u16,
    pub flags: Flags,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub is_mqtt: bool,
    pub has_value: bool,
    /// Whether the next entry in tree order has the same station and name.
    pub has_twin: bool,
    /// Whether the name is a key that a station has as an MQTT topic.
    pub is_derived: bool,
    is_control_topic: bool,
    /// Whether the latest record is a will, a command or a deletion.
    is_control_record: bool,
    is_retained: bool,
    has_changed: bool,
    has_reading: bool,
}

/// The headers that matter here.
#[derive(Default)]
struct Marks<'a> {
    mqtt_topic: Option<Option<&'a [u8]>>,
    site: Option<&'a [u8]>,
    cluster: Option<&'a [u8]>,
    origin_topic: Option<&'a [u8]>,
    timestamp: Option<i64>,
    is_retained: bool,
    is_left_out: bool,
    is_from_centre: bool,
    /// A mirror's gap marker, or a record that a query has set aside.
    is_no_reading: bool,
}

#[derive(Default)]
pub(super) struct Table {
    limits: Limits,
    budget: Budget,
    memory: Option<Reservation>,
    /// Whether the budget has kept the table below its limits.
    lacks_memory: bool,
    bytes: usize,
    pub sources: Vec<Source>,
    pub entries: Vec<Entry>,
    /// Indexes of `entries` in tree order, once [`Table::sort`] has run.
    pub order: Vec<u32>,
    is_sorted: bool,
    /// Indexes of `entries` by a keyed hash of source and name, so that names are stored once.
    index: HashMap<u64, u32>,
    hasher: RandomState,
    pub dictionary: Dictionary,
    pub schema_ids: BTreeSet<u32>,
    /// Whether keys were evicted in favour of MQTT topics.
    has_dropped_keys: bool,
}

impl Table {
    pub fn new(limits: Limits, budget: Budget) -> Table {
        Table { limits, budget, is_sorted: true, ..Table::default() }
    }

    /// Whether the table holds memory of the budget that other work needs.
    pub fn is_in_the_way(&self) -> bool {
        self.memory.as_ref().is_some_and(|it| it.bytes() > 0) && is_needed_back(&self.budget)
    }

    /// Whether the table has omitted sensors for which there is memory now.
    pub fn could_be_larger(&self) -> bool {
        self.lacks_memory && can_spare(&self.budget, REBUILD_BYTES)
    }

    /// The first quarter of the limit needs no reservation, so that the sensors of an ordinary site
    /// never compete with its queries.
    fn granted_bytes(&self) -> usize {
        self.limits.bytes / 4 + self.memory.as_ref().map_or(0, Reservation::bytes)
    }

    /// Whether the table may grow by this much, as far as the memory budget is concerned.
    fn reserve(&mut self, bytes: usize) -> bool {
        let total = (self.bytes + bytes).min(self.limits.bytes);
        let missing = total.saturating_sub(self.granted_bytes());
        if missing > 0 && !self.lacks_memory {
            let memory = self.memory.get_or_insert_with(|| self.budget.empty(Pool::State));
            let step_bytes = missing.next_multiple_of(STEP_BYTES);
            self.lacks_memory = !grow_cache(&self.budget, memory, step_bytes);
        }
        missing == 0 || !self.lacks_memory
    }

    /// Adds a record, which may be older than those added before.
    pub fn add(&mut self, arrival: &Arrival<'_>, is_wanted: &dyn Fn(&str) -> bool, now: i64) {
        let (record, marks) = (arrival.record, Marks::of(arrival.record));
        let source = &mut self.sources[arrival.source as usize];
        source.records += 1;
        if source.station.is_empty()
            && let Some(station) = marks.origin_topic.and_then(|it| station_of(&source.name, it))
        {
            (source.station, self.is_sorted) = (station.into(), false);
        }
        let name = marks.mqtt_topic.unwrap_or(record.key);
        let name =
            name.map_or_else(|| source.name.clone(), |it| with_site(it, record.key, marks.site));
        if marks.is_no_reading || !is_wanted(&name) {
            return;
        }
        let timestamp = marks.timestamp.filter(|_| arrival.timestamp < 0);
        let timestamp = timestamp.unwrap_or(arrival.timestamp);
        let arrival = &Arrival { timestamp, ..*arrival };
        let key = self.hasher.hash_one((arrival.source, name.as_bytes()));
        let Some(at) = self.index.get(&key).map(|at| *at as usize) else {
            return self.insert(key, &name, arrival, &marks);
        };
        let known = &mut self.entries[at];
        known.flags.has_changed = known.flags.has_changed || known.value_hash != value_hash(record);
        known.flags.has_reading = known.flags.has_reading || marks.has_reading(record);
        if !known.is_replaced_by(arrival, now) {
            if arrival.timestamp <= known.timestamp {
                known.cadence.add(arrival.timestamp);
            }
            return;
        }
        let mut entry = self.entry(&name, arrival, &marks);
        let known = &mut self.entries[at];
        if known.timestamp.saturating_sub(entry.timestamp) < CLOCK_STEP_MS {
            entry.cadence = known.cadence.clone();
        }
        entry.cadence.add(entry.timestamp);
        let Flags { is_mqtt, has_value, is_control_record, is_retained, .. } = entry.flags;
        entry.flags = Flags { is_mqtt, has_value, is_control_record, is_retained, ..known.flags };
        self.bytes = self.bytes + entry.text.bytes() - known.text.bytes();
        *known = entry;
    }

    fn insert(&mut self, key: u64, name: &str, arrival: &Arrival<'_>, marks: &Marks<'_>) {
        let (is_mqtt, limits) = (marks.mqtt_topic.is_some(), self.limits);
        let is_full = |table: &mut Table| {
            table.entries.len() >= limits.sensors
                || table.bytes + name.len() > limits.bytes
                || !table.reserve(name.len())
        };
        // Keys that never repeat, such as order numbers, must not keep sensors out.
        if is_full(self) && is_mqtt && !std::mem::replace(&mut self.has_dropped_keys, true) {
            let is_kept = |entry: &Entry| entry.flags.is_mqtt || entry.cadence.is_known();
            for entry in self.entries.iter().filter(|entry| !is_kept(entry)) {
                self.sources[entry.source as usize].is_full = true;
            }
            self.retain(&is_kept);
        }
        if is_full(self) || self.has_dropped_keys && !is_mqtt {
            self.sources[arrival.source as usize].is_full = true;
            return;
        }
        let mut entry = self.entry(name, arrival, marks);
        entry.cadence.add(entry.timestamp);
        entry.flags.is_control_topic = is_control_topic(name);
        self.bytes += ENTRY_BYTES + entry.text.bytes();
        self.index.insert(key, self.entries.len() as u32);
        self.order.push(self.entries.len() as u32);
        if self.entries.len() == self.entries.capacity() {
            // Doubling would reserve megabytes that the limit does not count.
            self.entries.reserve_exact(self.entries.len() / 8 + 64);
        }
        self.entries.push(entry);
        self.is_sorted = false;
    }

    fn entry(&mut self, name: &str, arrival: &Arrival<'_>, marks: &Marks<'_>) -> Entry {
        let (value, is_mqtt) = (arrival.record.value, marks.mqtt_topic.is_some());
        // The values of a full table may still grow, but not without bound.
        let bytes_max = if self.reserve(0) { self.limits.bytes } else { self.granted_bytes() };
        let has_room = self.bytes <= bytes_max + bytes_max / 8;
        let kept = value.filter(|_| has_room).unwrap_or_default();
        self.sources[arrival.source as usize].is_full |= !has_room;
        let has_reading = marks.has_reading(arrival.record);
        let topic = &self.sources[arrival.source as usize].name;
        let feed = match marks.cluster.filter(|_| is_mqtt) {
            // The suffix after a dot changes with each restore.
            Some(cluster) => cluster.split(|byte| *byte == b'.').next().unwrap_or_default(),
            None if is_mqtt && !arrival.is_external => &[],
            None => without_backfill(topic).as_bytes(),
        };
        self.schema_ids.extend(arrival.schema_id);
        Entry {
            text: self.dictionary.pack(name, kept, self.limits.value_chars),
            source: arrival.source,
            partition: arrival.partition,
            offset: arrival.offset,
            timestamp: arrival.timestamp,
            value_bytes: value.map_or(0, |value| value.len() as u32),
            schema_id: arrival.schema_id.and_then(NonZeroU32::new),
            cadence: Cadence::default(),
            feed: self.hasher.hash_one(feed) as u32,
            value_hash: value_hash(arrival.record),
            flags: Flags {
                is_mqtt,
                has_value: value.is_some(),
                is_retained: marks.is_retained,
                is_control_record: !has_reading || marks.is_from_centre && !is_mqtt,
                has_reading,
                ..Flags::default()
            },
        }
    }

    /// Removes the entries that `is_kept` rejects.
    pub fn retain(&mut self, is_kept: &dyn Fn(&Entry) -> bool) {
        if self.entries.iter().all(is_kept) {
            return;
        }
        let (mut moved, mut count) = (Vec::with_capacity(self.entries.len()), 0);
        self.entries.retain(|entry| {
            let is_kept = is_kept(entry);
            moved.push(is_kept.then_some(count));
            count += u32::from(is_kept);
            is_kept
        });
        let follow = |at: &mut u32| moved[*at as usize].map(|to| *at = to).is_some();
        self.index.retain(|_, at| follow(at));
        self.order.retain_mut(follow);
        self.bytes = self.entries.iter().map(|entry| ENTRY_BYTES + entry.text.bytes()).sum();
        self.is_sorted = false;
    }

    /// Brings `order` and the flags that relate entries up to date.
    pub fn sort(&mut self) {
        if std::mem::replace(&mut self.is_sorted, true) {
            return;
        }
        let mut order = std::mem::take(&mut self.order);
        // A stable sort takes linear time when only a few entries are new.
        order.sort_by(|a, b| {
            let (a, b) = (&self.entries[*a as usize], &self.entries[*b as usize]);
            self.compare(a, b).then_with(|| self.source(a).name.cmp(&self.source(b).name))
        });
        for (place, at) in order.iter().enumerate() {
            let entry = &self.entries[*at as usize];
            let next = order.get(place + 1).map(|next| &self.entries[*next as usize]);
            let has_twin = next.is_some_and(|next| {
                next.source != entry.source && self.compare(entry, next).is_eq()
            });
            self.entries[*at as usize].flags.has_twin = has_twin;
        }
        self.order = order;
        self.mark_derived();
    }

    /// Marks the keys that a centre's own queries have taken over from the sensors of its stations.
    fn mark_derived(&mut self) {
        let is_local = |entry: &Entry| self.sources[entry.source as usize].station.is_empty();
        let hash = |entry: &Entry| self.hasher.hash_one(entry.text.name_bytes());
        let mut keys: HashMap<u64, u32> = HashMap::new();
        if self.entries.iter().any(|entry| !is_local(entry)) {
            let local = self.entries.iter().filter(|it| is_local(it) && !it.flags.is_mqtt);
            keys.extend(local.map(|entry| (hash(entry), 0)));
        }
        for entry in self.entries.iter().filter(|it| !is_local(it) && it.flags.is_mqtt) {
            if !keys.is_empty() {
                keys.entry(hash(entry)).and_modify(|stations| *stations += 1);
            }
        }
        for entry in &mut self.entries {
            let is_key = !keys.is_empty() && is_local(entry) && !entry.flags.is_mqtt;
            entry.flags.is_derived = is_key && keys.get(&hash(entry)).is_some_and(|it| *it > 0);
        }
    }

    pub fn source(&self, entry: &Entry) -> &Source {
        &self.sources[entry.source as usize]
    }

    fn compare(&self, a: &Entry, b: &Entry) -> Ordering {
        let station = |entry| self.source(entry).station.as_bytes();
        let stations =
            if a.source == b.source { Ordering::Equal } else { tree_order(station(a), station(b)) };
        stations.then_with(|| tree_order(a.text.name_bytes(), b.text.name_bytes()))
    }
}

impl Entry {
    pub fn is_auxiliary(&self) -> bool {
        self.flags.is_control_topic || !self.flags.has_reading
    }

    /// Whether this is a setting, a command or a will, which is not expected to repeat.
    pub fn is_setting(&self) -> bool {
        let Flags { is_control_topic, is_control_record, is_retained, has_changed, .. } =
            self.flags;
        // A device repeats its retained settings whenever it happens to reconnect.
        let repeats = || self.cadence.is_regular() || has_changed && self.cadence.is_established();
        is_control_topic || is_control_record || is_retained && !repeats()
    }

    fn is_replaced_by(&self, arrival: &Arrival<'_>, now: i64) -> bool {
        if self.partition != arrival.partition {
            // A time in the future is wrong, and must not hide the readings that follow.
            return match (self.timestamp > now, arrival.timestamp > now) {
                (true, false) => arrival.timestamp > now - CLOCK_STEP_MS,
                (false, true) => self.timestamp <= now - CLOCK_STEP_MS,
                _ => arrival.timestamp >= self.timestamp,
            };
        }
        // The log's order decides, unless a Kafka client has added an older reading afterwards.
        let is_from_client = arrival.is_external || !self.flags.is_mqtt;
        let is_backdated = |first: i64, second: i64| {
            is_from_client && (0..first).contains(&second) && first <= now
        };
        match arrival.offset > self.offset {
            true => !is_backdated(self.timestamp, arrival.timestamp),
            false => is_backdated(arrival.timestamp, self.timestamp),
        }
    }
}

impl<'a> Marks<'a> {
    fn of(record: &Record<'a>) -> Marks<'a> {
        let mut marks = Marks::default();
        // Each mirror appends its headers, so the last ones describe the topic as it is here.
        for (name, value) in record.headers.iter() {
            match name {
                HEADER_MQTT_TOPIC => _ = marks.mqtt_topic.get_or_insert(value),
                "mqtt.retain" => marks.is_retained = true,
                "mqtt.left_out_bytes" => marks.is_left_out = true,
                HEADER_SITE => marks.site = value,
                HEADER_CLUSTER => marks.cluster = marks.cluster.or(value),
                HEADER_TOPIC => marks.origin_topic = value,
                HEADER_TIMESTAMP => {
                    marks.timestamp = value.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
                }
                "weir.copied_to" => marks.is_from_centre = true,
                GAP | "weir.query.reason" => marks.is_no_reading = true,
                _ => {}
            }
        }
        marks
    }

    fn has_reading(&self, record: &Record<'_>) -> bool {
        self.is_left_out || is_reading(record.value, self.is_retained)
    }
}

fn value_hash(record: &Record<'_>) -> u16 {
    let head = record.value.unwrap_or_default().iter().take(256);
    head.fold(0, |hash: u16, byte| hash.wrapping_mul(31).wrapping_add(u16::from(*byte)))
}

fn without_backfill(topic: &str) -> &str {
    topic.strip_suffix(".backfill").unwrap_or(topic)
}

/// Returns `gw1` for a topic `gw1.sensors` that is called `sensors` at its origin.
fn station_of<'a>(topic: &'a str, origin: &[u8]) -> Option<&'a str> {
    let origin = str::from_utf8(origin).ok().filter(|origin| !origin.is_empty())?;
    let prefix = topic.strip_suffix(origin).or(without_backfill(topic).strip_suffix(origin))?;
    Some(prefix.trim_end_matches(['.', '-', '_'])).filter(|station| !station.is_empty())
}

/// Orders names level by level, with `pump2` before `pump10`. The names of a branch are adjacent.
fn tree_order(a: &[u8], b: &[u8]) -> Ordering {
    let (mut at, shorter) = (0, a.len().min(b.len()));
    while at < shorter && a[at] == b[at] {
        at += 1;
    }
    let digits = |name: &[u8]| name[at..].iter().take_while(|it| it.is_ascii_digit()).count();
    let (digits_a, digits_b) = (digits(a), digits(b));
    let is_in_number = at > 0 && a[at - 1].is_ascii_digit() || digits_a > 0 && digits_b > 0;
    let rank = |name: &[u8]| name.get(at).map(|byte| (*byte != b'/', *byte));
    let lengths = if is_in_number { digits_a.cmp(&digits_b) } else { Ordering::Equal };
    lengths.then(rank(a).cmp(&rank(b)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_protocol::batch::{self, Builder};
    use weir_protocol::limits::Memory;

    /// Adds 60,000 sensors of about 330 bytes each to the table of a gateway with 128 MiB.
    fn filled(budget: &Budget) -> Table {
        let limits = Limits { sensors: 100_000, bytes: 16 << 20, value_chars: 200 };
        let mut table = Table::new(limits, budget.clone());
        table.sources.push(Source::default());
        let mut batch = Builder::new();
        batch.push(0, None, Some(b"1"), &[]);
        let (_, section) = batch.into_section();
        let record = batch::records(&section, 1).flatten().next().expect("it is valid");
        for offset in 0..60_000 {
            let name = format!("{offset:0174}");
            let record = &Record { key: Some(name.as_bytes()), ..record };
            let (source, partition, timestamp, is_external, schema_id) = Default::default();
            let arrival =
                Arrival { source, partition, offset, timestamp, is_external, record, schema_id };
            table.add(&arrival, &|_| true, 0);
        }
        table
    }

    #[test]
    fn the_table_borrows_the_memory_of_queries_until_they_need_it() {
        let budget = Budget::new(Memory::SMALLEST, None);
        let table = filled(&budget);
        assert!(table.entries.len() >= 50_000 && !table.is_in_the_way());
        let queries = budget.try_reserve(Pool::State, 3 << 20).expect("a quarter is free");
        assert!(table.is_in_the_way());
        drop((table, queries));

        let queries = budget.try_reserve(Pool::State, 16 << 20).expect("all is free");
        let table = filled(&budget);
        assert!((12_000..13_000).contains(&table.entries.len()) && table.sources[0].is_full);
        assert!(!table.is_in_the_way() && !table.could_be_larger());
        drop(queries);
        assert!(table.could_be_larger());
    }

    #[test]
    fn names_are_ordered_by_level_and_by_number() {
        let names = ["", "/a", "a", "a/", "a/z", "a b", "a2", "a2/x", "a2x", "a9", "a10", "ab"];
        for (first, a) in names.iter().enumerate() {
            for (second, b) in names.iter().enumerate() {
                assert_eq!(tree_order(a.as_bytes(), b.as_bytes()), first.cmp(&second), "{a} {b}");
            }
        }
    }
}
