//! An extent and its encoding in a footer. See `footer` for the byte layout.
//!
//! Why delta-encode against two other extents: sensors keep sending batches of similar size, and
//! footers would otherwise take one per cent of their slots. Values that equal those of the
//! partition's previous extent, or follow from the previous extent in the group, are omitted. In
//! the best case an extent takes one byte instead of ten.

use alloc::vec::Vec;
use weir_protocol::bytes::{
    Malformed, Reader, Result, put_uvarint, put_varlong, uvarint_len, varlong_len,
};
use weir_protocol::types::Offset;

/// A sequence of one partition's frames that are adjacent on flash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub base_offset: Offset,
    pub end_offset: Offset,
    /// The position of the first frame in the slot.
    pub at: u32,
    pub bytes: u32,
    pub max_timestamp: i64,
}

/// The previous extent in a group, of any partition, against which an extent is delta-encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The end position of that extent, or the position of the group's first frame if there is
    /// none.
    pub end: u32,
    /// The largest timestamp of that extent, if there is one.
    pub max_timestamp: Option<i64>,
}

/// The delta encoding of an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The number of groups since the partition's previous extent.
    pub groups: u32,
    /// Deltas of position, base offset, offset count, size and largest timestamp.
    fields: [i64; 5],
}

impl Extent {
    pub const NONE: Extent =
        Extent { base_offset: Offset(0), end_offset: Offset(0), at: 0, bytes: 0, max_timestamp: 0 };

    pub fn end(&self) -> u32 {
        self.at + self.bytes
    }

    pub fn is_truncation(&self) -> bool {
        self.bytes == 0
    }

    fn offsets(&self) -> i64 {
        self.end_offset.0.wrapping_sub(self.base_offset.0)
    }
}

impl Origin {
    /// Advances past an extent. Truncations are skipped, because they may precede their group.
    pub fn pass(&mut self, extent: &Extent) {
        if !extent.is_truncation() {
            *self = Origin { end: extent.end(), max_timestamp: Some(extent.max_timestamp) };
        }
    }
}

impl Delta {
    /// Encodes `extent` against `prev`, the partition's previous extent, which is `groups` groups
    /// earlier.
    pub fn new(groups: u32, prev: &Extent, origin: &Origin, extent: &Extent) -> Delta {
        let newest = origin.max_timestamp.unwrap_or(prev.max_timestamp);
        let fields = [
            i64::from(extent.at) - i64::from(origin.end),
            extent.base_offset.0.wrapping_sub(prev.end_offset.0),
            extent.offsets().wrapping_sub(prev.offsets()),
            i64::from(extent.bytes) - i64::from(prev.bytes),
            extent.max_timestamp.wrapping_sub(newest),
        ];
        Delta { groups, fields }
    }

    /// Decodes the extent.
    pub fn extent(&self, prev: &Extent, origin: &Origin) -> Result<Extent> {
        let [position, base, offsets, more, newer] = self.fields;
        let sum = |from: u32, more: i64| u32::try_from(i64::from(from).saturating_add(more));
        let base_offset = Offset(prev.end_offset.0.wrapping_add(base));
        let offsets = prev.offsets().wrapping_add(offsets);
        let end_offset = Offset(base_offset.0.saturating_add(offsets.max(0)));
        let at = sum(origin.end, position).map_err(|_| Malformed)?;
        let bytes = sum(prev.bytes, more).map_err(|_| Malformed)?;
        at.checked_add(bytes).ok_or(Malformed)?;
        let newest = origin.max_timestamp.unwrap_or(prev.max_timestamp);
        Ok(Extent { base_offset, end_offset, at, bytes, max_timestamp: newest.wrapping_add(newer) })
    }

    fn head(&self) -> u32 {
        let there = (0..).zip(&self.fields).map(|(bit, &field)| u32::from(field != 0) << bit);
        self.groups << self.fields.len() | there.sum::<u32>()
    }

    pub fn encoded_bytes(&self) -> usize {
        let there = self.fields.iter().filter(|&&field| field != 0);
        uvarint_len(self.head()) + there.map(|&field| varlong_len(field)).sum::<usize>()
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        put_uvarint(out, self.head());
        self.fields.iter().filter(|&&field| field != 0).for_each(|&field| put_varlong(out, field));
    }

    pub fn parse(input: &mut Reader) -> Result<Delta> {
        let head = input.uvarint()?;
        let mut fields = [0; 5];
        for (bit, field) in fields.iter_mut().enumerate() {
            if head >> bit & 1 == 1 {
                *field = input.varlong()?;
            }
        }
        Ok(Delta { groups: head >> fields.len(), fields })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn an_extent_survives_encoding_and_takes_a_byte_if_it_is_like_the_one_before() {
        let prev = Extent {
            base_offset: Offset(70),
            end_offset: Offset(72),
            at: 4192,
            bytes: 500,
            max_timestamp: 9_000,
        };
        let origin = Origin { end: 9000, max_timestamp: Some(9_500) };
        let alike = Extent {
            base_offset: Offset(72),
            end_offset: Offset(74),
            at: 9000,
            max_timestamp: 9_500,
            ..prev
        };
        let none = Origin { end: 9000, max_timestamp: None };
        let others = [
            (alike, origin, 1),
            (Extent { max_timestamp: 9_000, ..alike }, none, 1),
            (Extent { at: 8996, ..alike }, origin, 2),
            (Extent { base_offset: Offset(71), ..alike }, origin, 3),
            (Extent { end_offset: Offset(i64::MAX), ..alike }, origin, 11),
            (Extent { bytes: 0, ..alike }, origin, 3),
            (Extent { max_timestamp: i64::MIN, at: 0, ..alike }, origin, 14),
        ];
        for (extent, origin, len) in others {
            let mut out = Vec::new();
            let delta = Delta::new(1, &prev, &origin, &extent);
            delta.put(&mut out);
            assert_eq!((out.len(), delta.encoded_bytes()), (len, len), "{extent:?}");
            let parse =
                |bytes: &[u8]| Delta::parse(&mut Reader::new(Bytes::copy_from_slice(bytes)));
            assert_eq!(parse(&out).unwrap(), delta);
            assert_eq!(delta.extent(&prev, &origin), Ok(extent));
            for len in 0..out.len() {
                assert_eq!(parse(&out[..len]), Err(Malformed), "{len} bytes");
            }
        }
    }

    #[test]
    fn an_extent_outside_of_its_slot_is_malformed() {
        let prev = Extent { bytes: 500, ..Extent::NONE };
        let origin = Origin { end: 9000, max_timestamp: None };
        for (position, more) in
            [(-9001, 0), (0, -501), (i64::MAX, 0), (i64::from(u32::MAX) - 9000, 1)]
        {
            let delta = Delta { groups: 0, fields: [position, 0, 0, more, 0] };
            assert_eq!(delta.extent(&prev, &origin), Err(Malformed), "{position} {more}");
        }
    }
}
