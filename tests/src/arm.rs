//! ARM binaries, QEMU's user-mode emulation to run them, and an arm64 Debian root directory.
//!
//! `tests/run` builds an unoptimised arm64 binary. `--boards` makes the release builds and runs
//! `tests/setup/arm` to prepare the rest. Anything missing is reported through [`skipped`], and the
//! tests that need it then pass without proving anything.

use crate::{cache, root, skipped, tools};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

pub const ARM64: &str = "aarch64-unknown-linux-gnu";
pub const ARMV7: &str = "armv7-unknown-linux-gnueabihf";
pub const ARMV6: &str = "arm-unknown-linux-gnueabihf";
pub const AMD64: &str = "x86_64-unknown-linux-gnu";

/// The binary that `WEIR_BIN_ARM64`, `WEIR_BIN_ARMV7` or `WEIR_BIN_ARMV6` names, or else the one
/// that `cross/build --profile dist` makes for the target's package.
pub fn built(target: &str) -> PathBuf {
    let variable = match target {
        ARM64 => "WEIR_BIN_ARM64",
        ARMV7 => "WEIR_BIN_ARMV7",
        _ => "WEIR_BIN_ARMV6",
    };
    let dist = || root().join("target").join(target).join("dist/weir");
    std::env::var_os(variable).map_or_else(dist, PathBuf::from)
}

/// The binary under test without its symbols, which would take minutes to compress.
pub fn stripped() -> &'static Path {
    static MADE: OnceLock<PathBuf> = OnceLock::new();
    MADE.get_or_init(|| {
        let stripped = crate::folder("stripped").join("weir");
        let mut strip = Command::new("strip");
        tools::run(strip.arg("-o").arg(&stripped).arg(crate::release_binary())).success();
        stripped
    })
}

/// The arm64 build that `tests/run` names, or the release build; nothing where it cannot be made.
pub fn arm64_binary(what: &str) -> Option<PathBuf> {
    let path = built(ARM64);
    if !path.exists() {
        skipped(&format!("{what}: there is no {}; tests/run --boards builds it", path.display()));
        return None;
    }
    Some(path)
}

/// A binary of a target on this machine: what to run, before its arguments. Of options that are
/// given twice QEMU takes the last.
pub fn emulated(target: &str, binary: &Path, options: &[&str]) -> Vec<OsString> {
    let (qemu, libraries) = match target {
        ARM64 => ("qemu-aarch64-static", "/usr/aarch64-linux-gnu"),
        _ => ("qemu-arm-static", "/usr/arm-linux-gnueabihf"),
    };
    let mut program: Vec<OsString> = vec![qemu.into(), "-L".into(), libraries.into()];
    program.extend(options.iter().map(OsString::from));
    program.push(binary.into());
    program
}

/// Emulates the processor of a Raspberry Pi 1 or Zero, which stops at the first instruction that it
/// lacks. These binaries need a C library older than Debian's, so they use the one from
/// `tests/setup/arm`, which passes floating-point arguments differently. That affects only `sin`
/// and `exp2`, which the demo and the mirror's budget call.
pub fn on_armv6(what: &str, binary: &Path) -> Option<Vec<OsString>> {
    let ready = prepared(what, "armv6-root/complete")?;
    let libraries = ready.parent().expect("it is in a folder").to_string_lossy().into_owned();
    let path = "LD_LIBRARY_PATH=/lib/arm-linux-gnueabi";
    Some(emulated(ARMV6, binary, &["-cpu", "arm1176", "-L", &libraries, "-E", path]))
}

/// A script of the checkout, with the compilers that the tests keep.
pub fn script(path: &str) -> Command {
    let mut command = Command::new(root().join(path));
    command.env("WEIR_CROSS_CACHE", cache().join("cross"));
    command
}

/// Returns a path that `tests/setup/arm` has prepared, or reports a skip if it is missing.
pub fn prepared(what: &str, path: &str) -> Option<PathBuf> {
    let path = cache().join(path);
    if !path.exists() {
        let why = fs::read_to_string(cache().join("arm-missing")).unwrap_or_default();
        skipped(&format!("{what}: there is no {}. {}", path.display(), why.trim()));
        return None;
    }
    Some(path)
}

/// An arm64 Debian of a test's own, in which programs run by emulation.
#[derive(Debug)]
pub struct Debian {
    pub root: PathBuf,
}

impl Debian {
    pub fn new(what: &str) -> Option<Debian> {
        let ready = prepared(what, "arm64-root/complete")?;
        let root = crate::folder("debian").join("root");
        let from = ready.parent().expect("it is in a folder").join("root");
        tools::run(Command::new("cp").arg("-a").arg(from).arg(&root)).success();
        Some(Debian { root })
    }

    /// A command inside, as root.
    pub fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new("chroot");
        command.arg(&self.root).arg(program).args(args);
        command.env("DEBIAN_FRONTEND", "noninteractive").env("LC_ALL", "C.UTF-8");
        command
    }

    pub fn run(&self, program: &str, args: &[&str]) -> tools::Output {
        tools::run(&mut self.command(program, args))
    }

    /// A file inside, named as the inside names it.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.join(inside.trim_start_matches('/'))
    }
}

impl Drop for Debian {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            fs::remove_dir_all(self.root.parent().expect("it is in a folder")).ok();
        }
    }
}
