//! An order, as it is stored in `weir.fleet.orders`.
//!
//! | part | content |
//! |---|---|
//! | partition | [`partition`] of each of its sites |
//! | key | the names of its sites, separated by commas |
//! | value | an [`Order`] as JSON |
//! | header `weir.signature` | the value's signature, as `ssh-keygen -Y sign` writes it |
//! | header `weir.author` | the comment of the key. It is not signed |
//!
//! A *standing* order names no site, and is in every partition. Its key is [`STANDING_KEY`].
//!
//! Why the topic is not compacted: a forged record would then delete the genuine order before it.

use crate::Result;
use crate::keys::{KeyList, Keys};
use crate::question::Question;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use weir_admin::fleet::has_label;
use weir_client::{OwnedRecord, matches_pattern, partition_of_key};
use weir_config::layer;
use weir_mirror::fleet::Settings;
use weir_mirror::fleet::orders::Orders;
use weir_mirror::fleet::record::{HEADER_SIGNATURE, check_name};
use weir_sql::Declaration;

pub const FORMAT: u32 = 1;
/// Release 0.4 takes this for the name of another site.
pub const STANDING_KEY: &str = "weir-standing-order";
pub const HEADER_AUTHOR: &str = "weir.author";
/// A site reads this share of the other sites' orders. Adding partitions does not move a site.
pub const PARTITIONS: i32 = 8;
/// Enough for the largest settings and queries, and [`SITES_MAX`] long names.
pub const BYTES_MAX: usize = 256 << 10;
pub const SITES_MAX: usize = 1_000;
pub const QUERIES_BYTES_MAX: usize = 64 << 10;
/// All files of an order, and all that a site has kept.
pub const FILES_BYTES_MAX: usize = 128 << 10;
/// A serial that is far ahead of the centre's time would block later orders, even once its key is
/// revoked.
const AHEAD_SECONDS_MAX: u64 = 4 * 3_600;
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
    /// Whether the change may stop some of a site's work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub intended: bool,
    /// Patterns for the names of the sites that a standing order holds for, if they have its
    /// labels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standing: Vec<String>,
    /// The keys of the files that are [sealed](crate::seal) to the site's card.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sealed: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<Answer>,
}

/// Marks an order that a card has asked for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Answer {
    /// The card's public key.
    pub card: String,
    /// The labels that it takes with its name.
    pub labels: BTreeMap<String, String>,
    /// The checksum of the request for a certificate that the order answers.
    pub request: Option<u32>,
}

/// Each part replaces that of earlier orders. An absent one stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    pub config: Option<String>,
    pub queries: Option<String>,
    pub release: Option<Release>,
    /// Contents in Base64, by the keys of their settings. Each replaces only the file with its own
    /// key, and an empty one removes that. In the ledger, they are [`crate::files::Files`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub name: String,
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
    Pause {
        mirror: String,
    },
    Resume {
        mirror: String,
    },
    Verify {
        mirror: String,
        since_ms: Option<i64>,
    },
    Acknowledge {
        label: Option<String>,
    },
    Diagnostics,
    /// Release 0.4 rejects it.
    Ask(Question),
}

impl Order {
    /// Returns `None` for another site's record, and otherwise the order and its signer. An error
    /// quotes no unsigned text.
    pub fn accept(
        record: &OwnedRecord,
        site: &Settings,
        keys: (&Keys, Option<&KeyList>),
    ) -> Result<Option<(Order, Vec<u8>)>> {
        let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
        let is_other = |name: &str| name != site.name && check_name(name).is_ok();
        let value = record.value.as_deref().unwrap_or_default();
        let stands = || {
            value.len() <= BYTES_MAX
                && Order::decode(value).is_ok_and(|it| it.is_for(&site.name, &site.labels))
        };
        if key.is_some_and(|key| key.split(',').all(is_other) && !(key == STANDING_KEY && stands()))
        {
            return Ok(None);
        }
        let (order, signer) = Order::verify(record, keys)?;
        match order.is_for(&site.name, &site.labels) {
            true => Ok(Some((order, signer))),
            false => Err(format!("order {} is meant for other sites", order.serial)),
        }
    }

    pub fn verify(
        record: &OwnedRecord,
        (keys, list): (&Keys, Option<&KeyList>),
    ) -> Result<(Order, Vec<u8>)> {
        let value = record.value.as_deref().unwrap_or_default();
        if value.len() > BYTES_MAX {
            return Err(format!("it has {} bytes, and the limit is {BYTES_MAX}", value.len()));
        }
        let header = record.headers.iter().find(|(name, _)| name == HEADER_SIGNATURE);
        let signature = header.and_then(|it| it.1.as_deref()).ok_or("it is not signed")?;
        let signer = keys.verify(list, value, signature)?;
        let order = Order::decode(value)?;
        match order.serial
            > (record.timestamp.max(0) as u64 / 1_000).saturating_add(AHEAD_SECONDS_MAX)
        {
            true => Err(format!("order {} is dated too far ahead", order.serial)),
            false => Ok((order, signer)),
        }
    }

    pub fn is_for(&self, site: &str, labels: &BTreeMap<String, String>) -> bool {
        let is_named = self.sites.iter().any(|it| it == site)
            || self.standing.iter().any(|pattern| matches_pattern(pattern, site));
        is_named && self.labels.iter().all(|label| has_label(labels, label))
    }

    /// For each part of the change, the serial of the order that a site has kept it from.
    pub fn kept_parts(&self, site: &Orders) -> Vec<Option<u64>> {
        let parts = [
            self.change.config.as_ref().and(Some(site.config)),
            self.change.queries.as_ref().and(Some(site.queries)),
            self.change.release.as_ref().and(Some(site.release)),
            // Other keys may have got their files later.
            (!self.change.files.is_empty()).then_some(site.files.min(Some(self.serial))),
        ];
        parts.into_iter().flatten().collect()
    }

    pub fn question(&self) -> Option<&Question> {
        match &self.command {
            Some(Command::Ask(question)) => Some(question),
            _ => None,
        }
    }

    /// Whether a site can take only one of the two, although they differ.
    pub fn crosses(&self, other: &Order) -> bool {
        let parts = |order @ Order { change, command, .. }: &Order| {
            let (Change { queries, release, .. }, asks) = (change, order.question().is_some());
            [
                change.has_layer(),
                queries.is_some(),
                release.is_some(),
                command.is_some() && !asks,
                asks,
            ]
        };
        self.serial == other.serial
            && (&self.change, &self.command) != (&other.change, &other.command)
            && parts(self).into_iter().zip(parts(other)).any(|(own, other)| own && other)
    }

    /// Does not verify the signature.
    pub fn decode(value: &[u8]) -> Result<Order> {
        let fits = |text: &Option<String>, max| text.as_ref().is_none_or(|it| it.len() <= max);
        let order = serde_json::from_slice::<Order>(value).ok().filter(|order| {
            order.format == FORMAT
                && (order.change.is_empty() == order.command.is_some() || order.answer.is_some())
                && (order.answer.is_none() || order.sites.len() == 1 && order.command.is_none())
                && (order.standing.is_empty() || order.command.is_none())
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

    /// Whether it needs a trial of settings.
    pub fn has_layer(&self) -> bool {
        self.config.is_some() || !self.files.is_empty()
    }
}

impl Release {
    /// A release supersedes only those of its kind. Debian names a package's file
    /// `NAME_VERSION_ARCHITECTURE.deb`.
    pub fn kind(&self) -> String {
        let stem = self.name.split('_').next().unwrap_or_default();
        match stem.strip_suffix(".deb").unwrap_or(stem) {
            _ if !self.is_package => "system".into(),
            "weir" => "package".into(),
            name => format!("package {name}"),
        }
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
            Command::Ask(question) => question.name(),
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
