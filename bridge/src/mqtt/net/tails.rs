//! Reads the partitions whose ends the hub follows.

use super::clock;
use super::context::{Context, fetch_one, log_start};
use crate::client::{Client, Error, FetchFrom};
use crate::mqtt::hub::Tail;
use crate::runtime;
use std::rc::Rc;
use std::time::Duration;

/// How long a fetch waits for records. On a site, each answer renews the lease of the notices.
const SITE_WAIT: Duration = Duration::from_secs(2);
const STANDALONE_WAIT: Duration = Duration::from_secs(30);

const FETCH_BYTES: i32 = 256 << 10;

/// The pause after an error, which doubles up to the maximum.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Follows a tail for ever.
pub(crate) async fn follow(context: Rc<Context>, tail: Tail) {
    let client = context.new_client();
    let wait = if context.peek().notices().is_site() { SITE_WAIT } else { STANDALONE_WAIT };
    let mut pause = PAUSE;
    loop {
        match read(&context, &client, tail, wait).await {
            Ok(()) => pause = PAUSE,
            Err(error) => {
                log::debug!("mqtt: {error}");
                runtime::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }
}

/// Reads a tail up to where its partition ends now, however long that takes.
pub(super) async fn catch_up(context: &Context, tail: Tail) {
    let client = context.client();
    let mut end = None;
    loop {
        let result = match end {
            None => client.log_end(&tail.topic(), 0).await.map(|found| end = Some(found)),
            Some(end) if context.peek().tail_offset(tail) >= end => return,
            Some(_) => read(context, client, tail, PAUSE_MAX).await,
        };
        if let Err(error) = result {
            log::warn!("mqtt: {error}; trying again");
            runtime::sleep(PAUSE_MAX).await;
            end = None;
        }
    }
}

async fn read(context: &Context, client: &Client, tail: Tail, wait: Duration) -> Result<(), Error> {
    let (topic, asked) = (tail.topic(), runtime::now());
    let offset = context.peek().tail_offset(tail);
    let from = FetchFrom { topic: topic.clone(), partition: 0, offset };
    let fetched = fetch_one(client, from, wait, FETCH_BYTES).await?;
    if fetched.error_code.is_error() {
        let offsets = log_start(client, (&topic, 0)).await?..client.log_end(&topic, 0).await?;
        context.hub().tail_moved(tail, offsets, clock());
        runtime::sleep(PAUSE).await;
    } else {
        context.hub().tail_read(tail, &fetched, asked, clock());
    }
    Ok(())
}
