//! Finds the topics of a route on both sides, and adds their partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weir_client::{Broker, Error, ErrorKind, LATEST, NewTopic, Partition, Topic};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use crate::backlog::wanted;
use crate::begin::{Begin, Known, begin};
use crate::ended::Ended;
use crate::gap::Gap;
use crate::partitioning::too_few_partitions;
use crate::placement::{Placement, differ};
use crate::position::{Format, Position};
use crate::progress::{Key, Lane, Progress};
use crate::reader::{ReadPartition, may_have_holes};
use crate::recover::{SEARCH_OFFSETS, before_recreation, last_mirrored, last_mirrored_within};
use crate::rollback::saved_end;
use crate::session::Session;
use crate::settings::LinkKind;
use crate::store::{TopicRecord, is_another};
use crate::writer::Written;

/// Interval between checks of the source for new topics and partitions.
const DISCOVER_INTERVAL: Duration = Duration::from_secs(10);

/// Intervals for checking that the target's topics have not been recreated: soon after the last
/// record, and otherwise rarely, because each request costs bytes. A metered route checks only
/// while its connection is in use anyway, or when it renews its positions.
const CHECK_AFTER_SENDING: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(900);
const CHECK_INTERVAL_METERED: Duration = Duration::from_secs(3_600);

/// The metadata of a topic on the target.
pub(super) struct TargetTopic {
    /// `TopicId::NONE` from brokers older than Kafka 2.8.
    pub id: TopicId,
    /// Whether the topic has just been created.
    pub is_new: bool,
    pub partitions: usize,
}

impl Session<'_> {
    /// Adds the source's new topics and partitions to the session, and creates them on the target.
    pub async fn discover(&mut self) -> Result<bool, Ended> {
        self.discover_due = Instant::now() + DISCOVER_INTERVAL;
        self.reader.is_outdated = false;
        let cluster = self.reader.source.cluster(None).await.map_err(Ended::Source)?;
        if !cluster.is_first(&self.route.source.settings().bootstrap) {
            return Ok(false);
        }
        // The route may have been paused through another gateway of the site.
        self.route.catch_up().await;
        self.route.handle.saved(self.route.store.is_paused());
        if !self.target_is_the_same().await? {
            return Ok(false);
        }
        if self.writer.format == Format::One && self.route.format().await? == Format::Two {
            (self.writer.format, self.refresh_due) = (Format::Two, Instant::now());
        }
        let topics = wanted(&self.route.filter, cluster);
        for partition in &self.reader.partitions {
            let topic = topics.iter().find(|topic| *topic.name == *partition.key.0);
            if topic.is_none_or(|topic| topic.id != partition.topic_id) {
                return Ok(false);
            }
        }
        let known = |name: &str, index: i32| {
            self.reader.partitions.iter().any(|p| *p.key.0 == *name && p.key.1 == index)
        };
        let grown: Vec<Topic> = topics
            .into_iter()
            .filter(|t| t.partitions.iter().any(|p| !known(&t.name, p.index)))
            .collect();
        for topic in grown {
            match self.ensure_target(&topic, Lane::Live).await {
                Ok(target) => {
                    self.topics_failed.remove(&topic.name);
                    self.add(&topic, target).await?;
                    self.is_late = true;
                }
                // A topic that the target rejects must not stop the others.
                Err(error) if concerns_topic(&error) => {
                    log::warn!("mirror {}: {error}", self.route.settings.name);
                    self.topics_failed.insert(topic.name.clone(), error.to_string());
                }
                Err(error) => return Err(Ended::Target(error)),
            }
        }
        if self.route.store.has_unsaved() {
            // Save before sending, so that a partition is not restarted from its beginning twice.
            self.route.save().await;
        }
        Ok(true)
    }

    /// Returns false if a target topic was deleted or recreated. Queries the target only when a
    /// check is due.
    async fn target_is_the_same(&mut self) -> Result<bool, Ended> {
        let since = self.target_checked.map_or(Duration::MAX, |at| at.elapsed());
        let idle = self.sent_at.elapsed();
        let is_due = match self.route.settings.link {
            LinkKind::Unmetered => {
                since >= CHECK_INTERVAL || (CHECK_AFTER_SENDING..since).contains(&idle)
            }
            LinkKind::Metered => since >= CHECK_INTERVAL_METERED && idle < CHECK_AFTER_SENDING * 8,
        };
        if self.writer.written.is_empty() || !is_due && self.target_checked.is_some() {
            return Ok(true);
        }
        self.target_checked = Some(Instant::now());
        let names: BTreeMap<&str, &Key> =
            self.writer.written.iter().map(|(key, w)| (w.target_topic.as_str(), key)).collect();
        let asked: Vec<&str> = names.keys().copied().collect();
        let found = self.writer.target.cluster(Some(&asked)).await;
        let found = found.map_err(Ended::Target)?;
        Ok(!found.topics.iter().any(|topic| {
            let saved =
                names.get(topic.name.as_str()).and_then(|key| self.route.store.topic(&key.0));
            topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                || saved.is_some_and(|saved| is_another(saved.target_id, topic.id))
        }))
    }

    /// Creates the topic on the target, or adds partitions until it has as many as the source. A
    /// shared topic is never changed.
    pub async fn ensure_target(&self, topic: &Topic, lane: Lane) -> Result<TargetTopic, Error> {
        let name = lane.topic(&self.target_name(topic));
        let (needed, count) = match self.reader.is_shared {
            true => self.shared_partitions(topic, lane),
            false => (topic.partitions.len(), topic.partitions.len()),
        };
        let (found, is_new) = match self.writer.target.topic(&name).await {
            Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {
                (self.create_target(&name, count as i32).await?, true)
            }
            found => (found?, false),
        };
        let partitions = found.partitions.len();
        if partitions < needed && self.reader.is_shared {
            return Err(too_few_partitions(&name, partitions, needed));
        } else if partitions < needed {
            self.writer.target.create_partitions(&name, count as i32).await?;
        }
        Ok(TargetTopic { id: found.id, is_new, partitions: partitions.max(needed) })
    }

    async fn create_target(&self, name: &str, count: i32) -> Result<Topic, Error> {
        let target = &self.writer.target;
        let new = NewTopic {
            name: name.into(),
            partitions: count,
            replication_factor: self.route.settings.replication_factor,
            configs: Vec::new(),
        };
        match target.create_topic(&new).await {
            Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
            other => other?,
        }
        log::info!("mirror {}: created topic {name}", self.route.settings.name);
        // The new topic may take a moment to appear in the brokers' metadata.
        target.retry(Broker::Leader(name, 0), async || target.topic(name).await).await
    }

    /// Adds a topic's new partitions to the reader and the writer, each at its resume position.
    async fn add(&mut self, topic: &Topic, target: TargetTopic) -> Result<(), Ended> {
        let name: Arc<str> = topic.name.as_str().into();
        let compacted = may_have_holes(&self.reader.source, &topic.name).await;
        let saved = self.route.store.topic(&topic.name).filter(|it| it.source_id == topic.id);
        let mut record = saved.unwrap_or_default();
        let mut placement = self.placement(topic, &target);
        for partition in &topic.partitions {
            let key: Key = (name.clone(), partition.index);
            if let Some(written) = self.writer.written.get_mut(&key) {
                written.target_partitions = target.partitions;
                continue;
            }
            let end = self.rollback.as_ref().map_or(i64::MAX, |rollback| rollback.end(&key));
            let committed = self.committed.get(&(placement.topic.clone(), key.1));
            let (is_first, has_moved) =
                (committed.is_none(), has_moved(&record, committed, &placement));
            let mut begin = self.begin(topic, partition, &target).await?;
            let mut progress = Progress { position: begin.place.position, backlog: begin.backlog };
            progress.truncate(end);
            if let Some(backfill) = record.backfills.get(&key.1).filter(|_| is_first) {
                self.recover_backfill(&key, backfill.target_start, &mut progress).await?;
            }
            let position = progress.position;
            if is_first && record.history.unmarked.contains(&key.1) {
                let reason = Gap::RESTORED.into();
                begin.gap.get_or_insert(Gap { from: position, to: position, reason });
            }
            self.reader.partitions.push(ReadPartition {
                key: key.clone(),
                position,
                topic_id: topic.id,
                compacted,
                refused: self.route.refused(Lane::Live, &key),
                blocked_until: None,
                error: None,
                is_refused: false,
                gap: begin.gap,
                leader_epoch: partition.leader_epoch,
                last_batch: None,
                end,
            });
            let place = record.set_progress(key.1, &progress);
            (place.first, place.target_next) = (begin.place.first, begin.place.target_next);
            if has_moved && (place.target_next >= 0 || position > place.first) {
                self.move_partition(&key, &mut record, &mut placement).await?;
            }
            let target_next = record.places[key.1 as usize].target_next;
            let (token, epoch, shared) = (self.token, begin.epoch, placement.shared);
            let position =
                Position { topic_id: topic.id, progress, target_next, token, epoch, shared };
            let (target_topic, target_partitions) = (placement.topic.clone(), target.partitions);
            self.writer.written.insert(key, Written { target_topic, target_partitions, position });
        }
        if !record.backfills.is_empty() {
            self.ensure_backfill(topic).await?;
        }
        record.places.truncate(topic.partitions.len());
        record.history.sending_epochs = topic.partitions.iter().map(|it| it.leader_epoch).collect();
        (record.source_id, record.target_id, record.placement) = (topic.id, target.id, placement);
        self.route.store.set_topic(&name, record);
        Ok(())
    }

    /// Determines the position at which a partition resumes.
    async fn begin(
        &mut self,
        topic: &Topic,
        partition: &Partition,
        target: &TargetTopic,
    ) -> Result<Begin, Ended> {
        let (target_topic, index) = (self.target_name(topic), partition.index);
        let committed = self.committed.remove(&(target_topic.clone(), index));
        let place = self.route.store.place(&topic.name, topic.id, index);
        let mut saved = self.route.store.topic(&topic.name);
        let placement = saved.as_ref().map(|it| it.placement.clone()).unwrap_or_default();
        let at = (target_topic.as_str(), placement.partition(index));
        let exists = (at.1 as usize) < target.partitions;
        let is_target_new = target.is_new
            || target.id == TopicId::NONE
                && committed.is_none()
                && (!exists || self.ends_before(at, place.target_next).await?);
        if let Some(saved) = saved.as_mut().filter(|_| committed.is_some())
            && placement.is_elsewhere(&target_topic)
        {
            // The route has returned to an earlier prefix, and continues where it left off there.
            saved.places.iter_mut().for_each(|place| place.target_next = -1);
        }
        let is_same = saved.as_ref().is_some_and(|it| !is_another(it.source_id, topic.id));
        let (is_lost, is_known) = (committed.is_none() && is_same, !placement.topic.is_empty());
        let (source_id, target_id) = (topic.id, target.id);
        let mut begin = begin(Known {
            partition: index,
            source_id,
            is_target_new,
            target_id,
            saved,
            committed,
        });
        if placement.shared.is_some() && is_lost && !begin.is_anew {
            // Even the first transaction may have arrived without its response.
            begin.search_from.get_or_insert(0);
        } else if self.reader.is_shared && !is_known && self.has_named_identity() {
            // The route has never written there, so all records are those of other sites.
            begin.search_from = None;
        }
        if begin.is_anew {
            log::warn!(
                "mirror {}: {target_topic} was deleted and created again on the target: \
                 {}-{index} is sent again from offset {}",
                self.route.settings.name,
                topic.name,
                begin.place.position
            );
        }
        let key: Key = (topic.name.as_str().into(), index);
        if begin.is_superseded && self.rollback.is_some() && exists {
            let (target, origin) = (&self.writer.target, self.reader.origin(&key));
            let found = before_recreation(target, at, &origin, place.target_next).await;
            let found = found.map_err(Ended::Target)?;
            begin.place.position = found.unwrap_or_default().max(begin.place.position);
        } else if let Some(from) = begin.search_from.filter(|_| !target.is_new && exists) {
            let found = self.recover(&key, Lane::Live, from).await?.unwrap_or_default();
            // The target's records may be those of a history that was rolled back.
            let shared = saved_end(self.route, topic, partition, |it| &it.sending_epochs).await?;
            begin.place.position = found.min(shared.unwrap_or(found)).max(begin.place.position);
        }
        Ok(begin)
    }

    fn has_named_identity(&self) -> bool {
        self.route.store.route().is_some_and(|record| record.site.is_some())
    }

    pub fn target_name(&self, topic: &Topic) -> String {
        format!("{}{}", self.route.settings.prefix, topic.name)
    }

    /// Whether a target partition ends before `offset`. Without topic ids, this is the only sign
    /// that the topic was recreated.
    async fn ends_before(
        &self,
        (topic, partition): (&str, i32),
        offset: i64,
    ) -> Result<bool, Ended> {
        if offset <= 0 {
            return Ok(false);
        }
        let asked = [(topic.to_string(), partition, LATEST)];
        let found = self.writer.target.list_offsets(&asked).await;
        let found = found.map_err(Ended::Target)?;
        Ok(found.first().is_some_and(|end| end.offset < offset))
    }

    /// Searches a lane's topic, from an offset on, for the position after the route's last record.
    pub async fn recover(&self, key: &Key, lane: Lane, from: i64) -> Result<Option<i64>, Ended> {
        let (target, origin) = (&self.writer.target, self.reader.origin(key));
        let placement = self.route.store.topic(&key.0).unwrap_or_default().placement;
        let topic = lane.topic(&format!("{}{}", self.route.settings.prefix, key.0));
        let at = (topic.as_str(), placement.partition(key.1));
        if placement.shared.is_none() {
            return last_mirrored(target, at, &origin, from).await.map_err(Ended::Target);
        }
        let mut within = placement.unconfirmed[lane as usize].clone();
        within.start = within.start.max(from);
        if self.rollback.is_some() {
            // The range is as old as the backup, and later records follow it.
            within.end += SEARCH_OFFSETS;
        }
        last_mirrored_within(target, at, &origin, within).await.map_err(Ended::Target)
    }
}

/// Whether the saved or the committed state puts a partition's records in another partition of the
/// same target topic.
fn has_moved(saved: &TopicRecord, committed: Option<&Position>, now: &Placement) -> bool {
    let is_saved = saved.places.iter().any(|place| place.target_next >= 0)
        && !saved.placement.is_elsewhere(&now.topic);
    committed.is_some_and(|it| differ(it.shared, now.shared))
        || is_saved && differ(saved.placement.shared, now.shared)
}

/// Whether the target rejects a topic, rather than the link having failed. Some targets have no
/// CreateTopics or CreatePartitions.
pub(super) fn concerns_topic(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Code(_) | ErrorKind::Unsupported)
}
