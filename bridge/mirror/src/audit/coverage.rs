//! A set of source offsets, stored as a bounded number of ranges.

use std::collections::BTreeMap;
use std::ops::Range;

/// About 2 MB. A healthy partition needs one range, and one more for each outage.
const RANGES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct Coverage {
    /// The end of each range by its start. Ranges neither overlap nor touch.
    ranges: BTreeMap<i64, i64>,
    is_coarse: bool,
}

impl Coverage {
    pub fn contains(&self, offset: i64) -> bool {
        self.ranges.range(..=offset).next_back().is_some_and(|(_, end)| offset < *end)
    }

    /// Whether the set has grown by offsets that were never inserted, to stay within its limit.
    pub fn is_coarse(&self) -> bool {
        self.is_coarse
    }

    /// Removes the offsets from this one on.
    pub fn truncate(&mut self, offset: i64) {
        self.ranges.split_off(&offset);
        self.ranges.values_mut().next_back().into_iter().for_each(|end| *end = offset.min(*end));
    }

    /// At the limit, the set closes a hole: the lowest if it lies before `exact_from`, or else the
    /// highest. The first hole from `exact_from` on is therefore always kept.
    pub fn insert(&mut self, Range { mut start, mut end }: Range<i64>, exact_from: i64) {
        if start >= end {
            return;
        }
        while let Some((&from, &to)) = self.ranges.range(..=end).next_back()
            && to >= start
        {
            self.ranges.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.ranges.insert(start, end);
        if self.ranges.len() > RANGES_MAX {
            let second = self.ranges.keys().nth(1).filter(|start| **start <= exact_from);
            let start = *second.or(self.ranges.keys().next_back()).expect("the set is full");
            let end = self.ranges.remove(&start).expect("the key was just found");
            *self.ranges.range_mut(..start).next_back().expect("it was not the first").1 = end;
            self.is_coarse = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_set_keeps_the_first_hole_that_matters() {
        let (mut set, count) = (Coverage::default(), RANGES_MAX as i64 + 100);
        (0..count).for_each(|index| set.insert(2 * index..2 * index + 1, 20));
        assert!(set.is_coarse() && set.ranges.len() == RANGES_MAX);
        assert!(set.contains(19) && set.contains(20) && !set.contains(21));
        set.insert(0..2 * count, 0);
        assert_eq!(set.ranges.len(), 1);
    }
}
