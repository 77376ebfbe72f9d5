//! The arguments of `weir mirror`.

use super::HttpTarget;
use clap::{Args, Subcommand};
use weir_admin::text::moment::Moment;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir mirror status
  weir mirror verify --since 6h")]
pub enum Mirror {
    /// Show the state, lag and errors of each mirror
    #[command(after_help = "Example: weir mirror status --http gw1.local:8080")]
    Status(HttpTarget),
    /// Pause a mirror after its current transaction, keeping its position
    #[command(after_help = "Example: weir mirror pause central")]
    Pause(MirrorArgs),
    /// List the ACLs that a mirror needs at its central cluster, as kafka-acls commands
    #[command(after_help = "Example: weir mirror acls central --principal User:gw1")]
    Acls {
        /// The mirror's name, as shown by `weir mirror status`
        name: String,
        /// The mirror's principal at the central cluster, such as User:gw1
        #[arg(long)]
        principal: Option<String>,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Resume a paused mirror, or retry immediately after a failure
    #[command(after_help = "Example: weir mirror resume central")]
    Resume(MirrorArgs),
    /// Compare the gateway's records with the centre's; exits with code 1 if they differ
    #[command(after_help = "Examples:
  weir mirror verify
  weir mirror verify central --topic sensors --since 6h

The gateway downloads the records that it compares. On a metered link, limit
them with --topic and --since.")]
    Verify(VerifyArgs),
    /// Move a consumer group to the centre or back, at the exact record
    #[command(after_help = "Examples:
  weir mirror offsets --group billing --dry-run
  weir mirror offsets --group billing
  weir mirror offsets --group billing --to gateway

Stop the group's consumers first, and start them on the other side afterwards.")]
    Offsets(OffsetsArgs),
}

#[derive(Args, Debug)]
pub struct MirrorArgs {
    /// The mirror's name, as shown by `weir mirror status`
    pub name: String,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct VerifyArgs {
    /// The mirror's name [default: the only mirror]
    pub name: Option<String>,
    /// Compare only this topic, by its name on the gateway
    #[arg(long, short)]
    pub topic: Vec<String>,
    /// Start at this time: a duration such as 6h, or a UTC time such as 06:00
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub since: Option<Moment>,
    /// Stop at this time
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub until: Option<Moment>,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct OffsetsArgs {
    /// The mirror's name [default: the only mirror]
    pub name: Option<String>,
    /// The consumer group to move
    #[arg(long, short)]
    pub group: String,
    /// Where the group continues
    #[arg(long, value_name = "SIDE", default_value = "centre",
        value_parser = ["centre", "gateway"])]
    pub to: String,
    /// The same as --to gateway
    #[arg(long, conflicts_with = "to")]
    pub back: bool,
    /// Move only the offsets of this topic, by its name on the gateway
    #[arg(long, short)]
    pub topic: Vec<String>,
    /// Show the new offsets without committing them
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}
