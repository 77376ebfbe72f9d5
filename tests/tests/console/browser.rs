//! Runs the scripts of `tests/clients/console`, which drive Chromium.

use std::path::PathBuf;
use std::process::Command;
use weir_tests::chromium::axe;
use weir_tests::tools::python;
use weir_tests::{Gateway, cache};

/// The directory with a script's screenshots. They are kept until the script runs again.
pub fn pictures(script: &str) -> PathBuf {
    cache().join("screenshots").join(script)
}

/// The command that runs `tests/clients/console/NAME.py` against the gateway.
pub fn script(name: &str, gateway: &Gateway) -> Command {
    let pictures = pictures(name);
    _ = std::fs::remove_dir_all(&pictures);
    std::fs::create_dir_all(&pictures).unwrap();
    let mut script = python(&format!("console/{name}.py"));
    script.arg(format!("http://127.0.0.1:{}", gateway.http_port)).arg(axe()).arg(pictures);
    script
}
