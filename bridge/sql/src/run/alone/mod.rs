//! Runs the site's alarms on a gateway that serves alone, and passes their results to its
//! downlinks.
//!
//! ```text
//! load     the definitions and the state, from this gateway's replicas
//! stage    one query, and the records that wait for it
//! chain    the queries that lead to an alarm or follow from one
//! settle   corrects the devices where the site has decided otherwise after the merge
//! ```
//!
//! | phase | reads | sends |
//! |---|---|---|
//! | catching up | the replicas of the inputs, from the last commit | each key's last result |
//! | replaying, after a restart | the records that the cut had by then | the same |
//! | following | new records of the cut | every result |
//! | settling, after the merge | the site's readings of the same sensors | corrections |
//!
//! Nothing is stored. The site's queries process the readings once they are merged, so each result
//! enters its topic once. A restart computes the state again, and the MQTT broker recognizes the
//! commands that it has sent.
//!
//! Why a thread of its own: the query thread does not exist on a gateway that has started alone,
//! and during a merge it may already run the site's queries.

mod chain;
mod load;
mod settle;
mod stage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_protocol::batch::Record;
use weir_protocol::local::{RECORDS, TOPIC};

use super::clock::{LONG_AGO, Moment};
use crate::catalog;
use crate::shared::Shared;
use chain::Chain;
use settle::Merged;
use weir_client::{AlarmLink, Dating, LocalResult, OpenCut, RecordCursor, Result, fetch_own};
use weir_net::Backoff;
use weir_net::runtime::{sleep, within};
use weir_schema::STACK_BYTES;

const READ_BYTES: i32 = 256 << 10;

/// The interval at which timers are checked while no records arrive.
const TICK: Duration = Duration::from_millis(250);

/// The pause before the alarms are loaded again after a fault. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The time by which a reading in doubt can precede the last one of a replica. One that seems older
/// is from a clock that was set back.
const IN_DOUBT_MS_MAX: i64 = 30_000;

/// The number of sensors, and of result keys, that are remembered for settling.
const KEYS_MAX: usize = 10_000;

/// Returns the topic to which a record of the local store belongs.
pub type DestinationOf = fn(&Record<'_>) -> Option<String>;

/// A topic and a record key.
type TopicKey = (String, Option<Vec<u8>>);

type Timestamps = BTreeMap<TopicKey, (i64, Option<Dating>)>;

struct Run<'a> {
    shared: &'a Shared,
    link: &'a AlarmLink,
    destination_of: DestinationOf,
    cut: OpenCut,
    /// The timestamp of each sensor's last reading in this cut.
    heard: Timestamps,
    /// The timestamp of each key's last result that was sent.
    sent: Timestamps,
    /// That of the latest reading, from which results get their timestamps.
    dating: Option<Dating>,
}

/// Starts the thread when a cut begins, if the site has queries.
pub async fn watch(shared: Arc<Shared>, link: AlarmLink, destination_of: DestinationOf) {
    let mut known = None;
    loop {
        link.changed(known).await;
        known = link.cut();
        if known.is_none() {
            continue;
        }
        let definitions = load::definitions(&shared).await;
        if catalog::queries(&definitions).next().is_none() {
            continue;
        }
        let (shared, link) = (shared.clone(), link.clone());
        let (alive, ended) = async_channel::bounded::<()>(1);
        let builder = std::thread::Builder::new().name("weir-alarms".into());
        let started = builder.stack_size(STACK_BYTES).spawn(move || {
            let run = Box::pin(run_cuts(&shared, &link, destination_of));
            weir_net::runtime::block_on(run.or(shared.stopped()));
            drop(alive);
        });
        if let Err(error) = started {
            log::error!("query: cannot start a thread, so alarms wait for the merge: {error}");
        }
        let _ = ended.recv().await;
    }
}

/// Returns once the gateway is in its site, and the devices need no further correction. A link that
/// flaps can cut it off again before that.
async fn run_cuts(shared: &Shared, link: &AlarmLink, destination_of: DestinationOf) {
    let mut unsettled: Vec<Merged> = Vec::new();
    while let Some(cut) = link.cut() {
        let (mut run, mut chain) = (Run::new(shared, link, destination_of, cut), None);
        run.serve(&mut chain).or(link.changed(Some(cut))).await;
        let correction = link.correction();
        let [heard, sent] = [run.heard, run.sent].map(|all| {
            all.into_iter().map(|(key, (time, it))| (key, correction.redate(time, it))).collect()
        });
        unsettled.iter_mut().for_each(|earlier| earlier.forget(&sent));
        unsettled.extend(chain.map(|chain| Merged::new(chain, heard, sent)));
        settle::all(shared, link, &mut unsettled).or(link.changed(None)).await;
        shared.set_alarms_alone(None);
    }
}

impl<'a> Run<'a> {
    fn new(shared: &'a Shared, link: &'a AlarmLink, of: DestinationOf, cut: OpenCut) -> Run<'a> {
        let (heard, sent, dating) = Default::default();
        Run { shared, link, destination_of: of, cut, heard, sent, dating }
    }

    /// Runs the alarms, and never returns. They are loaded again after a fault that may pass.
    async fn serve(&mut self, running: &mut Option<Chain>) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut is_resumed = self.cut.is_resumed;
        while self.shared.node().safe_mode().is_on() {
            sleep(PAUSE_MIN).await;
        }
        loop {
            let pause = backoff.next_delay();
            *running = None;
            let attempt = async {
                let chain = running.insert(Chain::load(self.shared, self.cut).await?);
                if chain.is_empty() {
                    std::future::pending::<()>().await;
                }
                self.follow(chain, is_resumed, Instant::now() + pause).await
            };
            if let Err(error) = attempt.await {
                log::warn!("query: cannot run the alarms while serving alone: {error}; retrying");
                sleep(pause).await;
            }
            is_resumed = true;
        }
    }

    /// Returns if a query that lacks memory should be loaded again, but not before `retry_at`.
    async fn follow(
        &mut self,
        chain: &mut Chain,
        is_resumed: bool,
        retry_at: Instant,
    ) -> Result<()> {
        let mut last = BTreeMap::new();
        chain.catch_up(&mut |result| keep_last(&mut last, result)).await?;
        let caught_up = last.clone();
        let mut offset = self.cut.records_from;
        let mut is_replaying = is_resumed;
        let mut wait = Duration::ZERO;
        while !chain.lacks_memory() || Instant::now() < retry_at {
            let covered = self.read(chain, &mut offset, wait).await?;
            let (mut results, dating) = (Vec::new(), self.dating);
            chain.work(covered, &mut |it| results.push(LocalResult { dating, ..it })).await?;
            // After a start, nothing is in doubt, and the clock may be a little behind.
            results.retain(|it| dating.is_some() || !is_repeated(it, &caught_up));
            if is_replaying {
                results.drain(..).for_each(|result| keep_last(&mut last, result));
                is_replaying = covered == LONG_AGO;
            }
            if !is_replaying {
                self.shared.set_alarms_alone(Some(chain.alarms()));
                let mut last: Vec<_> = std::mem::take(&mut last).into_values().collect();
                last.retain(|it| {
                    self.sent.get(&topic_key(it)).is_none_or(|sent| sent.0 != it.timestamp)
                });
                last.sort_by_key(|it| it.timestamp);
                for result in last.into_iter().chain(results) {
                    remember(&mut self.sent, topic_key(&result), (result.timestamp, result.dating));
                    self.link.send(LocalResult { cut: Some(self.cut.id), ..result }).await;
                }
            }
            wait = if covered == LONG_AGO { Duration::ZERO } else { TICK };
        }
        Ok(())
    }

    /// Passes the next records of the cut to the queries. Returns the uptime before which they
    /// have got everything, which is long ago if more records wait.
    async fn read(&mut self, chain: &mut Chain, offset: &mut i64, wait: Duration) -> Result<i64> {
        let asked_at = Moment::now().uptime;
        let fetch = fetch_own(&**self.shared.node(), (TOPIC, RECORDS), *offset, wait, READ_BYTES);
        let fetched = match wait.is_zero() {
            true => Some(fetch.await),
            false => within(wait, fetch).await,
        };
        let Some(fetched) = fetched.transpose()? else { return Ok(asked_at) };
        let end = fetched.high_watermark;
        let from = *offset;
        for batch in RecordCursor::new(fetched, from) {
            let batch = batch?;
            *offset = batch.end_offset();
            for record in batch.open()?.unread().flatten() {
                if let Some(topic) = (self.destination_of)(&record.data)
                    && chain.push(&topic, record.timestamp, &record.data)
                {
                    let key = (topic, record.data.key.map(Vec::from));
                    self.dating = Dating::of(&record.data);
                    remember(&mut self.heard, key, (record.timestamp, self.dating));
                }
            }
        }
        // A full log has deleted the rest.
        if *offset == from {
            *offset = from.max(end);
        }
        Ok(if *offset >= end { asked_at } else { LONG_AGO })
    }
}

fn topic_key(result: &LocalResult) -> TopicKey {
    (result.topic.clone(), result.key.clone())
}

/// Readings that were in doubt when the cut began can be both in a replica and in the local store.
fn is_repeated(result: &LocalResult, caught_up: &BTreeMap<TopicKey, LocalResult>) -> bool {
    caught_up.get(&topic_key(result)).is_some_and(|last| match last.timestamp - result.timestamp {
        0 => last.value == result.value,
        age_ms => (0..IN_DOUBT_MS_MAX).contains(&age_ms),
    })
}

/// Keeps only a key's last result, since the earlier ones are over.
fn keep_last(last: &mut BTreeMap<TopicKey, LocalResult>, result: LocalResult) {
    remember(last, topic_key(&result), result);
}

fn remember<T>(all: &mut BTreeMap<TopicKey, T>, key: TopicKey, value: T) {
    if all.len() < KEYS_MAX || all.contains_key(&key) {
        all.insert(key, value);
    }
}
