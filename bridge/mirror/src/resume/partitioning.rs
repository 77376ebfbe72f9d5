//! Chooses the partition of the target that receives a source partition's records.
//!
//! With `partition = "site"` that is the partition which Kafka's default partitioner gives the
//! site's name. The choice is made once for each topic, and is stored both at the site and with the
//! committed positions. Adding partitions to a shared topic therefore moves no site, and reorders
//! nothing. A site moves only if it is renamed, which changes its keys anyway, or if the topic is
//! recreated.
//!
//! A site creates a missing shared topic, but never changes an existing one.

use weir_client::{LATEST, Topic, murmur2, partition_of_key};

use crate::placement::{Placement, SitePartition, differ};
use crate::position::Positions;
use crate::position::shared::fits;
use crate::progress::{Key, Lane};
use crate::resume::topics::TargetTopic;
use crate::send::pipeline::Pipeline;
use crate::session_end::{SessionEnd, concerns_topic};
use crate::store::{TopicRecord, ids_differ};

/// Returns a topic's placement for this session, keeping the parts of the saved one that are
/// still valid.
pub(crate) fn choose_placement(
    pipeline: &Pipeline<'_>,
    committed: &Positions,
    topic: &Topic,
    target: &TargetTopic,
) -> Placement {
    let name = pipeline.route.target_name(&topic.name);
    let mut saved = pipeline.route.store().topic(&topic.name).unwrap_or_default();
    if target.is_new
        || ids_differ(saved.target_id, target.id)
        || saved.placement.is_for_other_topic(&name)
    {
        saved.placement = Placement::default();
    }
    let shared = pipeline.route.settings().shared_site().map(|site| {
        let site_hash = murmur2(site.as_bytes());
        let written = pipeline.writer.written.get(&(topic.name.as_str().into(), 0));
        let current = written.map(|it| &it.position);
        let current = current.or(committed.get(&(name.clone(), 0)));
        let holds = |it: &SitePartition| {
            it.site_hash == site_hash && (it.index as usize) < target.partitions
        };
        let chosen = [current.and_then(|it| it.shared), saved.placement.shared];
        chosen.into_iter().flatten().find(holds).unwrap_or_else(|| {
            let index = partition_of_key(site.as_bytes(), target.partitions as u32) as i32;
            let route = pipeline.route.name();
            log::info!("mirror {route}: site {site} writes to partition {index} of {name}");
            SitePartition { site_hash, index }
        })
    });
    let mut placement = Placement { topic: name, shared, ..saved.placement };
    if differ(saved.placement.shared, shared) {
        placement.unconfirmed = Default::default();
    }
    if ids_differ(saved.source_id, topic.id) {
        (placement.since, placement.unconfirmed) = Default::default();
    }
    placement
}

/// Continues a partition in another partition of the target. The saved target offsets are those
/// of the old one, and are replaced.
pub(crate) async fn move_partition(
    pipeline: &Pipeline<'_>,
    (topic, source): &Key,
    record: &mut TopicRecord,
    placement: &mut Placement,
) -> Result<(), SessionEnd> {
    let (index, partition) = (*source as usize, placement.partition(*source));
    let end = async |lane: Lane| {
        pipeline.route.remote().offset_at(&lane.topic(&placement.topic), partition, LATEST).await
    };
    record.partitions[index].target_next = end(Lane::Live).await.map_err(SessionEnd::Target)?;
    if let Some(backfill) = record.backfills.get_mut(source) {
        backfill.target_start = match end(Lane::Backfill).await {
            Err(error) if concerns_topic(&error) => 0,
            found => found.map_err(SessionEnd::Target)?,
        };
    }
    let position = record.partitions[index].position;
    placement.since.resize(placement.since.len().max(index + 1), 0);
    placement.since[index] = position;
    log::warn!(
        "mirror {}: from offset {position} on, {topic}-{source} goes to partition {partition} \
         of {}, because the route's partitioning or the site's name has changed. Consumers may \
         read these records before earlier ones",
        pipeline.route.name(),
        placement.topic
    );
    Ok(())
}

/// Whether a topic's positions would still fit the commit metadata with `more` backlog ranges.
pub(crate) fn ranges_fit(pipeline: &Pipeline<'_>, topic: &Topic, more: usize) -> bool {
    let (mut ranges, mut shared_partitions) = (more, None);
    for (_, written) in pipeline.writer.written.iter().filter(|(key, _)| *key.0 == *topic.name) {
        ranges += written.position.progress.backlog.len();
        shared_partitions = written.position.shared.map(|_| written.target_partitions);
    }
    shared_partitions.is_none_or(|count| fits(topic.partitions.len(), ranges, count))
}
