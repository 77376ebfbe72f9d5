//! Reads the partitions whose ends the hub follows.

use super::context::{Context, fetch_one};
use crate::hub::Tail;
use futures_lite::future;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Broker, Client, Error, FetchFrom, Settings};
use weir_net::{Backoff, runtime};

/// Maximum wait of a fetch. A connection to another gateway ends as soon as its link does.
const WAIT: Duration = Duration::from_secs(30);
/// The same for a site's notices, whose lease each response renews.
const NOTICES_WAIT: Duration = Duration::from_secs(2);

/// Interval at which a waiting fetch checks whether the metadata has changed.
const CHECK_EVERY: Duration = Duration::from_millis(500);

const FETCH_BYTES: i32 = 256 << 10;

/// The pause after an error, which doubles up to the maximum.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Follows a tail forever.
pub(crate) async fn follow(context: Rc<Context>, tail: Tail) {
    // With this client id, a request does not cause an immediate flush.
    let idle =
        Settings { client_id: "weir-mqtt-index".into(), ..context.client().settings().clone() };
    let (client, wait) = match context.peek().mode().exchanges_notices() {
        true if tail == Tail::Notices => (context.new_client(), NOTICES_WAIT),
        true => (context.new_client(), WAIT),
        false => (Client::new(idle), WAIT),
    };
    let (mut backoff, checked) = (Backoff::new(PAUSE, PAUSE_MAX), Cell::new(None));
    loop {
        let fetch = read(&context, &client, tail, wait);
        match future::or(fetch, leader_replaced(&context, &client, tail, &checked)).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                log::debug!("mqtt: {error}");
                runtime::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Reads a tail to the current end of its partition, retrying forever.
pub(super) async fn catch_up(context: &Context, tail: Tail) {
    while let Err(error) = read_to_end(context, tail).await {
        log::warn!("mqtt: {error}; retrying");
        runtime::sleep(PAUSE_MAX).await;
    }
}

/// Reads a tail up to where its partition ends now. Its fetches do not wait for records, because
/// they share their connection with other requests.
pub(crate) async fn read_to_end(context: &Context, tail: Tail) -> Result<(), Error> {
    let (client, topic) = (context.client(), tail.topic());
    let mut end = client.log_end(&topic, 0).await?;
    let mut backoff = Backoff::new(Duration::from_millis(1), PAUSE);
    while context.peek().tail_offset(tail) < end {
        let before = context.peek().tail_offset(tail);
        read(context, client, tail, Duration::ZERO).await?;
        if context.peek().tail_offset(tail) == before {
            // The last records are not replicated yet, and a new leader may not have them.
            runtime::sleep(backoff.next_delay()).await;
            end = end.min(client.log_end(&topic, 0).await?);
        }
    }
    Ok(())
}

/// Returns when the partition of a waiting fetch has another leader. A gateway that has lost power
/// does not close its connections. `checked` is the metadata that the client agrees with.
async fn leader_replaced(
    context: &Context,
    client: &Client,
    tail: Tail,
    checked: &Cell<Option<u64>>,
) -> Result<(), Error> {
    let topic = tail.topic();
    let original = client.leader(&topic, 0).await?;
    loop {
        runtime::tick(CHECK_EVERY).await;
        let index = Some(context.site().metadata_index);
        if index == checked.get() {
            continue;
        }
        client.forget(Broker::Leader(&topic, 0));
        match client.leader(&topic, 0).await {
            Ok(leader) if leader == original => checked.set(index),
            Ok(_) => break,
            Err(_) => {}
        }
    }
    client.disconnect();
    Ok(())
}

async fn read(context: &Context, client: &Client, tail: Tail, wait: Duration) -> Result<(), Error> {
    let (topic, sent_at) = (tail.topic(), runtime::now());
    let offset = context.peek().tail_offset(tail);
    let from = FetchFrom { topic: topic.clone(), partition: 0, offset };
    let cursor = fetch_one(client, from, wait, FETCH_BYTES).await?;
    if cursor.is_out_of_range() {
        let offsets = client.log_start(&topic, 0).await?..client.log_end(&topic, 0).await?;
        context.hub().tail_moved(tail, offsets);
        runtime::sleep(PAUSE).await;
    } else {
        if tail == Tail::Log {
            context.keep_entries(cursor.response());
        } else if tail == Tail::Retained {
            context.wakeups.expiry.notify();
        }
        context.hub().tail_read(tail, cursor.response(), sent_at);
    }
    Ok(())
}
