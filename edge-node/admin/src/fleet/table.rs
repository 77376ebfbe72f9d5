//! Keeps the latest record of each run of each site, in bounded memory.
//!
//! Until the topic is compacted, most records are superseded by later ones. A record is therefore
//! only copied when it is read, and is decoded and verified when its site is assessed.

use super::overview::Findings;
use super::reader::{Content, Record};
use super::site::{FleetSite, Received};
use crate::text::counted;
use bytes::Bytes;
use serde::Deserialize;
use std::collections::HashMap;
use std::rc::Rc;
use weir_mirror::fleet::record::{
    self, HEADER_KEY, HEADER_SIGNATURE, Invalid, Key, Report, TEXT_BYTES_MAX, TOPIC,
    VALUE_BYTES_MAX,
};

/// The memory budget, which is enough for about 25,000 sites.
const BYTES_MAX: usize = 40 << 20;
/// The estimated cost of a name, and of a record in addition to its value.
const NAME_BYTES: usize = 256;
const ENTRY_BYTES: usize = 768;
/// The number of runs and cards that are remembered for one name.
const ENTRIES_MAX: usize = 8;
/// The number of keys that are listed although they name no site, and their length.
const STRAYS_MAX: usize = 100;
const STRAY_BYTES_MAX: usize = 128;
/// A signature has 88 characters in base64.
const HEADER_BYTES_MAX: usize = 128;
/// The time for which an undecodable batch counts as a problem. It has no key, so it cannot be
/// deleted.
const UNDECODABLE_MS: u64 = 3_600_000;

#[derive(Default)]
pub struct Table {
    names: HashMap<Box<str>, Name>,
    bytes: usize,
    /// The bytes added since invalid records were last dropped.
    bytes_since_sweep: usize,
    /// Keys that name no site, with their timestamps.
    strays: Vec<(Vec<u8>, i64)>,
    invalid_dropped: usize,
    is_incomplete: bool,
    undecodable_batches: usize,
    undecodable_at_ms: i64,
}

#[derive(Default)]
struct Name {
    is_expected: bool,
    /// Oldest first.
    entries: Vec<Entry>,
}

/// The latest record of one run.
struct Entry {
    fingerprint: Box<str>,
    run: Box<str>,
    partition: i32,
    at_ms: i64,
    is_centre_time: bool,
    /// Whether another run reported between this record and the previous one of its run.
    is_interleaved: bool,
    bytes: usize,
    state: State,
}

enum State {
    Unverified { value: Box<[u8]>, headers: [Option<Box<[u8]>>; 2] },
    Verified(Result<Rc<Report>, Invalid>),
}

impl Table {
    pub fn apply(&mut self, record: Record<'_>) {
        let Some(content) = &record.content else {
            self.undecodable_batches += 1;
            self.undecodable_at_ms = record.at_ms;
            return;
        };
        let Some(Key { site, fingerprint }) = Key::parse(content.key) else {
            return self.apply_stray(content, record.at_ms);
        };
        if content.value.is_some() && !self.has_capacity_for(site) {
            self.is_incomplete = true;
            return;
        }
        let (key, mut name) =
            self.names.remove_entry(site).unwrap_or_else(|| (site.into(), Name::default()));
        let before = name.bytes();
        match (fingerprint, content.value) {
            (None, value) => name.is_expected = value.is_some(),
            (Some(fingerprint), Some(_)) => name.insert(Entry::new(&record, fingerprint, content)),
            (Some(fingerprint), None) => name.entries.retain(|entry| {
                *entry.fingerprint != *fingerprint || entry.partition != record.partition
            }),
        }
        if self.bytes > BYTES_MAX && name.bytes() > before && name.entries.len() > 1 {
            name.entries.remove(0);
        }
        let after = name.bytes();
        self.bytes = self.bytes - before + after;
        self.bytes_since_sweep += after.saturating_sub(before);
        if after > 0 {
            self.names.insert(key, name);
        }
    }

    fn apply_stray(&mut self, content: &Content<'_>, at_ms: i64) {
        let key = &content.key[..content.key.len().min(STRAY_BYTES_MAX)];
        self.strays.retain(|(other, _)| other != key);
        match content.value {
            Some(_) if self.strays.len() < STRAYS_MAX => self.strays.push((key.into(), at_ms)),
            Some(_) => self.invalid_dropped += 1,
            None => {}
        }
    }

    /// When memory runs out, drops invalid records so that they cannot crowd out real sites. Known
    /// sites keep their place, unless their records grow far beyond the budget.
    fn has_capacity_for(&mut self, site: &str) -> bool {
        if self.bytes >= BYTES_MAX && self.bytes_since_sweep >= BYTES_MAX / 16 {
            let mut dropped = 0;
            self.names.retain(|site, name| {
                name.verify(site);
                let count = name.entries.len();
                name.entries.retain(|entry| matches!(entry.state, State::Verified(Ok(_))));
                dropped += count - name.entries.len();
                name.bytes() > 0
            });
            self.invalid_dropped += dropped;
            self.bytes = self.names.values().map(Name::bytes).sum();
            self.bytes_since_sweep = 0;
        }
        self.bytes < BYTES_MAX || self.bytes < BYTES_MAX / 4 * 5 && self.names.contains_key(site)
    }

    /// Assesses every site, in no particular order.
    pub fn sites(&mut self, now_ms: i64) -> Vec<FleetSite> {
        let mut sites = Vec::with_capacity(self.names.len() + self.strays.len());
        self.bytes = 0;
        for (site, name) in &mut self.names {
            name.verify(site);
            self.bytes += name.bytes();
            let received: Vec<Received> = name.entries.iter().filter_map(Entry::received).collect();
            sites.push(FleetSite::assess(site, name.is_expected, &received, now_ms));
        }
        sites.extend(self.strays.iter().map(|(key, at_ms)| FleetSite::stray(key, *at_ms, now_ms)));
        sites
    }

    /// Describes the records that have no row.
    pub fn findings(&self, now_ms: i64) -> Findings {
        let mut findings = Findings::default();
        if self.is_incomplete {
            findings.problems.push(format!(
                "{TOPIC} holds more than {} MiB of current reports, so this list is incomplete.",
                BYTES_MAX >> 20
            ));
        }
        if self.invalid_dropped > 0 {
            let records = counted(self.invalid_dropped, "invalid record");
            findings.notes.push(format!("Not listed, to save memory: {records}."));
        }
        if self.undecodable_batches > 0 {
            let is_recent = now_ms.abs_diff(self.undecodable_at_ms) < UNDECODABLE_MS;
            let list = if is_recent { &mut findings.problems } else { &mut findings.notes };
            list.push(format!(
                "Record batches in {TOPIC} that are malformed or too large to decompress were \
                 skipped: {}.",
                self.undecodable_batches
            ));
        }
        findings
    }
}

impl Name {
    fn bytes(&self) -> usize {
        let entries: usize = self.entries.iter().map(|entry| entry.bytes).sum();
        if entries > 0 || self.is_expected { NAME_BYTES + entries } else { 0 }
    }

    fn insert(&mut self, mut entry: Entry) {
        // Offsets order the records of a partition, and timestamps those of different partitions.
        let is_older = |it: &Entry| it.partition == entry.partition || it.at_ms <= entry.at_ms;
        let mut place = self.entries.iter().rposition(is_older).map_or(0, |at| at + 1);
        let is_same_run = |it: &Entry| it.run == entry.run && it.fingerprint == entry.fingerprint;
        if let Some(previous) = self.entries.iter().position(is_same_run) {
            if previous >= place {
                return;
            }
            self.entries.remove(previous);
            place -= 1;
            entry.is_interleaved = previous < place;
        }
        self.entries.reserve_exact(1);
        self.entries.insert(place, entry);
        if self.entries.len() > ENTRIES_MAX {
            self.entries.remove(0);
        }
    }

    /// Verifies the entries, newest first, and drops any that a restart has superseded.
    fn verify(&mut self, site: &str) {
        for at in (0..self.entries.len()).rev() {
            let entry = &self.entries[at];
            let later = self.entries[at + 1..].iter().filter_map(Entry::received);
            let (mut has_successor, mut may_overlap) = (false, false);
            for later in later {
                let Ok(report) = &later.report else { continue };
                has_successor |= later.fingerprint == &*entry.fingerprint;
                may_overlap |= !(later.is_centre_time && entry.is_centre_time)
                    || entry.at_ms > later.at_ms.saturating_sub_unsigned(report.run_ms);
            }
            if has_successor && !may_overlap {
                self.entries.remove(at);
            } else {
                self.entries[at].verify(site);
            }
        }
    }
}

impl Entry {
    fn new(record: &Record<'_>, fingerprint: &str, content: &Content<'_>) -> Entry {
        #[derive(Deserialize)]
        struct Run<'a> {
            run: &'a str,
        }
        let value = content.value.unwrap_or_default();
        let header = |name: &str| {
            let (_, value) = content.headers.iter().find(|(other, _)| *other == name)?;
            value.map(|value| value[..value.len().min(HEADER_BYTES_MAX)].into())
        };
        let (run, bytes, state) = if value.len() > VALUE_BYTES_MAX {
            ("", 0, State::Verified(Err(Invalid::TooLarge(value.len()))))
        } else {
            let run = serde_json::from_slice::<Run>(value).map_or("", |it| it.run);
            let headers = [header(HEADER_KEY), header(HEADER_SIGNATURE)];
            (run, value.len(), State::Unverified { value: value.into(), headers })
        };
        Entry {
            fingerprint: fingerprint.into(),
            run: if run.len() <= TEXT_BYTES_MAX { run.into() } else { "".into() },
            partition: record.partition,
            at_ms: record.at_ms,
            is_centre_time: record.is_centre_time,
            is_interleaved: false,
            bytes: ENTRY_BYTES + bytes,
            state,
        }
    }

    fn verify(&mut self, site: &str) {
        let State::Unverified { value, headers } = &mut self.state else { return };
        let key = format!("{site}/{}", self.fingerprint);
        let [public, signature] = std::mem::take(headers).map(|it| it.map(Bytes::from));
        let headers = [(HEADER_KEY.into(), public), (HEADER_SIGNATURE.into(), signature)];
        self.state = State::Verified(record::parse(key.as_bytes(), value, &headers).map(Rc::new));
    }

    /// Returns `None` until the entry is verified.
    fn received(&self) -> Option<Received<'_>> {
        let State::Verified(report) = &self.state else { return None };
        Some(Received {
            fingerprint: &self.fingerprint,
            at_ms: self.at_ms,
            is_centre_time: self.is_centre_time,
            is_interleaved: self.is_interleaved,
            report: report.as_ref().map_err(|invalid| *invalid),
        })
    }
}
