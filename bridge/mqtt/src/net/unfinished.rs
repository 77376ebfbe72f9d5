//! Stores how far connected clients have acknowledged downlink commands. Each gateway commits an
//! offset in the delivery log to the consumer group `weir.mqtt.downlink.N`, where N is its node id.
//!
//! A gateway reads its own group at startup, and all gateways read the group of one that has
//! failed. The offset is deleted a minute later, so that a gateway that returns after a week sends
//! no stale commands.

use super::context::Context;
use super::copier::Purpose;
use super::feeds;
use crate::delivery::LOG;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::reserved::DOWNWARD_POSITIONS;
use weir_client::{Broker, CommittedOffset, Error, LATEST, Topic};
use weir_net::runtime;
use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;
use weir_protocol::wire::group::DeleteGroupsRequest;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Minimum interval between offset commits, since each writes to the flash.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

/// Without commands the offset follows the log in steps of this size, which limits what is searched
/// for returning clients.
const COMMIT_BYTES: u64 = 4 << 20;

/// Maximum wait at startup for the group's coordinator, which may be offline.
const OFFLINE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time allowed for clients to reconnect.
const RETURN_WITHIN: Duration = Duration::from_secs(60);

/// Time that it may take to detect a lost gateway. Its clients may have reconnected to another one
/// by then.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

fn group(node: NodeId) -> String {
    format!("weir.mqtt.downlink.{}", node.0)
}

/// An offset in the delivery log, as a group commits it.
pub(super) fn in_log(offset: i64) -> CommittedOffset {
    let metadata = String::new();
    CommittedOffset { topic: LOG.into(), partition: 0, offset, leader_epoch: -1, metadata }
}

async fn committed(context: &Context, group: &str) -> Result<Option<i64>, Error> {
    let all = context.client().committed(group, None, false).await?;
    Ok(all.iter().find(|committed| committed.topic == LOG).map(|committed| committed.offset))
}

/// Loads the offset up to which this gateway's clients had acknowledged commands when it stopped.
pub(super) async fn learn(context: &Context, topics: &[Topic]) {
    if context.peek().delivery().downlinks().is_empty() {
        return;
    }
    let (group, deadline) =
        (group(context.peek().ingest().node()), runtime::now() + OFFLINE_WAIT_MAX);
    // Commands that waited at the centre during the restart arrive before their clients are back.
    let has_downward_route = topics.iter().any(|topic| topic.name == DOWNWARD_POSITIONS);
    let has_uncopied = has_downward_route || has_uncopied(context, topics).await;
    let learn = async || {
        let log_end = context.peek().delivery().log_end();
        match committed(context, &group).await? {
            Some(from) if from < log_end || from == log_end && has_uncopied => {
                context.hub().expect_returning_clients(from, None)
            }
            Some(from) if from == log_end => {}
            _ => context.client().commit(&group, &[in_log(log_end)]).await?,
        }
        Ok::<(), Error>(())
    };
    while let Err(error) = learn().await {
        if runtime::now() > deadline {
            return log::warn!("mqtt: {error}: clients may miss unacknowledged downlink messages");
        }
        log::warn!("mqtt: {error}; retrying");
        runtime::sleep(CHECK_EVERY / 10).await;
    }
}

/// Moves the offset to the end of the log, since no client returns after a cut.
pub(super) async fn forget(context: &Context) {
    if context.peek().delivery().downlinks().is_empty() {
        return;
    }
    let own = group(context.peek().ingest().node());
    let log_end = context.peek().delivery().log_end();
    if let Err(error) = context.client().commit(&own, &[in_log(log_end)]).await {
        log::debug!("mqtt: {error}");
    }
}

/// Whether a standalone gateway stopped before it had copied all commands into the delivery log.
/// It does so before their clients are back. On a site another gateway has taken that over.
async fn has_uncopied(context: &Context, topics: &[Topic]) -> bool {
    for topic in topics.iter().filter(|_| !context.peek().notices().is_site()) {
        let key = feeds::key(Purpose::Downlink, &topic.name);
        let position = context.peek().notices().positions().get(&key).cloned();
        let cursors = position.into_iter().flat_map(|position| position.partitions);
        for (partition, cursor) in topic.partitions.iter().zip(cursors) {
            let end = context.client().offset_at(&topic.name, partition.index, LATEST).await;
            if end.is_ok_and(|end| end > cursor.next.max(cursor.live_from)) {
                return true;
            }
        }
    }
    false
}

/// Periodically commits the offset that connected clients have acknowledged.
pub(super) async fn run(context: Rc<Context>) {
    if context.peek().delivery().downlinks().is_empty() {
        return;
    }
    let own = group(context.peek().ingest().node());
    let (mut last, mut last_at, mut last_bytes) = (None, runtime::now(), 0);
    let (mut offline, mut lost_at) = (SmallMap::new(), Some(runtime::now()));
    loop {
        runtime::sleep(CHECK_EVERY).await;
        if find_lost(&context, &mut offline).await {
            lost_at = Some(runtime::now());
        }
        if lost_at.take_if(|at| runtime::elapsed(*at) > RETURN_WITHIN).is_some() {
            context.hub().delivery().clients_have_returned();
        }
        let (finished, bytes) = {
            let mut hub = context.peek();
            // Clients that are disconnected by the shutdown reconnect for the remaining commands.
            if runtime::elapsed(last_at) < COMMIT_EVERY || hub.connections().is_stopping() {
                continue;
            }
            let delivery = hub.delivery();
            let bytes = delivery.appended_bytes();
            let passed = (bytes - last_bytes >= COMMIT_BYTES).then(|| delivery.log_durable());
            (delivery.commands_finished_to().or(passed), bytes)
        };
        let Some(offset) = finished else { continue };
        if last != finished {
            last_at = runtime::now();
            if let Err(error) = context.client().commit(&own, &[in_log(offset)]).await {
                log::debug!("mqtt: {error}");
                continue;
            }
        }
        (last, last_bytes) = (finished, bytes);
        context.hub().delivery().commands_committed(offset);
    }
}

/// Returns whether a gateway has newly gone offline whose clients may connect here. `offline` maps
/// each offline gateway to the time when that was noticed, or to `None` once its group is deleted.
async fn find_lost(context: &Context, offline: &mut SmallMap<NodeId, Option<Instant>>) -> bool {
    let (now, mut is_new) = (context.peek().remote().offline().clone(), false);
    offline.retain(|node, _| now.contains(node));
    for node in now {
        let group = group(node);
        match offline.get(&node) {
            None => {
                let Ok(from) = committed(context, &group).await else { continue };
                if let Some(from) = from {
                    context
                        .hub()
                        .expect_returning_clients(from, runtime::now().checked_sub(NOTICED_WITHIN));
                    is_new = true;
                }
                offline.insert(node, Some(runtime::now()));
            }
            Some(Some(since)) if runtime::elapsed(*since) > RETURN_WITHIN => {
                let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
                if context.client().request(Broker::Group(&group), &request).await.is_ok() {
                    offline.insert(node, None);
                }
            }
            Some(_) => {}
        }
    }
    is_new
}
