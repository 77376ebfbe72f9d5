//! The browser that tests use: Chromium's headless shell, which takes half the CPU time of the
//! full browser.

use crate::{installed, network, skipped};
use std::path::{Path, PathBuf};

/// The executable.
pub const PROGRAM: &str = "/usr/bin/chromium-headless-shell";

/// The script of axe-core, which checks the accessibility of a page.
pub fn axe() -> PathBuf {
    installed("node").join("npm/node_modules/axe-core/axe.min.js")
}

/// Moves a test to a loopback interface of its own, so call it before starting any server. Without
/// a browser, it reports the test as skipped and returns false.
pub fn prepare(test: &str) -> bool {
    if !axe().exists() || !Path::new(PROGRAM).exists() {
        skipped(&format!("{test} in a browser: there is no Chromium, or no npm"));
        return false;
    }
    network::use_private_loopback();
    true
}
