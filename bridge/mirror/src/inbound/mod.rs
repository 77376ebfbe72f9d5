//! Downward routes: copy topics of a central Kafka to this site, exactly once and in order.
//!
//! ```text
//! Inbound    a route: one session after another, with pauses, standby and backoff in between
//! Session    the centre's side: finds topics, holds fetches, stores their responses
//! Copier     decides for each record whether it is copied, expired or the site's own
//! Writer     the gateway's side: records and positions in one local transaction
//! ```
//!
//! The centre sees a plain `read_committed` consumer without a group, so all state is at the site.
//! A writer fences its predecessor and then reads the committed positions. It therefore does not
//! matter where a process died, or whether two gateways both consider themselves the first.
//!
//! | event | next state |
//! |---|---|
//! | another gateway is the first of the site | standby |
//! | the route is paused, here or on another gateway | paused |
//! | the monthly budget is used up | over budget |
//! | either side fails | backing off, then connecting |
//! | the centre has listed its topics | streaming |

mod copy;
mod discover;
mod expiry;
mod positions;
mod response;
mod session;
mod upward;
mod writer;

pub use upward::check_downward;
pub(super) use upward::{Upward, recognisable};

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_client::{Client, DownlinkGate, Error, ErrorKind, TopicFilter};

use self::session::{Key, Session};
use self::writer::Writer;
use crate::backoff::Backoff;
use crate::settings::{LinkKind, Route};
use crate::status::{RouteHandle, State};
use crate::store::RouteStore;
use crate::usage::Account;
use crate::{login, target};

const BACKOFF_MAX: Duration = Duration::from_secs(25);

/// Intervals for checking whether this gateway has become the first, and whether a pause has ended.
const STANDBY_WAIT: Duration = Duration::from_secs(1);
const PAUSED_WAIT: Duration = Duration::from_secs(5);

/// Retry interval while the local node starts.
const STARTING_WAIT: Duration = Duration::from_millis(200);

/// The size of the first fetch, and of the first after a timeout.
const FETCH_BYTES_MIN: usize = 16 << 10;

/// With a rate limit, a response takes at most about this long.
const FETCH_SECONDS: u64 = 2;

/// The polling intervals of an idle route.
#[derive(Clone, Copy, Debug)]
struct Pace {
    /// The longest time that a broker holds a fetch. Metadata is requested after every second one.
    hold: Duration,
    /// The interval between metadata requests after a start or a change.
    list_first: Duration,
    /// The average traffic that listing other people's topics may cause.
    listing_bytes_per_second: usize,
    /// The longest delay for a partition that keeps failing.
    blocked_max: Duration,
}

const UNMETERED: Pace = Pace {
    hold: Duration::from_secs(25),
    list_first: Duration::from_secs(1),
    listing_bytes_per_second: 500,
    blocked_max: BACKOFF_MAX,
};

/// Azure Event Hubs closes a connection after 240 s of silence.
const METERED: Pace = Pace {
    hold: Duration::from_secs(140),
    list_first: Duration::from_secs(5),
    listing_bytes_per_second: 2,
    blocked_max: Duration::from_secs(280),
};

/// The parts that a downward route shares with the rest of the mirror.
pub(super) struct Parts {
    pub local: Client,
    pub store: RouteStore,
    pub handle: RouteHandle,
    pub account: Account,
    pub upward: Upward,
    pub downlinks: DownlinkGate,
}

pub(super) struct Inbound {
    route: Route,
    filter: TopicFilter,
    upward: Upward,
    downlinks: DownlinkGate,
    local: Client,
    centre: Client,
    store: RouteStore,
    handle: RouteHandle,
    account: Account,
    /// The cluster id of this site; empty until the local node has responded.
    site: String,
    backoff: Backoff,
    /// The size of the next fetch, which follows the speed of the link.
    fetch_bytes: usize,
    list_every: Duration,
    /// Topics at the centre whose local topic has rejected a timestamp.
    rejects_timestamps: BTreeSet<String>,
    gaps: BTreeMap<Key, u64>,
    /// The time, records and bytes at which the rates were last measured.
    measured: (Instant, u64, u64),
}

/// Why a session ended, or did not start.
#[derive(Debug)]
enum Ended {
    Paused,
    NotFirst,
    OverBudget,
    Misconfigured(String),
    Local(Error),
    Centre(Error),
}

impl Inbound {
    pub fn new(route: Route, filter: TopicFilter, parts: Parts) -> Inbound {
        let Parts { local, store, handle, account, upward, downlinks } = parts;
        handle.update(|status| status.transactional_id = writer::transactional_id(&route));
        Inbound {
            centre: target::client(&route, account.meter()),
            backoff: Backoff::new(RandomState::new().hash_one(&route.name)),
            route,
            filter,
            upward,
            downlinks,
            local,
            store,
            handle,
            account,
            site: String::new(),
            fetch_bytes: FETCH_BYTES_MIN,
            list_every: Duration::ZERO,
            rejects_timestamps: BTreeSet::new(),
            gaps: BTreeMap::new(),
            measured: (Instant::now(), 0, 0),
        }
    }

    /// Runs forever. It can be dropped at any point, because the next writer aborts what is open.
    pub async fn run(mut self) {
        // The writer outlives sessions, so that a link that is down causes no local flushes.
        let mut writer = None;
        loop {
            let Err(ended) = self.session(&mut writer).await;
            self.centre.reset();
            let is_stale = matches!(ended, Ended::Local(_) | Ended::NotFirst);
            writer.take_if(|writer| is_stale || writer.is_in_transaction());
            self.handle.update(|it| (it.records_per_second, it.bytes_per_second) = (0.0, 0.0));
            self.wait(ended).await;
        }
    }

    async fn session(
        &mut self,
        writer: &mut Option<Writer>,
    ) -> Result<std::convert::Infallible, Ended> {
        self.check_site().await?;
        self.handle.set_ours(true);
        let writer = match writer {
            Some(writer) => writer,
            None => {
                let opened = Writer::open(&self.local, &self.route).await;
                writer.insert(opened.map_err(Ended::Local)?)
            }
        };
        let account = self.account.clone();
        let session = async {
            self.handle.update(|status| status.state = State::Connecting);
            Session::new(self, writer).run().await
        };
        account.run(session).await.unwrap_or(Err(Ended::OverBudget))
    }

    /// Checks that this gateway should run the route, and saves a pause that was requested here.
    async fn check_site(&mut self) -> Result<(), Ended> {
        let cluster = self.local.cluster(Some(&[])).await.map_err(Ended::Local)?;
        let is_first = cluster.is_first(&self.local.settings().bootstrap);
        self.site = cluster.cluster_id.unwrap_or_else(|| "unknown".into());
        if is_first || self.handle.asked().is_some() {
            self.store.refresh().await.map_err(Ended::Local)?;
            if let Some(is_paused) = self.handle.asked() {
                self.store.save_paused(is_paused).await.map_err(Ended::Local)?;
            }
            self.handle.saved(self.store.is_paused());
        }
        match (is_first, self.handle.paused()) {
            (false, _) => Err(Ended::NotFirst),
            (true, true) => Err(Ended::Paused),
            (true, false) => Ok(()),
        }
    }

    async fn wait(&mut self, ended: Ended) {
        match ended {
            Ended::Paused => {
                self.handle.update(|status| status.state = State::Paused);
                self.sleep(PAUSED_WAIT).await;
            }
            Ended::NotFirst => {
                self.handle.set_ours(false);
                self.handle.update(|status| {
                    status.state = State::Standby;
                    status.partitions.clear();
                    status.refused.clear();
                    status.sum_up();
                });
                self.sleep(STANDBY_WAIT).await;
            }
            Ended::OverBudget => self.account.wait().await,
            Ended::Local(_) if self.site.is_empty() => self.sleep(STARTING_WAIT).await,
            Ended::Local(error) => self.back_off(format!("the gateway: {error}"), false).await,
            Ended::Misconfigured(reason) => self.back_off(reason, false).await,
            Ended::Centre(error) => {
                self.back_off(error.to_string(), error.kind == ErrorKind::Login).await;
            }
        }
    }

    async fn back_off(&mut self, reason: String, is_login: bool) {
        let wait = self.backoff.next().min(BACKOFF_MAX) * if is_login { login::SLOWER } else { 1 };
        log::warn!("mirror {}: {reason}; next attempt in {wait:.1?}", self.route.name);
        self.handle.update(|status| {
            status.failures += 1;
            status.last_error = Some(reason.clone());
            status.state = State::BackingOff { reason, retry_ms: wait.as_millis() as u64 };
        });
        match is_login {
            true => self.sleep(wait).or(login::corrected(&self.route)).await,
            false => self.sleep(wait).await,
        }
    }

    /// Waits, but returns early when the route is paused or resumed.
    async fn sleep(&self, time: Duration) {
        let timer = async {
            smol::Timer::after(time).await;
        };
        timer.or(self.handle.woken()).await;
    }

    fn measure_rates(&mut self) {
        let (since, records, bytes) = self.measured;
        let seconds = since.elapsed().as_secs_f64().max(1.0);
        self.handle.update(|status| {
            status.records_per_second = (status.records - records) as f64 / seconds;
            status.bytes_per_second = (status.bytes - bytes) as f64 / seconds;
            self.measured = (Instant::now(), status.records, status.bytes);
        });
    }

    /// The size of the next fetch, within the rate limit and the budget.
    fn fetch_bytes(&self) -> usize {
        let by_rate = match self.route.bytes_per_second {
            0 => usize::MAX,
            rate => usize::try_from(rate.saturating_mul(FETCH_SECONDS)).unwrap_or(usize::MAX),
        };
        self.fetch_bytes.min(by_rate).min(self.account.room()).max(1)
    }

    fn pace(&self) -> Pace {
        if self.route.link == LinkKind::Metered { METERED } else { UNMETERED }
    }

    fn local_name(&self, topic: &str) -> String {
        format!("{}{topic}", self.route.prefix)
    }
}
