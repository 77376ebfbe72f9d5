//! A stable sort for lists that are sorted now and then, such as those of a report.
//!
//! Why: the standard library compiles about 5 kB of sorting code for each type and comparison. Here
//! it sorts positions, so that all callers share one copy.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// Like the slice methods `sort_by` and `sort_by_key`, but a little slower.
pub trait OrderBy<T> {
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> OrderBy<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let mut ranks = ranks(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        for at in 0..self.len() {
            while ranks[at] != at {
                let to = ranks[at];
                self.swap(at, to);
                ranks.swap(at, to);
            }
        }
    }
}

/// Returns the position that each item has once they are sorted.
fn ranks(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let (mut sorted, mut ranks) = (Vec::from_iter(0..len), alloc::vec![0; len]);
    sorted.sort_by(|a, b| compare(*a, *b));
    sorted.into_iter().enumerate().for_each(|(rank, at)| ranks[at] = rank);
    ranks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_is_that_of_a_stable_sort() {
        let mut rng = crate::rng::Rng::new(1);
        for len in 0..200 {
            let mut items: Vec<_> = (0..len).map(|serial| (rng.below(20), serial)).collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            items.order_by_key(|item| item.0);
            assert_eq!(items, expected);
        }
    }
}
