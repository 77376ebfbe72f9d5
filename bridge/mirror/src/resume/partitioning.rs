//! Chooses the partition of the target that receives a source partition's records.
//!
//! With `partition = "site"` that is the partition which Kafka's default partitioner gives the
//! site's name. The choice is made once for each topic, and is stored both at the site and with the
//! committed positions. Adding partitions to a shared topic therefore moves no site, and reorders
//! nothing. A site moves only if it is renamed, which changes its keys anyway, or if the topic is
//! recreated.
//!
//! A site creates a missing shared topic, but never changes an existing one.

use weir_client::{Topic, murmur2, partition_of_key};

use crate::placement::{Placement, SitePartition, differ};
use crate::position::Position;
use crate::position::shared::fits;
use crate::resume::decide::TargetTopic;
use crate::send::pipeline::Pipeline;
use crate::store::ids_differ;

/// Returns a topic's placement for this session, keeping the parts of the saved one that are
/// still valid.
pub(crate) fn choose_placement(
    pipeline: &Pipeline<'_>,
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
        let is_valid = |it: &&Position| saved.superseded.get(&0) != Some(&it.progress);
        let current = current.or(pipeline.writer.committed(&name, 0).filter(is_valid));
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
        placement = Placement { topic: placement.topic, shared, ..Placement::default() };
    }
    placement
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
