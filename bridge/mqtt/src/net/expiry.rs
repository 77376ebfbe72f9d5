//! Deletes expired retained messages (MQTT 5, 3.3.1.3). One gateway of a site writes tombstones for
//! them, and every index drops a message when it reads its tombstone.
//!
//! A new message for the same topic may reach the log just before the tombstone. Each tombstone
//! therefore [names](crate::delivery::REPLACES) the offset that it deletes, and the indexes keep a
//! newer message. Compaction would not, so that message is written again.

use super::context::Context;
use crate::delivery::{RETAINED, scan};
use crate::ingest::Record;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Error, FetchFrom, record_timestamp};
use weir_net::runtime;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Minimum interval between rounds of deletions, since each writes to the flash.
const DELETE_EVERY: Duration = Duration::from_secs(5);

/// The wait for more messages to expire, so that a burst of them takes one round.
const LINGER_MS: i64 = 500;

/// Limits the memory for tombstones, and their share of the queue.
const STEP_BYTES_MAX: usize = 64 << 10;
const TOMBSTONE_BYTES: usize = 40;

pub(super) async fn run(context: Rc<Context>) {
    let mut delete_at = runtime::now();
    loop {
        while !context.peek().delivery().retained().needs_maintenance() {
            context.wakeups.expiry.wait().await;
        }
        let is_responsible = context.peek().notices().trims(runtime::now());
        if is_responsible && !context.peek().ingest().has_outage() {
            let due_ms = certain_ms(&context) - LINGER_MS;
            if runtime::now() >= delete_at
                && context.peek().delivery().retained().has_expired(due_ms)
            {
                delete_expired(&context).await;
                delete_at = runtime::now() + DELETE_EVERY;
            }
            if let Err(error) = rewrite_shadowed(&context).await {
                log::debug!("mqtt: {error}");
            }
        }
        runtime::sleep(CHECK_EVERY).await;
    }
}

/// A time that every clock of the site has passed. A deletion cannot be undone, and the site's
/// clock follows a fast one for as long as only two gateways have started.
fn certain_ms(context: &Context) -> i64 {
    context.site_ms().saturating_sub(context.store().0.site().clock_spread_ms)
}

async fn delete_expired(context: &Context) {
    let (wall_ms, mut last) = (certain_ms(context), Vec::new());
    loop {
        context.sync().await;
        let timestamp = context.site_ms();
        let (mut hub, mut bytes) = (context.hub(), 0);
        let expired = hub.delivery().retained().expired(wall_ms).take_while(|(topic, _)| {
            let fits = bytes < STEP_BYTES_MAX;
            bytes += TOMBSTONE_BYTES + topic.len();
            fits
        });
        let expired: Vec<_> = expired.map(|(topic, offset)| (topic.to_owned(), offset)).collect();
        // Tombstones that could not be written wait for the next round.
        if expired.is_empty() || expired == last {
            return;
        }
        for (topic, offset) in &expired {
            hub.pipeline().replace_retained(*offset, &tombstone(topic, timestamp));
        }
        last = expired;
    }
}

async fn rewrite_shadowed(context: &Context) -> Result<(), Error> {
    let (first, mut last) = (|| context.peek().delivery().retained().first_shadowed(), None);
    while let Some((topic, offset)) = first().filter(|it| last != Some(it.1)) {
        let cursor = context.fetch(FetchFrom::new(RETAINED, 0, offset), 1).await?;
        context.sync().await;
        if context.peek().delivery().retained().offset_of(&topic) != Some(offset) {
            continue;
        }
        scan(cursor.response(), offset, |batch, record, found| {
            let headers: Vec<_> = record.headers.iter().collect();
            let timestamp = record_timestamp(batch, record.timestamp_delta);
            let copy =
                Record { timestamp, key: topic.as_bytes(), value: record.value, headers: &headers };
            // If compaction has removed the message already, the indexes must follow.
            let record = if found == offset { copy } else { tombstone(&topic, context.site_ms()) };
            context.hub().pipeline().replace_retained(offset, &record);
            ControlFlow::Break(())
        });
        context.sync().await;
        last = Some(offset);
    }
    Ok(())
}

fn tombstone(topic: &str, timestamp: i64) -> Record<'_> {
    Record { timestamp, key: topic.as_bytes(), value: None, headers: &[] }
}
