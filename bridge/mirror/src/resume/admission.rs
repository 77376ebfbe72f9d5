//! Adds the partitions of a topic to a session, each at its resume position.

use std::sync::Arc;

use weir_client::{Client, LATEST, Partition, Topic};
use weir_protocol::types::TopicId;

use crate::context::RouteContext;
use crate::gap::Gap;
use crate::placement::{Placement, differ};
use crate::position::{Position, Positions};
use crate::progress::{Key, Lane, Progress};
use crate::resume::decide::{ResumeInput, ResumePoint, recreated, resume_point};
use crate::resume::partitioning::{choose_placement, move_partition};
use crate::resume::recover::{STEP_OFFSETS, before_recreation, find_loss, recover_position};
use crate::resume::refill::{REFILL_RANGES, is_backfill_lost};
use crate::resume::rollback::saved_end;
use crate::resume::topics::TargetTopic;
use crate::send::backfill::{ensure_backfill, recover_backfill};
use crate::send::pipeline::Pipeline;
use crate::send::reader::{ReadPartition, may_have_holes};
use crate::send::retention::check_compaction;
use crate::send::writer::Written;
use crate::session_end::{SessionEnd, concerns_topic, is_refusal};
use crate::store::{Predecessor, TopicRecord, ids_differ};

/// The state of the target that a session has found at its start.
pub(crate) struct Admission {
    /// The group's committed positions. Each is removed when its partition is added.
    committed: Positions,
    /// The token that marks positions as those of this process.
    token: Option<u64>,
}

/// A topic while its partitions are added.
struct Adding {
    record: TopicRecord,
    placement: Placement,
    is_backfill_lost: bool,
    /// The number of lost ranges that may still become a backlog.
    refill_room: usize,
}

impl Admission {
    pub fn new(committed: Positions, token: Option<u64>) -> Admission {
        Admission { committed, token }
    }

    /// Adds a topic's new partitions to the reader and the writer.
    pub async fn add(
        &mut self,
        pipeline: &mut Pipeline<'_>,
        topic: &Topic,
        target: TargetTopic,
    ) -> Result<(), SessionEnd> {
        let name: Arc<str> = topic.name.as_str().into();
        let compacted = may_have_holes(pipeline.route.local(), &topic.name).await;
        if compacted {
            check_compaction(pipeline.route, &topic.name).await.map_err(SessionEnd::Target)?;
        }
        let saved = pipeline.route.store().topic(&topic.name).filter(|it| it.source_id == topic.id);
        let record = saved.unwrap_or_default();
        let placement = choose_placement(pipeline, &self.committed, topic, &target);
        let is_running = pipeline.writer.written.contains_key(&(name.clone(), 0));
        let is_backfill_lost =
            !is_running && is_backfill_lost(pipeline.route, topic, &record).await?;
        let mut adding = Adding { record, placement, is_backfill_lost, refill_room: REFILL_RANGES };
        for partition in &topic.partitions {
            let key: Key = (name.clone(), partition.index);
            if let Some(written) = pipeline.writer.written.get_mut(&key) {
                written.target_partitions = target.partitions;
                continue;
            }
            let (position, gap) =
                self.resume(pipeline, (topic, partition), &target, &mut adding).await?;
            pipeline.reader.partitions.push(ReadPartition {
                key: key.clone(),
                position: position.progress.position,
                end: pipeline.rollback.as_ref().map_or(i64::MAX, |rollback| rollback.end(&key)),
                topic_id: topic.id,
                leader_epoch: partition.leader_epoch,
                compacted,
                workarounds: pipeline.rejections.get(Lane::Live, &key),
                gap,
                ..ReadPartition::default()
            });
            let (target_topic, target_partitions) =
                (adding.placement.topic.clone(), target.partitions);
            pipeline
                .writer
                .written
                .insert(key, Written { target_topic, target_partitions, position });
        }
        let Adding { mut record, mut placement, .. } = adding;
        if is_backfill_lost {
            placement.unconfirmed[Lane::Backfill as usize] = 0..0;
        }
        if !record.backfills.is_empty()
            && !is_running
            && let Some(id) = ensure_backfill(pipeline, topic).await?
        {
            record.backfilled.target_id = id;
        }
        record.backfilled.partitions.retain(|_, ranges| !ranges.all.is_empty());
        record.partitions.truncate(topic.partitions.len());
        record.history.sending_epochs = topic.partitions.iter().map(|it| it.leader_epoch).collect();
        (record.source_id, record.target_id, record.placement) = (topic.id, target.id, placement);
        record.carrier = pipeline.carrier.clone();
        pipeline.route.store().set_topic(&name, record);
        Ok(())
    }

    /// Enters a partition's position in the record. Returns it with the gap that precedes it.
    async fn resume(
        &mut self,
        pipeline: &mut Pipeline<'_>,
        (topic, partition): (&Topic, &Partition),
        target: &TargetTopic,
        adding: &mut Adding,
    ) -> Result<(Position, Option<Gap>), SessionEnd> {
        let key: Key = (topic.name.as_str().into(), partition.index);
        let committed = self.committed.get(&(adding.placement.topic.clone(), key.1));
        let (is_first, has_moved) =
            (committed.is_none(), has_moved(&adding.record, committed, &adding.placement));
        let mut resume = self.find_resume_point(pipeline, topic, partition, target).await?;
        let progress = adding.progress(pipeline, &key, &resume, is_first).await?;
        let Adding { record, placement, .. } = adding;
        let position = progress.position;
        if resume.resends_all {
            log::warn!(
                "mirror {}: {} was deleted and created again on the target: {}-{} is sent again \
                 from offset {position}",
                pipeline.route.name(),
                placement.topic,
                key.0,
                key.1
            );
        }
        note_predecessor(pipeline.route, (record, placement), key.1, resume.gap.as_ref()).await?;
        if is_first && record.history.unmarked.contains(&key.1) {
            let reason = Gap::RESTORED.into();
            resume.gap.get_or_insert(Gap { from: position, to: position, reason });
        }
        let stored = record.set_progress(key.1, &progress);
        (stored.first, stored.target_next) = (resume.stored.first, resume.stored.target_next);
        if has_moved && (stored.target_next >= 0 || position > stored.first) {
            move_partition(pipeline, &key, record, placement).await?;
        }
        let target_next = record.partitions[key.1 as usize].target_next;
        let (token, epoch, shared) = (self.token, resume.epoch, placement.shared);
        Ok((
            Position { topic_id: topic.id, progress, target_next, token, epoch, shared },
            resume.gap,
        ))
    }

    /// Determines the position at which a partition resumes.
    async fn find_resume_point(
        &mut self,
        pipeline: &Pipeline<'_>,
        topic: &Topic,
        partition: &Partition,
        target: &TargetTopic,
    ) -> Result<ResumePoint, SessionEnd> {
        let route = pipeline.route;
        let (target_topic, index) = (route.target_name(&topic.name), partition.index);
        let committed = self.committed.remove(&(target_topic.clone(), index));
        let stored = route.store().partition_progress(topic, index);
        let saved = route.store().topic(&topic.name);
        let placement = saved.as_ref().map(|it| it.placement.clone()).unwrap_or_default();
        let at = (target_topic.as_str(), placement.partition(index));
        let exists = (at.1 as usize) < target.partitions;
        let is_target_new = target.is_new
            || target.id == TopicId::NONE
                && committed.is_none()
                && (!exists || ends_before(route.remote(), at, stored.target_next).await?);
        let is_same = saved.as_ref().is_some_and(|it| !ids_differ(it.source_id, topic.id));
        let (is_lost, is_known) = (committed.is_none() && is_same, !placement.topic.is_empty());
        let has_begun = saved.as_ref().is_some_and(|it| !it.history.sending_epochs.is_empty())
            && stored.target_next < 0
            && placement.shared.is_none()
            && (is_known || !route.is_shared());
        let predecessor = saved.as_ref().and_then(|it| it.predecessors.get(&index).copied());
        let predecessor = predecessor.filter(|_| is_lost && has_begun);
        let (source_id, target_id) = (topic.id, target.id);
        let input =
            ResumeInput { partition: index, source_id, is_target_new, target_id, saved, committed };
        let mut resume = resume_point(input);
        if placement.shared.is_some() && is_lost && !resume.resends_all {
            // Even the first transaction may have arrived without its response.
            resume.search_from.get_or_insert(0);
        } else if route.is_shared() && !is_known && route.store().route().site.is_some() {
            // The route has never written there, so all records are those of other sites.
            resume.search_from = None;
        }
        let key: Key = (topic.name.as_str().into(), index);
        let has_sent =
            stored.target_next > 0 && stored.position > placement.since(index).max(stored.first);
        if is_lost && has_sent && exists && !resume.resends_all {
            note_loss(pipeline, &key, at, &mut resume).await?;
        }
        if is_lost && has_begun && exists && !resume.resends_all && resume.search_from.is_none() {
            let from = (&key, resume.stored.position);
            let from = before_first_commit(route, from, at).await?;
            resume.search_from = from.max(predecessor.map(|it| it.target_end));
        }
        if resume.is_superseded && pipeline.rollback.is_some() && exists {
            let (target, origin) = (route.remote(), pipeline.reader.origin(&key));
            let found = before_recreation(target, at, &origin, stored.target_next).await;
            let found = found.map_err(SessionEnd::Target)?;
            resume.stored.position = found.unwrap_or_default().max(resume.stored.position);
        } else if let Some(from) = resume.search_from.filter(|_| !target.is_new && exists) {
            match find_position(pipeline, (topic, partition), from).await? {
                Some(found) => resume.stored.position = found.max(resume.stored.position),
                None => resume.gap = predecessor.map(|it| recreated(it.position)).or(resume.gap),
            }
        }
        Ok(resume)
    }
}

impl Adding {
    /// The progress of both lanes at a resume point. `is_first` says that none is committed.
    async fn progress(
        &mut self,
        pipeline: &mut Pipeline<'_>,
        key: &Key,
        resume: &ResumePoint,
        is_first: bool,
    ) -> Result<Progress, SessionEnd> {
        let (record, index) = (&mut self.record, key.1);
        let mut ranges = record.backfilled.partitions.remove(&index).unwrap_or_default();
        let mut progress =
            Progress { position: resume.stored.position, backlog: resume.backlog.clone() };
        let mut search_from =
            record.backfills.get(&index).map(|it| it.target_start).filter(|_| is_first);
        if resume.resends_all {
            let mut before = record.progress(index);
            if let Some(from) = search_from.take() {
                recover_backfill(pipeline, key, from, &mut before).await?;
            }
            let sent = before.backlog.first().map_or(i64::MAX, |range| range.start);
            ranges.start_over(if self.is_backfill_lost { 0 } else { sent });
        } else if resume.has_lost {
            ranges.lose(0, &mut progress);
            ranges.refill(&mut progress, self.refill_room);
            search_from = Some(0).filter(|_| !progress.backlog.is_empty());
        }
        progress
            .truncate(pipeline.rollback.as_ref().map_or(i64::MAX, |rollback| rollback.end(key)));
        if let Some(from) = search_from {
            recover_backfill(pipeline, key, from, &mut progress).await?;
        }
        ranges.resume(&progress);
        if self.is_backfill_lost {
            let start = pipeline.route.local().log_start(&key.0, index).await;
            ranges.lose(start.unwrap_or(0), &mut progress);
            record.backfills.remove(&index);
        }
        self.refill_room -= ranges.refill(&mut progress, self.refill_room);
        let committed = pipeline.writer.committed(&self.placement.topic, index);
        let is_replaced = |it: &&Progress| {
            record.superseded.get(&index) == Some(*it) || progress.backlog != resume.backlog
        };
        match committed.filter(is_replaced).filter(|committed| **committed != progress) {
            Some(committed) => record.superseded.insert(index, committed.clone()),
            None => record.superseded.remove(&index),
        };
        if !ranges.skipped.is_empty() {
            pipeline.skipped.insert(key.clone(), ranges.skipped.clone());
        }
        record.backfilled.partitions.insert(index, ranges);
        Ok(progress)
    }
}

/// Searches the target's records, from an offset on, for a position that it has not committed.
async fn find_position(
    pipeline: &Pipeline<'_>,
    (topic, partition): (&Topic, &Partition),
    from: i64,
) -> Result<Option<i64>, SessionEnd> {
    let key: Key = (topic.name.as_str().into(), partition.index);
    let found = recover_position(pipeline, &key, Lane::Live, from).await;
    let Some(found) = found.map_err(SessionEnd::Target)? else { return Ok(None) };
    // The target's records may be those of a history that was rolled back.
    let shared = saved_end(pipeline.route, topic, partition, |it| &it.sending_epochs).await?;
    Ok(Some(found.min(shared.unwrap_or(found))))
}

/// Saves where a recreated topic begins at the target, so that a search for its first transaction
/// does not find the records of the earlier topic. `marker` is the one between the two.
async fn note_predecessor(
    route: &RouteContext,
    (record, placement): (&mut TopicRecord, &Placement),
    index: i32,
    marker: Option<&Gap>,
) -> Result<(), SessionEnd> {
    record.predecessors.remove(&index);
    let Some(marker) = marker.filter(|_| placement.shared.is_none()) else { return Ok(()) };
    let target_end = match route.remote().offset_at(&placement.topic, index, LATEST).await {
        Err(error) if concerns_topic(&error) => 0,
        end => end.map_err(SessionEnd::Target)?,
    };
    record.predecessors.insert(index, Predecessor { position: marker.from, target_end });
    Ok(())
}

/// Moves a resume point back if the target has lost records that it had confirmed.
async fn note_loss(
    pipeline: &Pipeline<'_>,
    key: &Key,
    at: (&str, i32),
    resume: &mut ResumePoint,
) -> Result<(), SessionEnd> {
    let found = match find_loss(pipeline, key, at, resume.stored.target_next).await {
        Err(error) if is_refusal(&error) => None,
        found => found.map_err(SessionEnd::Target)?,
    };
    let Some(position) = found else { return Ok(()) };
    let stored = &mut resume.stored;
    (stored.position, stored.target_next) = (position.clamp(stored.first, stored.position), -1);
    (resume.search_from, resume.has_lost) = (None, true);
    log::warn!(
        "mirror {}: {} has lost records, as after a restore: {}-{} is sent again from offset {}",
        pipeline.route.name(),
        at.0,
        key.0,
        key.1,
        stored.position
    );
    Ok(())
}

/// The target offset from which to search for a first transaction that has arrived, but that the
/// site has not saved. A topic that is not shared ends with it. Its earlier records may be those of
/// another card, and are not worth their traffic.
async fn before_first_commit(
    route: &RouteContext,
    (key, position): (&Key, i64),
    at: (&str, i32),
) -> Result<Option<i64>, SessionEnd> {
    if route.local().log_end(&key.0, key.1).await.is_ok_and(|end| end <= position) {
        return Ok(None);
    }
    let end = route.remote().offset_at(at.0, at.1, LATEST).await.map_err(SessionEnd::Target)?;
    Ok((end > 0).then_some((end - STEP_OFFSETS).max(0)))
}

/// Whether a target partition ends before `offset`. Without topic ids, this is the only sign
/// that the topic was recreated.
async fn ends_before(target: &Client, at: (&str, i32), offset: i64) -> Result<bool, SessionEnd> {
    Ok(offset > 0
        && target.offset_at(at.0, at.1, LATEST).await.map_err(SessionEnd::Target)? < offset)
}

/// Whether the saved or the committed state puts a partition's records in another partition of the
/// same target topic.
fn has_moved(saved: &TopicRecord, committed: Option<&Position>, now: &Placement) -> bool {
    // A first transaction may have arrived without being saved as confirmed.
    let has_begun = saved.is_confirmed() || !saved.placement.topic.is_empty();
    let is_saved = has_begun && !saved.placement.is_for_other_topic(&now.topic);
    committed.is_some_and(|it| differ(it.shared, now.shared))
        || is_saved && differ(saved.placement.shared, now.shared)
}
