//! Moves a consumer group. Nothing is committed unless every partition can be translated.

use std::collections::HashMap;
use std::time::Duration;

use weir_client::CommittedOffset;
use weir_net::runtime;
use weir_protocol::small::SmallMap;

use super::checkpoint;
use super::report::{Destination, Moved, OffsetPair};
use super::request::{Move, Result};
use super::side::Side;
use super::sides::{Mirrored, Sides};
use super::translate::{self, Translated};

/// A group that keeps up is ahead of the mirror by its linger time, so the move waits a little.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);

/// A group's committed offsets by topic and partition.
type Committed = HashMap<(String, i32), CommittedOffset>;

pub(super) async fn move_group(sides: &Sides, request: &Move) -> Result<Moved> {
    let Move { group, to, dry_run, .. } = request;
    let (origin, destination) = match to {
        Destination::Centre => (&sides.gateway, &sides.centre),
        Destination::Gateway => (&sides.centre, &sides.gateway),
    };
    if sides.is_own_group(group) {
        return Err(format!("group {group} holds a mirror's position and cannot be moved"));
    }
    let is_shared = sides.route.shared_site().is_some();
    if is_shared && *to == Destination::Centre {
        return Err(format!(
            "mirror {} has partition = \"site\", so a group's offset at the centre also applies to \
             the records of other sites. Such a group can only be moved to the gateway",
            sides.route.name
        ));
    }
    if has_members(destination, group).await? {
        return Err(format!(
            "group {group} has active members on {}. Stop them, then try again",
            destination.name()
        ));
    }
    let mirror = sides.route.name.clone();
    let mut moved =
        Moved { mirror, group: group.clone(), to: *to, dry_run: *dry_run, ..Moved::default() };
    if has_members(origin, group).await? {
        moved.notes.push(format!(
            "group {group} still has active members on {}: what they read from now on will be \
             read again",
            origin.name()
        ));
    }
    let committed = origin.client.committed(group, None, true).await;
    let committed = committed.map_err(|error| origin.explain(&error))?.into_iter();
    let committed: Committed = committed.map(|it| ((it.topic.clone(), it.partition), it)).collect();
    match to {
        Destination::Centre => to_centre(sides, request, &committed, &mut moved).await?,
        Destination::Gateway => to_gateway(sides, request, &committed, &mut moved).await?,
    }
    if moved.offsets.is_empty() {
        return Err(format!(
            "group {group} has no committed offsets on {} for the topics of mirror {}",
            origin.name(),
            moved.mirror
        ));
    }
    if !dry_run {
        commit(sides, destination, &mut moved).await?;
    }
    Ok(moved)
}

async fn has_members(side: &Side, group: &str) -> Result<bool> {
    side.client.has_members(group).await.map_err(|error| side.explain(&error))
}

async fn to_centre(
    sides: &Sides,
    request: &Move,
    committed: &Committed,
    moved: &mut Moved,
) -> Result<()> {
    let of = |partition: &Mirrored| committed.get(&(partition.topic().into(), partition.index()));
    let started = runtime::now();
    let partitions = loop {
        let (mut partitions, mut ahead) = (Vec::new(), Vec::new());
        for partition in sides.partitions(&request.topics).await? {
            let Some(own) = of(&partition) else { continue };
            if partition.is_shared() || partition.has_moved && own.offset < partition.first {
                return Err(format!(
                    "the group's next record of {} was sent with another partitioning. Let the \
                     group catch up on the gateway, then try again",
                    partition.name()
                ));
            }
            if let Some(unsent) = translate::first_unsent(sides, &partition, own.offset).await? {
                let (name, offset) = (partition.name(), own.offset);
                ahead.push(format!("in {name} it is at offset {offset}, and {unsent} is not sent"));
            }
            partitions.push((partition, own));
        }
        if ahead.is_empty() {
            break partitions;
        }
        if runtime::elapsed(started) >= CATCH_UP_WITHIN {
            return Err(format!(
                "group {} is ahead of the mirror: {}. At the centre it would read records again, \
                 so nothing was moved. Try again when `weir mirror status` shows no lag",
                request.group,
                ahead[..ahead.len().min(5)].join("; ")
            ));
        }
        runtime::sleep(CATCH_UP_PAUSE).await;
    };
    for (index, (partition, own)) in partitions.iter().enumerate() {
        sides.report_progress(index, partitions.len());
        let translated = translate::to_centre(sides, partition, own.offset).await?;
        add(moved, partition, translated, &own.metadata);
    }
    Ok(())
}

async fn to_gateway(
    sides: &Sides,
    request: &Move,
    committed: &Committed,
    moved: &mut Moved,
) -> Result<()> {
    let partitions = sides.partitions(&request.topics).await?;
    for (index, partition) in partitions.iter().enumerate() {
        sides.report_progress(index, partitions.len());
        let own = partition
            .lanes
            .clone()
            .map(|topic| committed.get(&(topic, partition.target_partition())));
        let Some(any) = own[0].or(own[1]) else { continue };
        let offsets = own.map(|own| own.map(|own| own.offset));
        let mut translated = translate::to_gateway(sides, partition, offsets).await?;
        if partition.has_moved {
            translated.notes.push(format!(
                "the records before offset {} went to another partition at the centre, and count \
                 as read",
                partition.first
            ));
        }
        add(moved, partition, translated, &any.metadata);
    }
    Ok(())
}

fn add(moved: &mut Moved, partition: &Mirrored, translated: Translated, metadata: &str) {
    let Translated { offset, target_offsets, notes } = translated;
    moved.notes.extend(notes.iter().map(|note| format!("{}: {note}", partition.name())));
    for (target_topic, target_offset) in partition.lanes.iter().zip(target_offsets) {
        moved.offsets.extend(target_offset.map(|target_offset| OffsetPair {
            topic: partition.topic().into(),
            partition: partition.index(),
            offset,
            target_topic: target_topic.clone(),
            target_offset,
            metadata: metadata.into(),
        }));
    }
}

async fn commit(sides: &Sides, destination: &Side, moved: &mut Moved) -> Result<()> {
    let mut offsets = SmallMap::new();
    for pair in &moved.offsets {
        let (topic, offset) = match moved.to {
            Destination::Centre => (pair.target_topic.clone(), pair.target_offset),
            Destination::Gateway => (pair.topic.clone(), pair.offset),
        };
        let committed = CommittedOffset::new(&topic, pair.partition, offset, pair.metadata.clone());
        offsets.insert((topic, pair.partition), committed);
    }
    let offsets: Vec<_> = offsets.into_values().collect();
    let committed = destination.client.commit(&moved.group, &offsets).await;
    committed.map_err(|error| destination.explain(&error))?;
    if sides.route.shared_site().is_some() {
        // A checkpoint has one partition number for both sides.
        return Ok(());
    }
    match checkpoint::write(&sides.centre.client, &sides.route, &moved.group, &moved.offsets).await
    {
        Ok(()) => moved.checkpoints_topic = Some(checkpoint::topic(&sides.route)),
        Err(error) => moved.notes.push(format!(
            "the group was moved, but its MirrorMaker 2 checkpoints were not written: {}",
            sides.centre.explain(&error)
        )),
    }
    Ok(())
}
