//! An order, as it is stored in `weir.fleet.orders`.
//!
//! | part | content |
//! |---|---|
//! | partition | [`partition`] of each of its sites |
//! | key | the names of its sites, separated by commas |
//! | value | an [`Order`] as JSON |
//! | header `weir.signature` | the value's signature, as `ssh-keygen -Y sign` writes it |
//!
//! Why the topic is not compacted: a forged record would then delete the genuine order before it.

use crate::Result;
use crate::signature::Keys;
use serde::{Deserialize, Serialize};
use weir_admin::fleet::has_label;
use weir_client::{OwnedRecord, partition_of_key};
use weir_config::layer;
use weir_mirror::fleet::Settings;
use weir_mirror::fleet::record::{HEADER_SIGNATURE, check_name};
use weir_sql::Declaration;

pub const FORMAT: u32 = 1;
/// A site reads this share of the other sites' orders. Adding partitions does not move a site.
pub const PARTITIONS: i32 = 8;
/// Enough for the largest settings and queries, and [`SITES_MAX`] long names.
pub const BYTES_MAX: usize = 256 << 10;
pub const SITES_MAX: usize = 1_000;
pub const QUERIES_BYTES_MAX: usize = 64 << 10;
/// The size of each record of a release but the last.
pub const CHUNK_BYTES: u64 = 256 << 10;

/// Unknown fields are errors: a site must not obey half of an order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Order {
    pub format: u32,
    /// Rises with each order. It is the time in seconds, unless an earlier order has used that.
    pub serial: u64,
    pub sites: Vec<String>,
    /// The labels by which the sites were chosen. They come from reports, which can be forged.
    pub labels: Vec<String>,
    pub change: Change,
    pub command: Option<Command>,
    /// The centre's time after which the command must not start.
    pub expires_ms: i64,
}

/// Each part replaces that of earlier orders. An absent one stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    pub config: Option<String>,
    pub queries: Option<String>,
    pub release: Option<Release>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub name: String,
    /// A package does not supersede a system image, nor the other way round.
    pub is_package: bool,
    pub bytes: u64,
    pub sha256: String,
    /// The content of `FILE.sig`, which the updater verifies.
    pub signature: String,
    pub rollback: bool,
    /// The offsets of its chunks in `weir.fleet.releases`, so no other record can pass for one.
    pub offsets: Vec<std::ops::Range<i64>>,
}

/// An empty name stands for the only mirror.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    Restart,
    Pause { mirror: String },
    Resume { mirror: String },
    Verify { mirror: String, since_ms: Option<i64> },
    Acknowledge { label: Option<String> },
    Diagnostics,
}

impl Order {
    /// Returns `None` for another site's record. An error quotes no unsigned text.
    pub fn accept(record: &OwnedRecord, site: &Settings, keys: &Keys) -> Result<Option<Order>> {
        let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
        let is_other = |name: &str| name != site.name && check_name(name).is_ok();
        if key.is_some_and(|key| key.split(',').all(is_other)) {
            return Ok(None);
        }
        let value = record.value.as_deref().unwrap_or_default();
        if value.len() > BYTES_MAX {
            return Err(format!("it has {} bytes, and the limit is {BYTES_MAX}", value.len()));
        }
        let header = record.headers.iter().find(|(name, _)| name == HEADER_SIGNATURE);
        keys.verify(value, header.and_then(|it| it.1.as_deref()).ok_or("it is not signed")?)?;
        let order = Order::decode(value)?;
        let is_labelled = order.labels.iter().all(|label| has_label(&site.labels, label));
        match order.sites.contains(&site.name) && is_labelled {
            true => Ok(Some(order)),
            false => Err(format!("order {} is meant for other sites", order.serial)),
        }
    }

    /// Does not verify the signature.
    pub fn decode(value: &[u8]) -> Result<Order> {
        let fits = |text: &Option<String>, max| text.as_ref().is_none_or(|it| it.len() <= max);
        let order = serde_json::from_slice::<Order>(value).ok().filter(|order| {
            order.format == FORMAT
                && order.change.is_empty() == order.command.is_some()
                && fits(&order.change.config, layer::BYTES_MAX)
                && fits(&order.change.queries, QUERIES_BYTES_MAX)
        });
        order.ok_or_else(|| "it is malformed, or needs a newer release of Weir".into())
    }
}

impl Change {
    pub fn is_empty(&self) -> bool {
        *self == Change::default()
    }
}

impl Command {
    pub fn name(&self) -> &'static str {
        match self {
            Command::Restart => "restart",
            Command::Pause { .. } => "pause",
            Command::Resume { .. } => "resume",
            Command::Verify { .. } => "verify",
            Command::Acknowledge { .. } => "acknowledge",
            Command::Diagnostics => "diagnostics",
        }
    }
}

pub fn partition(site: &str) -> i32 {
    partition_of_key(site.as_bytes(), PARTITIONS as u32) as i32
}

/// Parses the queries of an order.
pub fn declarations(script: &str) -> Result<Vec<Declaration>> {
    let mut all = Vec::<Declaration>::new();
    for piece in weir_sql::split(script) {
        let next = Declaration::parse(piece).map_err(|error| error.to_string())?;
        if all.iter().any(|it| it.name == next.name) {
            return Err(format!("line {}: {} is defined twice", piece.start.line, next.name));
        }
        all.push(next);
    }
    Ok(all)
}
