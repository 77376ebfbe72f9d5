//! The command-line arguments. The doc comments in this directory are the text of `--help`.

pub mod access;
pub mod asking;
pub mod backup;
pub mod cluster;
pub mod config;
pub mod connector;
pub mod demo;
pub mod device;
pub mod doctor;
pub mod enrolment;
pub mod fleet;
pub mod mirror;
pub mod records;
pub mod schema;
pub mod sink;
pub mod sql;
pub mod topics;

use access::{Acl, User};
use backup::{BackupArgs, RestoreArgs};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgAction, Args, Parser, Subcommand};
use cluster::Cluster;
pub use connector::Connector;
pub use demo::DemoArgs;
pub use records::{ConsumeArgs, LastArgs, ProduceArgs, RetireArgs};
use std::path::PathBuf;
pub use topics::{Group, Topic};

/// An MQTT and Kafka broker for gateways, with a power-cut-safe log on flash
///
/// Sensors publish over MQTT. Weir stores their messages in a log on flash, serves them to local
/// consumers as Kafka topics, and mirrors them to a central Kafka cluster exactly once.
#[derive(Debug, Parser)]
#[command(
    name = "weir",
    version = env!("WEIR_VERSION"),
    after_long_help = "Examples:
  weir                                     run a gateway in ./weir-data
  weir serve --config /etc/weir/weir.toml  run it with a configuration file
  weir demo                                watch readings survive an outage
  weir topic list                          list the topics of a running gateway
  weir consume sensors --from-beginning    print the stored readings

Environment:
  WEIR_GATEWAY                   the gateway: a host, HOST:PORT or a URL
  WEIR_BOOTSTRAP, WEIR_HTTP      its Kafka and HTTP addresses, one by one
  WEIR_USER, WEIR_PASSWORD_FILE  the user to log in as, and its password
  WEIR_CA                        the CA certificate to trust for TLS
  WEIR_LOG                       log levels, such as info,weir_core::log=debug

Exit codes: 0 success, 1 failure, 2 invalid usage."
)]
pub struct Cli {
    /// Log debug messages; -vv also logs trace messages
    #[arg(short, long, global = true, action = ArgAction::Count, display_order = 900)]
    pub verbose: u8,
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub serve: ServeArgs,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a gateway (the default command)
    #[command(after_help = "Examples:
  weir serve --config /etc/weir/weir.toml
  weir serve --data /mnt/card/weir --set mqtt.listen=:1883")]
    Serve(ServeArgs),
    /// Watch simulated readings survive a cut link and a killed gateway
    Demo(DemoArgs),
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(Topic),
    /// List, describe, reset and delete consumer groups and share groups
    #[command(subcommand)]
    Group(Group),
    /// Write one record per line of input
    Produce(ProduceArgs),
    /// Read records and print them
    Consume(ConsumeArgs),
    /// Retry a sink's rejected records or an MQTT rule's dead letters
    Replay(records::ReplayArgs),
    /// Test a sink that sends alarms and problems to a person
    #[command(subcommand)]
    Sink(sink::Sink),
    /// Show the latest value of every sensor, or find silent sensors
    Last(LastArgs),
    /// Retire a sensor that is gone for good, so that it is no longer missed
    Retire(RetireArgs),
    /// Inspect and disconnect MQTT devices, publish, and clear retained messages
    #[command(subcommand)]
    Device(device::Device),
    /// Query topics with SQL, and manage persistent queries
    Sql(sql::SqlArgs),
    /// Show the status of one or more gateways
    Status(StatusArgs),
    /// Show the status of a gateway and refresh it continuously
    #[command(after_help = "Example: weir top --gateway gw1.local --interval 5")]
    Top(TopArgs),
    /// Apply a changed configuration, and list what needs a restart or is overridden by an order
    #[command(after_help = "Example: weir reload")]
    Reload(HttpTarget),
    /// Say what a problem in the status means, and what to do about it
    #[command(after_help = "Example: weir explain MIRROR DOWN")]
    Explain {
        /// The problem's label, as weir status shows it
        #[arg(required = true)]
        label: Vec<String>,
    },
    /// Acknowledge past losses, so that the status stops warning of them
    Acknowledge(AcknowledgeArgs),
    /// Manage a site of gateways: status, maintenance, leaders, replicas, quorum
    #[command(subcommand)]
    Cluster(Cluster),
    /// Manage the site's users and their passwords for MQTT, Kafka and HTTP
    #[command(subcommand)]
    User(User),
    /// Manage ACLs for Kafka resources and MQTT topics
    #[command(subcommand)]
    Acl(Acl),
    /// Manage and verify the mirrors to central clusters
    #[command(subcommand)]
    Mirror(mirror::Mirror),
    /// See all sites from their central cluster, worst first
    Fleet(Box<fleet::FleetArgs>),
    /// List, show, add, check and delete the schemas of the registry
    #[command(subcommand)]
    Schema(schema::Schema),
    /// Show, pause, restart and configure the connectors of a Kafka Connect cluster (connect.url)
    #[command(subcommand)]
    Connector(Connector),
    /// Show and check the settings, or import them from Mosquitto
    #[command(subcommand)]
    Config(config::Config),
    /// Back up a running gateway to a directory
    Backup(BackupArgs),
    /// Create a data directory from a backup
    Restore(RestoreArgs),
    /// Inspect, check and repair the flash log of a stopped gateway
    #[command(subcommand)]
    Log(Log),
    /// Benchmark a gateway by producing or consuming at full speed
    #[command(subcommand)]
    Bench(Bench),
    /// Check this board: flushes, sustained rate, temperature, clock and watchdog
    Doctor(doctor::DoctorArgs),
}

#[derive(Args, Clone, Debug, Default)]
pub struct ServeArgs {
    /// Configuration file (TOML); optional, because every setting has a default
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data directory [default: ./weir-data]
    #[arg(long, short, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Override a configuration key, for example --set kafka.listen=0.0.0.0:9092
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// The options with which a command reaches a gateway, whichever protocol it uses.
#[derive(Args, Clone, Debug, Default)]
pub struct Login {
    /// The gateway: a host, a host with its Kafka or HTTP port, or a URL [env: WEIR_GATEWAY]
    /// [default: this machine]
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<String>,
    /// Log in as this user; prompts for the password unless WEIR_PASSWORD_FILE is set [env:
    /// WEIR_USER]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Connect with TLS, and trust certificates issued by this CA [env: WEIR_CA]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

/// The options of commands that use the Kafka protocol.
#[derive(Args, Clone, Debug)]
pub struct KafkaTarget {
    /// Kafka address of the gateway, or any Kafka broker [env: WEIR_BOOTSTRAP]
    #[arg(long, short, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    #[command(flatten)]
    pub login: Login,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The options of commands that use a gateway's HTTP API.
#[derive(Args, Clone, Debug)]
pub struct HttpTarget {
    /// HTTP address or URL of the gateway [env: WEIR_HTTP]
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    #[command(flatten)]
    pub login: Login,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir status                              full status of one gateway
  weir status --site                       one line per gateway of the site
  weir status pump-07.local pump-08.local  one line per named gateway

The exit code is 1 if any gateway does not respond.")]
pub struct StatusArgs {
    /// Gateways, each as a host, a host with its Kafka or HTTP port, or a URL
    #[arg(value_name = "HOST")]
    pub gateways: Vec<String>,
    /// Show all gateways of the site
    #[arg(long, conflicts_with = "gateways")]
    pub site: bool,
    /// Only check that the gateway can take readings; needs no login on the gateway itself
    #[arg(long, conflicts_with_all = ["gateways", "site", "json"])]
    pub ready: bool,
    /// Only check that the gateway responds; use this one to decide on a restart
    #[arg(long, conflicts_with_all = ["gateways", "site", "json", "ready", "alarms"])]
    pub alive: bool,
    /// List the raised alarms, and the gateway's current and past problems
    #[arg(long, visible_alias = "problems", conflicts_with_all = ["gateways", "site", "ready"])]
    pub alarms: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir acknowledge --all                    every past loss of the site
  weir acknowledge 'SINK MISSED' historian  one problem of one sink
  weir acknowledge 'SENSORS SILENT' tank/1  the same as weir retire tank/1

The warning returns if more is lost.")]
pub struct AcknowledgeArgs {
    /// The problem's label, as weir status shows it
    #[arg(required_unless_present = "all", value_parser = NonEmptyStringValueParser::new())]
    pub label: Option<String>,
    /// The name of the mirror, query, sink or other part [default: all with that problem]
    pub name: Option<String>,
    /// Acknowledge all problems that allow it
    #[arg(long, conflicts_with = "label")]
    pub all: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct TopArgs {
    /// Seconds between refreshes
    #[arg(long, short, default_value_t = 1.0)]
    pub interval: f64,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir log stat /var/lib/weir
  weir log check /var/lib/weir")]
pub enum Log {
    /// Verify every checksum; exits with code 1 if acknowledged data is damaged
    #[command(after_help = "Examples:
  weir log check /var/lib/weir
  weir log check /dev/mmcblk0p4 --repair

Damage is reported with its slot, position, partition and offsets.
--repair rebuilds what it can and quarantines the rest: consumers skip to the
next readable offset, and later checks pass.")]
    Check {
        /// Quarantine damaged data, and rebuild slot headers and footers
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        args: LogArgs,
    },
    /// List slots, commit groups and frames
    #[command(after_help = "Example: weir log dump /var/lib/weir > dump.txt")]
    Dump(LogArgs),
    /// Show how full the log is, and how much space each partition uses
    #[command(after_help = "Example: weir log stat /var/lib/weir")]
    Stat(LogArgs),
    /// Format a block device or a file as a flash log, for use as flash.path
    #[command(after_help = "Examples:
  weir log format /dev/mmcblk0p3
  weir log format /mnt/card/flash.log --bytes 8GiB

Overwriting existing data requires --yes. Give it twice if the device is mounted
or holds a file system, a partition table, a swap area or another log.")]
    Format(FormatArgs),
}

#[derive(Args, Debug)]
pub struct LogArgs {
    /// The data directory, or the log file or device [default: ./weir-data]
    #[arg(value_name = "DIR", conflicts_with = "data")]
    pub place: Option<PathBuf>,
    /// The same as DIR, in the form that `weir serve` uses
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
    /// Maximum size of the log, such as 8GiB [default: the whole device]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub bytes: Option<u64>,
    /// The node.id of the gateway that will use the log
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(i32).range(0..))]
    pub node: i32,
    /// Overwrite existing data; give it twice for a file system, a partition table, a swap area or
    /// another log
    #[arg(long, short, action = ArgAction::Count)]
    pub yes: u8,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

fn size(text: &str) -> Result<u64, String> {
    weir_admin::text::units::parse_bytes(text)
        .ok_or_else(|| "expected a size such as 8GiB".to_string())
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir bench produce --records 100000
  weir bench consume")]
pub enum Bench {
    /// Write records and measure throughput and acknowledgement latency
    #[command(after_help = "Examples:
  weir bench produce --records 100000 --size 200
  weir bench produce -n 1000 --batch 1 --in-flight 1   one record at a time")]
    Produce(BenchArgs),
    /// Read existing records and measure throughput
    #[command(after_help = "Example: weir bench consume sensors --records 100000")]
    Consume(BenchArgs),
}

#[derive(Args, Debug)]
pub struct BenchArgs {
    /// The topic; `bench produce` creates it with 4 partitions if it does not exist
    #[arg(default_value = "bench")]
    pub topic: String,
    /// Number of records
    #[arg(long, short = 'n', default_value_t = 1_000_000)]
    pub records: u64,
    /// Size of each value in bytes
    #[arg(long, short, default_value_t = 100)]
    pub size: usize,
    /// Records per batch
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub batch: u32,
    /// Maximum number of unacknowledged batches
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub in_flight: u32,
    #[command(flatten)]
    pub target: KafkaTarget,
}
