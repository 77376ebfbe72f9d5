//! The settings of a `[[mirror]]` section, and their validation.

use std::time::Duration;

use weir_client::reserved::is_reserved;
use weir_client::{Proxy, Sasl, StartAt, TopicFilter};
use weir_net::tls::client::ClientTls;

use crate::pattern::{is_legal, literal};

/// A route mirrors some topics of this site to one other cluster, or the other way round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Part of the transactional id and of the group that holds the positions.
    pub name: String,
    pub direction: Direction,
    /// `host:port` of some brokers of the other cluster.
    pub bootstrap: Vec<String>,
    /// Regular expressions that must match an entire topic name, as in MirrorMaker 2. Internal
    /// topics (`__…`) never match.
    pub topics: Vec<String>,
    /// Prefix of the topic names on the target. Empty keeps the names.
    pub prefix: String,
    /// `fleet.name`, if the site has one.
    pub site: Option<String>,
    pub partition: Partitioning,
    /// Routes with a higher number go first; the others keep a small share.
    pub priority: i32,
    pub link: LinkKind,
    pub order: Order,
    /// The rate limit; 0 is no limit.
    pub bytes_per_second: u64,
    /// The route's own monthly budget; 0 is no limit.
    pub bytes_per_month: u64,
    /// Whether the route keeps sending when the budget of [`Uplink`] is used up.
    pub ignore_budget: bool,
    pub uplink: Uplink,
    /// Whether retention spares the records that the route has not sent yet.
    pub retention_waits: bool,
    pub thin: Option<Thin>,
    /// Downward routes drop records that are older than this.
    pub expire_after: Option<Duration>,
    /// The topic at the centre to which a downward route writes the outcome of each command.
    pub receipts: Option<String>,
    /// The topic pattern and the QoS of each downlink of the gateway, for a downward route.
    pub downlinks: Vec<(String, u8)>,
    /// The site's name, if it answers questions. A downward route does not copy those back.
    pub answers_as: Option<String>,
    pub start: StartAt,
    /// `false` for a target without transactions: records may then arrive twice after a failure.
    pub transactional: bool,
    /// Time that a transaction waits for more records. `None` uses the default of
    /// [`Route::linger`].
    pub linger_ms: Option<u64>,
    /// Maximum size of a transaction, in bytes of records before compression.
    pub transaction_bytes: usize,
    /// The largest request that the target accepts; 0 if that is not known.
    pub request_bytes_max: usize,
    /// Whether records that an MQTT rule has encoded are sent with their original payload.
    pub send_original: bool,
    /// Replication factor of topics that are created on the target; -1 is the target's default.
    pub replication_factor: i16,
    /// Time without a response from the other cluster after which the link counts as hung.
    pub request_timeout_ms: u64,
    /// The TLS settings for the other cluster's brokers; `None` turns TLS off.
    pub tls: Option<ClientTls>,
    pub sasl: Option<Sasl>,
    pub proxy: Option<Proxy>,
}

/// The limits at which the rows of a table replace a backlog. A record over either limit is
/// skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Thin {
    /// The name of a windowed table, and of its topic.
    pub table: String,
    /// Size of the newest part of the backlog that is still sent, in bytes as the gateway stores
    /// them.
    pub after_bytes: Option<u64>,
    pub older_than: Option<Duration>,
}

/// `[uplink]`: the settings of the link that all routes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uplink {
    /// The monthly budget of all routes together; 0 is no limit.
    pub bytes_per_month: u64,
    /// The day on which the billing month starts, from 1 to 28, in UTC.
    pub month_starts_on: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From this site to the other cluster.
    #[default]
    Up,
    Down,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkKind {
    #[default]
    Unmetered,
    /// Every byte is paid for, so latency is traded for volume.
    Metered,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    #[default]
    Strict,
    /// New records overtake a backlog, which goes to a topic of its own.
    LiveFirst,
}

/// The way in which a record's partition at the target is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioning {
    /// The partition with the same number as at the source.
    #[default]
    Source,
    /// One partition for the whole site, in a topic that many sites share. A downward route takes
    /// the records whose keys name the site.
    Site,
}

const LINGER: Duration = Duration::from_millis(500);
/// A transaction costs the centre the same whatever its size, and a fleet has many sites.
const LINGER_SHARED: Duration = Duration::from_secs(10);
pub(super) const LINGER_METERED: Duration = Duration::from_secs(60);
const LINGER_MS_MAX: u64 = 600_000;

/// From this priority on, a metered route keeps the short linger of an unmetered one.
pub(crate) const PRIORITY_URGENT: i32 = 50;

/// Smaller budgets would be spent on connecting.
const MONTH_BYTES_MIN: u64 = 64 << 10;

/// A smaller backlog costs less than the marker that would replace it.
const THIN_BYTES_MIN: u64 = 1 << 10;

/// Minimum transaction size. Below it, round trips outweigh the payload.
pub(crate) const TRANSACTION_BYTES_MIN: usize = 16 << 10;

/// Maximum transaction size. Each route holds twice this: one in flight, and one read ahead.
const TRANSACTION_BYTES_MAX: usize = 8 << 20;

impl Default for Uplink {
    fn default() -> Uplink {
        Uplink { bytes_per_month: 0, month_starts_on: 1 }
    }
}

impl Default for Route {
    fn default() -> Route {
        Route {
            name: String::new(),
            direction: Direction::Up,
            bootstrap: Vec::new(),
            topics: Vec::new(),
            prefix: String::new(),
            site: None,
            partition: Partitioning::Source,
            priority: 0,
            link: LinkKind::Unmetered,
            order: Order::Strict,
            bytes_per_second: 0,
            bytes_per_month: 0,
            ignore_budget: false,
            uplink: Uplink::default(),
            retention_waits: true,
            thin: None,
            expire_after: None,
            receipts: None,
            downlinks: Vec::new(),
            answers_as: None,
            start: StartAt::Earliest,
            transactional: true,
            linger_ms: None,
            transaction_bytes: 1 << 20,
            request_bytes_max: 0,
            send_original: false,
            replication_factor: -1,
            request_timeout_ms: 20_000,
            tls: None,
            sasl: None,
            proxy: None,
        }
    }
}

impl Route {
    /// The time that a transaction waits for more records.
    pub fn linger(&self) -> Duration {
        match (self.linger_ms, self.link) {
            (Some(ms), _) => Duration::from_millis(ms),
            (None, LinkKind::Metered) if self.priority < PRIORITY_URGENT => LINGER_METERED,
            (None, _) if self.partition == Partitioning::Site => LINGER_SHARED,
            (None, _) => LINGER,
        }
    }

    /// Whether the site itself writes a topic at the centre, apart from its mirrors' topics.
    pub(super) fn is_own_reply(&self, topic: &str) -> bool {
        let own = self.answers_as.as_ref().and_then(|it| topic.strip_prefix(it)?.strip_prefix('.'));
        self.receipts.as_deref() == Some(topic)
            || own.is_some_and(|name| name == "answers" || name.ends_with(".pulled"))
    }

    /// The site's name, if the route uses shared topics.
    pub(super) fn shared_site(&self) -> Option<&str> {
        self.site.as_deref().filter(|_| self.partition == Partitioning::Site)
    }

    /// Validates the settings. The error message names the offending key.
    pub fn check(&self) -> Result<(), String> {
        let name = &self.name;
        if name.is_empty() || name.len() > 100 || !name.chars().all(is_legal) {
            return Err(format!(
                "mirror.name {name:?} must have 1 to 100 letters, digits, '.', '_' or '-'"
            ));
        }
        let named = |why: &str| format!("mirror {name}: {why}");
        self.check_target().and(self.check_link()).map_err(|why| named(&why))?;
        self.check_thin().map_err(named)?;
        self.filter().map(|_| ())
    }

    /// Turns thinning on, and adds the table's topic to those of the route.
    pub fn set_thin(&mut self, thin: Thin) {
        if self.filter().is_ok_and(|filter| !filter.matches(&thin.table)) {
            self.topics.push(thin.table.replace('.', "\\."));
        }
        self.thin = Some(thin);
    }

    fn check_target(&self) -> Result<(), String> {
        let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
        let (prefix, min, max) = (&self.prefix, TRANSACTION_BYTES_MIN, TRANSACTION_BYTES_MAX);
        if self.bootstrap.is_empty() {
            Err("bootstrap must name a broker as \"host:port\"".into())
        } else if let Some(address) = self.bootstrap.iter().find(|it| port(it).is_none()) {
            Err(format!("bootstrap {address:?} is not \"host:port\""))
        } else if !prefix.chars().all(is_legal) || prefix.len() > 100 {
            Err(format!("prefix {prefix:?} may contain only letters, digits, '.', '_' and '-'"))
        } else if !(min..=max).contains(&self.transaction_bytes) {
            Err(format!("transaction_bytes must be between {min} and {max}"))
        } else if !(100..=600_000).contains(&self.request_timeout_ms) {
            Err("request_timeout_ms must be between 100 and 600000".into())
        } else {
            Ok(())
        }
    }

    fn check_thin(&self) -> Result<(), &'static str> {
        let Some(Thin { table, after_bytes, older_than }) = &self.thin else { return Ok(()) };
        if literal(table).as_ref() != Some(table) || is_reserved(table) {
            Err("thin must be the name of a table, such as \"minutes\"")
        } else if self.direction == Direction::Down {
            Err("thin requires direction = \"up\"")
        } else if self.order == Order::LiveFirst {
            Err("thin requires order = \"strict\": a backlog is either thinned or overtaken")
        } else if after_bytes.is_none() && older_than.is_none() {
            Err("thin requires a limit: set thin_after, thin_older_than or both")
        } else if after_bytes.is_some_and(|bytes| bytes < THIN_BYTES_MIN) {
            Err("thin_after must be at least 1KiB: did you leave out the unit?")
        } else {
            Ok(())
        }
    }

    fn check_link(&self) -> Result<(), String> {
        let is_down = self.direction == Direction::Down;
        let why = if self.linger_ms > Some(LINGER_MS_MAX) {
            &format!("linger_ms must be at most {LINGER_MS_MAX}")
        } else if (1..TRANSACTION_BYTES_MIN).contains(&self.request_bytes_max) {
            &format!("request_bytes_max must be 0 or at least {TRANSACTION_BYTES_MIN}")
        } else if (1..MONTH_BYTES_MIN).contains(&self.bytes_per_month) {
            "bytes_per_month must be 0 or at least 64KiB: did you leave out the unit?"
        } else if self.ignore_budget && self.uplink.bytes_per_month == 0 {
            "ignore_budget has no effect without uplink.bytes_per_month"
        } else if is_down && self.order == Order::LiveFirst {
            "order must be \"strict\" with direction = \"down\""
        } else if is_down && !self.transactional {
            "transactional must be true with direction = \"down\", which uses only the \
             gateway's own transactions"
        } else if self.site.is_none() && self.partition == Partitioning::Site {
            "partition = \"site\" requires a name for the site: set fleet.name"
        } else if !is_down && self.expire_after.is_some() {
            "expire_after requires direction = \"down\""
        } else if !is_down && self.receipts.is_some() {
            "receipts requires direction = \"down\""
        } else if self.receipts.as_ref().is_some_and(|it| literal(it).as_ref() != Some(it)) {
            "receipts must be the name of a topic at the centre"
        } else {
            return Ok(());
        };
        Err(why.into())
    }

    /// Compiles the topic patterns. The error message names an invalid one.
    pub fn filter(&self) -> Result<TopicFilter, String> {
        if self.topics.is_empty() {
            return Err(format!("mirror {}: topics must name at least one pattern", self.name));
        }
        TopicFilter::new(&self.topics).map_err(|e| format!("mirror {}: topics {e}", self.name))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn route(topics: &[&str]) -> Route {
        Route {
            name: "central".into(),
            bootstrap: vec!["127.0.0.1:9092".into()],
            topics: topics.iter().map(|t| t.to_string()).collect(),
            prefix: "gw1.".into(),
            ..Route::default()
        }
    }

    #[test]
    fn patterns_match_entire_names_and_never_internal_topics() {
        let filter = route(&["sensors", "plant-.*|mill", ".*_offsets"]).filter().unwrap();
        for topic in ["sensors", "plant-", "plant-7", "mill", "my_offsets"] {
            assert!(filter.matches(topic), "{topic}");
        }
        for topic in ["sensors2", "my.sensors", "plant", "mills", "__consumer_offsets"] {
            assert!(!filter.matches(topic), "{topic}");
        }
    }

    #[test]
    fn an_invalid_section_is_rejected_with_the_name_of_the_key() {
        let wrong = |change: fn(&mut Route), key: &str| {
            let mut route = route(&["sensors"]);
            assert_eq!(route.check(), Ok(()));
            change(&mut route);
            let message = route.check().unwrap_err();
            assert!(message.contains(key), "{message}");
        };
        wrong(|r| r.name = "a b".into(), "name");
        wrong(|r| r.bootstrap.clear(), "bootstrap");
        wrong(|r| r.bootstrap[0] = "kafka".into(), "bootstrap");
        wrong(|r| r.topics.clear(), "topics");
        wrong(|r| r.topics[0] = "(".into(), "topics");
        wrong(|r| r.prefix = "a/".into(), "prefix");
        wrong(|r| r.transaction_bytes = 1, "transaction_bytes");
        wrong(|r| r.request_timeout_ms = 1, "request_timeout_ms");
        wrong(|r| r.bytes_per_month = 500, "bytes_per_month");
        wrong(|r| r.ignore_budget = true, "ignore_budget");
        wrong(|r| (r.direction, r.order) = (Direction::Down, Order::LiveFirst), "order");
        wrong(|r| r.partition = Partitioning::Site, "fleet.name");
        wrong(|r| r.receipts = Some("receipts".into()), "direction");
        wrong(|r| (r.direction, r.receipts) = (Direction::Down, Some("a/b".into())), "receipts");
        wrong(|r| r.expire_after = Some(Duration::from_secs(9)), "expire_after");
    }

    #[test]
    fn a_plain_password_needs_tls_to_a_remote_broker() {
        use crate::login::is_readable;
        use weir_client::Secret;
        let mut route = route(&["sensors"]);
        route.bootstrap = vec!["kafka.example:9092".into()];
        assert!(!is_readable(&route));
        let password = Secret::Text("p".into());
        route.sasl = Some(Sasl::Plain { username: "u".into(), password });
        assert!(is_readable(&route));
        route.bootstrap = vec!["127.0.0.1:9092".into(), "[::1]:9092".into()];
        assert!(!is_readable(&route));
        route.bootstrap.push("10.0.0.9:9092".into());
        assert!(is_readable(&route));
        route.tls = Some(ClientTls::default());
        assert!(!is_readable(&route));
    }
}
