//! The mirror: topics of this cluster to a central Kafka, each record once and in order.
//!
//! ```text
//! Reader     the source: fetches, finds gaps, packs for the link (Rebatcher)     load
//! Writer     the target: a transaction with a load and the positions behind it   committed
//! Session    both, from fencing to the first error
//! Running    a route: session after session, with waits in between
//! RouteStore what the site itself saves of a route: positions, a pause, its identity
//! Backlog    what waits for the link, looked at whether the link is up or not
//! ```
//!
//! Outbound only. A transaction on the target holds the records *and* the source positions,
//! committed as offsets of group `weir.<cluster>.<route>`, which is the transactional id, too. A
//! session starts with InitProducerId, which fences whoever had the route before and ends what it
//! left open, and then reads the positions back: so it does not matter what was lost on the way, an
//! answer, a process, or the target's memory of producers. Errors have one way out: the next
//! session.
//!
//! Two gateways with one identity, from a copied card or a backup that was restored, would go on at
//! each other's positions. So each process marks its positions ([`position`]), and who finds a mark
//! there that its site does not know takes an identity of its own and goes on at its own positions.
//!
//! Topics are known by their ids on both sides: one that was deleted and created again is another
//! topic, and is carried, or written, from its start ([`begin`]).
//!
//! Why one transactional id for a route and none for each partition (2026-11): a transaction costs
//! four round trips and the coordinator two writes whatever it holds, so on a metered link all
//! partitions share one. Why the id does not name the gateway: whichever gateway of a cluster runs
//! the route fences the one before it, which is what keeps records single when a route moves.
//!
//! All gateways of a site have the same routes, and the first of those that serve runs them; the
//! others wait. When it dies, the next one fences it and goes on at the positions on the target.
//! Why not each its part (2026-11): the link to the target is what is scarce, and one transaction
//! for all partitions is the cheapest on it. Two that both believe to be first, for as long as one
//! of them is cut off from its site, fence each other; nothing is there twice, but both are slow.
//!
//! Why the positions stand under the *target's* topic names: Kafka 4 refuses offsets of topics that
//! it does not have (UNKNOWN_TOPIC_OR_PARTITION). The partition is the same on both sides, and the
//! name is the source's behind the prefix.
//!
//! Does not copy topic configs.

mod backlog;
mod backoff;
mod begin;
mod budget;
mod discover;
mod gap;
mod link;
mod login;
mod position;
mod reader;
mod rebatch;
mod recover;
mod refusal;
mod rights;
mod rollback;
mod route;
#[cfg(test)]
mod route_tests;
mod session;
mod settings;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod writer;
#[cfg(test)]
mod writer_tests;

pub use gap::GAP;
pub use rebatch::{
    HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_TIMESTAMP, HEADER_TOPIC,
};
pub use rights::{Right, rights};
pub use settings::{Route, StartAt, TopicFilter};
pub use status::{Handle, PartitionStatus, RefusedTopic, RouteStatus, State, Status, UnknownRoute};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_channel::Receiver;
use futures_lite::FutureExt;

use crate::client::{Bootstrap, Client, Settings, join_all};
use backlog::Backlog;
use budget::Turns;
use route::Running;
use status::RouteHandle;
use store::RouteStore;

/// How long a transaction that is under way may take when the mirror is stopped. One that does not
/// end is ended by the next start, or by the target after a minute.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// Mirrors every route until `stop` gets a message or is closed. An error is a wrong section, as a
/// sentence. Packing batches takes the caller's thread: give it one of its own.
pub async fn run(
    routes: Vec<Route>,
    source: Bootstrap,
    handle: Handle,
    stop: Receiver<()>,
) -> Result<(), String> {
    let (turns, stopping) = (Turns::default(), Stopping::default());
    let (mut running, mut saving) = (Vec::new(), Vec::new());
    for settings in &routes {
        settings.check()?;
        let filter = settings.filter()?;
        if login::is_readable(settings) {
            log::warn!(
                "mirror {}: SASL PLAIN without TLS sends the password unencrypted: set tls = \
                 true, or sasl = \"SCRAM-SHA-512\"",
                settings.name
            );
        }
        let status = RouteStatus {
            name: settings.name.clone(),
            target: settings.bootstrap.clone(),
            priority: settings.priority,
            topics: settings.topics.clone(),
            prefix: settings.prefix.clone(),
            transactional: settings.transactional,
            username: settings.sasl.as_ref().and_then(|sasl| sasl.username()).map(String::from),
            ..RouteStatus::default()
        };
        let client = || {
            Client::new(Settings {
                retry_for: Duration::from_secs(5),
                ..Settings::new(source.clone(), "weir-mirror")
            })
        };
        let handle = handle.register(status);
        let store = RouteStore::new(client(), &settings.name);
        saving.push((store.clone(), handle.clone()));
        let shared = Shared {
            backlog: Backlog::new(client(), settings, &routes, store.clone(), handle.clone()),
            store,
            handle,
            turns: turns.clone(),
            stopping: stopping.clone(),
        };
        // A connection of its own for each: a fetch that waits holds up what comes behind it.
        running.push(Running::new(settings.clone(), filter, client(), shared));
    }
    let routes = async {
        join_all(running.into_iter().map(Running::run)).await;
        std::future::pending::<()>().await;
    };
    let stopped = async {
        let _ = stop.recv().await;
        stopping.wanted.store(true, Ordering::Relaxed);
        let start = Instant::now();
        while stopping.committing.load(Ordering::Relaxed) > 0 && start.elapsed() < STOP_WITHIN {
            smol::Timer::after(Duration::from_millis(10)).await;
        }
    };
    routes.or(stopped).await;
    let save = join_all(saving.iter().map(async |(store, handle)| save_last(store, handle).await));
    let timeout = async {
        smol::Timer::after(STOP_WITHIN).await;
        Vec::new()
    };
    save.or(timeout).await;
    Ok(())
}

/// What a route must have saved before it ends.
async fn save_last(store: &RouteStore, handle: &RouteHandle) {
    if let Some(paused) = handle.asked()
        && let Err(error) = store.save_paused(paused).await
    {
        log::warn!("mirror: cannot save the paused state: {error}");
    }
    if store.has_unsaved()
        && let Err(error) = store.save().await
    {
        log::warn!("mirror: cannot save the positions: {error}");
    }
}

/// What a stop has to know: whether it is wanted, and how many transactions are under way.
#[derive(Clone, Debug, Default)]
struct Stopping {
    wanted: Arc<AtomicBool>,
    committing: Arc<AtomicUsize>,
}

/// What routes share with the others and with their observers.
struct Shared {
    store: RouteStore,
    backlog: Backlog,
    handle: RouteHandle,
    turns: Turns,
    stopping: Stopping,
}
