//! Arguments of `weir backup` and `weir restore`.

use super::HttpTarget;
use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir backup /media/stick/gw1
  weir backup /media/stick/gw1 --keys
  weir backup gw1 --http gw1.local:8080

The gateway keeps running during the backup. A repeated backup to the same
directory copies only new data. A backup includes users and ACLs, but not
weir.toml. Without --keys, a restored gateway generates a new CA, which its
TLS devices do not trust.")]
pub struct BackupArgs {
    /// The backup directory; use a separate one for each gateway
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// Include the generated CA and keys, encrypted with a passphrase
    #[arg(long)]
    pub keys: bool,
    /// Read the passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE", requires = "keys")]
    pub passphrase_file: Option<PathBuf>,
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
    /// Read the passphrase of the backup's keys from this file instead of prompting for it
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Do not restore the backup's keys, for example because the passphrase is lost
    #[arg(long, conflicts_with = "passphrase_file")]
    pub without_keys: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
