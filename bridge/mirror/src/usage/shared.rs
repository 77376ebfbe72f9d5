//! Feeds the ledger from the meters and the clocks, saves it, and reports its state.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::time::{Duration, Instant};

use smol::lock::Mutex;
use weir_client::{Client, Meter, Result, StateTopic};
use weir_net::runtime::{self, wall_ms};

use super::ledger::{MonthlyUsage, Snapshot, Stage};
use crate::settings::{LINGER_METERED, LinkKind, Route};
use crate::status::{Handle, RouteHandle};
use crate::store::{self, RouteStore, TOPIC};

const KEY: &str = "usage";

/// Interval for updating the status and renewing the reservations.
const TICK: Duration = Duration::from_secs(1);

/// Interval at which a standby gateway reads the counts, for its status.
const STANDBY_READ_INTERVAL: Duration = Duration::from_secs(30);

/// Time for which routes send without reservations after a save has failed.
const SAVE_RETRY: Duration = Duration::from_secs(30);

/// Attempts to read the saved counts before a session starts without them.
const LOAD_ATTEMPTS: u32 = 10;

/// The traffic of all routes. Cheap to clone; clones share it.
#[derive(Clone)]
pub(crate) struct Usage(Rc<Inner>);

struct Inner {
    client: Client,
    handle: Handle,
    routes: Vec<Metered>,
    ledger: RefCell<MonthlyUsage>,
    /// The running time up to which the ledger has been advanced.
    advanced: Cell<Instant>,
    /// The read position in `__mirrors`. It is locked for reads and writes,
    /// so that an older record never lands after a newer one.
    topic: Mutex<StateTopic<'static>>,
    failed_at: Cell<Option<Instant>>,
}

pub(super) struct Metered {
    name: String,
    pub handle: RouteHandle,
    pub meter: Meter,
    pub has_budget: bool,
    pub linger: Duration,
    /// The linger when a budget runs short.
    pub linger_saving: Duration,
    /// The meter reading that the ledger already has.
    counted: Cell<u64>,
    logged: Cell<Stage>,
}

impl Usage {
    /// `client` connects to this site, and must not be used for long-polling fetches. `routes` are
    /// registered with `handle` in the same order, now or later.
    pub fn new(client: Client, routes: &[Route], handle: &Handle) -> Usage {
        let ledger = MonthlyUsage::new(routes, runtime::random());
        let metered = |(index, route): (usize, &Route)| {
            let as_metered = Route { link: LinkKind::Metered, linger_ms: None, ..route.clone() };
            let is_urgent = as_metered.linger() < LINGER_METERED;
            let linger = route.linger();
            Metered {
                name: route.name.clone(),
                handle: handle.route(index),
                meter: Meter::new(route.bytes_per_second),
                has_budget: ledger.limits(index).smallest().is_some(),
                linger,
                linger_saving: if is_urgent { linger } else { linger.max(LINGER_METERED) },
                counted: Cell::new(0),
                logged: Cell::new(Stage::Normal),
            }
        };
        Usage(Rc::new(Inner {
            client,
            handle: handle.clone(),
            routes: routes.iter().enumerate().map(metered).collect(),
            ledger: RefCell::new(ledger),
            advanced: Cell::new(runtime::now()),
            topic: Mutex::new(StateTopic::new(TOPIC, 0)),
            failed_at: Cell::new(None),
        }))
    }

    /// Keeps the status and the reservations up to date. Never returns.
    pub async fn watch(&self) {
        let mut read_at: Option<Instant> = None;
        loop {
            let is_stale =
                |at: Instant| !self.is_active() && runtime::elapsed(at) >= STANDBY_READ_INTERVAL;
            if read_at.is_none_or(is_stale) && self.refresh().await.is_ok() {
                read_at = Some(runtime::now());
            }
            self.publish();
            if self.is_active() {
                self.save().await;
            }
            runtime::sleep(TICK).await;
        }
    }

    /// Saves the exact counts. Call it after the routes have been dropped.
    pub async fn close(&self) {
        let needs_time = self.is_active() && self.update().depends_on_running_time();
        let is_due = |ledger: &MonthlyUsage| needs_time || !ledger.is_saved_exactly();
        if let Err(error) = self.save_if(&is_due, MonthlyUsage::exact_snapshot).await {
            log::warn!("mirror: cannot save this month's traffic: {error}");
        }
    }

    pub(super) fn route(&self, index: usize) -> &Metered {
        &self.0.routes[index]
    }

    pub(super) fn ledger(&self) -> RefMut<'_, MonthlyUsage> {
        self.0.ledger.borrow_mut()
    }

    /// Returns the ledger after bringing it up to date with the meters and the clocks.
    pub(super) fn update(&self) -> RefMut<'_, MonthlyUsage> {
        let mut ledger = self.ledger();
        let elapsed_ms = runtime::elapsed(self.0.advanced.get()).as_millis() as u64;
        self.0.advanced.set(self.0.advanced.get() + Duration::from_millis(elapsed_ms));
        ledger.advance(wall_ms() / 1_000, elapsed_ms);
        for (index, route) in self.0.routes.iter().enumerate() {
            let (reading, counted) = (route.meter.bytes(), route.counted.get());
            if reading > counted {
                ledger.add(index, reading - counted);
                route.counted.set(reading);
            }
        }
        ledger
    }

    /// Reads the counts, which another gateway may have advanced since the last session.
    pub(super) async fn load(&self) {
        let has_budget = self.0.routes.iter().any(|route| route.has_budget);
        for attempt in 1..=LOAD_ATTEMPTS {
            match self.refresh().await {
                Err(_) if has_budget && attempt < LOAD_ATTEMPTS => runtime::sleep(TICK).await,
                Err(error) if has_budget => {
                    return log::warn!(
                        "mirror: cannot read this month's traffic, so the budget may be \
                         exceeded: {error}"
                    );
                }
                _ => return,
            }
        }
    }

    /// Saves the counts and new reservations, if a budget depends on it.
    pub(super) async fn save(&self) {
        if self.0.failed_at.get().is_some_and(|at| runtime::elapsed(at) < SAVE_RETRY) {
            return;
        }
        let saved = self.save_if(&MonthlyUsage::must_save, MonthlyUsage::snapshot).await;
        let failed_before = self.0.failed_at.replace(saved.is_err().then(runtime::now));
        if let (Err(error), None) = (saved, failed_before) {
            log::warn!(
                "mirror: cannot save this month's traffic: {error}. The budget still applies, but \
                 a restart would forget what is sent from now on"
            );
        }
    }

    pub(super) async fn save_with(&self, store: &RouteStore) -> Result<()> {
        let mut topic = self.0.topic.lock().await;
        let has_unsaved = self.update().has_unsaved();
        if !has_unsaved || self.read(&mut topic).await.is_err() {
            drop(topic);
            return store.save().await;
        }
        let snapshot = self.update().snapshot();
        store.save_with(Some((KEY.into(), snapshot.encode()))).await?;
        self.ledger().saved(&snapshot);
        Ok(())
    }

    /// Updates the status, and logs the routes that have reached another stage.
    pub(super) fn publish(&self) {
        let ledger = self.update();
        self.0.handle.set_uplink(ledger.uplink_status());
        for (index, route) in self.0.routes.iter().enumerate() {
            route.handle.update(|status| status.month = ledger.route_status(index));
            let stage = ledger.stage(index);
            if route.handle.is_active() && route.logged.replace(stage) != stage {
                route.log(stage, &describe(&ledger, index));
            }
        }
    }

    fn is_active(&self) -> bool {
        self.0.routes.iter().any(|route| route.handle.is_active())
    }

    async fn refresh(&self) -> Result<()> {
        self.read(&mut *self.0.topic.lock().await).await
    }

    async fn save_if(
        &self,
        is_due: &dyn Fn(&MonthlyUsage) -> bool,
        snapshot: fn(&MonthlyUsage) -> Snapshot,
    ) -> Result<()> {
        let mut topic = self.0.topic.lock().await;
        if !is_due(&self.update()) {
            return Ok(());
        }
        // Another gateway may have taken over without this one noticing.
        self.read(&mut topic).await?;
        if !is_due(&self.update()) {
            return Ok(());
        }
        let snapshot = snapshot(&self.ledger());
        store::write(&self.0.client, &[(KEY.into(), Some(snapshot.encode()))]).await?;
        self.ledger().saved(&snapshot);
        Ok(())
    }

    async fn read(&self, topic: &mut StateTopic<'_>) -> Result<()> {
        if let Some(value) = topic.latest(&self.0.client, KEY.as_bytes()).await? {
            self.update().adopt(&value);
        }
        Ok(())
    }
}

impl Metered {
    fn log(&self, stage: Stage, used: &str) {
        let name = &self.name;
        match stage {
            Stage::Normal => log::info!("mirror {name}: within its monthly budget again: {used}"),
            Stage::Saving => log::warn!(
                "mirror {name}: the monthly budget is running short: {used}. Records are batched \
                 for up to {wait:?}",
                wait = self.linger_saving
            ),
            Stage::Stopped => log::warn!(
                "mirror {name}: stopped by the monthly budget: {used}. Records wait until next \
                 month; to send them now, raise bytes_per_month and reload"
            ),
        }
    }
}

/// Describes the use of each budget that applies to a route.
fn describe(ledger: &MonthlyUsage, route: usize) -> String {
    let (limits, used) = (ledger.limits(route), ledger.used(route));
    let own = limits.own.map(|own| format!("it has used {} of {own} bytes", used.route));
    let all = limits.uplink.map(|uplink| {
        let stop = limits.shared.map(|bytes| format!(" (this one stops at {bytes})"));
        format!("all mirrors have used {} of {uplink} bytes{}", used.all, stop.unwrap_or_default())
    });
    own.into_iter().chain(all).collect::<Vec<_>>().join(", and ")
}
