//! Store and forward: reports undelivered records to the local node, so that retention spares them,
//! and forecasts when the disk budget will no longer allow that.
//!
//! The gateway that runs a route has its positions in memory. The others read the saved ones, which
//! are never ahead, so they hold a little more than necessary.

mod forecast;

use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_client::{Bootstrap, Client, FollowerKind, Result, Settings, Topic, hold_from};
use weir_net::runtime;
use weir_protocol::client_ids::MIRROR_CLIENT_ID;
use weir_protocol::holds::{Holds, RouteHolds};

use self::forecast::Forecast;
use crate::context::RouteContext;
use crate::settings::{Direction, Route};
use crate::status::State;
use crate::store::RouteStore;

/// Minimum interval between reports. Reporting takes at most one part in [`REPORT_SHARE`] of the
/// time, unless that would make the interval longer than [`REPORT_INTERVAL_MAX`].
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(10);
const REPORT_SHARE: u32 = 50;

/// Interval at which a standby gateway reads the saved positions.
const READ_INTERVAL: Duration = Duration::from_secs(5);

/// The holds that apply until the routes have reported: everything that any of them may need. Give
/// them to the node before it applies retention.
pub fn initial_holds(routes: &[Route]) -> Holds {
    let upward = routes.iter().filter(|route| route.direction == Direction::Up);
    let routes = upward.flat_map(|route| [Some(without_positions(route)), for_rows(route)]);
    Holds { routes: routes.flatten().collect(), ..Holds::default() }
}

/// The rows of a route's table are held even if its other records are not, and outlast those in a
/// full log, because they may be all that is left of them. No route has a space in its name.
fn for_rows(route: &Route) -> Option<RouteHolds> {
    route.thin.as_ref().map(|thin| RouteHolds {
        name: format!("{} {}", route.name, thin.table),
        priority: route.priority + 1,
        retention_waits: true,
        ..RouteHolds::default()
    })
}

fn without_positions(route: &Route) -> RouteHolds {
    RouteHolds {
        name: route.name.clone(),
        priority: route.priority,
        retention_waits: route.retention_waits,
        ..RouteHolds::default()
    }
}

/// Reports the holds of all upward routes.
pub(crate) struct Holder {
    client: Client,
    routes: Vec<HeldRoute>,
}

struct HeldRoute {
    /// Its store is current while this gateway runs the route.
    route: Rc<RouteContext>,
    /// A copy of the saved positions for all other times, and when it was last read.
    saved: RouteStore,
    read_at: Option<Instant>,
    forecast: Forecast,
}

impl Holder {
    pub fn new(source: &Bootstrap) -> Holder {
        let settings = Settings::new(source.clone(), MIRROR_CLIENT_ID);
        let client = Client::new(Settings { retry_for: Duration::from_secs(2), ..settings });
        Holder { client, routes: Vec::new() }
    }

    /// Adds an upward route.
    pub fn add(&mut self, route: Rc<RouteContext>) {
        let saved = RouteStore::new(self.client.clone(), route.name());
        let forecast = Forecast::new(route.settings());
        self.routes.push(HeldRoute { route, saved, read_at: None, forecast });
    }

    /// Reports the holds periodically, and never returns. After an error, the node keeps the
    /// previous report, which holds at least as many records.
    pub async fn run(mut self) {
        if self.routes.is_empty() || matches!(self.client.settings().bootstrap, Bootstrap::Tcp(_)) {
            return std::future::pending().await;
        }
        loop {
            let start = runtime::now();
            let pause = match self.report().await {
                Ok(()) => runtime::elapsed(start) * REPORT_SHARE,
                Err(error) => {
                    log::debug!("mirror: reporting the unsent records: {error}");
                    Duration::ZERO
                }
            };
            // Waiting for the node or the site to start is no reason to slow down.
            let has_samples = self.routes.iter().all(|route| route.forecast.has_samples());
            let pause = if has_samples { pause } else { Duration::ZERO };
            runtime::sleep(pause.clamp(REPORT_INTERVAL, REPORT_INTERVAL_MAX)).await;
        }
    }

    async fn report(&mut self) -> Result<()> {
        let mut topics = self.client.cluster(None).await?.topics;
        topics.retain(|topic| !topic.error_code.is_error());
        let mut holds = Vec::new();
        for route in &mut self.routes {
            let own = route.holds(&topics).await?;
            holds.extend(route.row_holds(&topics, &own));
            holds.push(own);
        }
        let Some(outlooks) = self.client.hold(FollowerKind::Mirrors, &topics, holds) else {
            return Ok(());
        };
        for HeldRoute { route, forecast, .. } in &mut self.routes {
            let Some(outlook) = outlooks.routes.get(route.name()) else { continue };
            let mut state = State::default();
            route.handle().update(|status| state = status.state.clone());
            let loss = forecast.update(outlooks.at, outlook, &state);
            route.handle().update(|status| status.loss_in_seconds = loss.map(|it| it.as_secs()));
        }
        Ok(())
    }
}

impl HeldRoute {
    async fn holds(&mut self, topics: &[Topic]) -> Result<RouteHolds> {
        let store = if self.route.handle().is_active() {
            if self.read_at.take().is_some() {
                self.saved.clear();
            }
            self.route.store()
        } else {
            if self.read_at.is_none_or(|at| runtime::elapsed(at) >= READ_INTERVAL) {
                match self.saved.refresh().await {
                    Ok(()) => self.read_at = Some(runtime::now()),
                    Err(error) if self.read_at.is_none() => return Err(error),
                    // Older positions still cover new topics and the other routes.
                    Err(error) => log::debug!("mirror {}: {error}", self.route.name()),
                }
            }
            &self.saved
        };
        let position = |topic: &Topic, index| store.progress(topic, index).oldest_unsent();
        let mirrored = topics.iter().filter(|topic| self.route.filter().matches(&topic.name));
        let RouteHolds { unsent, .. } = hold_from("", &mirrored.collect::<Vec<_>>(), &position);
        Ok(RouteHolds { unsent, ..without_positions(self.route.settings()) })
    }

    fn row_holds(&self, topics: &[Topic], own: &RouteHolds) -> Option<RouteHolds> {
        let settings = self.route.settings();
        let (mut holds, thin) = (for_rows(settings)?, settings.thin.as_ref()?);
        let table = topics.iter().find(|topic| topic.name == thin.table);
        holds.unsent.extend(table.and_then(|it| Some((it.id, own.unsent.get(&it.id)?.clone()))));
        Some(holds)
    }
}
