//! Arguments of `weir cluster`.

use super::fleet::duration;
use super::{HttpTarget, KafkaTarget};
use clap::{ArgGroup, Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir cluster status
  weir cluster drain 2")]
pub enum Cluster {
    /// Show gateways, the metadata quorum, the state of partitions and the cluster level
    #[command(after_help = "Examples:
  weir cluster status -b gw1.local --user admin
  weir cluster status --raise-level

The cluster level decides which formats a site may write. It rises by itself
ten minutes after the last gateway is upgraded, and can never be lowered.")]
    Status {
        /// Raise the cluster level now; gateways can then no longer go back to an older release
        #[arg(long)]
        raise_level: bool,
        /// Do not ask for confirmation
        #[arg(long, short, requires = "raise_level")]
        yes: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Print a token with which one more gateway can join this one's site
    #[command(after_help = "Examples:
  weir cluster invite --tls
  weir cluster invite --witness
  weir cluster invite --replace 3

The first invitation restarts this gateway.")]
    Invite(InviteArgs),
    /// Join the site of the gateway that has printed a token
    #[command(after_help = "Example: weir cluster join TOKEN

The gateway restarts with its id, and the site's secret, CA and settings.")]
    Join(JoinArgs),
    /// List the settings in which other gateways differ, and give them this one's
    #[command(after_help = "Example: weir cluster sync --yes")]
    Sync(SyncArgs),
    /// Move all leadership off a gateway before maintenance, and wait for it to finish
    #[command(after_help = "Examples:
  weir cluster drain 2
  weir cluster drain 2 --cancel

The gateway remains a follower but is not elected leader. Draining
ends with --cancel, or when the gateway restarts.")]
    Drain {
        /// The gateway's node id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        node: i32,
        /// Stop draining, so that the gateway can lead partitions again
        #[arg(long)]
        cancel: bool,
        /// Maximum time to wait, in seconds
        #[arg(long, default_value_t = 30)]
        timeout: u64,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Move a gateway's replicas and its vote to the others, and remove it from the site
    #[command(after_help = "Examples:
  weir cluster remove 3
  weir cluster remove 3 --cancel

The gateway may be running or lost. The command waits until everything
has moved, and the move goes on if you interrupt it.")]
    Remove {
        /// The gateway's node id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        node: i32,
        /// Keep a gateway that is being removed
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Make a stopped gateway a site of its own, after the others were lost
    #[command(after_help = "Example: weir cluster recover --data /var/lib/weir

Without --yes, it only says what would be lost.")]
    Recover(RecoverArgs),
    /// Make the preferred replicas leaders again
    #[command(after_help = "Examples:
  weir cluster elect                       every partition
  weir cluster elect sensors sensors-raw:2
  weir cluster elect sensors:0 --unclean   may lose acknowledged records")]
    Elect {
        /// Topics, or single partitions as TOPIC:PARTITION [default: all]
        partitions: Vec<String>,
        /// If no replica is in sync, elect one that is not; records that it lacks are lost
        #[arg(long, requires = "partitions")]
        unclean: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Move partitions to other gateways; without topics, list the moves in progress
    #[command(
        group = ArgGroup::new("change").args(["to", "cancel", "auto"]),
        after_help = "Examples:
  weir cluster reassign                       list the moves in progress
  weir cluster reassign sensors:0 --to 2,3    2 becomes the preferred leader
  weir cluster reassign sensors --to 1,2,3    spreads the preferred leaders
  weir cluster reassign sensors --cancel
  weir cluster reassign sensors --auto        the site places it again"
    )]
    Reassign {
        /// Topics, or single partitions as TOPIC:PARTITION
        partitions: Vec<String>,
        /// Node ids of the new replicas
        #[arg(long, value_name = "NODE,...", value_delimiter = ',', requires = "partitions")]
        to: Vec<i32>,
        /// Cancel the moves in progress
        #[arg(long, requires = "partitions")]
        cancel: bool,
        /// Let the site choose the replicas of these topics again
        #[arg(long, requires = "partitions")]
        auto: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Show or change the voters of the metadata quorum
    #[command(subcommand)]
    Quorum(Quorum),
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir cluster quorum status
  weir cluster quorum add 4")]
pub enum Quorum {
    /// Show voters and observers, and how far each has replicated the metadata
    #[command(after_help = "Example: weir cluster quorum status --bootstrap gw1.local:9092")]
    Status(KafkaTarget),
    /// Promote an observer to a voter
    #[command(after_help = "Example: weir cluster quorum add 4 --timeout 120")]
    Add {
        /// The gateway's node id
        #[arg(value_parser = clap::value_parser!(i32).range(0..))]
        node: i32,
        /// Maximum time to wait for the observer to catch up, in seconds
        #[arg(long, default_value_t = 30)]
        timeout: u64,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Demote a voter to an observer
    #[command(after_help = "Example: weir cluster quorum remove 3")]
    Remove(NodeArgs),
}

#[derive(Args, Debug)]
pub struct RecoverArgs {
    /// The gateway's data directory
    #[arg(long, short, value_name = "DIR")]
    pub data: PathBuf,
    /// Its flash log, if flash.path is set [default: flash.log in the data directory]
    #[arg(long, value_name = "PATH")]
    pub log: Option<PathBuf>,
    /// Do it
    #[arg(long)]
    pub yes: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug)]
pub struct NodeArgs {
    /// The gateway's node id
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    pub node: i32,
    #[command(flatten)]
    pub target: KafkaTarget,
}

#[derive(Debug, Args)]
pub struct InviteArgs {
    /// Also open MQTT, Kafka and HTTP to the network over TLS, on ports 8883, 9094 and 8443
    #[arg(long)]
    pub tls: bool,
    /// The new gateway votes, but stores no topics
    #[arg(long)]
    pub witness: bool,
    /// The new gateway takes the id of one that is lost
    #[arg(long, value_name = "NODE")]
    pub replace: Option<i32>,
    /// This gateway's name or address for the others [default: found automatically]
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// How long the token is valid, up to 30d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
    pub valid_for: Duration,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The output of `weir cluster invite`
    #[arg(required = true)]
    pub token: Vec<String>,
    /// Delete the readings, topics and users that this gateway has
    #[arg(long)]
    pub erase: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Debug, Args)]
pub struct SyncArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}
