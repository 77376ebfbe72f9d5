//! Reads the site's partitions and the local ones for a merge.

use crate::cut::tasks::local_store::READ_BYTES;
use crate::delivery::each_record;
use crate::net::context::{Context, fetch_one};
use std::time::Duration;
use weir_client::{Error, ErrorKind, FetchFrom, Fetched, join_all};
use weir_net::runtime;
use weir_protocol::batch::{Header, Record};

/// Time that a partition gets to commit its last records.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(10);

/// The number of partitions that are read at a time. Each may hold a response in memory.
const CONCURRENT_MAX: usize = 8;

/// The number of reads from the local store after which the progress is stored.
const READS_PER_STEP: usize = 4;

/// Runs independent requests concurrently. One after the other, a merge would take a round trip for
/// each partition of the site, also while new messages wait for it.
pub(super) async fn concurrently<T>(
    mut requests: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    let mut results = Vec::new();
    while let some = join_all(requests.by_ref().take(CONCURRENT_MAX)).await
        && !some.is_empty()
    {
        for result in some {
            results.push(result?);
        }
    }
    Ok(results)
}

/// Calls `each` with the records of a partition from `next` to its end, and moves `next` there.
pub(super) async fn records(
    context: &Context,
    partition: (&str, i32),
    next: &mut i64,
    each: &mut dyn FnMut(&Header, &Record, i64),
) -> Result<(), Error> {
    responses(context, partition, next, &mut |fetched, from| each_record(fetched, from, &mut *each))
        .await
}

/// Like [`records`], for a caller that reads whole responses and returns the next offset.
///
/// The end includes records that are not committed yet, since they may be this gateway's own from
/// before the cut.
pub(super) async fn responses(
    context: &Context,
    (topic, partition): (&str, i32),
    next: &mut i64,
    each: &mut dyn FnMut(&Fetched, i64) -> i64,
) -> Result<(), Error> {
    let client = context.client();
    let mut end = client.log_end(topic, partition).await?;
    let mut moved_at = runtime::now();
    while *next < end {
        let from = FetchFrom { topic: topic.into(), partition, offset: *next };
        let cursor = fetch_one(client, from, Duration::ZERO, READ_BYTES).await?;
        let after = match cursor.is_out_of_range() {
            true => client.log_start(topic, partition).await?,
            false => each(cursor.response(), *next),
        };
        if after > *next {
            (*next, moved_at) = (after, runtime::now());
        } else if cursor.response().high_watermark >= end {
            // The rest waits for an open transaction.
            break;
        } else if runtime::elapsed(moved_at) > COMMIT_WITHIN {
            let why = format!("waiting for the replicas of {topic}-{partition}");
            return Err(Error::new(ErrorKind::TimedOut, why));
        } else {
            runtime::sleep(PAUSE).await;
            end = end.min(client.log_end(topic, partition).await?);
        }
    }
    Ok(())
}

/// Returns the offset from which a partition may differ from what this gateway knew of it: `start`,
/// unless its replica had records of the leader epoch `epoch` that were never committed.
pub(super) async fn common_end(
    context: &Context,
    topic: &str,
    start: i64,
    epoch: Option<i32>,
) -> Result<i64, Error> {
    let client = context.client();
    let epoch_end = match epoch {
        Some(epoch) => client.epoch_end(topic, 0, epoch).await?.map(|end| end.offset),
        None => None,
    };
    Ok(start.min(epoch_end.unwrap_or(start)).min(client.log_end(topic, 0).await?))
}

/// Calls `each` with one step of a local partition's records in `next..end`, and moves `next`.
pub(super) async fn read_local(
    context: &Context,
    index: i32,
    next: &mut i64,
    end: i64,
    each: &mut dyn FnMut(&Header, &Record, i64),
) -> Result<(), Error> {
    for _ in 0..READS_PER_STEP {
        if *next >= end {
            break;
        }
        let fetched = context.store().read(index, *next, Duration::ZERO).await?;
        let after = each_record(&fetched, *next, |batch, record, offset| {
            if offset < end {
                each(batch, record, offset);
            }
        });
        *next = if fetched.records.is_empty() { end } else { after.min(end) };
    }
    Ok(())
}
