//! What is read of the log for shared subscriptions: by the readers that serve everybody else, see
//! [`super::readers`]. A group is at the end of a partition like a subscriber that is up to date,
//! or behind, while its members have no room.

use super::Delivery;
use super::filters::is_match;
use super::groups::{Group, Groups, Held};
use super::message::Message;
use super::stripes::{Done, Progress, Stripes};
use crate::client::CommittedOffset;
use crate::ingest::{Ingest, PartitionHandle, TopicNumber};

impl Groups {
    fn in_partition(&mut self, place: PartitionHandle) -> impl Iterator<Item = &mut Progress> {
        self.by_name.values_mut().filter_map(move |group| group.partitions.get_mut(&place))
    }

    /// The lowest offset of groups that are behind in a partition and have room; `end` is where its
    /// new messages begin.
    pub fn first_missed(&self, place: PartitionHandle, end: Option<i64>) -> Option<i64> {
        let groups = self.by_name.values().filter(|group| group.has_room_again());
        let next = groups.filter_map(|group| Some(group.partitions.get(&place)?.first()));
        next.filter(|next| end.is_some_and(|end| *next < end)).min()
    }

    /// A partition is being read from an offset on.
    pub fn begin_reading(&mut self, place: PartitionHandle, from: i64) {
        for progress in self.in_partition(place) {
            progress.reads_from = (progress.next >= from).then_some(from);
        }
    }

    /// Whether a group takes part in what is being read of a partition.
    pub fn is_reading(&self, place: PartitionHandle) -> bool {
        let mut groups = self.by_name.values();
        groups.any(|one| one.partitions.get(&place).is_some_and(|one| one.reads_from.is_some()))
    }

    /// A record was read. `None`: it is no message.
    pub fn read(&mut self, (place, offset): (PartitionHandle, i64), message: Option<&Message>) {
        for group in self.by_name.values_mut() {
            let has_room = group.has_room();
            let Some(progress) = group.partitions.get_mut(&place) else { continue };
            progress.reads_from.take_if(|_| !has_room);
            if progress.reads_from.is_none() || !progress.reads(offset) {
                continue;
            }
            let message = message.filter(|message| !message.has_expired());
            match message.filter(|one| is_match(&group.filter, one.topic)) {
                Some(message) => {
                    progress.left.insert(offset);
                    group.waits(Held::new((place, offset), message));
                }
                None => _ = progress.left.remove(&offset),
            }
        }
    }

    /// Everything below `next` was read.
    pub fn read_to(&mut self, place: PartitionHandle, next: i64) {
        self.in_partition(place).for_each(|progress| progress.read_to(next));
    }

    /// Retention took what lies below an offset.
    pub fn begins(&mut self, place: PartitionHandle, offset: i64) {
        self.in_partition(place).for_each(|progress| progress.begins(offset));
    }

    /// A partition ends there. Who is further has read another one of the same name.
    pub fn ends(&mut self, place: PartitionHandle, offset: i64) {
        let further = self.in_partition(place).filter(|progress| progress.next > offset);
        further.for_each(Progress::renewed);
    }

    /// A topic was deleted, and another one has its name: it is read from its begin.
    pub fn renewed(&mut self, place: PartitionHandle) {
        self.in_partition(place).for_each(Progress::renewed);
    }

    /// Whether messages of a group are done that were not when its offsets were committed last.
    pub fn has_news(&self, name: &str) -> bool {
        let group = self.by_name.get(name);
        group.is_some_and(|group| group.partitions.values().any(Progress::has_news))
    }

    /// What is to be committed for a group, where `known` is committed; it counts as committed.
    pub fn uncommitted(
        &mut self,
        name: &str,
        known: &[CommittedOffset],
        ingest: &Ingest,
    ) -> Vec<CommittedOffset> {
        let partitions = self.by_name.get_mut(name).into_iter().flat_map(|one| &mut one.partitions);
        let new = partitions.filter_map(|(place, progress)| {
            let (topic, index) = ingest.name(*place);
            progress.uncommitted(topic, find(known, (topic, index)))
        });
        new.collect()
    }
}

fn find<'a>(
    committed: &'a [CommittedOffset],
    (topic, index): (&str, i32),
) -> Option<&'a CommittedOffset> {
    committed.iter().find(|one| one.topic == topic && one.partition == index)
}

impl Delivery {
    /// Whether a group is behind and has room.
    pub(super) fn is_group_behind(&self) -> bool {
        let mut groups = self.groups.by_name.values().filter(|group| group.has_room_again());
        groups.any(|group| {
            let mut partitions = group.partitions.iter();
            partitions
                .any(|(place, one)| self.readers.next(*place).is_some_and(|end| one.first() < end))
        })
    }

    /// Which stripes of these topics are this gateway's from now on, and what of them is done.
    /// What is waiting and out of those that it had before stays.
    pub fn divided(
        &mut self,
        name: &str,
        stripes: Stripes,
        topics: &[TopicNumber],
        committed: &[CommittedOffset],
        ingest: &Ingest,
    ) {
        let Some(group) = self.groups.by_name.get_mut(name) else { return };
        for topic in topics.iter().filter(|topic| !group.topics.contains(topic)) {
            self.readers.join(*topic, ingest);
        }
        for topic in group.topics.iter().filter(|topic| !topics.contains(topic)) {
            self.readers.leave(*topic, ingest);
        }
        (group.is_paused, group.topics) = (false, topics.to_vec());
        group.retry_withheld();
        let mut before = std::mem::take(&mut group.partitions);
        for place in topics.iter().flat_map(|topic| ingest.places(*topic)) {
            let (topic, index) = ingest.name(place);
            let done = find(committed, (topic, index)).map(Done::committed);
            let progress = match (before.remove(&place), done) {
                (Some(progress), Some(done)) => progress.divided(stripes, done),
                // What nobody has committed came into being later: it is read from its begin.
                (_, done) => Progress::new(index, stripes, done.unwrap_or(Done::below(0))),
            };
            group.partitions.insert(place, progress);
        }
        let Group { partitions, waiting, held_bytes, .. } = group;
        let is_here = |place: PartitionHandle, offset: i64| {
            let progress = partitions.get(&place);
            progress.is_some_and(|one| one.left.contains(&offset) && !one.again.contains(&offset))
        };
        waiting.retain(|held| is_here(held.place, held.offset));
        *held_bytes = waiting.iter().map(Held::bytes).sum();
        self.groups.out.retain(|_, out| *out.group != *name || is_here(out.place, out.offset));
        self.changed = true;
    }

    /// Nobody reads for a group any more.
    pub fn end_group(&mut self, name: &str, ingest: &Ingest) {
        let group = self.groups.by_name.remove(name);
        for topic in group.into_iter().flat_map(|group| group.topics) {
            self.readers.leave(topic, ingest);
        }
        self.groups.out.retain(|_, out| *out.group != *name);
    }
}
