//! Shared code for the system tests: a real gateway, a real Apache Kafka and real clients.
//!
//! The tests are in `tests/tests`, one module per subject. `tests/run` installs their dependencies
//! and runs them. If a dependency is missing, the test fails with a message that names it.

#![allow(clippy::unwrap_used)]

pub mod arm;
pub mod board;
pub mod broker;
pub mod chromium;
pub mod cut;
pub mod gateway;
pub mod http_proxy;
pub mod kafka;
pub mod ledger;
pub mod loopback;
pub mod mosquitto;
pub mod mqtt;
pub mod network;
pub mod numbered;
pub mod pki;
pub mod ports;
pub mod provider;
pub mod proxy;
pub mod site;
pub mod suite;
pub mod tools;
mod waiting;
pub mod web;

pub use broker::Broker;
pub use gateway::Gateway;
pub use kafka::Kafka;
pub use mosquitto::Mosquitto;
pub use network::Network;
pub use ports::free_port;
pub use proxy::Proxy;
pub use site::Site;
pub use waiting::{load, wait_for, wait_patiently, wait_within};

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

const NEEDS_HINT: &str = "`tests/run` installs and builds the needs in tests/tests/needs.txt";

/// The top of the checkout.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests stands in the root").to_path_buf()
}

/// The binary that a user gets: `WEIR_BIN`, or the release build.
pub fn release_binary() -> PathBuf {
    let path = std::env::var_os("WEIR_BIN")
        .map_or_else(|| root().join("target/release/weir"), PathBuf::from);
    assert!(path.exists(), "{} is missing: `cargo build --release` first", path.display());
    path
}

/// The path of an example program that was built with the tests.
pub fn program(name: &str) -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let path = tests.ancestors().nth(2).unwrap().join("examples").join(name);
    assert!(path.exists(), "example:{name} is not built at {}. {NEEDS_HINT}", path.display());
    path
}

/// The directory into which `tests/setup/install` puts the test tools.
pub fn cache() -> PathBuf {
    std::env::var_os("WEIR_TESTS_CACHE").map_or_else(|| root().join("tests/.cache"), PathBuf::from)
}

/// Returns [`cache`], after checking that `tests/setup/install` has prepared this part. A part that
/// the installer skipped on this machine counts as prepared, but its files are missing.
#[track_caller]
pub fn installed(part: &str) -> PathBuf {
    let cache = cache();
    assert!(
        cache.join("installed").join(part).exists(),
        "{part} is not installed: run `tests/setup/install {part}`. {NEEDS_HINT}"
    );
    cache
}

/// Whether the long campaigns were asked for.
pub fn long() -> bool {
    std::env::var_os("WEIR_TESTS_LONG").is_some()
}

/// Whether everything that needs a board, an ARM release build or an ARM Debian was asked for.
pub fn boards() -> bool {
    std::env::var_os("WEIR_TESTS_BOARDS").is_some()
}

/// For people, past the harness, which shows nothing of tests that pass.
pub fn say(text: &str) {
    writeln!(std::io::stderr(), "\n{}", text.trim_end()).ok();
}

/// Says that this machine does not allow what a test needs, to people and to `tests/run`, which
/// repeats it at its end.
pub fn skipped(what: &str) {
    say(&format!("SKIPPED: {what}"));
    if let Some(path) = std::env::var_os("WEIR_TESTS_SKIPPED") {
        let list = File::options().append(true).create(true).open(path);
        list.and_then(|mut list| writeln!(list, "{}", what.trim_end())).unwrap();
    }
}

/// A new empty folder for one test, on the checkout's own file system (never a tmpfs). It is left
/// there for a look when the test fails; `cargo clean` takes it away.
pub fn folder(name: &str) -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let tests = root().join("target/tests");
    std::fs::create_dir_all(&tests).unwrap();
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = tests.join(format!("{name}-{}-{number}", std::process::id()));
        // An earlier process of this number may have left one.
        match std::fs::create_dir(&path) {
            Ok(()) => return path,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => panic!("{}: {error}", path.display()),
        }
    }
}
