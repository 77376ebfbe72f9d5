//! Arguments of `weir backup` and `weir restore`.

use super::HttpTarget;
use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir backup /media/stick/gw1
  weir backup gw1 --http gw1.local:8080

The gateway keeps running during the backup. A repeated backup to the same
directory copies only new data. A backup includes users and ACLs, but not
weir.toml or the certificates in the data directory.")]
pub struct BackupArgs {
    /// The backup directory; use a separate one for each gateway
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
#[command(after_help = "Example:
  weir restore /media/stick/gw1 --data /var/lib/weir

The gateway that was backed up must no longer be running. To enlarge the log,
raise flash.bytes before you start the restored gateway.")]
pub struct RestoreArgs {
    /// The backup directory
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// The data directory to create
    #[arg(long, short, value_name = "NEW")]
    pub data: PathBuf,
    /// A new node id for the gateway [default: its previous id]
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    pub node: Option<i32>,
    /// Confirm that all gateways of the site are lost. If any is left, do not restore: start this
    /// gateway with an empty data directory, and the others refill it
    #[arg(long)]
    pub site_is_lost: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
