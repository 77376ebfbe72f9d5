//! Reads the sessions of other gateways for [`crate::hub::takeover`], and learns which
//! gateways are online.

use super::context::Context;
use super::{restore, tails};
use crate::delivery::Safeguard;
use crate::hub::Tail;
use crate::hub::restore::Restored;
use crate::ingest::{Kind, PartitionHandle, topics};
use crate::session::{self, Entry, Seen, SessionRecord, ToRead};
use futures_lite::future;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::{Broker, Error, FetchFrom, OwnedRecord, Topic, join_all};
use weir_net::runtime;
use weir_protocol::local::Standing;
use weir_protocol::small::SmallSet;
use weir_protocol::types::NodeId;

/// Interval at which the site's gateways are listed.
const LIST_EVERY: Duration = Duration::from_secs(1);

/// Timeout in seconds of each attempt of a check. Together they outlast a leader election.
const ATTEMPTS: [u64; 7] = [1, 1, 1, 1, 2, 2, 3];

/// Maximum wait for a partition without a leader, at startup or when a session moves.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(100);

/// A session's record, and the gateway whose topic holds it and its pages.
type Found = (NodeId, SessionRecord);

async fn list_online(context: &Context) -> Result<SmallSet<NodeId>, Error> {
    let cluster = context.client().cluster(Some(&[])).await?;
    Ok(cluster.brokers.keys().map(|node| NodeId(*node)).collect())
}

/// Opens the sessions of a gateway, unless they are open. Their topic is created if it is missing,
/// so that none of its records is missed.
async fn open(context: &Context, node: NodeId) -> Result<Option<PartitionHandle>, Error> {
    let spec = {
        let mut hub = context.peek();
        if node == hub.ingest().node() || hub.remote().nodes().any(|known| known == node) {
            return Ok(None);
        }
        let topic = hub.ingest().topic(&session::topic(node), 1, Kind::Compacted);
        hub.ingest().spec(topic)
    };
    if context.local_starts().is_some() {
        context.hub().ingest().open_locally(spec.topic, runtime::now());
        context.hub().resume_all();
    } else {
        let found = topics::open(context.client(), &spec).await?;
        context.hub().ingest().opened(spec.topic, &found, runtime::now());
    }
    Ok(Some(context.peek().ingest().partition_for(spec.topic, b"")))
}

/// Tells the notices which gateways are online, if that is known, and returns them.
pub(crate) async fn note_present(context: &Context) -> SmallSet<NodeId> {
    let nodes = list_online(context).await.unwrap_or_default();
    if !nodes.is_empty() {
        context.hub().notices().set_present(&nodes, runtime::now());
    }
    nodes
}

/// Reads the other gateways' sessions from this gateway's replicas, when it starts alone.
pub(crate) async fn learn_replicas(context: &Context, topics: &[String]) -> Result<(), Error> {
    for node in topics.iter().filter_map(|topic| session::node_of(topic)) {
        learn(context, node, runtime::now()).await?;
    }
    context.hub().remote().leave_site();
    Ok(())
}

/// Reads the sessions of the gateways that are online or once were.
pub(super) async fn learn_others(context: &Context, topics: &[Topic]) {
    let mut nodes = note_present(context).await;
    nodes.extend(topics.iter().filter_map(|topic| session::node_of(&topic.name)));
    let deadline = runtime::now() + LEADERLESS_MAX;
    for node in nodes {
        while let Err(error) = learn(context, node, deadline).await {
            log::warn!("mqtt: reading the sessions of gateway {}: {error}", node.0);
            if runtime::now() > deadline {
                break;
            }
            runtime::sleep(PAUSE).await;
        }
    }
}

async fn learn(context: &Context, node: NodeId, deadline: Instant) -> Result<(), Error> {
    let Some(partition) = open(context, node).await? else { return Ok(()) };
    let each = |record: OwnedRecord| {
        let seen = Seen::of(&record, node, runtime::now());
        seen.into_iter().for_each(|seen| context.hub().remote().on_record(seen));
    };
    let next = match context.read_to_end((&session::topic(node), 0), 0, each).await {
        // The records come through the tail when the topic has a leader again.
        Err(_) if runtime::now() > deadline => 0,
        next => next?,
    };
    context.hub().remote().watch(node, partition, next);
    Ok(())
}

/// Follows the sessions of the gateways that have come online for the first time.
async fn follow_new(context: &Rc<Context>, online: &SmallSet<NodeId>) -> Result<(), Error> {
    for node in online {
        if let Some(partition) = open(context, *node).await?
            && context.hub().remote().watch(*node, partition, 0)
        {
            context.spawn_in_era(tails::follow(context.clone(), Tail::Sessions(*node)));
        }
    }
    Ok(())
}

/// Keeps the hub informed of which gateways are online, and follows their sessions.
pub(super) async fn watch_site(context: Rc<Context>) {
    for node in context.peek().remote().nodes() {
        context.spawn_in_era(tails::follow(context.clone(), Tail::Sessions(node)));
    }
    let (mut online, mut listed) = (SmallSet::new(), None);
    loop {
        runtime::tick(LIST_EVERY).await;
        let site = context.site();
        let index = Some(site.metadata_index);
        // A gateway that is cut off cannot know who is online, and its node refuses to say.
        if index != listed || site.standing != Standing::InSite {
            let Ok(now_online) = list_online(&context).await else { continue };
            if online != now_online {
                // A request to a silent gateway that used to lead would wait for its timeout.
                context.client().forget(Broker::Any);
            }
            (online, listed) = (now_online, index);
        }
        context.hub().set_online_gateways(&online);
        if let Err(error) = follow_new(&context, &online).await {
            log::debug!("mqtt: {error}");
        }
    }
}

/// Reads the other gateways' sessions to their ends, and tells the hub whether that worked.
pub(super) async fn check(context: &Rc<Context>) {
    for seconds in ATTEMPTS {
        let limit = Duration::from_secs(seconds);
        let deadline = runtime::now() + limit;
        let attempt = async {
            while let Err(error) = read_to_ends(context).await {
                log::debug!("mqtt: {error}");
                runtime::sleep(PAUSE).await;
            }
        };
        future::or(attempt, runtime::sleep(limit)).await;
        // If the attempt finished late, the process may have been frozen and its end offsets may be
        // stale.
        if runtime::now() < deadline {
            return context.hub().sessions_checked(true);
        }
        context.client().forget(Broker::Any);
    }
    weir_net::incident!(
        repeats,
        weir_protocol::limit_reached!(
            "mqtt: the sessions of other gateways cannot be read, so a client that moves here may \
             lose its session, and a subscriber whose session the site has adopted may get a QoS 2 \
             message twice. Check the site with `weir cluster status`"
        )
    );
    context.hub().sessions_checked(false);
}

async fn read_to_ends(context: &Rc<Context>) -> Result<(), Error> {
    let online = list_online(context).await?;
    context.peek().remote().note_online(&online);
    follow_new(context, &online).await?;
    let tails: Vec<Tail> = context.peek().remote().nodes().map(Tail::Sessions).collect();
    let results = join_all(tails.into_iter().map(|tail| tails::read_to_end(context, tail))).await;
    results.into_iter().collect()
}

/// Reads what a session needs to move here.
pub(super) async fn read(context: &Context, client_id: &Rc<str>, to_read: ToRead) {
    let ToRead { source, record, is_final } = to_read;
    let record = match record {
        Some(record) => Some(Some((source.node, record))),
        None => record_at(context, client_id, &source).await,
    };
    let has_failed = !matches!(record, Some(Some(_)));
    match record {
        Some(Some(found)) if is_final => load(context, (client_id, &source), found).await,
        Some(Some((_, record))) => context.hub().write_claim(client_id, &record),
        Some(None) => {
            log::error!(
                "mqtt: the session of \"{client_id}\" cannot be read, so the client gets a new one"
            );
            context.peek().counters().lock().sessions_unreadable += 1;
            context.hub().remote().discard(client_id, &source);
            context.hub().reconcile_sessions();
        }
        None => runtime::sleep(PAUSE).await,
    }
    context.hub().remote().read_done(client_id, has_failed);
}

/// Adds a session's pages and unreleased publishes to its record, and hands it to the hub.
async fn load(context: &Context, (client_id, source): (&Rc<str>, &Entry), (node, record): Found) {
    let topic = session::topic(node);
    let has_pages = record.has_pages();
    let is_subscriber = record.subscriber.is_some() || record.legacy.is_some();
    if let Some(legacy) = &record.legacy {
        legacy.filters().for_each(|filter| context.hub().notices().cover(filter));
    }
    let mut restored = Restored::one(client_id, record);
    if has_pages {
        let mut each = |record| restored.page(&record, |id| id == &**client_id);
        while let Err(error) = context.read_to_end((&topic, 0), 0, &mut each).await {
            log::warn!("mqtt: {error}; retrying");
            runtime::sleep(PAUSE).await;
        }
    }
    if let Some(starts) = context.local_starts() {
        restored.limit_to(starts.log);
    }
    if is_subscriber {
        // Its offsets may lie beyond what this gateway has read.
        context.sync().await;
    }
    let log_end = context.peek().delivery().log_durable();
    restore::upgrade(context, &mut restored, (Default::default(), log_end)).await;
    let deadline = runtime::now() + LEADERLESS_MAX;
    while let Err(error) = restore::find_publishes(context, &mut restored, deadline).await {
        log::debug!("mqtt: {error}");
        runtime::sleep(PAUSE).await;
    }
    if let Some((record, found)) = restored.into_one() {
        context.hub().install_session((client_id, source), &record, &found);
    }
}

/// The result of decoding a record, or `None` if it cannot be fetched or was replaced.
async fn record_at(context: &Context, client_id: &str, entry: &Entry) -> Option<Option<Found>> {
    let from = FetchFrom { topic: session::topic(entry.node), partition: 0, offset: entry.offset };
    let mut cursor = context.fetch(from, 64 << 10).await.ok()?;
    let mut found = None;
    cursor.replay(&mut |record| {
        if record.offset == entry.offset {
            found = record.value.is_some().then(|| Some((entry.node, SessionRecord::of(&record)?)));
        }
    });
    let Some(start) = context.local_starts().map(|starts| starts.log) else { return found };
    if found.is_none() && Safeguard::Replicas.holds() {
        found = Some(search_replicas(context, client_id, entry.session_id).await.ok()?);
    }
    // A gateway without a replica cannot wait for the record, and cannot convert an old one.
    let mut found = found.flatten().filter(|(_, record)| record.legacy.is_none());
    found.iter_mut().for_each(|(_, record)| record.limit_to(start));
    Some(found)
}

/// Finds the newest state of a session in this gateway's replicas, during a cut.
///
/// A replica may be behind what the hub has read from the leader. It may also be ahead, because it
/// catches up before the merge. Compaction then removes the records that the hub knows, and the
/// session may be in the topic of yet another gateway.
async fn search_replicas(
    context: &Context,
    client_id: &str,
    session_id: u64,
) -> Result<Option<Found>, Error> {
    let nodes: Vec<NodeId> = context.peek().remote().nodes().collect();
    let (mut best, mut found) = (None, None);
    for node in nodes {
        let each = |record: OwnedRecord| {
            if record.key.as_deref() == Some(client_id.as_bytes())
                && let Some(entry) = Seen::of(&record, node, runtime::now()).and_then(|it| it.entry)
                && entry.session_id == session_id
                && Some(entry.recency()) >= best
                && let Some(record) = SessionRecord::of(&record)
            {
                (best, found) = (Some(entry.recency()), Some((node, record)));
            }
        };
        context.read_to_end((&session::topic(node), 0), 0, each).await?;
    }
    Ok(found)
}
