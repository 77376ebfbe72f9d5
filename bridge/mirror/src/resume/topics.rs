//! Creates a route's topics on the target, and adds partitions to them.

use weir_client::{Broker, Error, ErrorKind, NewTopic, Topic};
use weir_protocol::error::ErrorCode;

use crate::position::shared::SOURCE_PARTITIONS_MAX;
use crate::progress::Lane;
use crate::resume::decide::TargetTopic;
use crate::send::pipeline::Pipeline;
use crate::send::retention;

/// The partitions of a shared topic that a site creates: about 30 sites each in a fleet of 1,000.
const SHARED_PARTITIONS: usize = 32;

/// Creates the topic on the target, or adds partitions until it has as many as the source. A
/// shared topic is never changed.
pub(crate) async fn ensure_target(
    pipeline: &Pipeline<'_>,
    topic: &Topic,
    lane: Lane,
) -> Result<TargetTopic, Error> {
    let (route, target) = (pipeline.route, pipeline.route.remote());
    let name = lane.topic(&route.target_name(&topic.name));
    let (needed, count) = match route.is_shared() {
        true => shared_partitions(pipeline, topic, lane),
        false => (topic.partitions.len(), topic.partitions.len()),
    };
    let (found, is_new) = match target.find_topic(&name).await? {
        Some(found) => (found, false),
        None => {
            let mut new = NewTopic::new(&name, count as i32, &[]);
            new.replication_factor = route.settings().replication_factor;
            retention::configure(route, topic, &mut new).await?;
            target
                .ensure_topic_or_without(&new, &[retention::POLICY, retention::RETENTION])
                .await?;
            log::info!("mirror {}: created topic {name}", route.name());
            // The new topic may take a moment to appear in the brokers' metadata.
            (target.await_topic(Broker::Leader(&name, 0), &name).await?, true)
        }
    };
    let partitions = found.partitions.len();
    if partitions < needed && route.is_shared() {
        let context = format!(
            "this site needs {needed} partitions in the shared topic {name}, which has \
             {partitions}. Add them at the centre, since a site never changes a shared topic"
        );
        return Err(Error::new(ErrorKind::Code(ErrorCode::INVALID_PARTITIONS), context));
    } else if partitions < needed {
        target.create_partitions(&name, count as i32).await?;
    }
    Ok(TargetTopic { id: found.id, is_new, partitions: partitions.max(needed) })
}

/// The number of partitions that a lane's shared topic needs, and the number to create it with.
fn shared_partitions(pipeline: &Pipeline<'_>, topic: &Topic, lane: Lane) -> (usize, usize) {
    let needed = topic.partitions.len().div_ceil(SOURCE_PARTITIONS_MAX);
    let saved = pipeline.route.store().topic(&topic.name).unwrap_or_default();
    let live = pipeline.writer.written.get(&(topic.name.as_str().into(), 0));
    match (lane, live) {
        (Lane::Backfill, Some(live)) => (live.partition(0) as usize + 1, live.target_partitions),
        (Lane::Backfill, None) => (saved.placement.partition(0) as usize + 1, SHARED_PARTITIONS),
        (Lane::Live, _) => (needed, needed.max(SHARED_PARTITIONS)),
    }
}
