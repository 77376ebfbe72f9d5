//! Reads the sessions of an earlier run back from the log.

use super::context::{Context, all_topics, end_of};
use crate::delivery::Ends;
use crate::hub::restore::Restored;
use crate::session;
use std::time::{Duration, Instant};
use weir_client::{Error, OwnedRecord};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::NodeId;

/// Maximum wait for partitions whose gateways are offline.
const OFFLINE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Reads all sessions back, retrying until it succeeds. The wait for partitions whose gateways are
/// offline is limited, because no client can publish during it.
pub(crate) async fn restore(context: &Context, node: NodeId) -> Restored {
    let deadline = runtime::now() + OFFLINE_WAIT_MAX;
    loop {
        match restore_once(context, node, deadline).await {
            Ok(restored) => return restored,
            Err(error) => log::warn!("mqtt: reading the sessions: {error}; retrying"),
        }
        runtime::sleep(Duration::from_millis(100)).await;
    }
}

async fn restore_once(
    context: &Context,
    node: NodeId,
    deadline: Instant,
) -> Result<Restored, Error> {
    let client = context.client();
    let (topic, mut restored, mut first) = (session::topic(node), Restored::default(), None);
    let each = |record: OwnedRecord| {
        first.get_or_insert(record.offset);
        restored.session(&record, node, runtime::now());
    };
    client.read_to_end(&topic, 0, None, each).await?;
    if let Some(first) = first
        && let Some(epoch) = client.restore_epochs(node.0).await?.pop()
    {
        let backup_end = client.epoch_end(&topic, 0, epoch - 1).await?;
        restored.is_from_backup = backup_end.is_some_and(|end| first < end.offset);
    }
    find_publishes(context, &mut restored, deadline).await?;
    Ok(restored)
}

/// Finds the sessions' publishes that were stored after their recorded positions.
pub(crate) async fn find_publishes(
    context: &Context,
    restored: &mut Restored,
    deadline: Instant,
) -> Result<(), Error> {
    let mut positions = restored.positions();
    for (name, id) in restored.topic_ids() {
        match context.client().topic(&name).await {
            // Offsets of a deleted topic do not apply to a recreated one.
            Ok(topic) if topic.id.0 != id => {
                positions.extend(topic.partitions.iter().map(|it| ((name.clone(), it.index), 0)));
            }
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
            Err(error) if runtime::now() <= deadline => return Err(error),
            _ => {}
        }
    }
    for ((topic, index), offset) in positions {
        let each = |record| restored.publish(&topic, &record);
        match context.read_to_end((&topic, index), offset, each).await {
            Err(error) if runtime::now() > deadline => weir_net::incident!(
                repeats,
                log::warn!(
                    "mqtt: {error}: QoS 2 publishes to {topic}-{index} from before the restart may \
                     be stored twice"
                )
            ),
            result => _ = result?,
        }
    }
    Ok(())
}

/// Converts the subscribers of earlier releases. They read the users' topics up to where these end
/// now, or where a new feed begins, and continue in the delivery log at `log_end`.
pub(super) async fn upgrade(
    context: &Context,
    restored: &mut Restored,
    (mut ends, log_end): (Ends, i64),
) {
    let Some(named) = restored.legacy_topics() else { return };
    let deadline = runtime::now() + OFFLINE_WAIT_MAX;
    for topic in all_topics(context.client()).await {
        if !named.contains(&topic.name) && !context.peek().topics().may_hold(&topic.name, "#") {
            continue;
        }
        for index in topic.partitions.iter().map(|partition| partition.index) {
            let is_fed = context.peek().delivery().downlinks().of(&topic.name).is_some();
            let end = match ends.get(&(topic.name.clone(), index)) {
                Some(_) => continue,
                None if is_fed => end_of(context, (&topic.name, index), deadline).await,
                // An open transaction must not hide the publishes that were stored after it.
                None => context.client().log_end(&topic.name, index).await.ok(),
            };
            ends.insert((topic.name.clone(), index), end.unwrap_or(i64::MAX));
        }
    }
    context.peek().upgrade(restored, &ends, log_end);
}
