//! The arguments of `weir fleet sql`, `pull` and `cancel`.

use super::fleet::{Selection, duration};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;
use weir_admin::text::moment::Moment;
use weir_admin::text::units::parse_bytes;

#[derive(Args, Debug)]
pub struct SqlArgs {
    /// One SELECT statement; - is standard input
    // It may start with a comment.
    #[arg(allow_hyphen_values = true)]
    pub statement: String,
    #[command(flatten)]
    pub format: FormatArgs,
    #[command(flatten)]
    pub ask: AskArgs,
}

#[derive(Args, Debug, Default)]
pub struct FormatArgs {
    /// Print the rows of a SELECT as CSV
    #[arg(long, conflicts_with = "json")]
    pub csv: bool,
    /// Write them to a CSV file for a spreadsheet; - is standard output
    #[arg(long, short, value_name = "FILE", conflicts_with = "json")]
    pub output: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct PullArgs {
    /// The Kafka topic at the site
    #[arg(long, short, default_value = "sensors")]
    pub topic: String,
    /// The start: a duration before now such as 2d, or a UTC time such as 2027-01-05T06:00
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub since: Moment,
    /// The end, which is not included [default: now]
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub until: Option<Moment>,
    /// Only this sensor, as `weir last` names it; repeatable
    #[arg(long, value_name = "NAME")]
    pub sensor: Vec<String>,
    /// Ask the sites for the number of records and their cost on the link, and copy nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub ask: AskArgs,
}

#[derive(Args, Debug)]
pub struct AskArgs {
    /// The operator's Ed25519 key from ssh-keygen, or its .pub file if an agent holds it
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    #[command(flatten)]
    pub sites: Selection,
    /// Let sites answer for this long, at most 7d [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub expires: Option<Duration>,
    /// The longest wait for the sites that are online [default: 30min; 12h for a pull]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Send the question without waiting; `weir fleet results` shows the answers
    #[arg(long)]
    pub no_wait: bool,
    /// Accepted as for an order. A question changes nothing, so it needs no confirmation
    #[arg(long, short, hide = true)]
    pub yes: bool,
    #[command(flatten)]
    pub limits: LimitArgs,
}

#[derive(Args, Clone, Copy, Debug, Default, PartialEq)]
pub struct LimitArgs {
    /// The most rows from each site [default: 10000; 10000000 for a pull]
    #[arg(long, value_name = "COUNT")]
    pub max_rows: Option<u64>,
    /// The most bytes from each site [default: 1MB; 100MB for a pull]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub max_bytes: Option<u64>,
    /// The longest that each site works on the question [default: 1min; 1h for a pull]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub max_time: Option<Duration>,
}

#[derive(Args, Debug)]
pub struct CancelArgs {
    /// The number of the question or the pull
    pub serial: u64,
    /// The operator's Ed25519 key from ssh-keygen, or its .pub file if an agent holds it
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    /// Do not wait for the sites
    #[arg(long)]
    pub no_wait: bool,
}

fn bytes(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text).ok_or("expected a size such as 500KB or 20MB")
}
