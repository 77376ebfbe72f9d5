//! Arguments of `weir config`.

use super::{HttpTarget, Login, ServeArgs};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir config show
  weir config check --config /etc/weir/weir.toml
  weir config import /etc/mosquitto/mosquitto.conf")]
pub enum Config {
    /// List every setting with its value and its source
    Show(ShowArgs),
    /// Report every error with its line number; exits with code 2 if there are any
    #[command(after_help = "Example: weir config check /etc/weir/weir.toml")]
    Check(CheckArgs),
    /// Convert a mosquitto.conf, and list the lines that have no equivalent
    #[command(after_help = "Example: weir config import /etc/mosquitto/mosquitto.conf")]
    Import(ImportArgs),
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir config show                       what a running gateway has in force
  weir config show /etc/weir/weir.toml   what a gateway would start with

With a file, --data or --set, no gateway is needed, and the variables are those
of this shell. Secrets are shown as ***, and a key that is not set as -.")]
pub struct ShowArgs {
    /// The same as --config
    #[arg(value_name = "FILE", conflicts_with = "config")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub serve: ServeArgs,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct CheckArgs {
    /// The same as --config
    #[arg(value_name = "FILE", conflicts_with = "config")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub serve: ServeArgs,
    /// The memory that the gateway will have, for example 128MiB [default: this machine's]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// The running gateway to compare the mirrors with [env: WEIR_HTTP] [default: http.listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    #[command(flatten)]
    pub login: Login,
}

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// Mosquitto's main configuration file
    pub file: PathBuf,
    /// The file to write. Bridge passwords are written to private files next to it
    #[arg(short, long, value_name = "FILE", default_value = "weir.toml")]
    pub output: PathBuf,
    /// The data directory [default: that of the file being replaced, or weir-data]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Replace existing files
    #[arg(long)]
    pub force: bool,
}
