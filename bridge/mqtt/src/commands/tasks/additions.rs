//! Starts new downlinks at the end of their topics, so that no old command is sent.
//!
//! A topic is fed only once a notice names its downlink, and that notice follows its position. A
//! topic that already has a downlink at any gateway keeps its position.

use super::copier::{self, Purpose};
use super::feeds;
use crate::delivery::LOG;
use crate::net::context::{Context, end_of};
use crate::notices::{self, Cursor, Position};
use crate::rules::{Downlinks, matches_pattern};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::{Error, Topic};
use weir_net::runtime::{self, within};

/// The group in which earlier releases stored their progress in retaining downlink records.
const LEGACY_RETAINED_GROUP: &str = "weir.mqtt.retained";

/// Maximum wait for users' partitions whose gateways are offline.
pub(crate) const OFFLINE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The last notices may never be committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_millis(200);

/// Announces the downlinks whenever a reload has changed their topics.
pub(crate) async fn follow_reloads(context: Rc<Context>) {
    loop {
        let downlinks = context.peek().delivery().downlinks().clone();
        if context.peek().notices().own_downlinks() == downlinks.patterns() {
            context.next_reload().await;
        } else if let Err(error) = announce(&context, &downlinks).await {
            log::debug!("mqtt: {error}");
            runtime::sleep(PAUSE).await;
        }
    }
}

async fn announce(context: &Context, downlinks: &Downlinks) -> Result<(), Error> {
    let client = context.client();
    let log_end = client.log_end(LOG, 0).await?;
    let deadline = runtime::now() + OFFLINE_WAIT_MAX;
    let mut positions = Vec::new();
    for topic in client.cluster(None).await?.topics {
        let downlink = downlinks.of(&topic.name).filter(|_| !is_fed(context, &topic.name));
        let Some(downlink) = downlink else { continue };
        let mut position = at_end(context, &topic, log_end, deadline).await;
        if downlink.retain {
            rewind_for_retained(context, &topic.name, &mut position).await;
        }
        positions.push((topic.name, position));
    }
    // Another gateway may have got the same downlink a moment ago, and have commands to send.
    catch_up(context).await?;
    for (topic, position) in positions.into_iter().filter(|(topic, _)| !is_fed(context, topic)) {
        context.hub().notices().write_position(&feeds::key(Purpose::Downlink, &topic), position);
    }
    context.hub().notices().set_downlinks(downlinks.patterns());
    context.until(&|hub| hub.are_notices_stored()).await;
    catch_up(context).await.unwrap_or_else(|error| log::debug!("mqtt: {error}"));
    context.wakeups.feeds.notify();
    copier::enable_fencing(context).await;
    Ok(())
}

/// Waits until the hub has read the notices that are stored now.
async fn catch_up(context: &Context) -> Result<(), Error> {
    let end = context.client().log_end(notices::TOPIC, 0).await?;
    within(CATCH_UP_TIMEOUT, context.until(&|hub| hub.notices().end() >= end)).await;
    Ok(())
}

/// Whether a gateway has announced a downlink for a topic.
pub(crate) fn is_fed(context: &Context, topic: &str) -> bool {
    context.peek().notices().has_downlink(|pattern| matches_pattern(pattern, topic))
}

/// The position at a topic's end. A partition whose end is unknown by the deadline gets
/// `i64::MAX`, and continues from wherever that turns out to be.
pub(crate) async fn at_end(
    context: &Context,
    topic: &Topic,
    log_end: i64,
    deadline: Instant,
) -> Position {
    let mut partitions = Vec::new();
    for partition in &topic.partitions {
        let end = end_of(context, (&topic.name, partition.index), deadline).await;
        let end = end.unwrap_or(i64::MAX);
        partitions.push(Cursor { next: end, live_from: end });
    }
    Position { topic_id: topic.id.0, log_offset: log_end, partitions }
}

/// Moves a new position back to the first record that has not been retained.
pub(crate) async fn rewind_for_retained(context: &Context, topic: &str, position: &mut Position) {
    let retained = context.client().committed(LEGACY_RETAINED_GROUP, None, false).await;
    let retained = retained.unwrap_or_default();
    for (index, cursor) in (0..).zip(&mut position.partitions) {
        let found = retained.iter().find(|it| it.topic == topic && it.partition == index);
        cursor.next = found.map_or(0, |found| found.offset.clamp(0, cursor.next));
    }
}
