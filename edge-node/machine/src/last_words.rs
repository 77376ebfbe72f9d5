//! Writes the cause of a crash to a file while the process dies, for the next start to read.
//!
//! The signal handler allocates nothing and takes no lock. It makes only system calls that
//! signal-safety(7) allows, and prctl(2), which has no state in the C library. `signal-hook` cannot
//! install it: that crate refuses SIGSEGV, and its handlers do not run on the alternate stack.

#![allow(unsafe_code)]

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP, c_int, c_void, siginfo_t};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::{self, PanicHookInfo};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The length of the text, which is padded with spaces.
pub const BYTES: usize = 256;

const SIGNALS: [(c_int, &str); 7] = [
    (SIGABRT, "SIGABRT"),
    (SIGBUS, "SIGBUS"),
    (SIGFPE, "SIGFPE"),
    (SIGILL, "SIGILL"),
    (SIGSEGV, "SIGSEGV"),
    (SIGSYS, "SIGSYS"),
    (SIGTRAP, "SIGTRAP"),
];

struct Setup {
    file: File,
    position: u64,
    has_watchdog: bool,
    /// The standard library's handler for SIGSEGV, which aborts if a stack has overflowed.
    overflow_handler: libc::sigaction,
}

static SETUP: OnceLock<Setup> = OnceLock::new();
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
static HAS_FAULTED: AtomicBool = AtomicBool::new(false);

/// From now on, writes the cause of a panic or a fatal signal to `file` at `position`, as a noun
/// phrase. Only the first call has an effect.
pub fn write_to(file: File, position: u64) {
    // SAFETY: all zeros is a valid `sigaction`, and a null action only reads the current one.
    let overflow_handler = unsafe {
        let mut current = std::mem::zeroed();
        libc::sigaction(SIGSEGV, std::ptr::null(), &mut current);
        current
    };
    let has_watchdog = sd_notify::watchdog_enabled().is_some();
    if SETUP.set(Setup { file, position, has_watchdog, overflow_handler }).is_err() {
        return;
    }
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        if !HAS_PANICKED.swap(true, Ordering::SeqCst) {
            write(&[describe(panic).as_bytes()]);
        }
    }));
    for (signal, _) in SIGNALS {
        // SAFETY: the handler has the signature that SA_SIGINFO requires, and is signal-safe.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = on_signal as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
            libc::sigaction(signal, &action, std::ptr::null_mut());
        }
    }
}

fn describe(panic: &PanicHookInfo<'_>) -> String {
    let payload = panic.payload();
    let formatted = payload.downcast_ref::<String>().map(|text| before_values(text));
    let message = payload.downcast_ref::<&str>().copied().or(formatted).unwrap_or("no message");
    let place = panic.location().map(|at| format!(" at {}:{}", at.file(), at.line()));
    format!("a panic{} ({message})", place.unwrap_or_default())
}

/// The start of a formatted message. The rest may quote a record, and every user sees the status.
fn before_values(message: &str) -> &str {
    let end = message.find([':', ';', '`', '\'', '"', '[', '{', '\n']);
    message[..end.unwrap_or(message.len())].trim_end()
}

extern "C" fn on_signal(signal: c_int, info: *mut siginfo_t, _: *mut c_void) {
    // The standard library aborts right after a failed allocation, which has set errno.
    let lacks_memory = io::Error::last_os_error().raw_os_error() == Some(libc::ENOMEM);
    let Some(setup) = SETUP.get() else { return };
    // SAFETY: the kernel passes a valid `siginfo_t`. It has a sender unless its code is positive.
    let sender = unsafe { ((*info).si_code <= 0).then(|| (*info).si_pid()) };
    // SAFETY: these calls take no arguments and cannot fail.
    let (own, parent) = unsafe { (libc::getpid(), libc::getppid()) };
    let name = SIGNALS.iter().find(|it| it.0 == signal).map_or("", |it| it.1).as_bytes();
    let mut buffer = [0; 16];
    let thread = thread_name(&mut buffer);
    let is_own_abort = signal == SIGABRT && sender == Some(own);
    if is_own_abort && HAS_FAULTED.load(Ordering::SeqCst) {
        write(&[b"a stack overflow in thread ", thread]);
    } else if HAS_PANICKED.load(Ordering::SeqCst) {
        // The panic has been described.
    } else if is_own_abort && lacks_memory {
        write(&[b"a failed memory allocation in thread ", thread]);
    } else if sender.is_none() || sender == Some(own) {
        write(&[name, b" in thread ", thread]);
    } else if signal == SIGABRT && setup.has_watchdog && sender == Some(parent) {
        write(&[b"a hang, which systemd's watchdog ended"]);
    } else {
        write(&[name, b" from another process"]);
    }
    // SAFETY: the restored handler was installed before, and the other calls end the process.
    unsafe {
        if signal == SIGSEGV && sender.is_none() {
            // The instruction faults again after the return.
            HAS_FAULTED.store(true, Ordering::SeqCst);
            libc::sigaction(SIGSEGV, &setup.overflow_handler, std::ptr::null_mut());
            return;
        }
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
        // The first process of a container survives a signal that has no handler.
        libc::_exit(128 + signal);
    }
}

fn thread_name(buffer: &mut [u8; 16]) -> &[u8] {
    // SAFETY: PR_GET_NAME writes at most 16 bytes.
    unsafe { libc::prctl(libc::PR_GET_NAME, buffer.as_mut_ptr()) };
    buffer.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn write(parts: &[&[u8]]) {
    let mut text = [b' '; BYTES];
    for (to, from) in text.iter_mut().zip(parts.iter().copied().flatten()) {
        *to = *from;
    }
    if let Some(setup) = SETUP.get() {
        // A dying process can do nothing about a failure.
        let _ = setup.file.write_at(&text, setup.position);
    }
    crate::recent::save();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formatted_panic_message_is_cut_before_its_values() {
        let slice = "byte index 1 is not a char boundary; it is inside 'é' of `é secret`";
        assert_eq!(before_values(slice), "byte index 1 is not a char boundary");
        assert_eq!(before_values("the row is valid: Err(\"secret\")"), "the row is valid");
        assert_eq!(before_values("capacity overflow"), "capacity overflow");
    }
}
