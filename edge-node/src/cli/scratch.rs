//! The gateways that `weir demo` and `weir doctor` start, their ports and their directory.
//!
//! A child is an ordinary gateway with one addition: its standard input is a pipe from its parent.
//! When that closes, the parent has died, so the child exits.
//!
//! One more child, the remover, reads a pipe that the parent and every gateway hold open. It
//! removes the directory when that pipe closes, which is when no process can create a file there.
//! The others may end in any order, even by SIGKILL. Only killing the remover too leaves files.

use crate::cli::args::ServeArgs;
use crate::cli::output::plain;
use crate::cli::{Failure, Outcome};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGKILL, SIGTERM};
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::thread::{self, JoinHandle};

pub const DEMO_PREFIX: &str = "weir-demo-";
pub const DOCTOR_PREFIX: &str = "weir-doctor-";
/// The name that the remover gets in place of a configuration file's.
const REMOVER: &str = "remover";
/// The number of log lines that explain why a child has failed.
const LOG_LINES: usize = 5;

/// A temporary directory. Dropping this removes it.
pub struct Directory {
    path: PathBuf,
    /// Starts with the first [`Process`].
    remover: OnceCell<Child>,
}

/// A loopback port that stays reserved while its server is down.
///
/// The socket is bound but does not listen. With `SO_REUSEADDR`, Linux lets a server listen on
/// such a port, and does not hand it to anything that asks for a free one.
pub struct Port {
    _socket: TcpListener,
    pub address: SocketAddr,
}

/// A gateway or a centre. Dropping this kills it.
pub struct Process {
    name: &'static str,
    program: PathBuf,
    config: PathBuf,
    /// The remover's pipe, which becomes the child's standard output.
    remover: OwnedFd,
    /// The child, and the thread that collects the end of its log.
    running: Option<(Child, JoinHandle<String>)>,
}

/// The main function of a child.
pub fn run_child(config: &Path) -> Outcome {
    let is_temporary = |directory: &&Path| {
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(DEMO_PREFIX) || name.starts_with(DOCTOR_PREFIX)
    };
    let Some(directory) = config.parent().filter(is_temporary) else {
        return Err(Failure::Usage("--child is for the demo's own use".into()));
    };
    let wait_until_closed = || _ = io::copy(&mut io::stdin(), &mut io::sink());
    if config.ends_with(REMOVER) {
        wait_until_closed();
        _ = fs::remove_dir_all(directory);
        return Ok(());
    }
    let watch = move || {
        wait_until_closed();
        std::process::exit(1);
    };
    thread::Builder::new().spawn(watch).map_err(|it| format!("cannot start a thread: {it}"))?;
    crate::cli::serve_command(&ServeArgs { config: Some(config.into()), ..ServeArgs::default() })
}

impl Directory {
    pub fn create(parent: &Path, prefix: &str) -> io::Result<Directory> {
        let parent = std::path::absolute(parent)?;
        let mut name = format!("{prefix}{}", std::process::id());
        loop {
            let path = parent.join(&name);
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(Directory { path, remover: OnceCell::new() }),
                // A command in another container may have the same process id.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => name.push('x'),
                Err(error) => return Err(error),
            }
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Starts the remover unless it is running. It waits until the returned pipe is closed.
    fn hold(&self) -> io::Result<OwnedFd> {
        if self.remover.get().is_none() {
            let mut command = child_command(&program(), &self.path.join(REMOVER));
            _ = self.remover.set(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        let pipe = self.remover.get().and_then(|remover| remover.stdin.as_ref());
        pipe.expect("its input is piped").as_fd().try_clone_to_owned()
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.path);
        if let Some(mut remover) = self.remover.take() {
            _ = remover.kill();
            _ = remover.wait();
        }
    }
}

impl Port {
    pub fn reserve() -> io::Result<Port> {
        let flags = SocketFlags::CLOEXEC;
        let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        let socket = TcpListener::from(socket);
        Ok(Port { address: socket.local_addr()?, _socket: socket })
    }
}

impl Process {
    /// Saves the configuration. The process does not run until [`Process::start`].
    pub fn new(name: &'static str, directory: &Directory, settings: &str) -> io::Result<Process> {
        let config = directory.path().join(format!("{name}.toml"));
        fs::write(&config, format!("[node]\ndata = \"{name}\"\n\n{settings}"))?;
        Ok(Process { name, program: program(), config, remover: directory.hold()?, running: None })
    }

    pub fn id(&self) -> Option<u32> {
        self.running.as_ref().map(|(child, _)| child.id())
    }

    /// Starts the process unless it is running.
    pub fn start(&mut self) -> Result<(), String> {
        if self.running.is_some() {
            return Ok(());
        }
        let mut command = child_command(&self.program, &self.config);
        command.current_dir(self.config.parent().expect("it is in the temporary directory"));
        // Its files in memory would outlast a kill, and the directory does not.
        command.env("RUNTIME_DIRECTORY", self.config.with_file_name(""));
        let failure = |error: io::Error| format!("cannot start the {}: {error}", self.name);
        command.stdout(self.remover.try_clone().map_err(failure)?).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(failure)?;
        let log = child.stderr.take().expect("its log is piped");
        match thread::Builder::new().spawn(move || last_lines(log)) {
            Ok(log) => self.running = Some((child, log)),
            Err(error) => {
                _ = child.kill();
                _ = child.wait();
                return Err(failure(error));
            }
        }
        Ok(())
    }

    /// Edits the configuration, and makes the process reload it.
    pub fn reconfigure(&self, change: &dyn Fn(String) -> String) -> io::Result<()> {
        fs::write(&self.config, change(fs::read_to_string(&self.config)?))?;
        let pid = self.running.as_ref().map(|(child, _)| Pid::from_child(child));
        Ok(pid.map_or(Ok(()), |pid| kill_process(pid, Signal::HUP))?)
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self) {
        if let Some((mut child, _)) = self.running.take() {
            _ = child.kill();
            _ = child.wait();
        }
    }

    /// Restarts the process if the user has stopped or killed it, and returns whether it did. Any
    /// other exit is an error, so that the demo does not hide a crash.
    pub fn revive(&mut self) -> Result<bool, String> {
        let status = self.running.as_mut().and_then(|(child, _)| child.try_wait().ok()?);
        let Some(status) = status else { return Ok(false) };
        let log = self.running.take().and_then(|(_, log)| log.join().ok()).unwrap_or_default();
        if !status.success() && !matches!(status.signal(), Some(SIGKILL | SIGTERM)) {
            return Err(format!("the {} has failed ({status}):\n{log}", self.name));
        }
        self.start().map(|()| true)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Its data is about to be deleted, so there is no reason to let it stop cleanly.
        self.kill();
    }
}

fn child_command(program: &Path, config: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(["demo", "--child"]).arg(config).stdin(Stdio::piped());
    // Settings in the environment are meant for a real gateway, not for this one.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("WEIR_") || name == "NOTIFY_SOCKET" {
            command.env_remove(name);
        }
    }
    // In a group of its own, it outlives Ctrl-C, so the last readings can still be verified.
    command.process_group(0);
    command
}

/// The path of this program. After a change of user, its directory may be out of reach.
fn program() -> PathBuf {
    std::env::current_exe().ok().filter(|it| it.exists()).unwrap_or("/proc/self/exe".into())
}

fn last_lines(log: ChildStderr) -> String {
    let mut lines = VecDeque::new();
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        if lines.len() == LOG_LINES {
            lines.pop_front();
        }
        lines.push_back(plain(&String::from_utf8_lossy(&line)));
    }
    Vec::from(lines).join("\n")
}
