//! The gateway's process, which restarts by executing its program again and needs no supervisor.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use weir_machine::spawn_thread;

/// Tells the next run why the kept layer has prevented a start.
pub const START_ERROR: &str = "WEIR_ORDER_START_ERROR";
/// Counts those starts, across all runs of this process.
pub const FAILED_STARTS: &str = "WEIR_ORDER_FAILED_STARTS";

/// The simulation has its own.
pub trait Process: Send + Sync {
    fn variable(&self, name: &str) -> Option<OsString>;
    /// Starts again with these variables, and without an earlier [`START_ERROR`]. Returns only on
    /// failure, with a message.
    fn execute(&self, variables: &[(&str, &str)]) -> String;
    /// Runs the guard on a thread of its own, because any other may be the one that hangs.
    fn spawn_guard(&self, guard: Box<dyn FnOnce() + Send>) -> std::io::Result<()>;
}

/// Holds the program's path from startup, because an upgrade unlinks the running program.
pub struct Program(pub PathBuf);

impl Process for Program {
    fn variable(&self, name: &str) -> Option<OsString> {
        env::var_os(name)
    }

    fn execute(&self, variables: &[(&str, &str)]) -> String {
        let mut arguments = env::args_os();
        let mut again = Command::new(&self.0);
        again.arg0(arguments.next().unwrap_or_default()).args(arguments).env_remove(START_ERROR);
        let error = again.envs(variables.iter().copied()).exec();
        format!("cannot restart {}: {error}", self.0.display())
    }

    fn spawn_guard(&self, guard: Box<dyn FnOnce() + Send>) -> std::io::Result<()> {
        spawn_thread("weir-trial", 256 << 10, guard).map(drop)
    }
}
