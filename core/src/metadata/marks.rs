//! The controller's marks on gateways and topics, which it needs to heal the site.
//!
//! The marks are configs, because older releases accept configs of any name, and a new record would
//! need a cluster level that cannot be raised while a gateway is missing. They are described only
//! on request, so tools do not copy them to other clusters.
//!
//! | mark | of | value |
//! |---|---|---|
//! | [`PLACED`] | a topic | `true` if an operator chose its replicas or their number |
//! | [`HEALS`] | a gateway | `true` if its site began with a release that heals it |
//! | [`LEAVING`] | a gateway | `true` while it is being removed |
//! | [`VOTES`] | a gateway | `false` once an operator has taken its vote |
//! | [`STRAIN`] | a gateway | `slow`, or `full` and the size of its log in bytes |
//! | [`SHORT`] | a gateway | `partition number:shortness` for its replicas with a short history |
//! | [`RETIRED`] | a gateway | the stores of the site that it has replaced, in hexadecimal |
//! | [`CLOSED`] | a gateway | `allow` or `deny` if it required logins as the controller |

use super::{Broker, Image, Record, Topic};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::{Local, Permission};
use weir_protocol::types::NodeId;

pub const PLACED: &str = "weir.placed";
pub const HEALS: &str = "weir.heals";
pub const LEAVING: &str = "weir.leaving";
pub const VOTES: &str = "weir.votes";
pub const STRAIN: &str = "weir.strain";
pub const SHORT: &str = "weir.short";
pub const RETIRED: &str = "weir.retired";
pub const CLOSED: &str = "weir.closed";

/// The marks of gateways.
pub const ALL: [&str; 7] = [HEALS, LEAVING, VOTES, STRAIN, SHORT, RETIRED, CLOSED];

/// The reason why a gateway should lead no partitions. Less is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strain {
    #[default]
    None,
    /// Its flushes take much longer than those of the others.
    Slow,
    /// Unsent records nearly fill its log of this size. Of two such logs, the larger is better.
    Full(core::cmp::Reverse<u64>),
}

impl Strain {
    fn parse(value: &str) -> Strain {
        match value.strip_prefix("full ").and_then(|bytes| bytes.parse().ok()) {
            Some(bytes) => Strain::Full(core::cmp::Reverse(bytes)),
            None if value == "slow" => Strain::Slow,
            None => Strain::None,
        }
    }

    pub(super) fn record(self, node: NodeId) -> Record {
        let value = match self {
            Strain::None => None,
            Strain::Slow => Some("slow".into()),
            Strain::Full(bytes) => Some(format!("full {}", bytes.0)),
        };
        Record::BrokerConfig { node, name: STRAIN.into(), value }
    }
}

/// The record that sets a gateway's mark.
pub fn record(node: NodeId, name: &str, value: Option<&str>) -> Record {
    Record::BrokerConfig { node, name: name.into(), value: value.map(String::from) }
}

/// A store as [`RETIRED`] lists it.
pub fn store_name(directory: &[u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(*directory))
}

impl Topic {
    /// The record that sets [`PLACED`], unless it has that value.
    pub fn mark_placed(&self, is_placed: bool) -> Option<Record> {
        let (topic, name, value) = (self.id, PLACED.into(), is_placed.then(|| "true".into()));
        (self.is_placed != is_placed).then_some(Record::TopicConfig { topic, name, value })
    }
}

impl Broker {
    pub fn is_leaving(&self) -> bool {
        self.configs.contains_key(LEAVING)
    }

    /// Whether the controller may make it a voter.
    pub fn may_vote(&self) -> bool {
        !self.is_leaving() && !self.configs.contains_key(VOTES)
    }

    pub fn strain(&self) -> Strain {
        self.configs.get(STRAIN).map_or(Strain::None, |value| Strain::parse(value))
    }
}

impl Image {
    /// Whether the site heals itself unless its configuration says otherwise. One that had several
    /// gateways before its upgrade does not.
    pub fn heals_by_default(&self) -> bool {
        self.brokers.len() <= 1 || self.brokers().any(|it| it.configs.contains_key(HEALS))
    }

    /// The record that brings [`CLOSED`] in line with a gateway's settings, unless it is. Backups
    /// carry the mark, so that a restored gateway without its configuration stays closed.
    pub fn mark_closed(&self, node: NodeId, local: &Local) -> Option<Record> {
        let value = local.closed_default().map(|default| match default {
            Permission::Allow => "allow",
            Permission::Deny => "deny",
        });
        let marked = self.broker(node)?.configs.get(CLOSED).map(String::as_str);
        (marked != value).then(|| record(node, CLOSED, value))
    }

    /// The strictest [`Local::closed_default`] that any gateway has left as a mark.
    pub fn closed_default(&self) -> Option<Permission> {
        let marks = || self.brokers().filter_map(|broker| broker.configs.get(CLOSED));
        let allows = marks().all(|mark| mark == "allow");
        marks().next().map(|_| if allows { Permission::Allow } else { Permission::Deny })
    }

    /// The stores of a former site that `weir cluster recover` has replaced.
    pub fn retired_stores(&self) -> Vec<&str> {
        let lists = self.brokers().filter_map(|broker| broker.configs.get(RETIRED));
        lists.flat_map(|list| super::configs::elements(list)).collect()
    }
}
