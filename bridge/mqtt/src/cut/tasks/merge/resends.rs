//! Searches for the [announced](crate::notices::Unreleased) publishes that a merge has written,
//! because a device has resent one of them here.

use super::{site, turn};
use crate::cut::hash;
use crate::delivery::{LOG, header_of, mark_of};
use crate::hub::Tail;
use crate::net::context::Context;
use crate::net::tails;
use crate::notices::Unreleased;
use crate::session::Missing;
use futures_lite::future;
use std::collections::HashMap;
use std::time::Duration;
use weir_client::{Error, headers};
use weir_net::runtime;
use weir_protocol::batch::Record;

/// Time in which the waiting publishes are handled, and then in which they are stored.
const HANDLED_WITHIN: Duration = Duration::from_millis(500);

/// Maximum wait for partitions without a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(100);

type Found = HashMap<u64, Option<Missing>>;

pub(crate) async fn search(context: &Context) {
    let attempt = async {
        turn::wait(context).await?;
        future::or(search_in_turn(context), turn::keep(context)).await
    };
    if let Err(error) = attempt.await {
        log::debug!("mqtt: {error}");
        runtime::sleep(PAUSE).await;
    }
    turn::release(context).await;
    end_search(context, None);
}

fn end_search(context: &Context, found: Option<Found>) {
    context.hub().notices().announced().end_search(found);
    context.hub().unblock();
}

async fn search_in_turn(context: &Context) -> Result<(), Error> {
    tails::read_to_end(context, Tail::Notices).await?;
    let all = context.peek().notices().announced().all();
    let mut found = Found::new();
    for unreleased in all {
        find(context, unreleased, &mut found).await;
    }
    end_search(context, Some(found));
    runtime::sleep(HANDLED_WITHIN).await;
    context.hub().notices().announced().pause_search();
    runtime::sleep(HANDLED_WITHIN).await;
    Ok(())
}

async fn find(context: &Context, unreleased: Unreleased, found: &mut Found) {
    let Unreleased { cut, publishes, positions } = unreleased;
    let fingerprints: HashMap<_, _> = publishes.into_iter().map(|it| (it.1, it.0)).collect();
    let deadline = runtime::now() + LEADERLESS_MAX;
    for (topic, index, mut next) in positions {
        let mut each = |_: &_, record: &Record, _| {
            let identity = header_of(record, headers::EXCHANGE)
                .filter(|_| mark_of(record).is_some_and(|mark| mark.cut == cut));
            if let Some(fingerprint) = identity.and_then(|it| fingerprints.get(&hash(&[it]))) {
                // A merge writes the entries last.
                let missing = found.entry(*fingerprint).or_insert(Some(Missing::Entry));
                missing.take_if(|_| topic == LOG);
            }
        };
        while let Err(error) = site::records(context, (&topic, index), &mut next, &mut each).await {
            if runtime::now() > deadline {
                weir_net::incident!(
                    repeats,
                    log::warn!(
                        "mqtt: {error}: a QoS 2 publish to {topic}-{index} that is resent after a \
                         cut may be stored twice"
                    )
                );
                break;
            }
            runtime::sleep(PAUSE).await;
        }
    }
}
