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
directory copies only new data. A backup includes users, ACLs and settings.
Without --keys, it lacks the passwords, tokens and private keys of the settings,
and a restored gateway generates a new CA, which its TLS devices do not trust.")]
pub struct BackupArgs {
    /// The backup directory; use a separate one for each gateway
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// Include the secrets of the settings and the generated keys, encrypted with a passphrase
    #[arg(long)]
    pub keys: bool,
    /// Read the passphrase from this file instead of prompting for it
    #[arg(long, value_name = "FILE", requires = "keys")]
    pub passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir restore /media/stick/gw1 --data weir-data
  weir restore /media/stick/gw1 -d /var/lib/weir -c /etc/weir/weir.toml

The gateway that was backed up must no longer be running. To enlarge the log,
raise flash.bytes before you start the restored gateway.")]
pub struct RestoreArgs {
    /// The backup directory
    #[arg(value_name = "DIR")]
    pub folder: PathBuf,
    /// The data directory to create
    #[arg(long, short, value_name = "NEW")]
    pub data: PathBuf,
    /// Write the log to this block device, as for flash.path. All of it is overwritten
    #[arg(long, value_name = "PATH")]
    pub device: Option<PathBuf>,
    /// Replace the log that the device holds
    #[arg(long, requires = "device")]
    pub overwrite: bool,
    /// The file that the gateway will start with. The backup's settings replace its present values
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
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
    /// Do not restore the backup's keys and secrets, for example because the passphrase is lost
    #[arg(long, conflicts_with = "passphrase_file")]
    pub without_keys: bool,
    /// Do not restore the backup's settings, for example to inspect a copy that must not send
    #[arg(long)]
    pub without_settings: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
