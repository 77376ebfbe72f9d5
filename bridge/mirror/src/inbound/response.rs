//! Stores one fetch response in one local transaction, and reports the records that were skipped.

use std::ops::Range;
use std::time::Duration;

use weir_client::{Error, Fetched, Topic};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use super::commands::{Outcome, Receipt};
use super::copy::{Copied, Copier};
use super::key::Key;
use super::positions::{InboundPositions, Newest, TopicOffsets};
use super::session::{End, InboundSession};
use super::state::InboundEnd;
use super::timekeeping::{NO_TIME, batches, can_expire};
use super::writer::LocalWriter;

/// A position that has only passed the commands of other sites is stored at this interval.
const STORE_SKIPPED_EVERY: Duration = Duration::from_secs(3_600);

impl InboundSession<'_> {
    /// Returns whether any position has moved.
    pub async fn store(&mut self, response: Vec<Fetched>) -> Result<bool, InboundEnd> {
        let (mut results, mut with_records) = (Vec::new(), Vec::new());
        let mut changes = InboundPositions::default();
        for fetched in response {
            let key = (fetched.topic.clone(), fetched.partition);
            let topic = self.topics.get(&key.0);
            let is_known = |topic: &&Topic| topic.partitions.iter().any(|it| it.index == key.1);
            let Some(topic) = topic.filter(is_known).cloned() else { continue };
            let (before, position) =
                (self.ends.remove(&key), self.writer.committed().offset(&topic, key.1));
            let is_live = before.as_ref().is_some_and(|end| end.high_watermark <= position);
            if fetched.error_code == ErrorCode::NONE {
                self.ends.insert(key.clone(), end_of(&fetched, before));
            }
            match fetched.error_code {
                ErrorCode::NONE if fetched.records.is_empty() => {
                    results.push((key, Copied { position, ..Copied::default() }));
                }
                ErrorCode::NONE => with_records.push((fetched, is_live)),
                ErrorCode::OFFSET_OUT_OF_RANGE => {
                    let copied =
                        self.reposition(&topic, key.1).await.map_err(InboundEnd::Centre)?;
                    results.push((key, copied));
                    self.may_probe = true;
                }
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                    self.block(key, "it requires the Read permission at the centre".into(), false);
                }
                code => self.block(key, format!("the centre: {code}"), code.is_retriable()),
            }
        }
        self.inbound.downlinks().opened().await;
        if with_records.iter().any(|(fetched, _)| can_expire(self.route, fetched)) {
            let centre = self.centre_client();
            self.inbound.time.ask(&centre).await.map_err(InboundEnd::Centre)?;
            let live = with_records.iter().filter(|(_, is_live)| *is_live);
            live.for_each(|(fetched, _)| self.inbound.time.compare_with(fetched));
        }
        for (fetched, is_live) in &with_records {
            let key = (fetched.topic.clone(), fetched.partition);
            let progress = self.changed(&mut changes, &key.0);
            match self.copy(fetched, *is_live, progress).await {
                Ok(copied) => results.push((key, copied)),
                Err(error) => return self.rejected(key, error).await.map(|()| false),
            }
        }
        self.commit(changes, results).await
    }

    /// The progress in a topic, among the changes of a transaction.
    fn changed<'a>(&self, changes: &'a mut InboundPositions, name: &str) -> &'a mut TopicOffsets {
        changes.topics.entry(name.into()).or_insert_with(|| self.progress_in(&self.topics[name]))
    }

    async fn copy(
        &mut self,
        fetched: &Fetched,
        is_live: bool,
        progress: &mut TopicOffsets,
    ) -> Result<Copied, Error> {
        let (inbound, name) = (&*self.inbound, fetched.topic.as_str());
        let position = progress.offset(fetched.partition);
        let ledger = progress.ledger.as_mut().filter(|_| self.route.command_qos(name).is_some());
        if ledger.as_ref().is_some_and(|ledger| ledger.is_full()) {
            let error = Some("too many commands wait for their receipts".into());
            return Ok(Copied { position, error, ..Copied::default() });
        }
        let mut copier = Copier {
            source: &self.topics[name],
            partition: fetched.partition,
            local_topic: &progress.local,
            centre: &self.centre,
            site: inbound.site(),
            expire_after: self.route.settings().expire_after,
            clocks: inbound.time.clocks(),
            ages: &inbound.time.ages(&(name.into(), fetched.partition), is_live),
            addressee: self.route.settings().shared_site(),
            ledger,
            memory: self.route.memory(),
            has_plain_writer: inbound.upward().writers(name).any(|(up, _)| !up.transactional),
            checks_timestamps: inbound.rejects_timestamps(name),
        };
        copier.copy(self.writer, fetched).await
    }

    /// Aborts the transaction, and lets the other partitions continue without the one that failed.
    async fn rejected(&mut self, key: Key, error: Error) -> Result<(), InboundEnd> {
        match error.code() {
            None | Some(ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH) => {
                return Err(InboundEnd::Local(error));
            }
            Some(ErrorCode::INVALID_TIMESTAMP) => self.inbound.note_rejected_timestamp(&key.0),
            Some(_) => {}
        }
        self.inbound.check_site().await.map_err(|_| InboundEnd::Local(error.clone()))?;
        *self.writer = LocalWriter::open(self.route).await.map_err(InboundEnd::Local)?;
        self.block(key, format!("the gateway: {error}"), false);
        Ok(())
    }

    async fn commit(
        &mut self,
        mut changes: InboundPositions,
        results: Vec<(Key, Copied)>,
    ) -> Result<bool, InboundEnd> {
        let (mut moved, mut is_skipping) = (Vec::new(), self.route.is_shared());
        for ((name, partition), copied) in &results {
            let before = self.writer.committed().offset(&self.topics[name], *partition);
            if copied.position == before {
                continue;
            }
            let progress = self.changed(&mut changes, name);
            match copied.position < before {
                true => progress.rewind(*partition, copied.position),
                false => progress.advance(*partition, copied.position),
            }
            if let Some(timestamp) = copied.newest {
                let newest = progress
                    .newest
                    .entry(*partition)
                    .or_insert(Newest { since: before, timestamp });
                newest.timestamp = newest.timestamp.max(timestamp);
            }
            is_skipping &= copied.records + copied.commands + copied.expired + copied.gaps == 0;
            moved.push((name, copied.commands > 0 || copied.position < before));
        }
        changes.topics.retain(|name, _| moved.iter().any(|it| it.0 == name));
        let has_moved = !changes.is_empty();
        for (name, progress) in &mut changes.topics {
            if moved.contains(&(name, true)) {
                self.write_notes(name, progress, false).await?;
            }
        }
        if is_skipping && self.writer.idle_for() < STORE_SKIPPED_EVERY {
            changes.topics.into_iter().for_each(|(name, it)| self.writer.defer(&name, it));
        } else if has_moved {
            self.commit_locally(changes).await?;
            self.route.handle().update(|status| status.transactions += 1);
        }
        for (key, copied) in results {
            self.report(&key, &copied);
            self.continue_after(key, copied).await?;
        }
        Ok(has_moved)
    }

    pub async fn commit_locally(&mut self, changes: InboundPositions) -> Result<(), InboundEnd> {
        self.writer.commit(changes).await.map_err(InboundEnd::Local)
    }

    /// Blocks or unblocks a partition.
    async fn continue_after(&mut self, key: Key, copied: Copied) -> Result<(), InboundEnd> {
        let end = self.ends.get(&key).map_or(i64::MAX, |end| end.high_watermark);
        if self.inbound.time.note(&key, (copied.position, end), copied.held.is_some()) {
            // The centre's answer may tell the time.
            let receipt = Receipt::new((key.1, copied.position), copied.held, Outcome::Held);
            self.write_receipts(&key.0, &[receipt]).await?;
        }
        let is_held = copied.held.is_some() && self.inbound.time.time().now_ms().is_none();
        match copied.error.or(is_held.then(|| NO_TIME.into())) {
            Some(error) => self.block(key, error, false),
            None => self.unblock(&key),
        }
        Ok(())
    }

    pub fn report(&mut self, key: &Key, copied: &Copied) {
        let (route, (topic, partition)) = (self.route.name(), key);
        if copied.expired > 0 {
            log::warn!(
                "mirror {route}: {} records of {topic}-{partition} before offset {} had expired \
                 and were dropped. If they were recent, check the sender's clock",
                copied.expired,
                copied.position
            );
        }
        let gap = copied.gap.as_ref().map(|gap| match copied.gaps {
            1 => format!("{topic}-{partition}: {gap}"),
            gaps => format!("{topic}-{partition}: {gap} (and {} more)", gaps - 1),
        });
        if let Some(gap) = &gap {
            log::warn!("mirror {route}: {gap}");
            self.inbound.add_gaps(key, copied.gaps);
        }
        self.route.handle().update(|status| {
            status.records += copied.records;
            status.loops += copied.loops;
            status.schema_ids.add_all(&copied.schema_ids);
            status.expired += copied.expired;
            status.gaps += copied.gaps;
            status.last_error = gap.or(status.last_error.take());
        });
    }

    /// Finds the position at which to resume when the centre no longer has the current one.
    async fn reposition(&self, topic: &Topic, partition: i32) -> Result<Copied, Error> {
        let from = self.writer.committed().offset(topic, partition);
        let Range { start, end } = self.centre_client().log_range(&topic.name, partition).await?;
        let mut copied = Copied { position: from, ..Copied::default() };
        if from < start {
            copied.position = start;
            let last = start - 1;
            copied.note_gap(|| {
                format!("the centre deleted offsets {from} to {last} before they were mirrored")
            });
        } else if from > end && end >= 0 {
            // Without topic ids, a shorter log most likely belongs to a new topic.
            let resume = if topic.id == TopicId::NONE { start } else { end };
            let resume =
                self.find_fork(topic, partition).await?.map_or(resume, |it| it.min(resume));
            copied.position = resume;
            copied.note_gap(|| format!("the centre has no offset {from}; resuming at {resume}"));
        } else {
            copied.error = Some(format!("the centre rejects offset {from} as out of range"));
        }
        Ok(copied)
    }

    /// Returns the offset from which the centre has other records than those that were copied. A
    /// record there that is newer than any of them proves it. Leader epochs would not do, because a
    /// cluster that is restored from a disk snapshot uses them again.
    pub async fn find_fork(&self, topic: &Topic, partition: i32) -> Result<Option<i64>, Error> {
        let Some(progress) = self.writer.committed().of(topic) else { return Ok(None) };
        let Some(newest) = progress.newest.get(&partition).filter(|it| it.timestamp >= 0) else {
            return Ok(None);
        };
        let query = [(topic.name.clone(), partition, newest.timestamp.saturating_add(1))];
        let found = self.centre_client().list_offsets(&query).await?.pop();
        let newer = found.filter(|it| it.timestamp > newest.timestamp).map(|it| it.offset);
        Ok(newer.filter(|offset| (newest.since..progress.offset(partition)).contains(offset)))
    }
}

fn end_of(fetched: &Fetched, before: Option<End>) -> End {
    let Fetched { high_watermark, last_stable_offset: stable, .. } = *fetched;
    let same = before.and_then(|it| it.transaction).filter(|(first, _)| *first == stable);
    // Brokers without transactions report no last stable offset.
    let is_open = (0..high_watermark).contains(&stable);
    let transaction = is_open.then(|| same.unwrap_or((stable, runtime::now())));
    let (next, newest) = extent(fetched);
    let has_more = next < if is_open { stable } else { high_watermark };
    End { high_watermark, transaction, timestamp: Some(newest).filter(|it| *it >= 0 && has_more) }
}

/// The offset after the last complete batch of a response, and the highest timestamp in it.
fn extent(fetched: &Fetched) -> (i64, i64) {
    batches(fetched).fold((0, -1), |(_, newest), batch| {
        (batch.end_offset(), newest.max(batch.header().max_timestamp))
    })
}
