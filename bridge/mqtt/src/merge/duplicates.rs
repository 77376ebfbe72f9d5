//! Finds the local records that the site has already.
//!
//! | local record | the site's record |
//! |---|---|
//! | any | has its [`Mark`], from an earlier attempt |
//! | was in doubt when the cut began | has its producer and sequence |
//! | a QoS 2 publish without a PUBREL | is the same publish, resent to another gateway |
//! | the entry of a QoS 2 publish, in doubt | is its entry, written after a resend elsewhere |
//! | a QoS 2 publish that was resent here | is the same publish |
//! | a QoS 1 publish that was not acknowledged | is the same publish, resent to another gateway |
//! | a will, and its client's first record on that topic | is that will, from an adopted session |
//!
//! Each record of the site cancels at most one local record.

use super::has_room;
use crate::cut::{Cut, Mark, hash};
use crate::delivery::{Safeguard, entry, header_of, mark_of};
use crate::ingest::stamp_of;
use crate::session::{WILL, parse_exchange};
use std::collections::{BTreeSet, HashMap, HashSet};
use weir_client::headers;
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
    /// The local offsets of the QoS 2 entries among them, by their [`entry_fingerprint`].
    entries: HashMap<u64, i64>,
    /// The publishes that another gateway may have too, by their fingerprints.
    candidates: HashMap<u64, Vec<Candidate>>,
    /// The hashes of each client and topic so far.
    published: HashSet<u64>,
    /// The local offsets of the duplicates.
    found: HashSet<i64>,
    /// The hashes of the local and the site's identities of QoS 2 publishes and wills among them.
    twins: HashMap<u64, u64>,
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
    let (session, _, identifier) = parse_exchange(header_of(record, headers::EXCHANGE)?)?;
    let message = entry::decode(record.value?).filter(|_| identifier != WILL)?;
    let (session, identifier) = (session.to_be_bytes(), identifier.to_be_bytes());
    Some(hash(&[&session, &identifier, message.topic.as_bytes(), message.payload]))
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
        let (identity, is_resent) = (header(headers::EXCHANGE), header(headers::DUP).is_some());
        let is_original = match identity.and_then(parse_exchange) {
            Some((.., WILL)) if is_first => false,
            Some((.., WILL)) => return,
            Some(_) if is_resent => false,
            Some((session, sequence, _)) if unreleased.contains(&(session, sequence)) => true,
            None if !self.cut.acknowledges && header(headers::QOS) == Some(b"1") => true,
            _ => return,
        };
        if has_room(self.candidates.len()) {
            let candidate =
                Candidate { offset, identity: identity.map(|it| hash(&[it])), is_original };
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

    /// Notes a local entry that is in doubt.
    pub fn note_doubtful_entry(&mut self, record: &Record, offset: i64) {
        self.note_doubt(record, offset);
        self.entries.extend(entry_fingerprint(record).map(|it| (it, offset)));
    }

    /// Returns the local offset of an entry in doubt that the site's entry replaces. The gateway
    /// that a device moves to writes only the entry if it finds the publish's record.
    pub fn resolve_resent_entry(&mut self, record: &Record) -> Option<i64> {
        let is_possible = !self.entries.is_empty() && Safeguard::Duplicates.holds();
        let offset = self.entries.remove(&is_possible.then(|| entry_fingerprint(record))??)?;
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
        if self.resolve_doubt(partition, batch, record).is_some() {
            return;
        }
        let identity = header_of(record, headers::EXCHANGE);
        let is_resent = header_of(record, headers::DUP).is_some();
        if self.candidates.is_empty() || !is_resent && identity.is_none() {
            return;
        }
        let Some(candidates) = self.candidates.get_mut(&fingerprint(record)) else { return };
        let fits =
            |it: &Candidate| (is_resent || !it.is_original) && !self.found.contains(&it.offset);
        if let Some(candidate) = candidates.iter().rposition(fits).map(|at| candidates.remove(at)) {
            self.found.insert(candidate.offset);
            self.twins.extend(candidate.identity.zip(identity.map(|it| hash(&[it]))));
        }
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.found.contains(&offset)
    }

    /// The hash of the identity under which the site has a local publish.
    pub fn twin_of(&self, local: &Record) -> Option<u64> {
        self.twins.get(&hash(&[header_of(local, headers::EXCHANGE)?])).copied()
    }

    /// The hashes of the site's identities of all local publishes that it has.
    pub fn twins(&self) -> HashSet<u64> {
        self.twins.values().copied().collect()
    }
}
