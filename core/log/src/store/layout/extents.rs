//! The in-memory extents of one partition in one slot, at 16 bytes each.
//!
//! ```text
//! bits  field
//!   32  base offset, relative to the first extent
//!   32  largest timestamp, relative to the first extent
//!   26  position in the slot
//!   22  bytes
//!   16  offsets
//! ```
//!
//! If a value does not fit (a batch of more than 65,535 records, timestamps a month apart, offsets
//! that are far apart), all extents of that partition and slot use 32 bytes each.

use super::extent::Extent;
use super::packed::{List, Pack};
use weir_protocol::types::Offset;

pub type Extents = List<Extent>;

impl List<Extent> {
    /// The number of extents that start at or below `offset`. They must be in offset order.
    pub fn count_started(&self, offset: Offset) -> usize {
        self.partition_point(|extent| extent.base_offset <= offset)
    }
}

impl Pack for Extent {
    /// Base offset and timestamp.
    type Origin = (i64, i64);

    fn origin(&self) -> (i64, i64) {
        (self.base_offset.0, self.max_timestamp)
    }

    fn pack(&self, first: (i64, i64)) -> Option<u128> {
        let near = |value: i64, first: i64| i32::try_from(value.checked_sub(first)?).ok();
        let base_offset = near(self.base_offset.0, first.0)? as u32;
        let max_timestamp = near(self.max_timestamp, first.1)? as u32;
        let offsets = u16::try_from(self.end_offset.0.checked_sub(self.base_offset.0)?).ok()?;
        if self.at >> 26 != 0 || self.bytes >> 22 != 0 {
            return None;
        }
        let position = u64::from(self.at) << 38 | u64::from(self.bytes) << 16 | u64::from(offsets);
        let low = u64::from(base_offset) << 32 | u64::from(max_timestamp);
        Some(u128::from(position) << 64 | u128::from(low))
    }

    fn unpack(packed: u128, first: (i64, i64)) -> Extent {
        let (position, low) = ((packed >> 64) as u64, packed as u64);
        let near = |value: u32, first: i64| first + i64::from(value as i32);
        let base_offset = Offset(near((low >> 32) as u32, first.0));
        Extent {
            base_offset,
            end_offset: base_offset.plus((position & 0xffff) as i64),
            at: (position >> 38) as u32,
            bytes: (position >> 16) as u32 & 0x3f_ffff,
            max_timestamp: near(low as u32, first.1),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn extents_round_trip_in_packed_and_wide_form() {
        let usual = Extent {
            base_offset: Offset(1 << 40),
            end_offset: Offset((1 << 40) + 9),
            at: (64 << 20) - 1,
            bytes: 2 << 20,
            max_timestamp: -1,
        };
        let earlier = Extent {
            base_offset: Offset(5),
            end_offset: Offset(7),
            max_timestamp: i64::MAX,
            ..usual
        };
        let before = Extent { base_offset: Offset((1 << 40) - 9), max_timestamp: 4, ..usual };
        let long = Extent { end_offset: Offset((1 << 40) + 65_536), ..usual };
        for (others, wide) in [(before, false), (earlier, true), (long, true)] {
            let mut extents = Extents::default();
            let expected = [usual, usual, others, usual];
            expected.iter().for_each(|&extent| extents.push(extent));
            assert!(extents.iter().eq(expected), "{others:?}");
            assert_eq!(matches!(extents, List::Wide(_)), wide, "{others:?}");
            extents.shrink();
            let each = if wide { size_of::<Extent>() } else { 16 };
            assert_eq!(extents.memory_bytes(), 4 * each);
            assert_eq!(extents.pop(), Some(usual));
            extents.retain(|extent| *extent == others);
            assert_eq!((extents.len(), extents.last(), extents.get(1)), (1, Some(others), None));
        }
    }
}
