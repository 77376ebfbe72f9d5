//! Mirrors topics of this cluster to a central Kafka, exactly once and in order.
//!
//! Imports point down only, and never run in a circle.
//!
//! ```text
//! route            Outbound      runs an upward route: one session after another, with backoffs
//!                  inbound       runs a downward route
//!                  audit, fleet  verify a route, and report a site's state through one
//! session          Session       both sides, from fencing to the first error
//! resume           Discovery     adds topics and partitions at their resume positions
//! send             Backfilling   sends the backlog that new records have overtaken
//!                  Thinning      skips a backlog that the rows of a windowed table summarise
//!                  Reader        fetches, detects gaps, and repacks records into a BatchSet
//!                  Writer        commits a BatchSet together with its source positions
//! store            RouteStore    the state that the site saves: positions, pause, identity
//!                  RouteContext  a route's settings, clients, store, status and budget
//!                  Backlog       measures the unsent records, even while the link is down
//! settings         Route         the settings; beside them, the status and other plain values
//! ```
//!
//! A gateway only makes outbound connections, also for downward routes ([`inbound`]). The rest of
//! this page is about upward ones.
//!
//! A transaction on the target contains the records *and* the source positions, committed as
//! offsets of a group whose name is also the transactional id ([`resume::identity`]). A session
//! starts with InitProducerId, which fences the previous producer and ends its open transaction,
//! and then reads the positions back. So it does not matter whether a response, a process or the
//! target's producer state was lost. Every error is handled by starting a new session.
//!
//! Two gateways with the same identity, from a copied card or a restored backup, would resume at
//! each other's positions. So each process marks its positions ([`position`]). A gateway that finds
//! a mark unknown to its site takes a new identity and resumes at its own positions.
//!
//! Topics are identified by their ids on both sides. A topic that was deleted and recreated is a
//! different topic, and is read or written from its start ([`resume`]).
//!
//! A route has one transactional id, not one per partition. Each transaction costs several round
//! trips and coordinator writes regardless of its size, so on a metered link all partitions share
//! one. The id does not name the gateway, so whichever gateway runs the route fences its
//! predecessor. That prevents duplicates when a route moves.
//!
//! All gateways of a site have the same routes. The first serving gateway runs them, and the others
//! stand by. If it fails, the next one fences it and resumes at the target's positions. The work is
//! not divided because the link is the bottleneck, and one transaction for all partitions uses it
//! best. While one gateway is cut off from its site, two may both consider themselves first. They
//! then fence each other, which is slow but creates no duplicates.
//!
//! Positions are stored under the *target's* topic names, because Kafka 4 rejects offsets for
//! topics that it does not have (UNKNOWN_TOPIC_OR_PARTITION). The partition number is the same on
//! both sides, and the name is the prefix followed by the source's name. A topic that many sites
//! share has one partition for each site instead ([`resume::partitioning`]), and its own position
//! format.
//!
//! The progress of a target topic is remembered apart from the route that has made it
//! ([`resume::handover`]). Topic configs are not mirrored, beyond what [`send::retention`] sets in
//! a new topic.

mod acls;
pub mod audit;
mod backoff;
mod context;
mod encoded;
pub mod fleet;
mod gap;
mod inbound;
mod login;
mod memory;
mod origin;
mod pattern;
mod placement;
mod position;
mod progress;
mod resume;
mod route;
mod send;
mod session;
mod session_end;
mod settings;
mod shutdown;
mod status;
mod store;
mod target;
#[cfg(test)]
mod tests;
mod usage;

pub use acls::{Right, rights, site_rights, site_rights_warning};
pub use gap::{GAP, GapCause};
pub use inbound::check_downward;
pub use memory::memory_bytes;
pub use origin::{
    HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_SITE, HEADER_TIMESTAMP, HEADER_TOPIC,
    original_key,
};
pub use resume::edits::describe_edits;
pub use settings::{Direction, LinkKind, Order, Partitioning, Route, Thin, Uplink};
pub use status::hold::initial_holds;
pub use status::{
    Handle, MonthStatus, PartitionStatus, RefusedTopic, RouteStatus, State, Status, UnknownRoute,
};

use std::rc::Rc;
use std::time::Duration;

use async_channel::Receiver;
use futures_lite::FutureExt;
use weir_client::{Bootstrap, Client, CoverageLookup, DownlinkGate, Settings, join_all};
use weir_net::runtime::{self, LocalBoxed};
use weir_protocol::client_ids::MIRROR_CLIENT_ID;

use crate::context::RouteContext;
use crate::inbound::Upward;
use crate::memory::Share;
use crate::route::Outbound;
use crate::send::scheduler::{Scheduler, Turn};
use crate::session::SessionState;
use crate::shutdown::{STOP_WITHIN, Shutdown};
use crate::status::LAG_UNKNOWN;
use crate::status::backlog::Backlog;
use crate::store::RouteStore;
use crate::usage::{Account, Usage};

/// The mirror's connections to other features of the gateway.
pub struct Gateway {
    /// Holds back downward routes while MQTT downlinks start.
    pub downlinks: DownlinkGate,
    /// Creates the lookup with which one session thins a backlog.
    pub coverages: fn() -> Box<dyn CoverageLookup>,
}

/// Runs every route until `stop` receives a message or is closed. Fails with a message for the
/// operator if a route's settings are invalid.
///
/// Batches are compressed on the calling thread, so run this on a dedicated one.
pub fn run(
    routes: Vec<Route>,
    source: Bootstrap,
    gateway: Gateway,
    handle: Handle,
    stop: Receiver<()>,
) -> LocalBoxed<'static, Result<(), String>> {
    Box::pin(async move {
        let (scheduler, shutdown) = (Scheduler::default(), Shutdown::default());
        let (mut running, mut downward, mut saving) = (Vec::new(), Vec::new(), Vec::new());
        let client = || {
            Client::new(Settings {
                retry_for: Duration::from_secs(5),
                ..Settings::new(source.clone(), MIRROR_CLIENT_ID)
            })
        };
        let mut holder = status::hold::Holder::new(&source);
        let (usage, memory) = (Usage::new(client(), &routes, &handle), Share::among(routes.len()));
        for (index, settings) in routes.iter().enumerate() {
            settings.check()?;
            let filter = settings.filter()?;
            log_warnings(settings);
            let account = Account::new(&usage, index);
            let own = handle.register(initial_status(settings), account.meter());
            let store = RouteStore::new(client(), &settings.name);
            // Each part gets its own connection: a long-polling fetch blocks later requests.
            let among = (settings.clone(), &routes[..]);
            let route =
                RouteContext::new(among, filter, client(), store, own, account, memory.clone());
            let route = Rc::new(route);
            saving.push(route.clone());
            if settings.direction == Direction::Down {
                downward.push((route, Upward::new(settings, &routes, handle.clone())));
                continue;
            }
            holder.add(route.clone());
            let backlog = Backlog::new(&source, route.clone());
            let turn = Turn::new(&scheduler, settings.priority);
            let state = SessionState::new(settings, turn, shutdown.clone(), gateway.coverages);
            running.push(Outbound::new(route, backlog, state));
        }
        let routes = async {
            let upward = join_all(running.into_iter().map(|it| Box::pin(it.run())));
            let run = |(route, upward)| inbound::run(route, upward, gateway.downlinks.clone());
            let downward = join_all(downward.into_iter().map(run).map(Box::pin));
            futures_lite::future::zip(upward, downward).await;
            std::future::pending::<()>().await;
        };
        let stopped = shutdown.after(stop);
        Box::pin(routes).or(stopped).or(Box::pin(usage.watch())).or(Box::pin(holder.run())).await;
        let save = join_all(saving.iter().map(|route| save_last(route)));
        runtime::within(STOP_WITHIN, futures_lite::future::zip(save, usage.close())).await;
        Ok(())
    })
}

fn log_warnings(settings: &Route) {
    if let Some(warning) = site_rights_warning(settings) {
        log::warn!("{warning}");
    }
    if login::is_readable(settings) {
        log::warn!(
            "mirror {}: SASL PLAIN without TLS sends the password unencrypted: set tls = \
                 true, or sasl = \"SCRAM-SHA-512\"",
            settings.name
        );
    }
}

fn initial_status(settings: &Route) -> RouteStatus {
    RouteStatus {
        name: settings.name.clone(),
        direction: settings.direction,
        target: settings.bootstrap.clone(),
        transactional_id: match settings.direction {
            Direction::Up => String::new(),
            Direction::Down => inbound::transactional_id(settings),
        },
        priority: settings.priority,
        topics: settings.topics.clone(),
        prefix: settings.prefix.clone(),
        shared: settings.partition == Partitioning::Site,
        commands_group: acls::may_have_commands(settings)
            .then(|| store::notes_group(settings.site.as_deref())),
        receipts: settings.receipts.clone(),
        transactional: settings.transactional,
        username: settings.sasl.as_ref().and_then(|sasl| sasl.username()).map(String::from),
        lag: LAG_UNKNOWN,
        ..RouteStatus::default()
    }
}

/// Saves a route's pending pause request, unsaved positions and new topics at shutdown.
async fn save_last(route: &RouteContext) {
    let (store, handle) = (route.store(), route.handle());
    if let Some(paused) = handle.requested_pause()
        && let Err(error) = store.save_paused(paused).await
    {
        log::warn!("mirror: cannot save the paused state: {error}");
    }
    if store.has_unsaved()
        && let Err(error) = store.save().await
    {
        log::warn!("mirror: cannot save the positions: {error}");
    }
    if route.settings().direction == Direction::Up
        && handle.is_active()
        && let Err(error) = resume::start_offsets::save_at_stop(route).await
    {
        log::warn!("mirror: cannot save the new topics: {error}");
    }
}
