//! Detects that the target's positions belong to another history of the source, and continues
//! under a new identity from the point where the two histories fork.
//!
//! | evidence | cause | the histories are the same up to |
//! |---|---|---|
//! | the site has a new restore point | `weir restore` | the first epoch after the restore |
//! | a position lies beyond the end of its epoch | a card was copied back | the end of that epoch |
//! | a position has an unknown token | the same, or a clone | the last epoch with contact |
//!
//! A partition resumes at the target's position or at the fork, whichever is lower. If the fork is
//! unknown, it resumes at the position that the site has saved: that may repeat records, but skips
//! none.
//!
//! After `weir restore`, the records before the fork are still sent under the old identity. Its
//! positions then show that they have arrived, in case the same backup is restored once more.

mod new_targets;

use std::collections::HashMap;

use weir_client::{EARLIEST, EpochEnd, ErrorKind, Partition, Topic};
use weir_protocol::small::SmallMap;
use weir_protocol::types::TopicId;

use self::new_targets::follow_new_targets;
use crate::context::RouteContext;
use crate::placement::{SitePartition, differ};
use crate::position::{Position, Positions};
use crate::progress::{Key, Progress};
use crate::resume::identity::{Identity, suffix};
use crate::session_end::SessionEnd;
use crate::status::backlog::mirrored_topics;
use crate::store::{PartitionProgress, TopicHistory, TopicRecord, ids_differ};

/// The differences between the source's history and the one that was mirrored to the target.
#[derive(Debug, Default)]
pub(crate) struct Rollback {
    topics: Vec<Topic>,
    forks: HashMap<Key, Fork>,
    /// The first leader epoch after the restore, if that is the cause.
    restore_epoch: Option<i32>,
}

#[derive(Clone, Debug)]
struct Fork {
    /// The first offset that may hold another record than it did in the target's history.
    offset: i64,
    /// The progress of the route, limited to the shared history.
    progress: Progress,
    stored: PartitionProgress,
    /// Whether the source is known to have lost records here. A clone has lost none.
    is_loss: bool,
    /// Whether the target has records from beyond the fork.
    is_target_ahead: bool,
    /// The site's partition according to the target. The site may have been restored to a time
    /// before it was chosen.
    site_partition: Option<SitePartition>,
}

/// A position committed on the target, checked against the source's leader epochs.
struct Found {
    position: Position,
    epoch_end: Option<EpochEnd>,
    /// Whether the position's epoch is newer than the source's current one.
    is_from_the_future: bool,
}

impl Found {
    fn is_beyond_its_epoch(&self) -> bool {
        self.epoch_end.is_some_and(|end| end.offset < self.position.progress.position)
    }

    /// Whether the source has never had a record in the position's epoch.
    fn has_unknown_epoch(&self) -> bool {
        self.epoch_end.is_some_and(|end| Some(end.epoch) != self.position.epoch)
    }
}

impl Rollback {
    /// Compares the positions that the target has committed with the source's log.
    pub async fn detect(
        route: &RouteContext,
        committed: &Positions,
    ) -> Result<Option<Rollback>, SessionEnd> {
        let cluster = route.local().cluster(None).await.map_err(SessionEnd::Source)?;
        let topics = mirrored_topics(route.filter(), cluster);
        let (positions, has_lost_partitions) = positions(route, &topics, committed).await?;
        let record = route.store().route();
        let is_foreign = match record.tokens.is_empty() {
            true => positions.values().any(Found::has_unknown_epoch),
            false => {
                committed.values().flat_map(|it| &it.token).any(|it| !record.tokens.contains(it))
            }
        };
        let is_foreign = is_foreign || positions.values().any(|it| it.is_from_the_future);
        let restore_epoch = record.history.pending_restores.first().copied();
        let is_behind = has_lost_partitions || positions.values().any(Found::is_beyond_its_epoch);
        if restore_epoch.is_none() && !is_foreign && !is_behind {
            return Ok(None);
        }
        let mut forks = HashMap::new();
        for topic in &topics {
            let own = positions.iter().filter(|(key, _)| *key.0 == topic.name);
            let own: Vec<_> = own.map(|(key, found)| (key.1, &found.position)).collect();
            Box::pin(follow_new_targets(route, topic, &own)).await?;
            for partition in &topic.partitions {
                let key: Key = (topic.name.as_str().into(), partition.index);
                let position = positions.get(&key);
                let mut shared = match restore_epoch {
                    Some(first) => {
                        end_of(route, topic, partition, first - 1).await?.map(|it| it.offset)
                    }
                    // Without transactions nothing stops two clones from committing in turn.
                    None if is_foreign && !route.settings().transactional => None,
                    None if is_foreign => {
                        saved_end(route, topic, partition, |it| &it.epochs).await?
                    }
                    None => Some(i64::MAX),
                };
                // Discard a fork at the log start. Trimming also removes leader epochs, so the real
                // fork may be lower, and records of the new history may have been deleted that need
                // a gap marker.
                if let Some(offset) = shared.filter(|it| *it > 0 && *it < i64::MAX) {
                    let start = route.local().offset_at(&key.0, key.1, EARLIEST).await;
                    shared = (start.map_err(SessionEnd::Source)? < offset).then_some(offset);
                }
                let saved = route.store().partition_progress(topic, partition.index);
                let progress = route.store().progress(topic, partition.index);
                let is_behind = !is_foreign && position.is_some_and(Found::is_beyond_its_epoch);
                let is_loss = restore_epoch.is_some() && !is_marked(route, topic) || is_behind;
                forks.insert(key, Fork::new(shared, (saved, progress), position, is_loss));
            }
        }
        Ok(Some(Rollback { topics, forks, restore_epoch }))
    }

    /// Whether records from before a restore must still be sent under the old identity.
    pub fn has_backlog(&self) -> bool {
        let is_unsent = |fork: &Fork| fork.progress.oldest_unsent() < fork.offset;
        self.restore_epoch.is_some() && self.forks.values().any(is_unsent)
    }

    /// The offset up to which a partition may be sent under the old identity.
    pub fn end(&self, key: &Key) -> i64 {
        self.forks.get(key).map_or(0, |fork| fork.offset.max(fork.progress.position))
    }

    /// Saves each partition's resume position, and gives the route a new identity.
    pub async fn resume(self, route: &RouteContext, identity: &mut Identity) {
        for topic in &self.topics {
            let forks = topic.partitions.iter().filter_map(|partition| {
                let key: Key = (topic.name.as_str().into(), partition.index);
                Some((partition.index, self.forks.get(&key)?))
            });
            let mut record = match route.store().topic(&topic.name) {
                Some(saved) if !ids_differ(saved.source_id, topic.id) => saved,
                // Nothing has been sent of this recreated topic, so its own marker is still due.
                Some(_) if forks.clone().all(|(_, fork)| fork.progress.position == 0) => continue,
                _ => TopicRecord { source_id: topic.id, ..TopicRecord::default() },
            };
            record.partitions = forks.clone().map(|(_, fork)| fork.stored).collect();
            record.backfills.retain(|index, _| (*index as usize) < topic.partitions.len());
            for (index, fork) in forks.clone() {
                record.set_progress(index, &fork.progress);
            }
            if let Some(chosen) = forks.clone().find_map(|(_, fork)| fork.site_partition) {
                if differ(record.placement.shared, Some(chosen))
                    && record.target_id != TopicId::NONE
                {
                    record.placement.since =
                        record.partitions.iter().map(|it| it.position).collect();
                    // The saved offsets are those of other partitions.
                    for stored in &mut record.partitions {
                        stored.target_next = stored.target_next.min(0);
                    }
                }
                record.placement.shared = Some(chosen);
            }
            record.history.epochs.clear();
            let lost = forks.filter(|(_, fork)| fork.is_loss).map(|(index, _)| index);
            record.history.unmarked.extend(lost);
            route.store().set_topic(&topic.name, record);
        }
        if self.forks.values().any(|fork| fork.is_loss && fork.is_target_ahead) {
            route.note_lost_history();
        }
        let cause = match self.restore_epoch {
            Some(_) => "this gateway was restored from a backup",
            None => {
                "the centre has records that this gateway lacks, as happens when a card is copied"
            }
        };
        identity.renew(cause).await;
    }
}

impl Fork {
    /// `shared` is the offset up to which the histories are known to be the same, if any.
    fn new(
        shared: Option<i64>,
        (mut stored, mut progress): (PartitionProgress, Progress),
        found: Option<&Found>,
        is_loss: bool,
    ) -> Fork {
        let own_end = found.filter(|it| it.is_beyond_its_epoch()).and_then(|it| it.epoch_end);
        let offset = shared.unwrap_or(0).min(own_end.map_or(i64::MAX, |end| end.offset));
        if let Some(Found { position, .. }) = found {
            let mut confirmed = position.progress.clone();
            confirmed.truncate(offset);
            progress = progress.union(&confirmed);
            stored.target_next = stored.target_next.max(position.target_next);
        }
        if let Some(end) = own_end.filter(|_| shared == Some(i64::MAX)) {
            // An unclean election can truncate even records that this site has saved as confirmed.
            progress.truncate(end.offset);
        }
        let site_partition = found.and_then(|it| it.position.shared);
        let is_target_ahead = found.is_some_and(|it| {
            it.is_beyond_its_epoch()
                || it.position.progress.position > offset.max(progress.position)
        });
        Fork { offset, progress, stored, is_loss, is_target_ahead, site_partition }
    }
}

/// Whether the route has taken a topic from another one that had already dealt with the restore.
fn is_marked(route: &RouteContext, topic: &Topic) -> bool {
    let origin = route.store().topic(&topic.name).unwrap_or_default().carrier.origin;
    let restores = route.store().route().history.pending_restores;
    restores.iter().any(|epoch| origin.ends_with(&suffix(*epoch as u32)))
}

/// The committed positions of the source's partitions, and whether there are positions of
/// partitions that its topics do not have.
async fn positions(
    route: &RouteContext,
    topics: &[Topic],
    committed: &Positions,
) -> Result<(HashMap<Key, Found>, bool), SessionEnd> {
    let topics: SmallMap<&str, &Topic> = topics.iter().map(|it| (it.name.as_str(), it)).collect();
    let (mut positions, mut has_lost_partitions) = (HashMap::new(), false);
    for ((target_topic, index), position) in committed {
        let name = target_topic.strip_prefix(&route.settings().prefix);
        let Some(topic) = name.and_then(|name| topics.get(name)) else { continue };
        if ids_differ(position.topic_id, topic.id) {
            continue;
        }
        let Some(partition) = topic.partitions.get(*index as usize) else {
            has_lost_partitions |= position.token.is_some();
            continue;
        };
        let is_from_the_future =
            partition.leader_epoch >= 0 && position.epoch > Some(partition.leader_epoch);
        let epoch_end = match position.epoch {
            Some(epoch) => end_of(route, topic, partition, epoch).await?,
            None => None,
        };
        let key: Key = (topic.name.as_str().into(), *index);
        positions.insert(key, Found { position: position.clone(), epoch_end, is_from_the_future });
    }
    Ok((positions, has_lost_partitions))
}

/// The end of one of the epochs that the site has saved for a partition.
pub(crate) async fn saved_end(
    route: &RouteContext,
    topic: &Topic,
    partition: &Partition,
    epochs: fn(&TopicHistory) -> &Vec<i32>,
) -> Result<Option<i64>, SessionEnd> {
    let saved = route.store().topic(&topic.name).filter(|it| !ids_differ(it.source_id, topic.id));
    let epoch = saved.and_then(|it| epochs(&it.history).get(partition.index as usize).copied());
    let Some(epoch) = epoch else { return Ok(None) };
    Ok(end_of(route, topic, partition, epoch).await?.map(|end| end.offset))
}

/// Returns the end of a leader epoch at the source. `None` if the source does not support the
/// request, or if the partition has no leader, which must not block the others for long.
pub(crate) async fn end_of(
    route: &RouteContext,
    topic: &Topic,
    partition: &Partition,
    epoch: i32,
) -> Result<Option<EpochEnd>, SessionEnd> {
    if partition.leader < 0 && !route.is_starting() {
        return Ok(None);
    }
    match route.local().epoch_end(&topic.name, partition.index, epoch).await {
        Err(error) if error.kind == ErrorKind::Unsupported => Ok(None),
        result => result.map_err(SessionEnd::Source),
    }
}
