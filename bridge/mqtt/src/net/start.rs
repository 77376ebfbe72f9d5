//! Restores the hub's state from the last run, and starts the tasks that feed it.

use super::context::{Context, all_topics};
use super::{expiry, restore, tails, takeover, waiting};
use crate::commands::tasks::additions::{self, OFFLINE_WAIT_MAX};
use crate::commands::tasks::copier::Purpose;
use crate::commands::tasks::unfinished::Unfinished;
use crate::commands::tasks::{backlog, feeds, journal, unfinished};
use crate::delivery::{Ends, LOG};
use crate::hub::Tail;
use crate::hub::restore::Restored;
use crate::ingest::{Kind, PartitionMetadata, TopicMetadata, TopicSpec, topics};
use crate::notices;
use crate::session;
use futures_lite::future;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Client, Topic, join_all};
use weir_net::runtime;

const STORAGE_CHECK_EVERY: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn start(context: &Rc<Context>) {
    let is_suspended = context.peek().ingest().is_suspended();
    if !is_suspended && future::zip(create_rule_topics(context), open_internal(context)).await.1 {
        return load(context, &[]).await;
    }
    // A read-only gateway of a site is cut off from the others, and so from the internal topics.
    let is_isolated = context.peek().is_isolated();
    let existing = if is_isolated { Vec::new() } else { all_topics(context.client()).await };
    let missing = open_without_writing(context, &existing).await;
    if !is_isolated {
        load(context, &missing).await;
    }
    let own = context.clone();
    context.spawn(async move {
        let (producer_id, epoch) = wait_for_storage(&own).await;
        if is_isolated {
            load(&own, &[]).await;
        }
        own.hub().ingest().end_suspension(producer_id, epoch);
    });
}

/// Reads the internal topics, except for the `missing` ones, and starts the tasks.
async fn load(context: &Rc<Context>, missing: &[String]) {
    let (client, node) = (context.client(), context.peek().ingest().node());
    let exists = |topic: &str| missing.iter().all(|name| name != topic);
    let mut restored = match exists(&session::topic(node)) {
        true => restore::restore(context, node).await,
        false => Restored::default(),
    };
    if exists(notices::TOPIC) {
        tails::catch_up(context, Tail::Notices).await;
    }
    let log_end = loop {
        if !exists(LOG) {
            break 0;
        }
        match client.log_end(LOG, 0).await {
            Ok(end) => break end,
            Err(error) => log::warn!("mqtt: {error}; retrying"),
        }
        runtime::sleep(PAUSE).await;
    };
    let topics = all_topics(client).await;
    context.hub().start(topics.iter().map(|topic| topic.name.as_str()), log_end);
    takeover::learn_others(context, &topics).await;
    let ends = position_feeds(context, &topics, log_end).await;
    restore::upgrade(context, &mut restored, (ends, log_end)).await;
    context.hub().disconnect_all();
    context.hub().restored(restored);
    let has_outage = context.peek().ingest().has_outage();
    let unfinished = match has_outage {
        true => Unfinished::default(),
        false => unfinished::learn(context, &topics).await,
    };
    follow_site(context, unfinished);
}

/// Starts the tasks that follow the site's topics.
pub(crate) fn follow_site(context: &Rc<Context>, unfinished: Unfinished) {
    context.spawn_in_era(tails::follow(context.clone(), Tail::Retained));
    context.spawn_in_era(tails::follow(context.clone(), Tail::Notices));
    if context.peek().mode().reads_entries_back() {
        context.spawn_in_era(tails::follow(context.clone(), Tail::Log));
    }
    if context.peek().mode().clients_roam() {
        context.spawn_in_era(takeover::watch_site(context.clone()));
    }
    context.spawn_in_era(expiry::run(context.clone()));
    context.spawn_in_era(additions::follow_reloads(context.clone()));
    context.spawn_in_era(feeds::run(context.clone()));
    context.spawn_in_era(backlog::watch(context.clone()));
    context.spawn_in_era(unfinished::run(context.clone(), unfinished));
    context.spawn_in_era(journal::run(context.clone()));
    context.spawn_in_era(waiting::run(context.clone()));
}

/// Returns `None` as soon as the local node is read-only.
pub(crate) async fn read_only<T>(client: &Client) -> Option<T> {
    while !client.is_read_only() {
        runtime::sleep(PAUSE).await;
    }
    None
}

/// Creates and opens the internal topics. Returns `false` if the gateway cannot write.
async fn open_internal(context: &Context) -> bool {
    let internal = context.peek().internal_topics();
    let found = join_all(internal.iter().map(|it| topics::open_required(context.client(), it)));
    let Some(found) = found.await.into_iter().collect::<Option<Vec<_>>>() else { return false };
    for (spec, found) in internal.iter().zip(found) {
        context.hub().ingest().opened(spec.topic, &found, runtime::now());
    }
    true
}

/// Suspends all writes, and opens the internal topics that exist. Returns the names of the others,
/// which count as empty.
async fn open_without_writing(context: &Context, existing: &[Topic]) -> Vec<String> {
    context.hub().ingest().suspend(runtime::now());
    let (client, leader) = (context.client(), context.peek().ingest().node());
    let (internal, mut missing) = (context.peek().internal_topics(), Vec::new());
    for spec in internal {
        // Any other kind could change the topic's configs.
        let spec = TopicSpec { kind: Kind::Plain, ..spec };
        let found = match existing.iter().any(|topic| topic.name == spec.name) {
            true => topics::open_required(client, &spec).await,
            false => None,
        };
        let found = found.unwrap_or_else(|| {
            missing.push(spec.name.clone());
            let partitions = vec![PartitionMetadata { end: 0, leader }];
            TopicMetadata { partitions, ..TopicMetadata::default() }
        });
        context.hub().ingest().opened(spec.topic, &found, runtime::now());
    }
    missing
}

/// Returns a producer id and epoch once the gateway can write, and the internal topics are open.
async fn wait_for_storage(context: &Context) -> (i64, i16) {
    loop {
        runtime::sleep(STORAGE_CHECK_EVERY).await;
        if !context.client().is_read_only()
            && let Ok(producer) = context.client().init_producer_id(None).await
            && open_internal(context).await
        {
            let node = context.peek().ingest().node();
            let epoch = context.peek().mode().producer_epoch(node, producer.producer_epoch);
            return (producer.producer_id, epoch);
        }
    }
}

/// Creates the rules' topics, so that consumers find them before the first reading. They are opened
/// only with that reading, because until then an operator may create them with other partitions.
pub(crate) async fn create_rule_topics(context: &Context) {
    let (client, mut missing) = (context.client(), context.peek().rule_topics());
    let topics = all_topics(client).await;
    missing.retain(|spec| topics.iter().all(|topic| topic.name != spec.name));
    for result in join_all(missing.iter().map(|spec| topics::open(client, spec))).await {
        if let Err(error) = result {
            log::warn!("mqtt: {error}; retrying when the first message arrives");
        }
    }
}

/// Starts new feeds at the end of their topics, so that no old command is sent, and announces this
/// gateway. Returns those end offsets.
pub(crate) async fn position_feeds(context: &Context, topics: &[Topic], log_end: i64) -> Ends {
    let downlinks = context.peek().delivery().downlinks().clone();
    let (imports, is_import_new) = {
        let mut hub = context.peek();
        let notices = hub.notices();
        (notices.is_legacy_present() || notices.has_importer(), !notices.has_importer())
    };
    let (mut ends, deadline) = (Ends::new(), runtime::now() + OFFLINE_WAIT_MAX);
    for topic in topics {
        let name = topic.name.as_str();
        let downlink = downlinks.of(name).filter(|_| !additions::is_fed(context, name));
        let is_imported = imports && is_import_new && context.peek().topics().may_hold(name, "#");
        if downlink.is_none() && !is_imported {
            continue;
        }
        let mut position = additions::at_end(context, topic, log_end, deadline).await;
        let cursors = topic.partitions.iter().zip(&position.partitions);
        for (partition, cursor) in cursors.filter(|(_, cursor)| cursor.next < i64::MAX) {
            ends.insert((name.into(), partition.index), cursor.next);
        }
        if is_imported {
            let key = feeds::key(Purpose::Import, name);
            context.hub().notices().write_position(&key, position.clone());
        }
        let Some(downlink) = downlink else { continue };
        if downlink.retain {
            additions::rewind_for_retained(context, name, &mut position).await;
        }
        context.hub().notices().write_position(&feeds::key(Purpose::Downlink, name), position);
    }
    context.hub().notices().start(downlinks.patterns(), imports, log_end);
    ends
}
