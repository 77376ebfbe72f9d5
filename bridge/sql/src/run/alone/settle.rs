//! Corrects the devices after a merge, where the site's alarms have not followed this gateway's.
//!
//! The site does not act on an alarm that is over by the time that it reads the merged readings.
//! It never raises an alarm whose sensor has moved to another gateway and recovered there, so
//! it never clears it either, and a horn that was switched on here would stay on. So the alarms
//! here go on to read the site's newer readings of the sensors that they have heard, including
//! those that another gateway has merged.
//!
//! | for a key that was sent a result here | then |
//! |---|---|
//! | the site writes a result with that time or a later one | the site has taken it over |
//! | the site's last result is the same one, but marked as past, and none follows | both agree |
//! | a reading causes a result here, and the site passes it without one | that result is sent |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weir_protocol::batch::{Headers, Record};

use super::chain::Chain;
use super::{TopicKey, load, topic_key};
use crate::catalog::Progress;
use crate::run::clock::LONG_AGO;
use crate::run::task::MERGE_PAUSE_MS;
use crate::shared::Shared;
use weir_client::headers::{MERGED, PAST};
use weir_client::{AlarmLink, FetchFrom, LocalResult, OwnedRecord, Replica, Result, fetch_own};
use weir_net::runtime::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which the site's results are taken to be the last word.
const SETTLED_AFTER: Duration = Duration::from_secs(3_600);

/// The time that a result takes through the site's queries once the first has committed it.
const COMMITTED_WITHIN: Duration = Duration::from_secs(5);

/// The same after a merged reading, whose result the site holds back until all merges have paused.
const RELEASED_WITHIN: Duration =
    COMMITTED_WITHIN.saturating_add(Duration::from_millis(MERGE_PAUSE_MS as u64));

/// The time for which this gateway's list of alarms stands in for the site's, which waits for the
/// end of the merge before it raises any.
const LISTED_FOR: Duration = Duration::from_secs(10);

/// The records at the end of a result topic that are searched for the site's results.
const SEARCHED_MAX: i64 = 20_000;

/// The most cuts that wait to be settled. Each holds a copy of the alarms' state.
const UNSETTLED_MAX: usize = 4;

struct Correction {
    result: LocalResult,
    /// The positions that the site's queries must pass, and since when they have.
    causes: Vec<FetchFrom>,
    passed_at: Option<Instant>,
}

/// A cut that has ended, with the alarms as it has left them.
pub(super) struct Merged {
    chain: Chain,
    /// The timestamp of each sensor's last reading in the cut.
    heard: BTreeMap<TopicKey, i64>,
    /// The timestamp of the newest reading of each of them that the alarms have got since.
    followed: BTreeMap<TopicKey, i64>,
    /// The timestamp of each key's last result that was sent, until the key is settled.
    sent: BTreeMap<TopicKey, i64>,
    /// The time since which the site's last result for a key has been that one, marked as past.
    agreed: BTreeMap<TopicKey, Instant>,
    /// The positions in the site's readings, and in its results.
    sources: Vec<FetchFrom>,
    outputs: Vec<FetchFrom>,
    /// The ends of the readings that the alarms have got.
    causes: Vec<FetchFrom>,
    corrections: BTreeMap<TopicKey, Correction>,
    /// The time at which a merged reading of any gateway was last seen.
    merged_at: Instant,
}

/// Removes each cut once it is settled. A call that is cancelled may be repeated.
pub(super) async fn all(shared: &Shared, link: &AlarmLink, cuts: &mut Vec<Merged>) {
    cuts.retain(|cut| !cut.sent.is_empty());
    cuts.drain(..cuts.len().saturating_sub(UNSETTLED_MAX));
    let merged_at = Instant::now();
    while !cuts.is_empty() && merged_at.elapsed() < SETTLED_AFTER {
        sleep(CHECK_INTERVAL).await;
        if merged_at.elapsed() >= LISTED_FOR {
            shared.set_alarms_alone(None);
        }
        for cut in &mut *cuts {
            cut.step(shared, link).await.unwrap_or_else(|error| log::debug!("query: {error}"));
        }
        cuts.retain(|cut| !cut.sent.is_empty());
    }
    cuts.clear();
}

impl Merged {
    pub fn new(
        chain: Chain,
        heard: BTreeMap<TopicKey, i64>,
        sent: BTreeMap<TopicKey, i64>,
    ) -> Merged {
        let (sources, (followed, agreed, outputs, causes, corrections)) =
            (chain.sources().cloned().collect(), Default::default());
        let merged_at = Instant::now();
        Merged {
            chain,
            heard,
            followed,
            sent,
            agreed,
            sources,
            outputs,
            causes,
            corrections,
            merged_at,
        }
    }

    /// Leaves the keys that have got results in a later cut to that one.
    pub fn forget(&mut self, sent_later: &BTreeMap<TopicKey, i64>) {
        self.sent.retain(|key, _| !sent_later.contains_key(key));
    }

    async fn step(&mut self, shared: &Shared, link: &AlarmLink) -> Result<()> {
        if self.outputs.is_empty() {
            self.outputs = self.find_outputs(shared).await;
        }
        for index in 0..self.sources.len() {
            self.read_site(shared, index).await?;
        }
        let mut keep = |result: LocalResult| {
            if self.sent.contains_key(&topic_key(&result)) {
                let causes = self.causes.clone();
                let correction = Correction { result, causes, passed_at: None };
                self.corrections.insert(topic_key(&correction.result), correction);
            }
        };
        self.chain.work(LONG_AGO, &mut keep).await?;
        for index in 0..self.outputs.len() {
            self.read_results(shared, index).await?;
        }
        // A result is also marked as past when a newer reading ends it, which may not be here yet.
        let is_agreed = |key: &TopicKey| {
            self.agreed.get(key).is_some_and(|since| since.elapsed() >= COMMITTED_WITHIN)
        };
        self.sent.retain(|key, _| !is_agreed(key) || self.corrections.contains_key(key));
        self.corrections.retain(|key, _| self.sent.contains_key(key));
        self.correct(shared, link).await
    }

    /// The partitions of the results that were sent, each near its end.
    async fn find_outputs(&self, shared: &Shared) -> Vec<FetchFrom> {
        let topics = self.chain.stages().iter().map(|stage| &stage.definition().source.topic);
        let mut outputs = Vec::new();
        for topic in topics.filter(|topic| self.sent.keys().any(|(sent, _)| sent == *topic)) {
            for partition in 0.. {
                let node = &**shared.node();
                let end = fetch_own(node, (topic, partition), i64::MAX, Duration::ZERO, 1).await;
                let Ok(end) = end.map(|fetched| fetched.high_watermark) else { break };
                outputs.push(FetchFrom::new(topic, partition, (end - SEARCHED_MAX).max(0)));
            }
        }
        outputs
    }

    /// Queues the changes of tables, and the readings that are newer than those of the cut. Notes
    /// in `causes` where the last of them ends.
    async fn read_site(&mut self, shared: &Shared, index: usize) -> Result<()> {
        let (chain, from, causes) = (&mut self.chain, &mut self.sources[index], &mut self.causes);
        let mut inputs = chain.stages().iter().flat_map(|stage| &stage.plan().inputs);
        let is_table = inputs.any(|input| input.is_lookup && input.source.topic == from.topic);
        let mut end = None;
        let mut each = |record: OwnedRecord| {
            let OwnedRecord { key, value, timestamp, .. } = &record;
            let headers = record.headers.iter().filter(|_| !record.is_external);
            let mut headers: Vec<_> = headers.map(|(name, it)| (&**name, it.as_deref())).collect();
            let is_merged = headers.iter().any(|(name, _)| *name == MERGED);
            if is_merged {
                self.merged_at = Instant::now();
            }
            let sensor = (from.topic.clone(), key.as_deref().map(Vec::from));
            let mut is_newer = self.heard.get(&sensor).map_or(is_table, |heard| timestamp > heard);
            if is_newer && !is_table {
                // Merges add readings out of order. The newest counts as if it had been heard here.
                headers.retain(|(name, _)| *name != MERGED);
                let newest = self.followed.entry(sensor).or_insert(*timestamp);
                is_newer = !is_merged || timestamp >= newest;
                *newest = *timestamp.max(newest);
            }
            if is_newer {
                let mut buffer = Vec::new();
                let headers = Headers::encode(&headers, &mut buffer);
                let (key, value) = (key.as_deref(), value.as_deref());
                let data = Record { offset_delta: 0, timestamp_delta: 0, key, value, headers };
                chain.push(&from.topic, *timestamp, &data);
                end = Some(record.offset + 1);
            }
        };
        from.offset = Replica::open(shared.node(), from.clone()).await?.read(&mut each).await?;
        if let Some(offset) = end {
            causes.retain(|it| it.topic != from.topic || it.partition != from.partition);
            causes.push(FetchFrom { offset, ..from.clone() });
        }
        Ok(())
    }

    /// Forgets the keys that the site has taken over, and notes those on which it agrees.
    async fn read_results(&mut self, shared: &Shared, index: usize) -> Result<()> {
        let from = &mut self.outputs[index];
        let replica = Replica::open(shared.node(), from.clone()).await?;
        let mut each = |record: OwnedRecord| {
            let key = (from.topic.clone(), record.key.map(Vec::from));
            let Some(&sent) = self.sent.get(&key).filter(|it| record.timestamp >= **it) else {
                return;
            };
            if record.is_external || record.headers.iter().all(|(name, _)| name != PAST) {
                self.sent.remove(&key);
            } else if record.timestamp == sent {
                self.agreed.insert(key, Instant::now());
            } else {
                self.agreed.remove(&key);
            }
        };
        from.offset = replica.read(&mut each).await?;
        Ok(())
    }

    /// Sends the corrections whose causes the site has processed.
    async fn correct(&mut self, shared: &Shared, link: &AlarmLink) -> Result<()> {
        let (chain, corrections) = (&self.chain, &mut self.corrections);
        if corrections.is_empty() {
            return Ok(());
        }
        let all = load::progress(shared).await?;
        let has_passed = |cause: &FetchFrom| {
            let mut queries = chain.stages().iter().filter_map(|it| it.definition().query.as_ref());
            queries.all(|query| {
                // It has been dropped.
                let Some(Progress { inputs: stored, .. }) = query.stored_progress(&all) else {
                    return false;
                };
                let read = query.inputs.iter().zip(stored).filter(|it| it.0.topic == cause.topic);
                let mut positions = read.map(|it| it.1.partitions.get(cause.partition as usize));
                positions.all(|it| it.is_some_and(|position| position.offset >= cause.offset))
            })
        };
        for correction in corrections.values_mut().filter(|it| it.causes.iter().all(has_passed)) {
            correction.passed_at.get_or_insert_with(Instant::now);
        }
        let is_due = |it: &Correction| {
            it.passed_at.is_some_and(|at| at.max(self.merged_at).elapsed() >= RELEASED_WITHIN)
        };
        for (key, correction) in corrections.iter().filter(|(_, it)| is_due(it)) {
            link.send(correction.result.clone()).await;
            self.sent.remove(key);
        }
        Ok(())
    }
}
