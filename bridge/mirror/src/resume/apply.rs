//! Adds the partitions of a topic to a session: writes the decision for each to the site's record,
//! the reader and the writer.

use std::sync::Arc;

use weir_client::{Partition, Topic};

use crate::position::Position;
use crate::progress::{Key, Lane};
use crate::resume::decide::{Decision, Evidence, Resend, Resume, TargetTopic, decide};
use crate::resume::evidence::Prober;
use crate::resume::partitioning::choose_placement;
use crate::resume::refill::{REFILL_RANGES, is_backfill_lost};
use crate::resume::rollback::Rollback;
use crate::send::backfill::ensure_backfill;
use crate::send::pipeline::Pipeline;
use crate::send::reader::{ReadPartition, may_have_holes};
use crate::send::retention::check_compaction;
use crate::send::writer::Written;
use crate::session_end::SessionEnd;
use crate::settings::Order;
use crate::store::{TopicRecord, ids_differ};

/// Adds a topic's new partitions. `token` marks their positions as those of this process.
pub(crate) async fn add_topic(
    pipeline: &mut Pipeline<'_>,
    topic: &Topic,
    target: TargetTopic,
    token: Option<u64>,
) -> Result<(), SessionEnd> {
    let route = pipeline.route;
    let name: Arc<str> = topic.name.as_str().into();
    let compacted = may_have_holes(route.local(), &name).await;
    if compacted {
        check_compaction(route, &name).await.map_err(SessionEnd::Target)?;
    }
    let earlier = route.store().topic(&name).filter(|it| ids_differ(it.source_id, topic.id));
    let saved = route.store().record(topic).unwrap_or_default();
    let placement = choose_placement(pipeline, topic, &target);
    let is_running = pipeline.writer.written.contains_key(&(name.clone(), 0));
    let is_backfill_lost = !is_running && is_backfill_lost(route, topic, &saved).await?;
    let mut record = TopicRecord { placement: placement.clone(), ..saved.clone() };
    let mut refill_room = REFILL_RANGES;
    for partition in &topic.partitions {
        if let Some(written) = pipeline.writer.written.get_mut(&(name.clone(), partition.index)) {
            written.target_partitions = target.partitions;
            continue;
        }
        let evidence = Evidence {
            partition: partition.index,
            source_id: topic.id,
            target,
            saved: &saved,
            earlier: earlier.as_ref(),
            in_group: pipeline.writer.committed(&placement.topic, partition.index),
            placement: &placement,
            is_named: route.store().route().site.is_some(),
            is_live_first: route.settings().order == Order::LiveFirst,
            is_backfill_lost,
            refill_room,
            fork: pipeline.fork(&(name.clone(), partition.index)),
        };
        let prober = Prober::new(route, (topic, partition), &pipeline.carrier.origin);
        let decision = prober.decide(|findings| decide(&evidence, findings)).await?;
        log_decision(route.name(), &name, &evidence, &decision);
        decision.enter(partition.index, &mut record);
        refill_room -= decision.lanes.refilled;
        let Resume { progress, target_next, epoch, .. } = decision.resume.clone();
        let shared = placement.shared;
        let position = Position { topic_id: topic.id, progress, target_next, token, epoch, shared };
        let target_topic = placement.topic.clone();
        let written = Written { target_topic, target_partitions: target.partitions, position };
        start(pipeline, (&name, partition, compacted), decision, written);
    }
    if is_backfill_lost {
        record.placement.unconfirmed[Lane::Backfill as usize] = 0..0;
    }
    if !record.backfills.is_empty()
        && !is_running
        && let Some(id) = ensure_backfill(pipeline, topic).await?
    {
        record.backfilled.target_id = id;
    }
    let last_epoch = pipeline.rollback.as_ref().map_or(i32::MAX, Rollback::last_epoch);
    let epochs = topic.partitions.iter().map(|it| it.leader_epoch.min(last_epoch));
    record.begin(topic.id, epochs.collect(), target.id);
    record.carrier = pipeline.carrier.clone();
    route.store().set_topic(&name, record);
    Ok(())
}

/// Gives a partition to the reader and the writer.
fn start(
    pipeline: &mut Pipeline<'_>,
    (topic, partition, compacted): (&Arc<str>, &Partition, bool),
    Decision { resume, lanes, .. }: Decision,
    written: Written,
) {
    let key: Key = (topic.clone(), partition.index);
    pipeline.reader.partitions.push(ReadPartition {
        key: key.clone(),
        position: resume.progress.position,
        end: pipeline.fork(&key).unwrap_or(i64::MAX),
        topic_id: written.position.topic_id,
        leader_epoch: partition.leader_epoch,
        compacted,
        workarounds: pipeline.rejections.get(Lane::Live, &key),
        gap: resume.gap,
        ..ReadPartition::default()
    });
    if !lanes.ranges.skipped.is_empty() {
        pipeline.skipped.insert(key.clone(), lanes.ranges.skipped);
    }
    pipeline.writer.written.insert(key, written);
}

fn log_decision(route: &str, topic: &str, evidence: &Evidence<'_>, decision: &Decision) {
    let Evidence { partition, placement, .. } = *evidence;
    let (target, position) = (&placement.topic, decision.resume.progress.position);
    if let Some(resend) = decision.resume.resend {
        let cause = match resend {
            Resend::TargetRecreated => "was deleted and created again on the target",
            Resend::TargetLostRecords => "has lost records, as after a restore",
        };
        weir_net::incident!(
            resends,
            log::warn!(
                "mirror {route}: {target} {cause}: {topic}-{partition} is sent again from offset \
                 {position}"
            )
        );
    }
    if decision.has_moved {
        log::warn!(
            target: "weir_mirror::resume::partitioning",
            "mirror {route}: from offset {position} on, {topic}-{partition} goes to partition {} \
             of {target}, because the route's partitioning or the site's name has changed. \
             Consumers may read these records before earlier ones",
            placement.partition(partition)
        );
    }
}
