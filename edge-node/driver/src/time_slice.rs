//! Lets the disk's writer run soon after it wakes, without giving it a larger share of the CPU.
//!
//! The writer needs a core only briefly, to hand the disk its next commit. If it has to wait for a
//! busy thread, the disk is idle meanwhile: under a flood of publishes, that was a third of the
//! time. Since 6.12, Linux runs a thread sooner if it has asked for a shorter time slice, which
//! needs no privilege: <https://docs.kernel.org/scheduler/sched-eevdf.html>. Older kernels ignore
//! the request. rustix does not wrap sched_setattr(2).

use libc::{SYS_sched_getattr, SYS_sched_setattr, c_long, sched_attr};
use std::io;

/// The shortest that Linux grants. Its default is 0.7 to 3 ms, depending on the number of cores.
const SLICE_NS: u64 = 100_000;
const THIS_THREAD: c_long = 0;
const NO_FLAGS: c_long = 0;

/// Shortens this thread's time slice. Keeps the niceness and policy that the operator has chosen.
#[allow(unsafe_code)]
pub fn shorten() -> io::Result<()> {
    let wanted = sched_attr { sched_runtime: SLICE_NS, ..attributes()? };
    // SAFETY: the call only reads the struct, whose `size` the kernel has filled in.
    check(unsafe { libc::syscall(SYS_sched_setattr, THIS_THREAD, &raw const wanted, NO_FLAGS) })
}

#[allow(unsafe_code)]
fn attributes() -> io::Result<sched_attr> {
    // SAFETY: `sched_attr` consists of integers, for which zeros are valid, and sched_getattr(2)
    // writes no more than the given size.
    unsafe {
        let (mut found, size) = (std::mem::zeroed::<sched_attr>(), size_of::<sched_attr>());
        check(libc::syscall(SYS_sched_getattr, THIS_THREAD, &raw mut found, size, NO_FLAGS))?;
        Ok(found)
    }
}

fn check(code: c_long) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_slice_of_the_calling_thread_changes() {
        let default = attributes().unwrap().sched_runtime;
        let writer = std::thread::spawn(|| {
            rustix::process::setpriority_process(None, 19).unwrap();
            shorten().unwrap();
            attributes().unwrap()
        });
        let writer = writer.join().unwrap();
        // A kernel that ignores the request reports no slice at all.
        assert_eq!((writer.sched_nice, writer.sched_runtime), (19, default.min(SLICE_NS)));
        assert_eq!(attributes().unwrap().sched_runtime, default);
    }
}
