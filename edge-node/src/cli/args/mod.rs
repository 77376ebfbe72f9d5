//! What can be said on the command line, with the help that people read.

pub mod access;
pub mod backup;
pub mod cluster;
pub mod connector;
pub mod records;

use access::{Acl, User};
use backup::{BackupArgs, RestoreArgs};
use clap::{ArgAction, ArgGroup, Args, Parser, Subcommand};
use cluster::Cluster;
pub use connector::Connector;
pub use records::{ConsumeArgs, LastArgs, ProduceArgs};
use std::path::PathBuf;

/// An MQTT and Kafka broker for gateways, with a power-cut-safe log on flash
///
/// Sensors publish over MQTT; weir keeps what they say in a log on flash, serves it as Kafka topics
/// to consumer groups on the spot, and mirrors it to a central Apache Kafka, exactly once.
#[derive(Debug, Parser)]
#[command(
    name = "weir",
    version = env!("WEIR_VERSION"),
    after_long_help = "Examples:
  weir                                     a gateway, data in ./weir-data
  weir serve --config /etc/weir/weir.toml  the same, configured
  weir demo                                simulated sensors, and a reader
  weir topic list                          the topics of a running gateway
  weir consume sensors --from-beginning    what the sensors said

Exit codes: 0 done, 1 failed, 2 wrong usage.
In the environment, WEIR_BOOTSTRAP and WEIR_HTTP say where the gateway is,
WEIR_USER, WEIR_PASSWORD_FILE and WEIR_CA how to log in, and WEIR_LOG sets log
levels, as in WEIR_LOG=info,weir_core::log=debug."
)]
pub struct Cli {
    /// Log more; repeat it for still more
    #[arg(short, long, global = true, action = ArgAction::Count, display_order = 900)]
    pub verbose: u8,
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub serve: ServeArgs,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a gateway (what plain `weir` does, too)
    Serve(ServeArgs),
    /// Show simulated sensors, a consumer group, and what is on flash, live
    Demo(DemoArgs),
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(Topic),
    /// List and describe consumer groups and share groups, set their offsets, delete them
    #[command(subcommand)]
    Group(Group),
    /// Write records: a line of standard input each
    Produce(ProduceArgs),
    /// Read records
    Consume(ConsumeArgs),
    /// Show the newest value of every sensor, and which sensors are silent
    Last(LastArgs),
    /// Show the status of a gateway, or of several
    Status(StatusArgs),
    /// Show the status of a gateway, live
    Top(TopArgs),
    /// Manage a site of gateways: status, maintenance, leaders, replicas, quorum
    #[command(subcommand)]
    Cluster(Cluster),
    /// Users who log in with a password: over MQTT, Kafka and HTTP, on every gateway of the site
    #[command(subcommand)]
    User(User),
    /// Rights on Kafka's resources and on MQTT topics
    #[command(subcommand)]
    Acl(Acl),
    /// Show, pause and resume the mirrors to central clusters
    #[command(subcommand)]
    Mirror(Mirror),
    /// Show, pause, restart and configure the connectors of a Kafka Connect cluster (connect.url)
    #[command(subcommand)]
    Connector(Connector),
    /// Check a configuration without starting a gateway
    #[command(subcommand)]
    Config(Config),
    /// Copy everything that a running gateway holds into a folder
    Backup(BackupArgs),
    /// Make a data folder from a backup
    Restore(RestoreArgs),
    /// Inspect, check and repair the flash log of a stopped gateway
    #[command(subcommand)]
    Log(Log),
    /// Benchmark a gateway: produce or consume at full speed
    #[command(subcommand)]
    Bench(Bench),
}

#[derive(Args, Clone, Debug, Default)]
pub struct ServeArgs {
    /// Configuration file (TOML); without it, everything has a default
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data folder [default: ./weir-data]
    #[arg(long, short, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Set any key of the configuration, as in --set kafka.listen=0.0.0.0:9092
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// Who logs in, and whom that is told.
#[derive(Args, Clone, Debug, Default)]
pub struct Login {
    /// Log in as this user; the password is asked for, or in the file WEIR_PASSWORD_FILE [env:
    /// WEIR_USER]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Speak TLS, and trust gateways with a certificate from this CA [env: WEIR_CA]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

/// Where Kafka's protocol is spoken.
#[derive(Args, Clone, Debug)]
pub struct KafkaTarget {
    /// The gateway, or any Kafka [env: WEIR_BOOTSTRAP] [default: 127.0.0.1:9092]
    #[arg(long, short, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    #[command(flatten)]
    pub login: Login,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// Where a gateway's HTTP is.
#[derive(Args, Clone, Debug)]
pub struct HttpTarget {
    /// The gateway's console [env: WEIR_HTTP] [default: 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    #[command(flatten)]
    pub login: Login,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum Topic {
    /// Create topics
    #[command(after_help = "Example: weir topic create readings -p 4 --config retention.ms=7d")]
    Create {
        /// Names of the new topics
        #[arg(required = true)]
        names: Vec<String>,
        /// Number of partitions [default: kafka.num_partitions of the gateway]
        #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Gateways that hold each partition [default: kafka.default_replication_factor]
        #[arg(long, short, value_parser = clap::value_parser!(i16).range(1..))]
        replication_factor: Option<i16>,
        /// Set one of Kafka's topic configs, as in retention.ms=7d
        #[arg(long, value_name = "NAME=VALUE")]
        config: Vec<String>,
        /// Succeed if the topic exists already
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List topics
    List {
        /// Internal topics, too
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Show partitions, offsets and configs
    Describe {
        /// Topics; all, if none is named
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Add partitions, or change configs
    #[command(group = ArgGroup::new("change").required(true).multiple(true)
        .args(["partitions", "config", "delete_config"]))]
    Alter {
        /// The topic
        name: String,
        /// The new number of partitions
        #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Set one of Kafka's topic configs
        #[arg(long, value_name = "NAME=VALUE")]
        config: Vec<String>,
        /// Reset a topic config to its default
        #[arg(long, value_name = "NAME")]
        delete_config: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Delete topics with everything in them
    Delete {
        /// The topics
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

#[derive(Debug, Subcommand)]
pub enum Group {
    /// List consumer groups and share groups
    List {
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Show members, committed offsets, and lag in records and in time
    Describe {
        /// Groups; all, if none is named
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Set the committed offsets of a group without active members
    #[command(after_help = "Examples:
  weir group reset dashboards --topic sensors --to earliest
  weir group reset dashboards --topic sensors:2 --to 1000
  weir group reset dashboards --to -100 --dry-run")]
    Reset {
        /// The group
        group: String,
        /// Topics, or one partition as TOPIC:PARTITION; all that the group has offsets of, if none
        /// is named
        #[arg(long, short)]
        topic: Vec<String>,
        /// earliest, latest, an offset, +N or -N records from where the group is, or time:6h and
        /// time:2026-12-23T06:00, the first record since then (UTC)
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        to: String,
        /// Only show what would be committed
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Delete groups with their committed offsets
    Delete {
        /// The groups
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print every error with its line; exit code 2 if there are any
    #[command(after_help = "Example: weir config check --config /etc/weir/weir.toml")]
    Check(ServeArgs),
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir status                              all about one gateway
  weir status --site                       a line for each gateway of its site
  weir status pump-07.local pump-08.local  the same for those that are named

The exit code is 1 when one of them does not answer.")]
pub struct StatusArgs {
    /// Gateways, each as HOST or HOST:PORT of its console
    #[arg(value_name = "HOST")]
    pub gateways: Vec<String>,
    /// All gateways of the site
    #[arg(long, conflicts_with = "gateways")]
    pub site: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct TopArgs {
    /// Seconds between two looks
    #[arg(long, short, default_value_t = 1.0)]
    pub interval: f64,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Debug, Subcommand)]
pub enum Mirror {
    /// Show state, lag and errors of the mirrors
    Status(HttpTarget),
    /// Stop a mirror after its transaction; its position stays
    Pause {
        /// The mirror, as `weir mirror status` shows it
        name: String,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// List the ACLs that a mirror needs at its central cluster, as kafka-acls commands
    Acls {
        /// The mirror, as `weir mirror status` shows it
        name: String,
        /// The mirror's principal at the central cluster, as User:gw1
        #[arg(long)]
        principal: Option<String>,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Resume a paused mirror, or retry at once after a failure
    Resume {
        /// The mirror, as `weir mirror status` shows it
        name: String,
        #[command(flatten)]
        target: HttpTarget,
    },
}

#[derive(Debug, Subcommand)]
pub enum Log {
    /// Verify every checksum; exit code 1 if something acknowledged is damaged
    #[command(after_help = "Each damage is named by slot, place, partition and offsets.
With --repair it is quarantined: readers are given the next offset that can be
read, what can be rebuilt is, and the next check finds nothing.")]
    Check {
        /// Quarantine what is damaged, rebuild slot headers and footers
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        args: LogArgs,
    },
    /// List slots, groups and frames
    Dump(LogArgs),
    /// Show how full the log is, and which data takes the space
    Stat(LogArgs),
    /// Make a block device or a file a flash log, for flash.path
    #[command(after_help = "Examples:
  weir log format /dev/mmcblk0p3
  weir log format /mnt/card/flash.log --bytes 8GiB

A device that holds a file system, a partition table, a swap area or another
log, or that is mounted, is refused unless --yes is given twice; one that holds
anything else, unless once.")]
    Format(FormatArgs),
}

#[derive(Args, Debug)]
pub struct LogArgs {
    /// The data folder, or the log itself [default: ./weir-data]
    #[arg(value_name = "DIR", conflicts_with = "data")]
    pub place: Option<PathBuf>,
    /// The same, as `weir serve` has it
    #[arg(long, short, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug)]
pub struct FormatArgs {
    /// The block device or file
    pub path: PathBuf,
    /// How large the log may grow, such as 8GiB [default: the whole device]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub bytes: Option<u64>,
    /// The node that the log belongs to: its [node] id
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(0..))]
    pub node: i32,
    /// Overwrite what the device holds; twice for a file system, a partition table, a swap area or
    /// another log
    #[arg(long, short, action = ArgAction::Count)]
    pub yes: u8,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

fn size(text: &str) -> Result<u64, String> {
    crate::text::units::parse_bytes(text).ok_or_else(|| "write a size as in 8GiB".to_string())
}

#[derive(Debug, Subcommand)]
pub enum Bench {
    /// Write records and measure rate and latency of acknowledgements
    Produce(BenchArgs),
    /// Read what is there and measure the rate
    Consume(BenchArgs),
}

#[derive(Args, Debug)]
pub struct BenchArgs {
    /// The topic; created with 4 partitions if need be
    #[arg(default_value = "bench")]
    pub topic: String,
    /// How many records
    #[arg(long, short = 'n', default_value_t = 1_000_000)]
    pub records: u64,
    /// Bytes of each value
    #[arg(long, short, default_value_t = 100)]
    pub size: usize,
    /// Records of one batch
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub batch: u32,
    /// Batches without an answer at a time
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub in_flight: u32,
    #[command(flatten)]
    pub target: KafkaTarget,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Without --bootstrap and --mqtt, a gateway is started in a temporary folder.
The exit code is 0 only if every acknowledged reading was read."
)]
pub struct DemoArgs {
    /// End after so many seconds; without it, Ctrl-C ends
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Simulated sensors, an MQTT connection each
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub sensors: u32,
    /// Readings a second of each sensor
    #[arg(long, default_value_t = 5.0)]
    pub rate: f64,
    /// Kafka address of a running gateway
    #[arg(long, short, value_name = "HOST:PORT", requires = "mqtt")]
    pub bootstrap: Option<String>,
    /// MQTT address of a running gateway
    #[arg(long, value_name = "HOST:PORT", requires = "bootstrap")]
    pub mqtt: Option<String>,
    /// Console of a running gateway, for what is on flash
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    #[command(flatten)]
    pub login: Login,
}
