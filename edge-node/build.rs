//! Puts the commit into the version of release builds, so that two of them can be told apart. Where
//! the source has no history, the version is the package's alone. Also has the linker order the
//! code of release builds by `rare_code.ld`.

use std::env;
use std::fs;
use std::process::Command;

fn commit() -> Option<String> {
    let git = Command::new("git").args(["rev-parse", "--short=10", "HEAD"]).output().ok()?;
    let commit = String::from_utf8(git.stdout).ok()?;
    git.status.success().then(|| commit.trim().to_string())
}

/// Whether an empty program links with this argument: GNU ld and LLD take the script, but not
/// every linker that a user may have chosen does.
fn links_with(argument: &str) -> Option<bool> {
    let (folder, target) = (env::var("OUT_DIR").ok()?, env::var("TARGET").ok()?);
    let source = format!("{folder}/empty.rs");
    fs::write(&source, "fn main() {}").ok()?;
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").ok()?;
    let mut rustc = Command::new(env::var("RUSTC").ok()?);
    // Cargo links in the root of the workspace, and flags may name files from there.
    rustc.current_dir("..").args([&source, "--out-dir", &folder, "--target", &target]);
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    Some(rustc.arg(format!("-Clink-arg={argument}")).output().ok()?.status.success())
}

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let mut version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    if env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        println!("cargo:rerun-if-changed=../.git/logs/HEAD");
        println!("cargo:rerun-if-changed=rare_code.ld");
        let script = concat!("-T", env!("CARGO_MANIFEST_DIR"), "/rare_code.ld");
        if links_with(script) == Some(true) {
            println!("cargo:rustc-link-arg-bins={script}");
        }
        if let Some(commit) = commit() {
            version += &format!(" ({commit})");
        }
    }
    println!("cargo:rustc-env=WEIR_VERSION={version}");
}
