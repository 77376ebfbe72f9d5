//! Lets the gateways merge one at a time, in the order of their requests.
//!
//! When a switch comes back, all gateways have a cut to merge. Each must see the others' records
//! before it writes its own, or an older message could follow a newer one.
//!
//! A request is a record in the topic of [notices](crate::notices), and a tombstone withdraws it.
//! One that is not renewed, or whose gateway stays offline, does not count.

use super::site;
use crate::net::context::Context;
use crate::notices::{TOPIC, Unreleased};
use crate::session::SILENCED_WITHIN;
use std::time::{Duration, Instant};
use weir_client::{Acks, Error};
use weir_net::runtime;
use weir_protocol::batch::{Builder, Record};
use weir_protocol::small::SmallMap;

const KEY: &str = "merge/";
const RENEW_EVERY: Duration = Duration::from_secs(3);
pub(super) const VALID_FOR: Duration = Duration::from_secs(10);

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Returns when it is this gateway's turn.
pub(super) async fn wait(context: &Context) -> Result<(), Error> {
    write(context, &[None, Some(b"")]).await?;
    let own = context.peek().ingest().node().0;
    // By gateway: the offset of its request, and when that was last renewed.
    let mut requests: SmallMap<i32, (i64, Instant)> = SmallMap::new();
    let mut next = 0;
    let mut renewed_at = runtime::now();
    let mut seen_at = SmallMap::new();
    loop {
        let mut each = |_: &_, record: &Record, offset| {
            let key = record.key.and_then(|key| std::str::from_utf8(key).ok());
            let Some(node) = key.and_then(|key| key.strip_prefix(KEY)?.parse().ok()) else {
                return;
            };
            let first = requests.remove(&node).map_or(offset, |(first, _)| first);
            requests.extend(record.value.map(|_| (node, (first, runtime::now()))));
        };
        site::records(context, (TOPIC, 0), &mut next, &mut each).await?;
        let online = context.client().cluster(Some(&[])).await?.brokers;
        for node in requests.keys() {
            if online.contains_key(node) || !seen_at.contains_key(node) {
                seen_at.insert(*node, runtime::now());
            }
        }
        let valid = requests.iter().filter(|(node, (_, at))| {
            let may_write = runtime::elapsed(seen_at[*node]) < SILENCED_WITHIN;
            **node == own || may_write && runtime::elapsed(*at) < VALID_FOR
        });
        if valid.min_by_key(|(_, (first, _))| *first).is_none_or(|(node, _)| *node == own) {
            return Ok(());
        }
        runtime::sleep(CHECK_EVERY).await;
        if runtime::elapsed(renewed_at) >= RENEW_EVERY {
            renewed_at = runtime::now();
            write(context, &[Some(b"")]).await?;
        }
    }
}

/// Renews the request. Returns only if that fails.
pub(super) async fn keep(context: &Context) -> Result<(), Error> {
    loop {
        runtime::sleep(RENEW_EVERY).await;
        write(context, &[Some(b"")]).await?;
    }
}

pub(super) async fn release(context: &Context) {
    if let Err(error) = write(context, &[None]).await {
        log::debug!("mqtt: {error}");
    }
}

/// Announces the unreleased publishes that this turn is going to merge.
pub(super) async fn announce(context: &Context, unreleased: &Unreleased) -> Result<(), Error> {
    let (key, value) = context.peek().notices().announcement(unreleased);
    produce(context, &key, &[Some(&value)]).await
}

async fn write(context: &Context, values: &[Option<&[u8]>]) -> Result<(), Error> {
    let key = format!("{KEY}{}", context.peek().ingest().node().0);
    produce(context, &key, values).await
}

pub(super) async fn produce(
    context: &Context,
    key: &str,
    values: &[Option<&[u8]>],
) -> Result<(), Error> {
    let mut batch = Builder::new();
    values
        .iter()
        .for_each(|value| batch.push(runtime::wall_ms(), Some(key.as_bytes()), *value, &[]));
    context.client().produce(TOPIC, 0, batch.build(None).into(), Acks::All).await.map(drop)
}
