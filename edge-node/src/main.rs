//! `weir`: the gateway and its tools.

// They panic when the output cannot be written: `cli::output` prints.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod admin;
mod cli;
mod config;
mod driver;
mod gateway;
mod http;
mod machine;
#[cfg(test)]
mod noise;
mod serve;
mod status;
mod storage;
mod text;
mod tls;

use std::process::ExitCode;

fn main() -> ExitCode {
    machine::memory::set_up_heap();
    cli::run(cli::parse())
}
