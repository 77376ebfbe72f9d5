//! Reads the sessions of other gateways for [`crate::mqtt::hub::takeover`], and learns which
//! gateways there are.

use super::context::{Context, fetch_one};
use super::{clock, restore, tails};
use crate::client::{Cluster, FetchFrom, OwnedRecord, Topic, read};
use crate::ingest::{Kind, PartitionHandle, topics};
use crate::mqtt::hub::Tail;
use crate::mqtt::hub::restore::{Restored, epoch_of};
use crate::mqtt::hub::takeover::{Entry, ToRead};
use crate::mqtt::session;
use crate::mqtt::session::SessionRecord;
use crate::runtime;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use weir_core::types::NodeId;

/// How often the site's gateways are listed.
const LIST_EVERY: Duration = Duration::from_secs(1);

const PAUSE: Duration = Duration::from_millis(100);

fn present(cluster: &Cluster) -> BTreeSet<NodeId> {
    cluster.brokers.keys().map(|node| NodeId(*node)).collect()
}

/// Opens the sessions of a gateway that is new to this one. Their topic is created if it is
/// missing, so that none of its records is missed.
async fn open(context: &Context, node: NodeId) -> Option<PartitionHandle> {
    let wanted = {
        let mut hub = context.peek();
        if node == hub.ingest().node() || hub.elsewhere().nodes().any(|known| known == node) {
            return None;
        }
        let topic = hub.ingest().topic(&session::topic(node), 1, Kind::Compacted);
        hub.ingest().wanted(topic)
    };
    let found = topics::open(context.client(), &wanted).await.ok()?;
    let mut hub = context.hub();
    hub.ingest().opened(wanted.topic, &found, runtime::now());
    Some(hub.ingest().place(wanted.topic, b""))
}

/// Reads the sessions of the gateways that are present or once were.
pub(super) async fn learn_others(context: &Context, topics: &[Topic]) {
    let Ok(cluster) = context.client().cluster(Some(&[])).await else { return };
    let mut nodes = present(&cluster);
    context.hub().notices().set_present(&nodes, runtime::now());
    for topic in topics {
        let node = topic.name.strip_prefix(session::TOPIC_PREFIX).and_then(|it| it.parse().ok());
        nodes.extend(node.map(NodeId));
    }
    for node in nodes {
        let Some(place) = open(context, node).await else { continue };
        let each = |record: OwnedRecord| {
            let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
            let Some(client_id) = key else { return };
            let value = record.value.as_deref();
            let owner = value.and_then(SessionRecord::split_owner).and_then(|(owner, _)| owner);
            let entry =
                Entry { node, epoch: epoch_of(&record), place, offset: record.offset, owner };
            context.hub().elsewhere().learn(client_id, entry, value.is_some());
        };
        // What cannot be read now comes through the tail.
        let next = context.client().read_to_end(&session::topic(node), 0, None, each).await;
        context.hub().elsewhere().watch(node, place, next.unwrap_or(0));
    }
}

/// Tells the hub for ever which gateways are present, and follows their sessions.
pub(super) async fn watch_site(context: Rc<Context>) {
    let follow = |node| context.spawn(tails::follow(context.clone(), Tail::Sessions(node)));
    let known: Vec<NodeId> = context.peek().elsewhere().nodes().collect();
    known.into_iter().for_each(follow);
    let client = context.new_client();
    loop {
        runtime::sleep(LIST_EVERY).await;
        let Ok(cluster) = client.cluster(Some(&[])).await else { continue };
        let present = present(&cluster);
        for node in &present {
            if let Some(place) = open(&context, *node).await {
                context.hub().elsewhere().watch(*node, place, 0);
                follow(*node);
            }
        }
        context.hub().gateways_are(&present, clock());
    }
}

/// Reads what a session needs to move here.
pub(super) async fn read(context: &Context, client_id: &Rc<str>, to_read: ToRead) {
    match to_read {
        ToRead::Session(entry) => {
            let record = session_at(context, &entry).await;
            if record.is_none() {
                runtime::sleep(PAUSE).await;
            }
            context.hub().session_read(client_id, record, clock());
        }
        ToRead::Publishes(entry, record) => complete(context, client_id, &entry, record).await,
    }
    context.hub().elsewhere().read_done();
}

/// Adds a session's pages and unreleased publishes to its record, and hands it to the hub.
async fn complete(context: &Context, client_id: &Rc<str>, entry: &Entry, record: SessionRecord) {
    let (client, topic) = (context.client(), session::topic(entry.node));
    let has_pages = record.has_pages();
    let is_subscriber = record.subscriber.is_some() || record.legacy.is_some();
    if let Some(legacy) = &record.legacy {
        legacy.filters().for_each(|filter| context.hub().notices().cover(filter));
    }
    let mut restored = Restored::one(client_id, record);
    while has_pages {
        let each = |record| restored.page(&record, |id| id == &**client_id);
        match client.read_to_end(&topic, 0, None, each).await {
            Ok(_) => break,
            Err(error) => log::warn!("mqtt: {error}; trying again"),
        }
        runtime::sleep(PAUSE).await;
    }
    if is_subscriber {
        // Its offsets may lie beyond what this gateway has read.
        context.sync().await;
    }
    let log_end = context.peek().delivery().log_durable();
    restore::upgrade(context, &mut restored, (Default::default(), log_end)).await;
    let patience = runtime::now() + LIST_EVERY;
    if let Err(error) = restore::find_publishes(client, &mut restored, patience).await {
        log::warn!("mqtt: {error}: QoS 2 publishes of \"{client_id}\" may be stored twice");
    }
    if let Some((record, found)) = restored.into_one() {
        context.hub().take_up(client_id, &record, &found, runtime::now());
    }
}

async fn session_at(context: &Context, entry: &Entry) -> Option<SessionRecord> {
    let from = FetchFrom { topic: session::topic(entry.node), partition: 0, offset: entry.offset };
    let fetched = fetch_one(context.client(), from, Duration::ZERO, 64 << 10).await.ok()?;
    let mut found = None;
    read::walk(&fetched, entry.offset, &mut |record| {
        if record.offset == entry.offset {
            found = record.value.as_deref().and_then(SessionRecord::decode);
        }
    });
    found
}
