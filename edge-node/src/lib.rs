//! `weir`: the gateway and its tools.
//!
//! Why a library: Cargo starts compiling a library as soon as its dependencies are type-checked,
//! but a binary only when they are finished. That keeps a second core busy in a release build.

// These macros panic when the output cannot be written. Use `cli::output` instead.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod cli;
mod gateway;
mod http;
#[cfg(test)]
mod noise;
mod serve;
mod status;

use std::process::ExitCode;
use weir_config as config;
use weir_driver as driver;
use weir_machine as machine;
use weir_storage as storage;
use weir_tls as tls;

/// Runs the command named on the command line.
pub fn main() -> ExitCode {
    machine::memory::set_up_heap();
    cli::run(cli::parse())
}
