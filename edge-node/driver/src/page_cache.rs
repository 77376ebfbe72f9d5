//! Moves large writes through the page cache quickly, so that a fast producer keeps the disk busy
//! and does not fill the cache with records that no consumer reads.
//!
//! Large groups leave the cache when they are [`CACHED_BYTES_MAX`] behind, so the next ones reuse
//! their pages, and the files of other programs stay cached. In a virtual machine, where the first
//! use of a page is expensive, that halves the CPU of a produce to a new log. Nothing is dropped
//! while consumers read behind the tail cache, nor are the small groups of sensors' rates.
//!
//! Why not direct I/O: it made produce a sixth slower on a new log and a quarter on one in use, and
//! a consumer that lags slightly would read from the card.

use rustix::io::{ReadWriteFlags, preadv2};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::fd::AsRawFd;

/// Three seconds of a memory card at full speed.
const CACHED_BYTES_MAX: u64 = 64 << 20;
const LARGE_BYTES: u64 = 128 << 10;
/// A little less than a full group, and than the batches of 1 MB that many producers send.
const WRITEBACK_BYTES: u64 = 896 << 10;

/// Lets the disk start on a large write while the commit's next one is copied into the cache.
///
/// Without a `WAIT` flag, sync_file_range(2) neither waits for the pages nor collects their errors,
/// so the commit's flush still reports those. If the call is unsupported or the disk is full, the
/// pages are left to the flush as well. Only an I/O error fails the write.
#[allow(unsafe_code)]
pub fn start_writeback(file: &File, range: Range<u64>) -> io::Result<()> {
    if range.end - range.start < LARGE_BYTES {
        return Ok(());
    }
    let (fd, at, len) = (file.as_raw_fd(), range.start as i64, (range.end - range.start) as i64);
    // SAFETY: the call takes an open descriptor and three numbers.
    let code = unsafe { libc::sync_file_range(fd, at, len, libc::SYNC_FILE_RANGE_WRITE) };
    let error = io::Error::last_os_error();
    if code != 0 && error.raw_os_error() == Some(libc::EIO) { Err(error) } else { Ok(()) }
}

/// Reads a range if all of it is in the cache. It does not wait for the device, and fails on a
/// file system that cannot promise that (preadv2(2)).
pub fn read_cached(file: &File, at: u64, len: u32) -> Option<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    let read = preadv2(file, &mut [IoSliceMut::new(&mut bytes)], at, ReadWriteFlags::NOWAIT);
    (read == Ok(bytes.len())).then_some(bytes)
}

/// Merges the writes of a group, so that the device still gets about one write per MiB.
#[derive(Debug, Default)]
pub struct DirtyWrites {
    range: Range<u64>,
}

impl DirtyWrites {
    /// Returns the range to write back, or `None` if the `next` write should be part of it.
    pub fn push(&mut self, written: Range<u64>, next: Option<Range<u64>>) -> Option<Range<u64>> {
        let start = if self.range.end == written.start { self.range.start } else { written.start };
        self.range = start..written.end;
        let is_short = written.end - start < WRITEBACK_BYTES;
        let adjacent = next.filter(|next| next.start == written.end);
        let continues =
            adjacent.is_some_and(|next| is_short || next.end - next.start < LARGE_BYTES);
        (!continues).then(|| std::mem::take(&mut self.range))
    }
}

/// The large writes since the last fetch, as byte ranges of the log's file, oldest first.
#[derive(Debug, Default)]
pub struct UnreadWrites {
    ranges: VecDeque<Range<u64>>,
    bytes: u64,
    fetched_bytes: u64,
}

impl UnreadWrites {
    /// Keeps all writes so far in the cache if consumers have read more. The log's own reads do not
    /// count, or packing would let the cache grow on every full log.
    pub fn note_fetched(&mut self, fetched_bytes: u64) {
        if fetched_bytes != self.fetched_bytes {
            *self = UnreadWrites { fetched_bytes, ..UnreadWrites::default() };
        }
    }

    pub fn push(&mut self, range: Range<u64>) {
        if range.end - range.start >= LARGE_BYTES {
            self.bytes += range.end - range.start;
            self.ranges.push_back(range);
        }
    }

    /// Removes the next range to evict from the page cache.
    pub fn pop_old(&mut self) -> Option<Range<u64>> {
        if self.bytes <= CACHED_BYTES_MAX {
            return None;
        }
        self.ranges.pop_front().inspect(|range| self.bytes -= range.end - range.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ranges evicted after writing 66 MiB in writes of this size.
    fn dropped(bytes: u64) -> Vec<Range<u64>> {
        let mut writes = UnreadWrites::default();
        (0..66 << 20).step_by(bytes as usize).for_each(|at| writes.push(at..at + bytes));
        std::iter::from_fn(|| writes.pop_old()).collect()
    }

    #[test]
    fn adjacent_writes_are_written_back_together() {
        let kib = |range: Range<u64>| range.start << 10..range.end << 10;
        let chunks =
            [0..4, 4..500, 500..504, 504..1000, 1000..1004, 1004..1500, 4000..4004].map(kib);
        let mut dirty = DirtyWrites::default();
        let push = |n: usize| dirty.push(chunks[n].clone(), chunks.get(n + 1).cloned());
        let ranges: Vec<_> = (0..chunks.len()).filter_map(push).collect();
        assert_eq!(ranges, [0..1004, 1004..1500, 4000..4004].map(kib));
    }

    #[test]
    fn the_oldest_large_writes_leave_the_cache_and_small_ones_stay() {
        assert_eq!(dropped(1 << 20), [0..1 << 20, 1 << 20..2 << 20]);
        assert_eq!(dropped(4096), []);
    }

    #[test]
    fn writes_stay_in_the_cache_only_while_consumers_read() {
        let mut writes = UnreadWrites::default();
        for (fetched_bytes, is_dropped) in [(0, true), (7, false), (7, true)] {
            writes.push(0..65 << 20);
            writes.note_fetched(fetched_bytes);
            assert_eq!(writes.pop_old().is_some(), is_dropped);
        }
    }
}
