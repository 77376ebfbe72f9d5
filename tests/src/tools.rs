//! Runs other programs, such as real clients, and captures their output.

use crate::NEEDS_HINT;
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The exit code and output of a program.
#[derive(Debug)]
pub struct Output {
    pub what: String,
    /// The exit code; `None` when a signal or the time limit ended it.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Its standard output; panics with everything when it failed.
    pub fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{}\n{}\n{}", self.what, self.stdout, self.stderr);
        self.stdout
    }
}

/// Runs a program for at most two minutes, or ten in a long run, where it has more to do.
pub fn run(command: &mut Command) -> Output {
    run_with_input(command, b"")
}

pub fn run_with_input(command: &mut Command, input: &[u8]) -> Output {
    execute(command, input, Duration::from_secs(if crate::long() { 600 } else { 120 }))
}

/// The same for a program that may take longer.
pub fn run_with_input_for(command: &mut Command, input: &[u8], limit: Duration) -> Output {
    execute(command, input, limit)
}

/// Runs a program that may take longer.
pub fn run_for(command: &mut Command, limit: Duration) -> Output {
    execute(command, b"", limit)
}

fn execute(command: &mut Command, input: &[u8], limit: Duration) -> Output {
    let what = format!("{command:?}");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = spawn(command);
    let mut stdin = child.stdin.take().expect("it is piped");
    let input = input.to_vec();
    std::thread::spawn(move || stdin.write_all(&input).ok());
    let stdout = reader(child.stdout.take().expect("it is piped"));
    let stderr = reader(child.stderr.take().expect("it is piped"));
    let start = Instant::now();
    let code = loop {
        if let Some(status) = child.try_wait().expect("it is our child") {
            break status.code();
        }
        if start.elapsed() > limit {
            child.kill().ok();
            child.wait().ok();
            break None;
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    let text = |thread: std::thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy(&thread.join().expect("the reader does not panic")).to_string()
    };
    Output { what, code, stdout: text(stdout), stderr: text(stderr) }
}

/// Starts a program, or panics with a message that names it.
pub fn spawn(command: &mut Command) -> Child {
    command.spawn().unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound => panic!("{command:?} is not installed: {error}. {NEEDS_HINT}"),
        _ => panic!("{command:?}: {error}"),
    })
}

fn reader(mut from: impl Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes).ok();
        bytes
    })
}

/// A program with its arguments split at spaces, for short commands without quotes.
pub fn command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a command has a name"));
    command.args(words);
    command
}

/// A Python client of `tests/clients`, with the libraries of `tests/setup/requirements.txt`.
pub fn python(script: &str) -> Command {
    let mut command = Command::new(crate::installed("python").join("venv/bin/python3"));
    command.arg(crate::root().join("tests/clients").join(script));
    command
}

/// Sends a signal to a process that the test started.
pub fn signal(pid: u32, signal: &str) {
    run(Command::new("kill").arg(format!("-{signal}")).arg(pid.to_string())).success();
}

/// Resident memory of a process in KiB.
pub fn rss_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).expect("Linux says VmRSS");
    line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("a number of KiB")
}

/// The CPU time that a process has used, in user and kernel mode.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    // Fields 14 and 15 of proc_pid_stat(5), in hundredths of a second. The name is field 2.
    let fields = stat.rsplit(") ").next().expect("it has a name").split(' ');
    let ticks = fields.skip(11).take(2).map(|it| it.parse::<u64>().expect("a number of ticks"));
    Duration::from_millis(10 * ticks.sum::<u64>())
}

/// A program that runs alongside a test, and is terminated when dropped.
#[derive(Debug)]
pub struct Background(Child);

impl Background {
    pub fn new(command: &mut Command) -> Background {
        Background(spawn(command))
    }

    /// Ends it without a word.
    pub fn kill(mut self) {
        self.0.kill().expect("it is our child");
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        signal(self.0.id(), "TERM");
        // A client whose gateway is gone may not listen.
        crate::wait_within(Duration::from_secs(2), || self.0.try_wait().ok().flatten());
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A library for `LD_PRELOAD` that shifts a program's wall clock by `CLOCK_SHIFT_SECONDS`.
pub fn shifted_clock() -> &'static Path {
    static LIBRARY: OnceLock<PathBuf> = OnceLock::new();
    LIBRARY.get_or_init(|| {
        let library = crate::folder("shifted-clock").join("clock.so");
        let source = crate::root().join("tests/clients/shifted_clock.c");
        run(command("cc -shared -fPIC -o").arg(&library).arg(source)).success();
        library
    })
}
