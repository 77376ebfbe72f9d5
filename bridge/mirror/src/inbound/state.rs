//! The state of a downward route that outlives its sessions.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;

use weir_client::{Client, DownlinkGate, Error, Role, Standby};
use weir_net::Backoff;

use super::commands::Commands;
use super::key::Key;
use super::timekeeping::Timekeeper;
use super::upward::Upward;
use crate::backoff;
use crate::context::RouteContext;
use crate::settings::LinkKind;
use crate::status::statistics::Throughput;

/// The check whether this gateway runs downward routes.
pub(super) const STANDBY: Standby = Standby { topics: Some(&[]), interval: Duration::from_secs(1) };

const BACKOFF_MAX: Duration = Duration::from_secs(25);

/// The size of the first fetch, and of the first after a timeout.
const FETCH_BYTES_MIN: usize = 16 << 10;

/// With a rate limit, a response takes at most about this long.
const FETCH_SECONDS: u64 = 2;

/// After a fetch that completes within this time, the next one may be larger.
const QUICK: Duration = Duration::from_secs(2);

/// The polling intervals of an idle route.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intervals {
    /// The longest time that a broker holds a fetch. Metadata is requested after every second one.
    pub hold: Duration,
    /// The interval between metadata requests after a start or a change.
    pub list_first: Duration,
    /// The average traffic that listing other people's topics may cause.
    pub listing_bytes_per_second: usize,
    /// The longest delay for a partition that keeps failing.
    pub blocked_max: Duration,
}

const UNMETERED: Intervals = Intervals {
    hold: Duration::from_secs(25),
    list_first: Duration::from_secs(1),
    listing_bytes_per_second: 500,
    blocked_max: BACKOFF_MAX,
};

/// Azure Event Hubs closes a connection after 240 s of silence.
const METERED: Intervals = Intervals {
    hold: Duration::from_secs(140),
    list_first: Duration::from_secs(5),
    listing_bytes_per_second: 2,
    blocked_max: Duration::from_secs(280),
};

/// Why a session ended, or did not start.
#[derive(Debug)]
pub(super) enum InboundEnd {
    Paused,
    NotFirst,
    OverBudget,
    Misconfigured(String),
    Local(Error),
    Centre(Error),
}

pub(super) struct Inbound {
    pub commands: Commands,
    pub time: Timekeeper,
    /// A second client for the centre.
    spare: Client,
    route: Rc<RouteContext>,
    upward: Upward,
    downlinks: DownlinkGate,
    /// The cluster id of this site; empty until the local node has responded.
    site: String,
    backoff: Backoff,
    /// The size of the next fetch, which follows the speed of the link.
    fetch_bytes: usize,
    list_every: Duration,
    /// Topics at the centre whose local topic has rejected a timestamp.
    rejects_timestamps: BTreeSet<String>,
    gaps: HashMap<Key, u64>,
    throughput: Throughput,
}

impl Inbound {
    pub fn new(route: Rc<RouteContext>, upward: Upward, downlinks: DownlinkGate) -> Inbound {
        Inbound {
            backoff: backoff::for_link(weir_net::runtime::random()),
            commands: Commands::new(&route),
            time: Timekeeper::new(route.local().true_time()),
            spare: Client::new(route.remote().settings().clone()),
            route,
            upward,
            downlinks,
            site: String::new(),
            fetch_bytes: FETCH_BYTES_MIN,
            list_every: Duration::ZERO,
            rejects_timestamps: BTreeSet::new(),
            gaps: HashMap::new(),
            throughput: Throughput::starting_now(),
        }
    }

    pub fn spare(&self) -> &Client {
        &self.spare
    }

    pub fn upward(&self) -> &Upward {
        &self.upward
    }

    pub fn downlinks(&self) -> &DownlinkGate {
        &self.downlinks
    }

    /// The cluster id of this site; empty until the local node has responded.
    pub fn site(&self) -> &str {
        &self.site
    }

    /// Checks that this gateway should run the route, and saves a pause that was requested here.
    pub async fn check_site(&mut self) -> Result<(), InboundEnd> {
        let Role { is_first, cluster } =
            STANDBY.check(self.route.local()).await.map_err(InboundEnd::Local)?;
        self.site = cluster.cluster_id.unwrap_or_else(|| "unknown".into());
        if is_first || self.route.handle().requested_pause().is_some() {
            self.route.store().refresh().await.map_err(InboundEnd::Local)?;
            if let Some(is_paused) = self.route.handle().requested_pause() {
                self.route.store().save_paused(is_paused).await.map_err(InboundEnd::Local)?;
            }
            self.route.handle().saved(self.route.store().is_paused());
        }
        match (is_first, self.route.handle().paused()) {
            (false, _) => Err(InboundEnd::NotFirst),
            (true, true) => Err(InboundEnd::Paused),
            (true, false) => Ok(()),
        }
    }

    pub fn measure_rates(&mut self) {
        self.throughput.measure(self.route.handle());
    }

    /// The size of the next fetch, within the rate limit and the budget.
    pub fn fetch_bytes(&self) -> usize {
        let by_rate = match self.route.settings().bytes_per_second {
            0 => usize::MAX,
            rate => usize::try_from(rate.saturating_mul(FETCH_SECONDS)).unwrap_or(usize::MAX),
        };
        let by_memory = self.route.memory().set_bytes();
        self.fetch_bytes
            .min(by_rate)
            .min(by_memory)
            .min(self.route.account().transfer_bytes())
            .max(1)
    }

    pub fn intervals(&self) -> Intervals {
        if self.route.settings().link == LinkKind::Metered { METERED } else { UNMETERED }
    }

    /// Doubles the fetch size after a response that was fast and at least half full.
    pub fn note_response(&mut self, bytes: usize, took: Duration) {
        if took < QUICK && bytes * 2 >= self.fetch_bytes {
            self.fetch_bytes = (self.fetch_bytes * 2).min(self.route.settings().transaction_bytes);
        }
    }

    pub fn note_timeout(&mut self) {
        self.fetch_bytes = FETCH_BYTES_MIN;
        // A longer hold also leaves more time for a large batch on a slow link.
        self.list_every = self.intervals().hold;
    }

    /// Returns the time until the next metadata request. It doubles while nothing changes, and is
    /// short after a change, because one often follows another.
    pub fn next_list_interval(&mut self, has_changed: bool) -> Duration {
        let intervals = self.intervals();
        let every = if has_changed { Duration::ZERO } else { self.list_every * 2 };
        self.list_every = every.clamp(intervals.list_first, intervals.hold * 2);
        self.list_every
    }

    /// Counts a failed session, and returns the delay before the next one.
    pub fn next_backoff(&mut self) -> Duration {
        self.backoff.next_delay().min(BACKOFF_MAX)
    }

    pub fn reset_backoff(&mut self) {
        self.backoff.reset();
    }

    /// Whether the local topic for this topic of the centre has rejected a timestamp.
    pub fn rejects_timestamps(&self, topic: &str) -> bool {
        self.rejects_timestamps.contains(topic)
    }

    pub fn note_rejected_timestamp(&mut self, topic: &str) {
        self.rejects_timestamps.insert(topic.into());
    }

    /// Drops the state of topics that the centre no longer has.
    pub fn retain_topics(&mut self, exists: &dyn Fn(&String) -> bool) {
        self.rejects_timestamps.retain(exists);
        self.gaps.retain(|(topic, _), _| exists(topic));
    }

    /// The number of gaps in a partition since startup.
    pub fn gaps(&self, key: &Key) -> u64 {
        self.gaps.get(key).copied().unwrap_or(0)
    }

    pub fn add_gaps(&mut self, key: &Key, count: u64) {
        *self.gaps.entry(key.clone()).or_default() += count;
    }
}
