//! Disk threads: one writes and flushes in order; a small pool reads, and runs the
//! [codecs](super::codecs) for the node.
//!
//! Zeros are written with direct I/O: through the page cache, they would all be part of the next
//! commit's flush. The log requests little at a time, just ahead of its own writes there.
//!
//! If the disk is full, a write waits for space: the kernel has accepted none of it, so it can be
//! retried. The node is told, so that its clients do not wait too. A failed flush cannot be
//! retried, because it is unknown which pages reached the flash.
//!
//! An idle writer checks whether the card has turned read-only, without touching the flash, so that
//! the status says so before a reading is refused.

use super::codecs;
use super::inbox::Inbox;
use super::page_cache::{DirtyWrites, UnreadWrites, read_cached, start_writeback};
use super::reserve::{Reserve, is_full};
use super::time_slice;
use async_channel::{Receiver, Sender};
use log::{debug, error, info};
use rustix::fs::{Advice, StatVfsMountFlags, fadvise, fstatvfs};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::slice;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use weir_core::node::Input;
use weir_log::{Io, IoResult};
use weir_machine::spawn_thread;
use weir_net::runtime::lock;
use weir_protocol::types::OpId;
use weir_storage::Extent;
use weir_storage::read_up_to;

/// Two readers, so that a read from a slow card does not delay one from the page cache.
const READERS: usize = 2;
/// The bytes that the node's own thread copies from the page cache in one step. That takes less
/// time than waking a reader.
const CACHED_BYTES_MAX: u32 = 128 << 10;
/// Only touched pages cost memory, and deflate builds its tables on the stack.
const STACK_BYTES: usize = 512 << 10;
/// The most zeros that one system call writes.
const ZERO_BYTES: usize = 128 << 10;
/// The interval at which a full disk is checked.
const FULL_RETRY: Duration = Duration::from_secs(1);
/// The interval at which an idle writer checks whether it could still write.
const IDLE_CHECK: Duration = Duration::from_secs(10);
/// Direct I/O requires buffers and offsets aligned to the device's block size, at most a page.
const ALIGNMENT: usize = 4096;

/// Performs the node's disk operations. Results return through the inbox.
#[derive(Debug)]
pub struct Disk {
    writer: Arc<Jobs>,
    readers: Sender<Io>,
    file: Arc<File>,
    inbox: Arc<Inbox>,
}

#[derive(Debug, Default)]
struct Jobs {
    queue: Mutex<VecDeque<Io>>,
    wake: Condvar,
    /// Set during shutdown, when writes to a full disk fail instead of waiting.
    stopping: AtomicBool,
    /// The latest figure of [`Disk::note_fetched`].
    fetched_bytes: AtomicU64,
}

impl Disk {
    pub fn start(path: &Path, file: File, log: Extent, inbox: Arc<Inbox>) -> io::Result<Disk> {
        let file = Arc::new(file);
        let writer = Arc::new(Jobs::default());
        let thread = Writer {
            jobs: writer.clone(),
            zeroer: Zeroer::new(path, file.clone()),
            reserve: Reserve::new(file.clone(), log),
            dirty: DirtyWrites::default(),
            unread: UnreadWrites::default(),
            flush_lacked_space: false,
            is_blocked: false,
            seems_read_only: false,
            file,
            inbox,
        };
        let (file, inbox) = (thread.file.clone(), thread.inbox.clone());
        spawn_thread("disk", STACK_BYTES, Box::new(move || thread.run()))?;

        let direct = Arc::new(open_direct(path, File::options().read(true)));
        let (readers, jobs) = async_channel::unbounded();
        for _ in 0..READERS {
            let (file, direct) = (file.clone(), direct.clone());
            let (inbox, jobs) = (inbox.clone(), jobs.clone());
            let read = move || read_jobs((&file, Option::as_ref(&direct)), &inbox, &jobs);
            spawn_thread("disk-read", STACK_BYTES, Box::new(read))?;
        }
        Ok(Disk { writer, readers, file, inbox })
    }

    /// Takes the bytes that consumers have read from the disk so far.
    pub fn note_fetched(&self, bytes: u64) {
        self.writer.fetched_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Submits operations, in the order in which the log requested them.
    pub fn submit(&self, mut operations: Vec<Io>) {
        let mut allowance = CACHED_BYTES_MAX;
        operations.retain(|io| {
            let Io::Read { op, at, len, .. } = *io else { return true };
            let Some(left) = allowance.checked_sub(len) else { return true };
            allowance = left;
            let Some(bytes) = read_cached(&self.file, at, len) else { return true };
            self.inbox.push(Input::Done { op, result: IoResult::Read(bytes.into()) });
            false
        });
        let mut queue = lock(&self.writer.queue);
        for io in operations {
            match io {
                Io::Write { .. } | Io::Flush { .. } | Io::Zero { .. } => queue.push_back(io),
                Io::Read { .. }
                | Io::Verify { .. }
                | Io::Unpack { .. }
                | Io::Compress { .. }
                | Io::Pack { .. } => {
                    self.readers.try_send(io).expect("readers live as long as their queue");
                }
            }
        }
        let has_jobs = !queue.is_empty();
        drop(queue);
        if has_jobs {
            self.writer.wake.notify_one();
        }
    }

    /// Prepares for shutdown: writes stop waiting for free space.
    pub fn stop(&self) {
        self.writer.stopping.store(true, Ordering::Relaxed);
        self.writer.wake.notify_one();
    }
}

impl Jobs {
    /// Exchanges the pending jobs for an `empty` queue. If there is none, waits up to `limit`.
    fn take(&self, empty: &mut VecDeque<Io>, limit: Duration) {
        let waited = self.wake.wait_timeout_while(lock(&self.queue), limit, |it| it.is_empty());
        std::mem::swap(empty, &mut waited.expect("nobody panics while holding the queue").0);
    }

    /// Waits for [`FULL_RETRY`], or until there is a new job or the gateway stops.
    fn pause(&self) {
        drop(self.wake.wait_timeout(lock(&self.queue), FULL_RETRY));
    }
}

struct Writer {
    jobs: Arc<Jobs>,
    file: Arc<File>,
    zeroer: Zeroer,
    dirty: DirtyWrites,
    unread: UnreadWrites,
    reserve: Reserve,
    /// Whether the last flush failed because the disk was full, in which case another would fail
    /// too.
    flush_lacked_space: bool,
    /// Whether a write is waiting for free space.
    is_blocked: bool,
    /// The result of the last [`Writer::check_idle`].
    seems_read_only: bool,
    inbox: Arc<Inbox>,
}

impl Writer {
    fn run(mut self) {
        if let Err(error) = time_slice::shorten() {
            debug!("cannot shorten the time slice of the disk's writer: {error}");
        }
        let (mut jobs, mut done) = (VecDeque::new(), Vec::new());
        loop {
            self.reserve_up_to(0);
            let limit = if self.reserve.is_full() { FULL_RETRY } else { IDLE_CHECK };
            self.jobs.take(&mut jobs, limit);
            if jobs.is_empty() {
                self.check_idle();
            }
            while let Some(io) = jobs.pop_front() {
                match io {
                    Io::Write { op, at, bytes } => {
                        let written = self.write_chunk(at, &bytes, jobs.front());
                        done.push(outcome(op, at, "write", written));
                    }
                    Io::Flush { op } => {
                        self.trim_page_cache();
                        let flushed = self.file.sync_data();
                        self.flush_lacked_space =
                            flushed.as_ref().is_err_and(|e| is_full(e.kind()));
                        done.push(outcome(op, 0, "flush", flushed));
                        // Report now: acknowledgements wait for this flush, and later jobs belong
                        // to another commit.
                        self.inbox.push_all(done.drain(..));
                    }
                    Io::Zero { op, at, len } => {
                        done.push(outcome(op, at, "zeroing", self.zero(at, len)));
                    }
                    Io::Read { .. }
                    | Io::Verify { .. }
                    | Io::Unpack { .. }
                    | Io::Compress { .. }
                    | Io::Pack { .. } => {
                        unreachable!("reads go to the readers")
                    }
                }
            }
            if !done.is_empty() {
                self.inbox.push_all(done.drain(..));
            }
        }
    }

    /// Has the node try a real write when the device starts to look read-only. Depending on the
    /// kernel, a failed file system is either flagged as read-only or fails even an empty write.
    fn check_idle(&mut self) {
        let flags = fstatvfs(&self.file).map_or(StatVfsMountFlags::empty(), |stat| stat.f_flag);
        let seems =
            flags.contains(StatVfsMountFlags::RDONLY) || self.file.write_at(&[], 0).is_err();
        if !std::mem::replace(&mut self.seems_read_only, seems) && seems {
            self.inbox.push(Input::TestWrites);
        }
    }

    fn write_chunk(&mut self, at: u64, bytes: &[u8], next: Option<&Io>) -> io::Result<()> {
        let end = at + bytes.len() as u64;
        self.write(at, bytes)?;
        let next = match next {
            Some(Io::Write { at, bytes, .. }) => Some(*at..*at + bytes.len() as u64),
            _ => None,
        };
        let Some(range) = self.dirty.push(at..end, next) else { return Ok(()) };
        self.unread.push(range.clone());
        start_writeback(&self.file, range)
    }

    /// Called before a flush, while the disk is busy with the commit's large writes.
    fn trim_page_cache(&mut self) {
        self.unread.note_fetched(self.jobs.fetched_bytes.load(Ordering::Relaxed));
        while let Some(Range { start, end }) = self.unread.pop_old() {
            // Only a hint, and posix_fadvise(2) drops no page that is not written yet.
            let _ = fadvise(&self.file, start, NonZeroU64::new(end - start), Advice::DontNeed);
        }
    }

    /// Writes zeros. They only make later writes cheaper, so a full disk skips them.
    fn zero(&mut self, at: u64, len: u32) -> io::Result<()> {
        self.reserve_up_to(at + u64::from(len));
        match self.zeroer.zero(at, len as usize) {
            Err(error) if is_full(error.kind()) => Ok(()),
            result => result,
        }
    }

    /// Performs a write, waiting for free space if necessary.
    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if std::mem::take(&mut self.flush_lacked_space) && !self.reserve.disk_has_space() {
            self.wait_for_space();
        }
        self.reserve_up_to(at + bytes.len() as u64);
        let written = loop {
            match self.file.write_all_at(bytes, at) {
                Err(error) if is_full(error.kind()) && self.wait_for_space() => {}
                result => break result,
            }
        };
        if written.is_ok() && std::mem::take(&mut self.is_blocked) {
            self.inbox.push(Input::WritesBlocked(false));
        }
        written
    }

    fn reserve_up_to(&mut self, end: u64) {
        let changed = self.reserve.advance(end);
        self.report_space(changed);
    }

    /// Waits until the disk has space for a slot. With less, the next write would block again.
    /// Returns false during shutdown.
    fn wait_for_space(&mut self) -> bool {
        while !self.jobs.stopping.load(Ordering::Relaxed) {
            let changed = self.reserve.mark_full();
            self.report_space(changed);
            if !std::mem::replace(&mut self.is_blocked, true) {
                error!(
                    "the disk is full and the space reserved for the log is used up: the gateway \
                     is read-only until space is available. Free some space on the disk that holds \
                     the flash log"
                );
                self.inbox.push(Input::WritesBlocked(true));
            }
            self.jobs.pause();
            if self.reserve.disk_has_space() {
                return true;
            }
        }
        false
    }

    /// Notifies the node and logs when the disk has become full, or has free space again.
    fn report_space(&self, changed: Option<bool>) {
        let Some(full) = changed else { return };
        match full {
            true => error!(
                "the disk is full: MQTT publishes and produced records are refused until space is \
                 available; stored records can still be read. Free some space on the disk that \
                 holds the flash log"
            ),
            false => info!(
                "the disk has free space again: MQTT publishes and produced records are accepted"
            ),
        }
        self.inbox.push(Input::DiskFull(full));
    }
}

/// Writes zeros with direct I/O, where the file system supports it.
struct Zeroer {
    file: Arc<File>,
    direct: Option<File>,
    /// Never written to, so it costs address space and no memory.
    zeros: Vec<u8>,
    aligned_at: usize,
}

impl Zeroer {
    fn new(path: &Path, file: Arc<File>) -> Zeroer {
        let zeros = vec![0; ZERO_BYTES + ALIGNMENT];
        let aligned_at = zeros.as_ptr().align_offset(ALIGNMENT);
        let direct = open_direct(path, File::options().write(true));
        Zeroer { file, direct, zeros, aligned_at }
    }

    fn zero(&mut self, at: u64, len: usize) -> io::Result<()> {
        for done in (0..len).step_by(ZERO_BYTES) {
            self.write(at + done as u64, ZERO_BYTES.min(len - done))?;
        }
        Ok(())
    }

    fn write(&mut self, at: u64, len: usize) -> io::Result<()> {
        let zeros = &self.zeros[self.aligned_at..self.aligned_at + len];
        if let Some(direct) = &self.direct {
            match direct.write_all_at(zeros, at) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => self.direct = None,
                result => return result,
            }
        }
        self.file.write_all_at(zeros, at)
    }
}

/// Opens the log for direct I/O, if its file system supports that.
fn open_direct(path: &Path, options: &mut OpenOptions) -> Option<File> {
    options.custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32).open(path).ok()
}

fn read_jobs((file, direct): (&File, Option<&File>), inbox: &Inbox, jobs: &Receiver<Io>) {
    let read = |at, what, bytes| match logged(at, what, bytes) {
        Some(bytes) => IoResult::Read(Vec::into(bytes)),
        None => IoResult::Failed,
    };
    while let Ok(io) = jobs.recv_blocking() {
        let op = io.op();
        let result = match io {
            Io::Read { at, len, parts, .. } => read(at, "read", read_parts(file, len, at, &parts)),
            Io::Verify { at, len, .. } => read(at, "verifying", verify(file, direct, len, at)),
            Io::Unpack { batch, bytes_max, sensors, .. } => {
                codecs::unpack(&batch, bytes_max, sensors)
            }
            Io::Compress { batch, codec, .. } => codecs::compress(&batch, codec),
            Io::Pack { batches, .. } => codecs::pack(&batches),
            Io::Write { .. } | Io::Flush { .. } | Io::Zero { .. } => {
                unreachable!("what changes the disk goes to the writer")
            }
        };
        inbox.push(Input::Done { op, result });
    }
}

/// Reads from the device itself. Without direct I/O it drops the cached pages first, which misses
/// those that could not be written, and again afterwards, as they will not be needed soon.
fn verify(file: &File, direct: Option<&File>, len: u32, at: u64) -> io::Result<Vec<u8>> {
    match direct.map(|direct| read_direct(direct, len as usize, at)) {
        Some(Err(error)) if error.kind() == ErrorKind::InvalidInput => {}
        Some(result) => return result,
        None => {}
    }
    fadvise(file, at, NonZeroU64::new(u64::from(len)), Advice::DontNeed)?;
    let bytes = read_parts(file, len, at, &[])?;
    fadvise(file, at, NonZeroU64::new(u64::from(len)), Advice::DontNeed)?;
    Ok(bytes)
}

/// Reads the aligned blocks around a range, and returns the range.
fn read_direct(direct: &File, len: usize, at: u64) -> io::Result<Vec<u8>> {
    let skipped = (at % ALIGNMENT as u64) as usize;
    let blocks = (skipped + len).next_multiple_of(ALIGNMENT);
    let mut bytes = vec![0; blocks + ALIGNMENT];
    let start = bytes.as_ptr().align_offset(ALIGNMENT);
    read_up_to(direct, &mut bytes[start..start + blocks], at - skipped as u64)?;
    bytes.truncate(start + skipped + len);
    bytes.drain(..start + skipped);
    Ok(bytes)
}

/// Reads `parts` of a range, or all of it if `parts` is empty. Other bytes, and any beyond the end
/// of the file, are zero. The kernel gets hints for all parts before the first read, so that the
/// device can read them concurrently.
fn read_parts(file: &File, len: u32, at: u64, parts: &[Range<u32>]) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    for part in parts {
        let len = NonZeroU64::new(u64::from(part.end - part.start));
        // Only a hint: reads work without it.
        let _ = fadvise(file, at + u64::from(part.start), len, Advice::WillNeed);
    }
    let whole = 0..len;
    for part in if parts.is_empty() { slice::from_ref(&whole) } else { parts } {
        let place = &mut bytes[part.start as usize..part.end as usize];
        read_up_to(file, place, at + u64::from(part.start))?;
    }
    Ok(bytes)
}

fn outcome(op: OpId, at: u64, what: &str, result: io::Result<()>) -> Input {
    let result = logged(at, what, result).map_or(IoResult::Failed, |()| IoResult::Done);
    Input::Done { op, result }
}

fn logged<T>(at: u64, what: &str, result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| error!("{what} of the flash log at byte {at} failed: {error}")).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
#[path = "disk_tests.rs"]
mod tests;
