//! The arguments of `weir sink`.

use super::HttpTarget;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
#[command(after_help = "Example: weir sink test phone")]
pub enum Sink {
    /// Send a test message through a sink with notify, and show the server's response
    #[command(after_help = "Examples:
  weir sink test phone
  weir sink test phone --config notify.toml")]
    Test(TestArgs),
}

#[derive(Args, Debug)]
pub struct TestArgs {
    /// The sink's name
    pub name: String,
    /// Read the sink from this file and send from this machine, instead of from a running gateway
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub target: HttpTarget,
}
