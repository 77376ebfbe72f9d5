//! The arguments of `weir doctor`.

use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sudo weir doctor                        check the card of /var/lib/weir
  weir doctor --data /mnt/ssd --json      check another disk
  sudo weir doctor --seconds 900          heat up a closed case

It needs 32 MiB of free space, and removes its files afterwards. A gateway may
keep running, but is slower meanwhile. The exit code is 0 only if every check
is ok; an unknown result is not.")]
pub struct DoctorArgs {
    /// A directory on the card to check [default: /var/lib/weir if it exists, or else the current
    /// one]
    #[arg(long, short, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Duration of the load; less than 60 is too short to show throttling
    #[arg(long, default_value_t = 180, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// End the load early once it has written this much
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = super::size)]
    pub write_max: u64,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
