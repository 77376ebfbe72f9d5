//! Finds the local records that the site has already.
//!
//! | local record | the site's record |
//! |---|---|
//! | any | has its [`Mark`], from an earlier attempt |
//! | was in doubt when the cut began | has its producer and sequence |
//! | a QoS 2 publish without a PUBREL | is the same publish, resent to another gateway |
//! | a QoS 2 publish that was resent here | is the same publish |
//! | the entry of either | is an entry of the same publish |
//! | a QoS 1 publish that was not acknowledged | is the same publish, resent to another gateway |
//! | a will, and its client's first record on that topic | is that will, from an adopted session |
//!
//! Each record of the site cancels at most one local record. Records and entries are compared
//! separately, because a crash can have left the site with one and not the other.

use super::has_room;
use crate::cut::{Cut, Mark, hash};
use crate::delivery::{Safeguard, entry, header_of, mark_of};
use crate::ingest::stamp_of;
use crate::notices;
use crate::session::{WILL, parse_exchange};
use std::collections::{BTreeSet, HashMap, HashSet};
use weir_client::{headers, record_timestamp};
use weir_protocol::batch::{Header, Record};

#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    cut: Cut,
    merged_to: i64,
    /// The topics of the local records.
    topics: BTreeSet<String>,
    /// The local offsets of records in doubt, by the hashes of their stamps, and their producers.
    doubts: HashMap<u64, i64>,
    producers: HashSet<i64>,
    /// The entries that the site may have too, by their [`entry_fingerprint`]: their local offsets,
    /// and whether they were resent here.
    entries: HashMap<u64, (i64, bool)>,
    /// The publishes that another gateway may have too, by their fingerprints.
    candidates: HashMap<u64, Vec<Candidate>>,
    /// The hashes of each client and topic so far.
    published: HashSet<u64>,
    /// The local offsets of the duplicates.
    found: HashSet<i64>,
    /// The QoS 2 publishes and wills among them, by the hashes of their local identities.
    twins: HashMap<u64, Twin>,
    /// Whether a QoS 2 publish that was resent here has been noted since the last search.
    has_resent: bool,
}

/// The site's record of a local publish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Twin {
    /// The hash of its identity.
    pub identity: u64,
    pub time_ms: i64,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    offset: i64,
    identity: Option<u64>,
    /// Only a record with the DUP flag can repeat it.
    is_original: bool,
}

/// The topic that a local record belongs to.
pub(crate) fn topic_of<'a>(record: &Record<'a>) -> Option<&'a str> {
    std::str::from_utf8(header_of(record, headers::LOCAL_TO)?).ok()?.split('/').next()
}

/// Whether a local record or entry belongs to a QoS 2 publish that has had no PUBREL. One that was
/// in doubt counts too, because its session may have moved away before the cut began.
pub(crate) fn is_unreleased(record: &Record, unreleased: &HashSet<(u64, u64)>) -> bool {
    let is_in_doubt = || {
        let stamp = header_of(record, headers::LOCAL_TO);
        stamp.is_some_and(|stamp| stamp.contains(&b'/') && !stamp.ends_with(b"/"))
    };
    let exchange = header_of(record, headers::EXCHANGE).and_then(parse_exchange);
    exchange.is_some_and(|it| unreleased.contains(&(it.0, it.1)) || is_in_doubt())
}

pub(crate) fn is_resent(record: &Record) -> bool {
    header_of(record, headers::DUP).is_some()
}

/// A hash of a publish that does not change when it is resent.
fn fingerprint(record: &Record) -> u64 {
    let header = |name| header_of(record, name).unwrap_or_default();
    let identity = header(headers::EXCHANGE);
    let identifier = parse_exchange(identity).map(|(.., identifier)| identifier.to_be_bytes());
    let value = record.value.unwrap_or_default();
    match identifier {
        Some(identifier) if identifier == WILL.to_be_bytes() => hash(&[identity]),
        _ => {
            let identifier = identifier.as_ref().map_or(&[][..], |it| it);
            hash(&[header(headers::CLIENT_ID), header(headers::TOPIC), identifier, value])
        }
    }
}

/// The same for an entry of the delivery log, if it is a persistent session's QoS 2 publish.
fn entry_fingerprint(record: &Record) -> Option<u64> {
    let (.., identifier) = parse_exchange(header_of(record, headers::EXCHANGE)?)?;
    let message = entry::decode(record.value?).filter(|_| identifier != WILL)?;
    let client_id = header_of(record, headers::CLIENT_ID)?;
    Some(notices::fingerprint(client_id, identifier, message.topic, message.payload))
}

impl Duplicates {
    /// The local records below `merged_to` were merged by an earlier attempt.
    pub fn new(cut: &Cut, merged_to: i64) -> Duplicates {
        Duplicates { cut: cut.clone(), merged_to, ..Duplicates::default() }
    }

    pub fn topics(&self) -> &BTreeSet<String> {
        &self.topics
    }

    /// Notes a local record. `unreleased` are the QoS 2 publishes that have had no PUBREL.
    pub fn local(&mut self, record: &Record, offset: i64, unreleased: &HashSet<(u64, u64)>) {
        let header = |name| header_of(record, name);
        if let Some(topic) = topic_of(record).filter(|it| !self.topics.contains(*it)) {
            self.topics.insert(topic.into());
        }
        self.note_doubt(record, offset);
        let names = [headers::CLIENT_ID, headers::TOPIC].map(|it| header(it).unwrap_or_default());
        let is_first = has_room(self.published.len()) && self.published.insert(hash(&names));
        let identity = header(headers::EXCHANGE);
        let is_resent = is_resent(record);
        let is_original = match identity.and_then(parse_exchange) {
            Some((.., WILL)) if is_first => false,
            Some((.., WILL)) => return,
            Some(_) if is_resent => false,
            Some(_) if is_unreleased(record, unreleased) => true,
            None if !self.cut.acknowledges && header(headers::QOS) == Some(b"1") => true,
            _ => return,
        };
        if has_room(self.candidates.len()) {
            let identity = identity.map(|it| hash(&[it]));
            self.has_resent |= is_resent && identity.is_some();
            let candidate = Candidate { offset, identity, is_original };
            self.candidates.entry(fingerprint(record)).or_default().push(candidate);
        }
    }

    /// Notes a local record or entry that may be in doubt.
    pub fn note_doubt(&mut self, record: &Record, offset: i64) {
        let stamp =
            header_of(record, headers::LOCAL_TO).and_then(|it| std::str::from_utf8(it).ok());
        let Some(stamp) = stamp else { return };
        if let Some(producer) = stamp.split('/').nth(2).and_then(|it| it.parse().ok()) {
            self.producers.insert(producer);
            self.doubts.insert(hash(&[stamp.trim_end_matches('/').as_bytes()]), offset);
            self.found.extend(stamp.ends_with('/').then_some(offset));
        }
    }

    /// Returns whether the site's earlier records must be searched for the original of a resend.
    pub fn take_resent(&mut self) -> bool {
        std::mem::take(&mut self.has_resent)
    }

    /// Notes a local entry that the site may have too, and returns its fingerprint.
    pub fn local_entry(&mut self, record: &Record, offset: i64) -> Option<u64> {
        let fingerprint = entry_fingerprint(record)?;
        let is_resent = is_resent(record);
        self.has_resent |= is_resent;
        self.entries.insert(fingerprint, (offset, is_resent));
        Some(fingerprint)
    }

    /// Returns the local offset of the entry that a site's entry replaces. One that `is_earlier`
    /// can only be the original of a resend.
    pub fn resolve_entry(&mut self, record: &Record, is_earlier: bool) -> Option<i64> {
        let is_possible = !self.entries.is_empty() && Safeguard::Duplicates.holds();
        let fingerprint = is_possible.then(|| entry_fingerprint(record))??;
        let (offset, _) = *self.entries.get(&fingerprint).filter(|it| it.1 || !is_earlier)?;
        self.entries.remove(&fingerprint);
        self.found.insert(offset).then_some(offset)
    }

    /// Forgets the local records below an offset, which are merged.
    pub fn forget_below(&mut self, offset: i64) {
        self.merged_to = offset;
        self.found.retain(|found| *found >= offset);
    }

    /// Returns the local offset of a record that the site has stored, if that was in doubt.
    pub fn resolve_doubt(
        &mut self,
        partition: (&str, i32),
        batch: &Header,
        record: &Record,
    ) -> Option<i64> {
        let is_own = self.producers.contains(&batch.producer_id) && Safeguard::Duplicates.holds();
        let stamp = is_own.then(|| stamp_of(partition, batch, record.offset_delta))?;
        let offset = self.doubts.remove(&hash(&[stamp.as_bytes()]))?;
        self.found.insert(offset);
        Some(offset)
    }

    /// Notes a record that the site has stored in a partition.
    pub fn site(&mut self, partition: (&str, i32), batch: &Header, record: &Record) {
        if batch.is_external() || !Safeguard::Duplicates.holds() {
            return;
        }
        if let Some(Mark { offset, .. }) = mark_of(record).filter(|it| it.cut == self.cut.id) {
            return self.found.extend((offset >= self.merged_to).then_some(offset));
        }
        if self.resolve_doubt(partition, batch, record).is_none() {
            self.cancel(batch, record, is_resent(record));
        }
    }

    /// Notes a record of the site for the second time. It can only be the original of a resend.
    pub fn site_again(&mut self, batch: &Header, record: &Record) {
        let is_own = mark_of(record).is_some_and(|mark| mark.cut == self.cut.id);
        if !batch.is_external() && !is_own && Safeguard::Duplicates.holds() {
            self.cancel(batch, record, false);
        }
    }

    fn cancel(&mut self, batch: &Header, record: &Record, is_resent: bool) {
        let identity = header_of(record, headers::EXCHANGE);
        if self.candidates.is_empty() || !is_resent && identity.is_none() {
            return;
        }
        let Some(candidates) = self.candidates.get_mut(&fingerprint(record)) else { return };
        let fits =
            |it: &Candidate| (is_resent || !it.is_original) && !self.found.contains(&it.offset);
        if let Some(candidate) = candidates.iter().rposition(fits).map(|at| candidates.remove(at)) {
            self.found.insert(candidate.offset);
            let time_ms = record_timestamp(batch, record.timestamp_delta);
            let twin = identity.map(|it| Twin { identity: hash(&[it]), time_ms });
            self.twins.extend(candidate.identity.zip(twin));
        }
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.found.contains(&offset)
    }

    pub fn twin_of(&self, local: &Record) -> Option<Twin> {
        self.twins.get(&hash(&[header_of(local, headers::EXCHANGE)?])).copied()
    }

    /// The hashes of the site's identities of all local publishes that it has.
    pub fn twins(&self) -> HashSet<u64> {
        self.twins.values().map(|twin| twin.identity).collect()
    }
}
