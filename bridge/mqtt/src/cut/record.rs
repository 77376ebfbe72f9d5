//! The stored form of a [cut](super).
//!
//! The last record of the store's state partition describes the current cut. Its value is the
//! format byte 1 and a [`Cut`], encoded by position with postcard. A record without a value says
//! that the cut is merged.

use serde::{Deserialize, Serialize};
use std::fmt::Write;

const FORMAT: u8 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cut {
    /// A random number.
    pub id: u64,
    /// The last time at which the gateway knew its site's state, by the site's clock.
    pub since_ms: i64,
    /// The offsets at which the cut starts in the local store.
    pub starts: Offsets,
    /// The leader epochs of the last records before `starts.log` and `starts.retained`, if they
    /// come from a replica and may not be committed.
    pub epochs: [Option<i32>; 2],
    /// The gateway has loaded the records in its topic of sessions below this offset.
    pub sessions_known_to: i64,
    /// Whether the local store has all sessions, so that a start needs no replica for them.
    pub has_sessions: bool,
    /// Whether any QoS 1 or 2 publish may have been acknowledged.
    pub acknowledges: bool,
    /// The local offsets below which the log and the records are merged.
    pub log_merged_to: i64,
    pub records_merged_to: i64,
}

/// An offset in each partition of the local store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offsets {
    pub log: i64,
    pub retained: i64,
    pub records: i64,
    pub sessions: i64,
}

/// The value of [`weir_client::headers::MERGED`]: `CUT.OFFSET`, and then `.HASH` for each client or
/// shared subscription that has received the message during the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark<'a> {
    pub cut: u64,
    /// The record's offset in the local store.
    pub offset: i64,
    receivers: &'a str,
}

impl Cut {
    pub fn new(id: u64, since_ms: i64, starts: Offsets) -> Cut {
        let Offsets { log: log_merged_to, records: records_merged_to, .. } = starts;
        let cut = Cut { id, since_ms, starts, log_merged_to, records_merged_to, ..Cut::default() };
        Cut { sessions_known_to: i64::MAX, ..cut }
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a vector has room for a record")
    }

    pub fn decode(bytes: &[u8]) -> Option<Cut> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }
}

impl<'a> Mark<'a> {
    /// Returns the mark of a record, without receivers.
    pub fn text(cut: u64, offset: i64) -> String {
        format!("{cut:016x}.{offset}")
    }

    pub fn add_receiver(text: &mut String, name: &str) {
        write!(text, ".{:x}", hash(&[name.as_bytes()])).expect("a string has room for a number");
    }

    pub fn parse(value: &'a [u8]) -> Option<Mark<'a>> {
        let mut parts = std::str::from_utf8(value).ok()?.splitn(3, '.');
        let cut = u64::from_str_radix(parts.next()?, 16).ok()?;
        Some(Mark {
            cut,
            offset: parts.next()?.parse().ok()?,
            receivers: parts.next().unwrap_or(""),
        })
    }

    pub fn has_receiver(&self, name: &str) -> bool {
        Mark::receivers(self.receivers).any(|it| it == hash(&[name.as_bytes()]))
    }

    /// The hashes that [`Mark::add_receiver`] has written.
    pub fn receivers(text: &str) -> impl Iterator<Item = u64> {
        text.split('.').filter_map(|it| u64::from_str_radix(it, 16).ok())
    }
}

/// The 64-bit FNV-1a hash of some fields, each followed by its length. Such hashes are stored, so
/// the function must not change.
pub(crate) fn hash(fields: &[&[u8]]) -> u64 {
    let step = |hash: u64, byte: u64| (hash ^ byte).wrapping_mul(0x0100_0000_01b3);
    fields.iter().fold(0xcbf2_9ce4_8422_2325, |hash, field| {
        step(field.iter().fold(hash, |hash, byte| step(hash, (*byte).into())), field.len() as u64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_cut_and_its_marks_keep_their_format() {
        let starts = Offsets { log: 7, retained: 3, records: 0, sessions: 64 };
        let cut = Cut { epochs: [Some(2), None], acknowledges: true, ..Cut::new(5, 1, starts) };
        let max = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        let stored = [&[1, 5, 2, 14, 6, 0, 0x80, 1, 1, 4, 0][..], &max, &[0, 1, 14, 0]].concat();
        assert_eq!(cut.encode(), stored);
        assert_eq!(Cut::decode(&stored), Some(cut));

        let mut text = Mark::text(5, 12);
        Mark::add_receiver(&mut text, "pump");
        assert_eq!(text, "0000000000000005.12.dc8fc40c6ab592dd");
        let mark = Mark::parse(text.as_bytes()).expect("it was written here");
        assert_eq!((mark.cut, mark.offset), (5, 12));
        assert!(mark.has_receiver("pump") && !mark.has_receiver("valve"));
    }
}
