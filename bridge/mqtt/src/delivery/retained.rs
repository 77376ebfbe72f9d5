//! The index of retained messages: for each MQTT topic, the offset of its newest message in a
//! compacted topic. Payloads stay on flash.

use super::Safeguard;
use super::exclusions::LastEntries;
use super::jobs::RetainedTask;
use super::records::{Converter, each_record, header_of, retained_message, trusted_header};
use super::unstored::UnstoredRetained;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{Bound, ControlFlow};
use weir_client::{Fetched, headers};
use weir_packet::filters::is_match;
use weir_protocol::batch::{Header, Record};

/// Memory for a topic besides its name: its allocation, and its entry in a half-full tree.
const TOPIC_BYTES: usize = 72;

/// Memory for the expiry time of a message.
const EXPIRY_BYTES: usize = 32;

/// Time in which a new message is read back, even if it is flushed lazily.
const READ_BACK_MS: i64 = 60_000;

/// The header of a record that applies only if its topic has no message after this decimal offset:
/// see [`crate::net::expiry`].
pub(crate) const REPLACES: &str = "mqtt.replaces";

/// The offsets that all jobs list together, above which each lists its own in [`PARTS`] parts.
const LISTED_MAX: usize = 1 << 18;
const PARTS: usize = 64;
const PART_MIN: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Retained {
    newest: BTreeMap<Box<str>, i64>,
    /// New topics whose message has been accepted but not read back yet.
    reserved: HashSet<Box<str>>,
    /// Memory for the topics of both.
    bytes: usize,
    /// The wall-clock time at which each message with an expiry is due for deletion, by offset.
    expiries: BTreeMap<i64, i64>,
    /// The offsets of messages that are followed by a record that did not apply.
    shadowed: BTreeSet<i64>,
    /// The topic has been read up to here.
    end: i64,
    pub(super) unstored: UnstoredRetained,
    pub(super) last_entries: LastEntries,
}

impl Retained {
    pub fn len(&self) -> usize {
        self.newest.len()
    }

    pub fn end(&self) -> i64 {
        self.end
    }

    /// Whether a topic has a retained message, or one is in flight.
    pub fn has(&self, topic: &str) -> bool {
        self.newest.contains_key(topic) || self.reserved.contains(topic)
    }

    /// The topics after a name, or all of them, in order and with the offsets of their messages.
    pub fn after(&self, topic: Option<&str>) -> impl Iterator<Item = (&str, i64)> + use<'_> {
        self.from(topic.map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// The number of topics that have a retained message, or one in flight.
    pub fn reserved_count(&self) -> usize {
        self.newest.len() + self.reserved.len()
    }

    /// Reserves memory for a new topic, if all topics then take no more than `bytes_max`.
    pub fn reserve(&mut self, topic: &str, bytes_max: usize) -> bool {
        let used = self.bytes + self.expiries.len() * EXPIRY_BYTES;
        let fits = used + TOPIC_BYTES + topic.len() <= bytes_max;
        if fits && self.reserved.insert(topic.into()) {
            self.bytes += TOPIC_BYTES + topic.len();
        }
        fits
    }

    /// Drops the reservations. Call it when everything was read back: the rest was rejected.
    pub fn release_reserved(&mut self) {
        let reserved = std::mem::take(&mut self.reserved);
        self.bytes -= reserved.iter().map(|topic| TOPIC_BYTES + topic.len()).sum::<usize>();
    }

    /// Continues at another offset. If that is a lower one, the topic has lost its end and is
    /// indexed again from `start`.
    pub fn skip_to(&mut self, start: i64) {
        if start <= self.end {
            self.replace(Retained::default());
        }
        self.end = start;
    }

    pub(super) fn replace(&mut self, index: Retained) {
        *self = Retained { unstored: std::mem::take(&mut self.unstored), ..index };
    }

    /// The offset of a topic's message.
    pub fn offset_of(&self, topic: &str) -> Option<i64> {
        self.newest.get(topic).copied()
    }

    /// Indexes what was read at the end of the topic.
    pub fn read(&mut self, fetched: &Fetched) {
        self.end = each_record(fetched, self.end, |batch, record, offset| {
            let topic = record.key.and_then(|key| std::str::from_utf8(key).ok());
            // A Kafka client's record retains nothing. It still replaces its key's message, as
            // compaction is going to.
            let exists = !batch.is_external() && record.value.is_some_and(|it| !it.is_empty());
            if let Some(topic) = topic.filter(|_| Safeguard::Newest.holds() || offset % 2 == 0) {
                let newest = self.offset_of(topic);
                if replaced_by(batch, record).is_some_and(|replaced| newest > Some(replaced)) {
                    self.shadowed.extend(newest);
                } else {
                    self.learn(topic, exists.then_some(offset));
                    let expiry = expires_at(batch, record).filter(|_| exists);
                    self.expiries.extend(expiry.map(|ms| (offset, ms)));
                }
            }
        });
    }

    /// Whether any message is going to be deleted or written again.
    pub fn needs_maintenance(&self) -> bool {
        !self.expiries.is_empty() || !self.shadowed.is_empty()
    }

    pub fn has_expired(&self, wall_ms: i64) -> bool {
        self.expiries.values().any(|ms| *ms <= wall_ms)
    }

    /// The topics and offsets of the messages that have expired.
    pub fn expired(&self, wall_ms: i64) -> impl Iterator<Item = (&str, i64)> {
        let is_due = move |offset| self.expiries.get(&offset).is_some_and(|ms| *ms <= wall_ms);
        self.after(None).filter(move |(_, offset)| is_due(*offset))
    }

    /// Postpones the deletion of a message that is about to be replaced.
    pub fn expect_update(&mut self, topic: &str, wall_ms: i64) {
        if let Some(ms) = self.newest.get(topic).and_then(|it| self.expiries.get_mut(it)) {
            *ms = (wall_ms + READ_BACK_MS).max(*ms);
        }
    }

    /// The topic and offset of a message that compaction would remove unless it is written again.
    pub fn first_shadowed(&self) -> Option<(String, i64)> {
        let first = *self.shadowed.first()?;
        self.after(None).find(|(_, offset)| *offset == first).map(|it| (it.0.into(), first))
    }

    /// No limit applies here, since the message is stored already.
    fn learn(&mut self, topic: &str, offset: Option<i64>) {
        let bytes = TOPIC_BYTES + topic.len();
        if self.reserved.remove(topic) {
            self.bytes -= bytes;
        }
        if let Some(old) = self.newest.get(topic) {
            self.expiries.remove(old);
            self.shadowed.remove(old);
        }
        match (offset, self.newest.get_mut(topic)) {
            (None, _) => self.bytes -= self.newest.remove(topic).map_or(0, |_| bytes),
            (Some(offset), Some(newest)) => *newest = offset,
            (Some(offset), None) => {
                self.newest.insert(topic.into(), offset);
                self.bytes += bytes;
            }
        }
    }

    pub(super) fn is_newest(&self, topic: &str, offset: i64) -> bool {
        self.newest.get(topic) == Some(&offset) && !self.unstored.has(topic)
    }

    pub(super) fn has_match(&self, filter: &str) -> bool {
        self.walk(filter, &mut String::new(), filter, &mut |_| ControlFlow::Break(())).is_break()
    }

    /// Lists the next offsets of a task if it has none. Returns whether it has any then.
    pub(super) fn list_next(&self, task: &mut RetainedTask, tasks_count: usize) -> bool {
        if task.listed.is_empty() && !task.unlisted.is_empty() {
            task.unlisted.end = task.unlisted.end.min(self.end);
            let mut offsets = self.found(&task.path);
            offsets.retain(|offset| task.unlisted.contains(offset));
            offsets.sort_unstable();
            let share = LISTED_MAX / (tasks_count + 1).pow(2);
            let count = share.max(self.len() / PARTS).max(PART_MIN);
            task.unlisted.start = offsets.get(count).copied().unwrap_or(task.unlisted.end);
            task.listed = offsets.iter().take(count).rev().copied().collect();
        }
        !task.listed.is_empty()
    }

    fn found(&self, filter: &str) -> Vec<i64> {
        let mut offsets = Vec::new();
        let _ = self.walk(filter, &mut String::new(), filter, &mut |offset| {
            offsets.push(offset);
            ControlFlow::Continue(())
        });
        offsets
    }

    /// Visits the topics that match `filter`, begin with `prefix` and continue as `rest` says.
    ///
    /// The sorted names are searched like a tree of levels: a `+` costs one step for each distinct
    /// level, however many topics lie below it.
    fn walk(
        &self,
        filter: &str,
        prefix: &mut String,
        rest: &str,
        visit: &mut dyn FnMut(i64) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let literal = rest.find(['+', '#']).unwrap_or(rest.len());
        prefix.push_str(&rest[..literal]);
        let rest = &rest[literal..];
        if rest.is_empty() || rest == "#" {
            // `#` matches the level above it too. Most branches of a `+` end with this one search.
            let exact = prefix.strip_suffix('/').filter(|_| rest == "#").unwrap_or(prefix);
            let first = self.from(Bound::Included(exact)).next();
            let Some((topic, offset)) = first.filter(|it| it.0.starts_with(exact)) else {
                return ControlFlow::Continue(());
            };
            if topic == exact && filter != "#" && is_match(filter, topic) {
                visit(offset)?;
            }
            if rest.is_empty() {
                return ControlFlow::Continue(());
            }
            let below = self.from(Bound::Included(prefix));
            let below = below.take_while(|(topic, _)| topic.starts_with(prefix.as_str()));
            return below
                .filter(|(topic, _)| is_match(filter, topic))
                .try_for_each(|it| visit(it.1));
        }
        let (len, below) = (prefix.len(), rest.strip_prefix("+/"));
        let mut next = Bound::Included(prefix.clone());
        loop {
            let first = self.from(next.as_ref().map(String::as_str)).next();
            let Some((topic, offset)) = first.filter(|it| it.0.starts_with(&prefix[..len])) else {
                return ControlFlow::Continue(());
            };
            let Some(level) = topic[len..].find('/') else {
                // With `+/#`, a name that ends here is visited below if it has children.
                let is_parent = below == Some("#") && self.has_children(topic);
                if is_match(filter, topic) && !is_parent {
                    visit(offset)?;
                }
                next = Bound::Excluded(topic.into());
                continue;
            };
            if let Some(below) = below {
                prefix.push_str(&topic[len..=len + level]);
                self.walk(filter, prefix, below, visit)?;
                prefix.truncate(len);
            }
            // '0' follows '/', so this is the first name that is not below this level.
            next = Bound::Included([&topic[..len + level], "0"].concat());
        }
    }

    fn has_children(&self, topic: &str) -> bool {
        let prefix = format!("{topic}/");
        self.from(Bound::Included(&prefix)).next().is_some_and(|it| it.0.starts_with(&prefix))
    }

    fn from(&self, start: Bound<&str>) -> impl Iterator<Item = (&str, i64)> + use<'_> {
        let range = self.newest.range::<str, _>((start, Bound::Unbounded));
        range.map(|(topic, offset)| (&**topic, *offset))
    }
}

fn replaced_by(batch: &Header, record: &Record) -> Option<i64> {
    let value = trusted_header(batch, record, REPLACES)?;
    str::from_utf8(value).ok()?.parse().ok()
}

/// The wall-clock time from which a message is no longer sent.
fn expires_at(batch: &Header, record: &Record) -> Option<i64> {
    header_of(record, headers::EXPIRY)?;
    let mut converter = Converter::default();
    let message = retained_message(&mut converter, batch, record)?;
    let ms = message.time.saturating_add(i64::from(message.expiry?) * 1_000);
    message.has_expired(ms).then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_protocol::rng::Rng;

    fn name(rng: &mut Rng, levels: &[&str]) -> String {
        let level = |_| levels[rng.below(levels.len() as u64) as usize];
        let all: Vec<&str> = (0..4).map(level).collect();
        all[..1 + rng.below(4) as usize].join("/")
    }

    #[test]
    fn the_walk_finds_each_matching_topic_once() {
        for seed in 0..200 {
            let (mut rng, mut retained) = (Rng::new(seed), Retained::default());
            for offset in 0..60 {
                let topic = name(&mut rng, &["a", "a!", "a0", "ab", "", "$x"]);
                retained.learn(&topic, Some(offset));
            }
            for _ in 0..30 {
                let mut filter = name(&mut rng, &["a", "a!", "", "$x", "+", "+"]);
                match rng.below(5) {
                    0 | 1 => filter.push_str("/#"),
                    2 if rng.percent(20) => filter = "#".into(),
                    _ => {}
                }
                let all = retained.newest.iter().filter(|(topic, _)| is_match(&filter, topic));
                let mut expected: Vec<i64> = all.map(|(_, offset)| *offset).collect();
                let mut found = retained.found(&filter);
                expected.sort_unstable();
                found.sort_unstable();
                assert_eq!(found, expected, "{filter} with seed {seed}");
                assert_eq!(retained.has_match(&filter), !found.is_empty());
            }
        }
    }
}
