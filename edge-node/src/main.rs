//! `weir`: the gateway and its tools.

// They panic when the output cannot be written: `cli::output` prints.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod backup;
mod bridge;
mod cli;
mod config;
mod demo;
mod driver;
mod http;
mod listening;
mod logger;
mod logins;
mod machine;
mod memory;
mod moment;
#[cfg(test)]
mod noise;
mod readings;
mod reload;
mod serve;
mod signals;
mod site;
mod sockets;
mod store;
mod stream;
mod tls;
mod units;

use std::process::ExitCode;

fn main() -> ExitCode {
    memory::set_up_heap();
    cli::run(cli::parse())
}
