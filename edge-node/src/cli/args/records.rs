//! What can be said after `weir produce`, `weir consume` and `weir last`.

use super::KafkaTarget;
use crate::text::moment::Moment;
use clap::{Args, ValueEnum};
use std::time::Duration;
use weir_bridge::filter_is_valid;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// The value of a record on each line, as it is
    #[default]
    Value,
    /// An object on each line, what `--json` prints, too
    Json,
    /// A table for spreadsheets: time, topic, partition, offset, key, value
    Csv,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  echo 21.5 | weir produce sensors --key plant/line1/temp
  weir produce sensors --key-separator : < readings.txt
  weir produce sensors --value 21.5")]
pub struct ProduceArgs {
    /// The topic; created if it does not exist
    pub topic: String,
    /// The key of every record
    #[arg(long, short, allow_hyphen_values = true)]
    pub key: Option<String>,
    /// Each line is a key, this, and a value
    #[arg(
        long,
        short = 'K',
        value_name = "TEXT",
        conflicts_with = "key",
        allow_hyphen_values = true
    )]
    pub key_separator: Option<String>,
    /// One record with this value instead of standard input
    #[arg(long, allow_hyphen_values = true)]
    pub value: Option<String>,
    /// A header of every record
    #[arg(long, short = 'H', value_name = "NAME=VALUE", allow_hyphen_values = true)]
    pub header: Vec<String>,
    /// The partition; without it, the key chooses, as in Kafka's clients
    #[arg(long, short)]
    pub partition: Option<i32>,
    #[command(flatten)]
    pub target: KafkaTarget,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir consume sensors --from-beginning --exit
  weir consume sensors --group dashboards
  weir consume sensors --json --count 10
  weir consume --since 1h --format csv > hour.csv
  weir consume sensors --since 2026-12-23T06:00 --until 2026-12-23T07:00")]
pub struct ConsumeArgs {
    /// Topics; all, if none is named
    pub topics: Vec<String>,
    /// Share the topics with the other members of a consumer group, and commit what was printed
    #[arg(long, short)]
    pub group: Option<String>,
    /// Begin with the oldest record, where no offset is committed
    #[arg(long)]
    pub from_beginning: bool,
    /// Begin at this offset; -N is N records before the end of each partition
    #[arg(long, short, conflicts_with_all = ["group", "from_beginning"])]
    pub offset: Option<i64>,
    /// Begin so long ago, as in 1h, or at a time in UTC, as in 06:00; end with the newest record
    #[arg(long, value_name = "TIME", value_parser = Moment::parse,
        conflicts_with_all = ["group", "from_beginning", "offset"])]
    pub since: Option<Moment>,
    /// End at this time: later records are not printed
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "group")]
    pub until: Option<Moment>,
    /// With --since: continue with new records
    #[arg(long, short, requires = "since", conflicts_with_all = ["until", "exit"])]
    pub follow: bool,
    /// Only this partition
    #[arg(long, short, conflicts_with = "group")]
    pub partition: Option<i32>,
    /// End after so many records
    #[arg(long, short = 'n')]
    pub count: Option<u64>,
    /// End when all records that exist now have been read
    #[arg(long, short)]
    pub exit: bool,
    /// Print the key and a tab before the value
    #[arg(long, short)]
    pub key: bool,
    /// How records are printed
    #[arg(long, value_enum, default_value_t, conflicts_with = "json")]
    pub format: Format,
    #[command(flatten)]
    pub target: KafkaTarget,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir last                          every sensor of the last day
  weir last 'plant/+/temp'           those that match an MQTT topic filter
  weir last --silent 10min           those without a value for so long")]
pub struct LastArgs {
    /// MQTT topic filters; records that came by Kafka go by their key, or else their topic
    #[arg(value_name = "FILTER", value_parser = filter)]
    pub filters: Vec<String>,
    /// How far back to look: 7d, or a time in UTC, as in 06:00
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = Moment::parse)]
    pub since: Moment,
    /// Only sensors that have been silent for this long, as in 10min
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub silent: Option<Duration>,
    /// Only this Kafka topic
    #[arg(long, short)]
    pub topic: Vec<String>,
    #[command(flatten)]
    pub target: KafkaTarget,
}

fn filter(text: &str) -> Result<String, String> {
    // An empty one matches what has no name.
    match text.is_empty() || filter_is_valid(text) {
        true => Ok(text.into()),
        false => Err("# stands alone at the end, + alone between two slashes".into()),
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    crate::text::units::parse_duration(text)
        .ok_or_else(|| "write a duration as in 10min".to_string())
}
