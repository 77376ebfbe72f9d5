//! The subcommands of `weir topic` and `weir group`.

use super::KafkaTarget;
use clap::{ArgGroup, Subcommand};

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir topic list
  weir topic create readings --partitions 4")]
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
        /// Number of replicas of each partition [default: kafka.default_replication_factor]
        #[arg(long, short, value_parser = clap::value_parser!(i16).range(1..))]
        replication_factor: Option<i16>,
        /// Set a Kafka topic config, such as retention.ms=7d
        #[arg(long, value_name = "NAME=VALUE")]
        config: Vec<String>,
        /// Succeed if the topic already exists
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List topics
    #[command(after_help = "Example: weir topic list --all --bootstrap gw1.local:9092")]
    List {
        /// Include internal topics
        #[arg(long, short)]
        all: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Show partitions, offsets and configs
    #[command(after_help = "Example: weir topic describe sensors")]
    Describe {
        /// Topics to describe [default: all]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Add partitions or change configs
    #[command(group = ArgGroup::new("change").required(true).multiple(true)
        .args(["partitions", "config", "delete_config"]))]
    #[command(after_help = "Examples:
  weir topic alter sensors --config retention.ms=30d
  weir topic alter sensors --partitions 8")]
    Alter {
        /// The topic
        name: String,
        /// The new number of partitions
        #[arg(long, short, value_parser = clap::value_parser!(i32).range(1..))]
        partitions: Option<i32>,
        /// Set a Kafka topic config
        #[arg(long, value_name = "NAME=VALUE")]
        config: Vec<String>,
        /// Reset a topic config to its default
        #[arg(long, value_name = "NAME")]
        delete_config: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Delete topics and all their records
    #[command(after_help = "Example: weir topic delete bench")]
    Delete {
        /// The topics
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir group list
  weir group describe dashboards")]
pub enum Group {
    /// List consumer groups and share groups
    #[command(after_help = "Example: weir group list --bootstrap gw1.local:9092")]
    List(KafkaTarget),
    /// Show members, committed offsets, and lag in records and in time
    #[command(after_help = "Example: weir group describe dashboards")]
    Describe {
        /// Groups to describe [default: all]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Reset the committed offsets of a group that has no active members
    #[command(after_help = "Examples:
  weir group reset dashboards --topic sensors --to earliest
  weir group reset dashboards --topic sensors:2 --to 1000
  weir group reset dashboards --to -100 --dry-run")]
    Reset {
        /// The group
        group: String,
        /// A topic, or one partition as TOPIC:PARTITION [default: all partitions with a committed
        /// offset]
        #[arg(long, short)]
        topic: Vec<String>,
        /// The new position: earliest, latest, an offset, +N or -N records from the committed
        /// offset, or the first record since a time, such as time:6h or time:2026-12-23T06:00 (UTC)
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        to: String,
        /// Show the new offsets without committing them
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Delete groups and their committed offsets
    #[command(after_help = "Example: weir group delete dashboards")]
    Delete {
        /// The groups
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
}
