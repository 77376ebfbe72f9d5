//! Compact in-memory lists with 16-byte entries. If one entry does not fit, all entries switch to
//! their full size.

use alloc::collections::VecDeque;
use core::ops::Range;

/// A list entry that can usually be packed into 16 bytes.
pub trait Pack: Copy {
    /// The base that entries are stored relative to. It is taken from the first entry.
    type Origin: Copy + Default;

    fn origin(&self) -> Self::Origin;
    fn pack(&self, origin: Self::Origin) -> Option<u128>;
    fn unpack(packed: u128, origin: Self::Origin) -> Self;
}

#[derive(Clone, Debug)]
pub enum List<T: Pack> {
    Packed { origin: T::Origin, all: VecDeque<u128> },
    Wide(VecDeque<T>),
}

impl<T: Pack> Default for List<T> {
    fn default() -> List<T> {
        List::Packed { origin: T::Origin::default(), all: VecDeque::new() }
    }
}

impl<T: Pack + PartialEq> PartialEq for List<T> {
    fn eq(&self, other: &List<T>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Pack + Eq> Eq for List<T> {}

impl<T: Pack> List<T> {
    pub fn len(&self) -> usize {
        match self {
            List::Packed { all, .. } => all.len(),
            List::Wide(all) => all.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an entry. Panics if the index is out of range.
    pub fn at(&self, index: usize) -> T {
        match self {
            List::Packed { origin, all } => T::unpack(all[index], *origin),
            List::Wide(all) => all[index],
        }
    }

    pub fn get(&self, index: usize) -> Option<T> {
        (index < self.len()).then(|| self.at(index))
    }

    pub fn first(&self) -> Option<T> {
        self.get(0)
    }

    pub fn last(&self) -> Option<T> {
        self.get(self.len().checked_sub(1)?)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = T> + ExactSizeIterator {
        (0..self.len()).map(|index| self.at(index))
    }

    /// The index of the first entry for which `is_before` is false, if the list is partitioned by
    /// it.
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        match self {
            List::Packed { origin, all } => {
                all.partition_point(|&packed| is_before(&T::unpack(packed, *origin)))
            }
            List::Wide(all) => all.partition_point(is_before),
        }
    }

    pub fn push(&mut self, entry: T) {
        self.insert(self.len(), entry);
    }

    pub fn insert(&mut self, index: usize, entry: T) {
        self.reserve_one();
        match self {
            List::Wide(all) => all.insert(index, entry),
            List::Packed { origin, all } => {
                if all.is_empty() {
                    *origin = entry.origin();
                }
                match entry.pack(*origin) {
                    Some(packed) => all.insert(index, packed),
                    None => {
                        let mut all = self.wide();
                        all.insert(index, entry);
                        *self = List::Wide(all);
                    }
                }
            }
        }
    }

    /// Replaces an entry. Panics if the index is out of range.
    pub fn set(&mut self, index: usize, entry: T) {
        match self {
            List::Wide(all) => all[index] = entry,
            List::Packed { origin, all } => match entry.pack(*origin) {
                Some(packed) => all[index] = packed,
                None => {
                    let mut all = self.wide();
                    all[index] = entry;
                    *self = List::Wide(all);
                }
            },
        }
    }

    /// Unpacks all entries, leaving spare capacity.
    fn wide(&self) -> VecDeque<T> {
        let mut all = VecDeque::with_capacity(self.len() + self.len() / 8 + 4);
        all.extend(self.iter());
        all
    }

    pub fn pop(&mut self) -> Option<T> {
        let last = self.len().checked_sub(1)?;
        let entry = self.at(last);
        self.remove(last..last + 1);
        Some(entry)
    }

    pub fn remove(&mut self, range: Range<usize>) {
        match self {
            List::Packed { all, .. } => drop(all.drain(range)),
            List::Wide(all) => drop(all.drain(range)),
        }
        self.give_back(self.len() / 2 + 16);
    }

    pub fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        match self {
            List::Packed { origin, all } => all.retain(|&one| keep(&T::unpack(one, *origin))),
            List::Wide(all) => all.retain(keep),
        }
        self.give_back(self.len() / 2 + 16);
    }

    /// Makes space for one more entry. Grows by an eighth, whereas `VecDeque` would double.
    fn reserve_one(&mut self) {
        let more = self.len() / 8 + 4;
        match self {
            List::Packed { all, .. } if all.len() == all.capacity() => all.reserve_exact(more),
            List::Wide(all) if all.len() == all.capacity() => all.reserve_exact(more),
            List::Packed { .. } | List::Wide(_) => {}
        }
    }

    /// Shrinks the allocation if it has space for more than `spare` further entries.
    fn give_back(&mut self, spare: usize) {
        let (len, enough) = (self.len(), self.len() + spare.min(self.len() / 8 + 4));
        match self {
            List::Packed { all, .. } if all.capacity() > len + spare => all.shrink_to(enough),
            List::Wide(all) if all.capacity() > len + spare => all.shrink_to(enough),
            List::Packed { .. } | List::Wide(_) => {}
        }
    }

    pub fn shrink(&mut self) {
        self.give_back(0);
    }

    pub fn memory_bytes(&self) -> usize {
        match self {
            List::Packed { all, .. } => all.capacity() * size_of::<u128>(),
            List::Wide(all) => all.capacity() * size_of::<T>(),
        }
    }
}
