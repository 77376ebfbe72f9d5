//! The state of one query: a map of bytes that knows its size, which entries have changed
//! since they were saved, and which one is due next.
//!
//! Most entries are due at a time of their rows. A clock has a timer instead, which goes by arrival
//! and is not stored: it is found again from the clock after a start.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::ops::{Bound, Range};
use std::rc::Rc;

use super::codec::Reader;
use super::outages::Outages;
use super::raised::Raised;
use crate::limits::ENTRY_BYTES_MAX;
use crate::meter::{Meter, Overrun};

/// The due time of an entry that stays until it is removed.
pub const NEVER: i64 = i64::MAX;

/// The memory that an entry takes beside its key and value: two allocations, and its places in a
/// table and a tree that are partly empty.
const OVERHEAD_BYTES: usize = 150;

/// The steps that an update takes, beside those for its bytes.
const UPDATE_STEPS: usize = 128;

/// The largest buffer for values that is kept between turns.
const NEXT_BYTES_MAX: usize = 4 << 10;

/// The first bytes of the keys that steps search by range: joins, sessions and held changes.
const ORDERED: [u8; 5] = *b"IJLSU";

/// The first byte of a clock's key.
pub const CLOCK: u8 = b'K';

pub type Key = Rc<[u8]>;

/// The due time and the value of an entry, or `None` if it was removed.
type Saved<'a> = Option<(i64, &'a [u8])>;

/// Gets the old value of an entry, and appends the new one to an empty buffer.
type Build<'f> = dyn FnMut(Option<&[u8]>, &mut Vec<u8>) + 'f;

#[derive(Default)]
pub struct State {
    entries: HashMap<Key, Entry>,
    ordered: BTreeSet<Key>,
    schedule: Schedule,
    raised: Raised,
    /// They are saved with the query's progress, not as entries.
    outages: Outages,
    clock_bytes: usize,
    /// The generation of the newest window, and its due time.
    generation: (i64, i64),
    /// The keys that were saved and have been removed since.
    removed: Vec<Key>,
    removed_bytes: usize,
    bytes: usize,
    has_dirty: bool,
    /// The buffer in which the next value is built.
    next: Vec<u8>,
}

/// The entries that are ever due, in the orders in which they are needed.
#[derive(Default)]
struct Schedule {
    by_due: BTreeSet<(i64, Key)>,
    /// With a hash of the key of their clock.
    by_clock: BTreeSet<(u64, i64, Key)>,
    timers: BTreeSet<(i64, Key)>,
    hasher: std::hash::RandomState,
}

struct Entry {
    value: Box<[u8]>,
    due: i64,
    is_dirty: bool,
    is_saved: bool,
}

impl State {
    /// The memory of its entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that counts against `queries.state_bytes`. Clocks do not, so that a state that
    /// was stored without them still fits.
    pub fn counted_bytes(&self) -> usize {
        self.bytes - self.clock_bytes
    }

    /// Frees spare memory, and returns all that it still uses beside its clocks.
    pub fn shrink(&mut self) -> usize {
        if self.next.capacity() > NEXT_BYTES_MAX {
            self.next = Vec::new();
        }
        if self.entries.capacity() / 4 > self.entries.len() {
            self.entries.shrink_to(2 * self.entries.len());
        }
        self.counted_bytes() + self.removed_bytes
    }

    pub fn next_due(&self) -> i64 {
        self.schedule.by_due.first().map_or(NEVER, |(due, _)| *due)
    }

    pub fn next_timer(&self) -> i64 {
        self.schedule.timers.first().map_or(NEVER, |(timer, _)| *timer)
    }

    pub(super) fn first_due(&self) -> Option<(i64, Key)> {
        self.schedule.by_due.first().cloned()
    }

    pub(super) fn due_after(&self, last: Option<(i64, Key)>) -> impl Iterator<Item = &(i64, Key)> {
        self.schedule
            .by_due
            .range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.entries.keys()
    }

    pub(super) fn first_timer(&self) -> Option<(i64, Key)> {
        self.schedule.timers.first().cloned()
    }

    /// Returns the entry that a clock closes first.
    pub(super) fn first_of(&self, clock: &[u8]) -> Option<(i64, Key)> {
        let owner = (*clock.get(1)?, &clock[2..]);
        let hash = self.schedule.hasher.hash_one(owner);
        let later = self.schedule.by_clock.range((hash, i64::MIN, Key::default())..);
        let found = later.take_while(|it| it.0 == hash).find(|it| owner_of(&it.2) == Some(owner));
        found.map(|(_, due, key)| (*due, key.clone()))
    }

    /// Returns the first joined row that is due within a range.
    pub(super) fn first_joined(&self, dues: Range<i64>) -> Option<(i64, Key)> {
        let within = (dues.start, Key::default())..(dues.end, Key::default());
        self.schedule.by_due.range(within).find(|(_, key)| key[0] == b'J').cloned()
    }

    /// Returns the keys of the clocks that entries lack.
    pub(super) fn missing_clocks(&self) -> BTreeSet<Vec<u8>> {
        let clocks = self.schedule.by_clock.iter().filter_map(|it| clock_of(&it.2));
        clocks.filter(|key| self.get(key).is_none()).collect()
    }

    pub fn raised(&self) -> &Raised {
        &self.raised
    }

    pub fn raised_mut(&mut self) -> &mut Raised {
        &mut self.raised
    }

    pub fn outages(&self) -> &Outages {
        &self.outages
    }

    pub fn outages_mut(&mut self) -> &mut Outages {
        &mut self.outages
    }

    /// Returns the key of a change of an alarm that is held back, if there is any.
    pub fn first_held(&self) -> Option<&Key> {
        self.ordered.last().filter(|key| key[0] == b'U')
    }

    pub fn clock_bytes(&self) -> usize {
        self.clock_bytes
    }

    pub(super) fn set_timer(&mut self, key: &Key, timer: i64) {
        if let Some(entry) = self.entries.get_mut(key) {
            self.schedule.change(key, std::mem::replace(&mut entry.due, timer), timer);
        }
    }

    /// Stops the timers of windows and joins until their key's next row.
    pub(super) fn park_timers(&mut self) {
        let is_alarm = |key: &Key| matches!(key.get(1), Some(b'H' | b'Z'));
        let timers = self.schedule.timers.iter().filter(|(_, key)| !is_alarm(key));
        for key in timers.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            self.set_timer(&key, NEVER);
        }
    }

    /// The generation of the newest window. Every window that has a row is of this or an earlier
    /// one, so the row is in the results once [`State::oldest_generation`] has passed it.
    pub fn generation(&self) -> i64 {
        self.generation.0
    }

    pub fn oldest_generation(&self) -> i64 {
        let windows = self.entries.iter().filter(|(key, _)| key[0] == b'W');
        windows.map(|(_, entry)| entry.generation()).min().unwrap_or(NEVER)
    }

    /// The generation of a new window. Those of all keys share one while their clocks agree.
    pub(super) fn next_generation(&self, due: i64) -> i64 {
        let (generation, last_due) = self.generation;
        if due == last_due { generation } else { due.max(generation + 1) }
    }

    /// Returns the due time or the timer of an entry, and its value.
    pub(super) fn entry(&self, key: &[u8]) -> Option<(i64, &[u8])> {
        self.entries.get(key).map(|entry| (entry.due, &*entry.value))
    }

    pub(super) fn due(&self, key: &[u8]) -> Option<i64> {
        Some(self.entry(key)?.0)
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.entries.get(key).map(|entry| &*entry.value)
    }

    /// Iterates over the keys of joins and sessions from one on.
    pub fn from(&self, key: &[u8]) -> impl Iterator<Item = &Key> {
        self.ordered.range::<[u8], _>((Bound::Included(key), Bound::Unbounded))
    }

    /// Removes every entry whose key starts with a prefix.
    pub fn clear(&mut self, prefix: &[u8]) {
        let keys = self.entries.keys().filter(|key| key.starts_with(prefix));
        for key in keys.cloned().collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    /// Changes nothing if the meter refuses.
    pub fn update(&mut self, key: &[u8], due: i64, meter: &Meter, build: &mut Build<'_>) {
        let (entry, mark) = (self.entries.get_mut(key), meter.mark());
        self.next.clear();
        build(entry.as_ref().map(|entry| &*entry.value), &mut self.next);
        meter.release_to(mark);
        let size = key.len() + self.next.len();
        let growth = match &entry {
            Some(entry) => self.next.len().saturating_sub(entry.value.len()),
            None => size + OVERHEAD_BYTES,
        };
        if size > ENTRY_BYTES_MAX {
            meter.refuse(Overrun::Entry);
        } else if growth > 0 && key[0] == CLOCK {
            meter.grow_clocks(self.clock_bytes + growth);
        } else if growth > 0 {
            meter.grow_state(self.bytes - self.clock_bytes + growth, self.removed_bytes);
        }
        if meter.overrun().is_some() || !meter.spend(UPDATE_STEPS + size / 8) {
            return;
        }
        self.has_dirty = true;
        let Some(entry) = entry else {
            let entry = Entry { value: self.next[..].into(), due, is_dirty: true, is_saved: false };
            return self.insert(key.into(), entry);
        };
        if key[0] == b'A' {
            // Its place in the index depends on its value.
            let is_saved = entry.is_saved;
            let entry = Entry { value: self.next[..].into(), due, is_dirty: true, is_saved };
            self.detach(key);
            return self.insert(key.into(), entry);
        }
        entry.is_dirty = true;
        if entry.value.len() == self.next.len() {
            entry.value.copy_from_slice(&self.next);
        } else {
            self.bytes = self.bytes + self.next.len() - entry.value.len();
            if key[0] == CLOCK {
                self.clock_bytes = self.clock_bytes + self.next.len() - entry.value.len();
            }
            entry.value = self.next[..].into();
        }
        let was_due = std::mem::replace(&mut entry.due, due);
        if was_due != due
            && let Some((key, _)) = self.entries.get_key_value(key)
        {
            self.schedule.change(key, was_due, due);
        }
    }

    /// Lets `change` overwrite a value, given its due time or timer. `None` means unchanged.
    pub(super) fn overwrite<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(i64, &mut [u8]) -> Option<T>,
    ) -> Option<T> {
        let entry = self.entries.get_mut(key)?;
        let result = change(entry.due, &mut entry.value)?;
        (entry.is_dirty, self.has_dirty) = (true, true);
        Some(result)
    }

    pub fn put(&mut self, key: &[u8], due: i64, meter: &Meter, value: &[u8]) {
        self.update(key, due, meter, &mut |_, out| out.extend_from_slice(value));
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Box<[u8]>> {
        let (key, entry) = self.detach(key)?;
        if entry.is_saved {
            self.removed_bytes += key.len() + 2 * size_of::<Key>();
            self.removed.push(key);
        }
        Some(entry.value)
    }

    /// Passes on every change since the last call.
    pub fn save(&mut self, each: &mut dyn FnMut(&[u8], Saved<'_>)) {
        // A key may have been removed and added again, so the removals go first.
        std::mem::take(&mut self.removed).iter().for_each(|key| each(key, None));
        self.removed_bytes = 0;
        if !std::mem::take(&mut self.has_dirty) {
            return;
        }
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.is_dirty) {
            (entry.is_dirty, entry.is_saved) = (false, true);
            each(key, Some((if key[0] == CLOCK { NEVER } else { entry.due }, &entry.value)));
        }
    }

    /// Applies a change that [`State::save`] has passed on, unless the meter refuses.
    pub fn load(&mut self, key: &[u8], saved: Saved<'_>, meter: &Meter) {
        self.detach(key);
        let Some((due, value)) = saved.filter(|_| !key.is_empty()) else { return };
        let bytes = key.len() + value.len() + OVERHEAD_BYTES;
        let fits = match key[0] {
            CLOCK => meter.grow_clocks(self.clock_bytes + bytes),
            _ => meter.grow_state(self.counted_bytes() + bytes, 0),
        };
        if fits {
            let due = if key[0] == CLOCK { i64::MIN } else { due };
            let entry = Entry { value: value.into(), due, is_dirty: false, is_saved: true };
            self.insert(key.into(), entry);
        }
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        let bytes = key.len() + entry.value.len() + OVERHEAD_BYTES;
        self.bytes += bytes;
        match key[0] {
            CLOCK => self.clock_bytes += bytes,
            b'W' => self.generation = self.generation.max((entry.generation(), entry.due)),
            _ => {}
        }
        self.schedule.change(&key, NEVER, entry.due);
        self.raised.add(&key, &entry.value);
        if ORDERED.contains(&key[0]) {
            self.ordered.insert(key.clone());
        }
        self.entries.insert(key, entry);
    }

    fn detach(&mut self, key: &[u8]) -> Option<(Key, Entry)> {
        let (key, entry) = self.entries.remove_entry(key)?;
        let bytes = key.len() + entry.value.len() + OVERHEAD_BYTES;
        self.bytes -= bytes;
        if key[0] == CLOCK {
            self.clock_bytes -= bytes;
        }
        self.schedule.change(&key, entry.due, NEVER);
        self.raised.remove(&key, &entry.value);
        self.ordered.remove(&key);
        Some((key, entry))
    }
}

impl Entry {
    /// A window that was stored without a generation has 0, and goes by its due time.
    fn generation(&self) -> i64 {
        Some(Reader(&self.value).integer()).filter(|it| *it != 0).unwrap_or(self.due)
    }
}

impl Schedule {
    fn change(&mut self, key: &Key, from: i64, to: i64) {
        let set = if key[0] == CLOCK { &mut self.timers } else { &mut self.by_due };
        let hash = owner_of(key).map(|owner| self.hasher.hash_one(owner));
        if from != NEVER {
            set.remove(&(from, key.clone()));
            hash.into_iter().for_each(|it| _ = self.by_clock.remove(&(it, from, key.clone())));
        }
        if to != NEVER {
            set.insert((to, key.clone()));
            self.by_clock.extend(hash.map(|it| (it, to, key.clone())));
        }
    }
}

/// Returns the key of the clock that closes an entry, if any does.
pub fn clock_of(key: &[u8]) -> Option<Vec<u8>> {
    owner_of(key).map(|(step, owner)| [&[CLOCK, step], owner].concat())
}

/// Returns an entry's step, and its key without the times and the side of a join.
fn owner_of(key: &[u8]) -> Option<(u8, &[u8])> {
    let (before, after) = match key[0] {
        b'W' => (9, 0),
        b'S' => (1, 8),
        b'J' => (2, 24),
        b'H' | b'Z' => (1, 0),
        _ => return None,
    };
    Some((key[0], key.get(before..key.len().checked_sub(after)?)?))
}
