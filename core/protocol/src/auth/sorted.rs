//! A sorted set whose copies share their memory.
//!
//! Why: every change of an ACL creates a new [`super::Authorizer`] while other threads still use
//! the old one. Copying a `BTreeSet` for that makes adding n ACLs cost n². Here a copy takes one
//! pointer per chunk, and a change copies one chunk. Lookups take a comparison instead of a key, so
//! they allocate nothing.

use alloc::sync::Arc;
use alloc::vec::Vec;

/// A chunk that grows beyond this many items is split.
const CHUNK_ITEMS_MAX: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct SortedSet<T> {
    /// In order; none is empty.
    chunks: Vec<Arc<Vec<T>>>,
    len: usize,
}

impl<T> Default for SortedSet<T> {
    fn default() -> Self {
        SortedSet { chunks: Vec::new(), len: 0 }
    }
}

impl<T: Clone + Ord> SortedSet<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Iterates from the first item for which `is_before` is false.
    pub fn seek<F: Fn(&T) -> bool>(
        &self,
        is_before: F,
    ) -> impl Iterator<Item = &T> + use<'_, T, F> {
        let (chunk, at) = self.position(is_before);
        let first = self.chunks.get(chunk).map_or(&[][..], |items| &items[at..]);
        let rest = self.chunks.get(chunk + 1..).unwrap_or_default();
        first.iter().chain(rest.iter().flat_map(|items| items.iter()))
    }

    /// Returns whether the item is new.
    pub fn insert(&mut self, item: T) -> bool {
        let (chunk, at) = self.position(|other| *other < item);
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        } else if self.chunks[chunk].get(at) == Some(&item) {
            return false;
        }
        let items = Arc::make_mut(&mut self.chunks[chunk]);
        items.insert(at, item);
        if items.len() > CHUNK_ITEMS_MAX {
            let upper = items.split_off(CHUNK_ITEMS_MAX / 2);
            items.shrink_to_fit();
            self.chunks.insert(chunk + 1, Arc::new(upper));
        }
        self.len += 1;
        true
    }

    /// Returns whether the item was in the set.
    pub fn remove(&mut self, item: &T) -> bool {
        let (chunk, at) = self.position(|other| other < item);
        if self.chunks.get(chunk).and_then(|items| items.get(at)) != Some(item) {
            return false;
        }
        let items = Arc::make_mut(&mut self.chunks[chunk]);
        items.remove(at);
        if items.is_empty() {
            self.chunks.remove(chunk);
        }
        self.len -= 1;
        true
    }

    /// The chunk and index of the first item for which `is_before` is false, or the end of the last
    /// chunk if there is none.
    fn position(&self, is_before: impl Fn(&T) -> bool) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|items| items.last().is_some_and(&is_before));
        let chunk = chunk.min(self.chunks.len().saturating_sub(1));
        (chunk, self.chunks.get(chunk).map_or(0, |items| items.partition_point(is_before)))
    }
}

impl<T: Clone + Ord> PartialEq for SortedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn it_agrees_with_a_btree_set_and_leaves_its_copies_unchanged() {
        let (mut set, mut model) = (SortedSet::default(), BTreeSet::new());
        let mut copies = Vec::new();
        let mut random = 1_u32;
        for step in 0..20_000 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let item = (random >> 16) % 1_500;
            match step < 6_000 && step % 3 > 0 {
                true => assert_eq!(set.insert(item), model.insert(item)),
                false => assert_eq!(set.remove(&item), model.remove(&item)),
            }
            assert!(set.seek(|other| *other < item).take(3).eq(model.range(item..).take(3)));
            if step % 1_000 == 0 {
                copies.push((set.clone(), model.clone()));
            }
        }
        for (set, model) in copies {
            assert!(set.len() == model.len() && set.iter().eq(&model));
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let mut set = SortedSet::default();
        (0..10_000).for_each(|item| _ = set.insert(item * 2));
        let before = set.clone();
        set.insert(5_001);
        assert_eq!(before.chunks.iter().filter(|chunk| Arc::strong_count(chunk) == 1).count(), 1);
    }
}
