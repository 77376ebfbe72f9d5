//! A sink's position in each partition, stored as the offsets of the group `weir.sink.NAME`.
//!
//! The sink never joins the group, so the usual tools can reset it while the sink runs. Its own
//! commits have the metadata `v1 TOPIC-ID`. Any other metadata marks an operator's reset, and
//! another id marks the offset of a deleted topic of the same name.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use weir_protocol::error::ErrorCode;
use weir_protocol::types::TopicId;

use super::settings::Settings;
use weir_client::{
    Bounds, Client, CommittedOffset, Edge, Fetched, Follower, Place, Result, StartAt, Topic,
};
use weir_net::runtime;

/// Offsets expire seven days after their commit, so unchanged ones are committed again this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

const METADATA_PREFIX: &str = "v1 ";

/// An offset, and the leader epoch of the record before it, or -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub offset: i64,
    pub epoch: i32,
}

/// A partition that this gateway is sending.
#[derive(Clone, Debug)]
pub(super) struct Partition {
    pub topic: String,
    pub topic_id: TopicId,
    pub index: i32,
    /// The first record that is neither delivered nor rejected.
    pub done: Cell<Position>,
    /// The next record to fetch.
    pub read: Cell<Position>,
    /// The last stable offset, as last seen.
    pub end: Cell<i64>,
    /// The offset below which missing records have been counted.
    pub lost_until: Cell<i64>,
    /// Whether the topic is known to be, or to have been, compacted.
    pub is_compacted: Cell<bool>,
    /// `None` unless the leader responded to the last request for them.
    bounds: Cell<Option<Bounds>>,
    /// The times of the first and the last of the fetches that have failed in a row.
    failing: Cell<Option<(Instant, Instant)>>,
    /// The stored offset that it started at, until the sink has replaced that with a commit.
    started_at: Cell<Option<i64>>,
}

#[derive(Default)]
pub(super) struct Positions {
    /// Empty while another gateway runs the sink.
    partitions: RefCell<Vec<Rc<Partition>>>,
    /// The group's offsets, as last read.
    committed: RefCell<Vec<CommittedOffset>>,
    has_started: Cell<bool>,
    /// Whether `partitions` has all partitions of the sink's topics.
    is_complete: Cell<bool>,
    refreshed_at: Cell<Option<Instant>>,
}

/// The history of a sink's positions.
pub(super) type History = Follower<(String, i32)>;

impl Position {
    pub fn at(offset: i64) -> Position {
        Position { offset, epoch: -1 }
    }
}

impl Positions {
    pub fn partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions.borrow().clone()
    }

    /// Returns the positions of a replay, which has no group.
    pub fn of(partition: Rc<Partition>) -> Positions {
        Positions { partitions: vec![partition].into(), ..Positions::default() }
    }

    /// Adds the positions to the history, and returns the lag if it is known.
    pub fn observe(&self, history: &mut History) -> Option<u64> {
        self.is_complete.get().then_some(())?;
        let place = |it: &Rc<Partition>| {
            let bounds = it.bounds.get().map(|bounds| Bounds {
                stable: bounds.stable.max(it.end.get()),
                end: it.known_end(),
                ..bounds
            });
            ((it.topic.clone(), it.index), Place::new(it.done.get().offset, bounds))
        };
        history.observe(self.partitions.borrow().iter().map(place), runtime::now());
        history.lag()
    }

    /// Makes the lag unknown until the next [`Positions::follow`].
    pub fn forget_lag(&self) {
        self.is_complete.set(false);
    }

    /// The longest time for which the fetches of a partition have been failing.
    pub fn failing_for(&self) -> Duration {
        let failing = |it: &Rc<Partition>| it.failing.get().map(|(first, last)| last - first);
        self.partitions.borrow().iter().filter_map(failing).max().unwrap_or_default()
    }

    /// Reads the group's offsets.
    pub async fn load(&self, client: &Client, settings: &Settings) -> Result<()> {
        let committed = client.committed(&settings.group(), None, false).await?;
        *self.committed.borrow_mut() = committed;
        Ok(())
    }

    /// Forgets the partitions, because another gateway sends them.
    pub fn release(&self) {
        self.forget();
        self.has_started.set(true);
    }

    /// Makes the next [`Positions::follow`] start from the group's offsets.
    pub fn forget(&self) {
        self.partitions.borrow_mut().clear();
        self.forget_lag();
        self.refreshed_at.set(None);
    }

    /// Follows new and deleted topics and partitions, and resets of the group. Returns whether the
    /// position of a running partition was reset.
    pub async fn follow(&self, client: &Client, settings: &Settings, topics: &[&Topic]) -> bool {
        let (old, committed) = (self.partitions(), self.committed.borrow().clone());
        let running: HashMap<_, _> = old.iter().map(|it| ((&*it.topic, it.index), it)).collect();
        let stored = by_partition(&committed);
        let (mut partitions, mut new, mut is_reset) = (Vec::new(), Vec::new(), false);
        for &topic in topics {
            for listed in &topic.partitions {
                let number = listed.index;
                let key = (topic.name.as_str(), number);
                let running = running.get(&key).copied().filter(|it| it.topic_id == topic.id);
                match (running, stored.get(&key).filter(|stored| is_of(stored, topic.id))) {
                    (Some(running), Some(stored))
                        if is_reset_by_operator(stored)
                            && running.started_at.get() != Some(stored.offset) =>
                    {
                        is_reset = true;
                        let partition = Partition::new(topic, number, Position::at(stored.offset));
                        partition.end.set(running.end.get());
                        partitions.push(partition);
                    }
                    (Some(running), _) => partitions.push(running.clone()),
                    (None, Some(stored)) => {
                        let at = Position { offset: stored.offset, epoch: stored.leader_epoch };
                        partitions.push(Partition::new(topic, number, at));
                    }
                    (None, None) => new.push((topic, listed)),
                }
            }
        }
        // Topics and partitions that appear later have no old records to skip.
        let is_first_start = !self.has_started.get() && committed.is_empty();
        let skips = is_first_start && settings.start == StartAt::Latest;
        let edge = if skips { Edge::Stable } else { Edge::Start };
        let wanted: Vec<_> = new.iter().map(|(topic, it)| (topic.name.as_str(), *it)).collect();
        let starts = client.edges(&wanted, edge, Duration::MAX).await;
        self.is_complete.set(starts.len() == new.len());
        if skips && starts.len() < new.len() {
            return false;
        }
        for (topic, listed) in new {
            let Some(start) = starts.get(&(topic.name.clone(), listed.index)) else { continue };
            partitions.push(Partition::new(topic, listed.index, Position::at(*start)));
        }
        self.has_started.set(true);
        *self.partitions.borrow_mut() = partitions;
        is_reset
    }

    /// Commits new and reset positions. With `is_due`, also commits positions that have advanced.
    pub async fn commit(&self, client: &Client, settings: &Settings, is_due: bool) -> Result<()> {
        let refreshes =
            self.refreshed_at.get().is_none_or(|at| runtime::elapsed(at) >= REFRESH_INTERVAL);
        let committed = self.committed.borrow().clone();
        let stored = by_partition(&committed);
        let mut offsets = Vec::new();
        for partition in self.partitions() {
            let Position { offset, epoch: leader_epoch } = partition.done.get();
            let metadata = metadata(partition.topic_id);
            let stored = stored.get(&(partition.topic.as_str(), partition.index));
            let is_current = stored.is_some_and(|stored| {
                stored.metadata == metadata && (stored.offset == offset || !is_due)
            });
            if refreshes || !is_current {
                let (topic, partition) = (partition.topic.clone(), partition.index);
                offsets.push(CommittedOffset { topic, partition, offset, leader_epoch, metadata });
            }
        }
        client.commit(&settings.group(), &offsets).await?;
        self.partitions().iter().for_each(|partition| partition.started_at.set(None));
        if refreshes {
            self.refreshed_at.set(Some(runtime::now()));
        }
        Ok(())
    }

    /// Commits for the last time, without overwriting a reset that the sink has not followed yet.
    pub async fn close(&self, client: &Client, settings: &Settings) -> Result<()> {
        if self.partitions.borrow().is_empty() {
            return Ok(());
        }
        self.load(client, settings).await?;
        for reset in self.committed.borrow().iter().filter(|it| is_reset_by_operator(it)) {
            let mut partitions = self.partitions.borrow_mut();
            partitions.retain(|it| it.topic != reset.topic || it.index != reset.partition);
        }
        self.commit(client, settings, true).await
    }

    pub async fn update_bounds(&self, client: &Client, topics: &[&Topic]) {
        let places = client.places(topics, &self.stored_offsets()).await;
        for partition in self.partitions() {
            let place = places.get(&(partition.topic.clone(), partition.index));
            partition.bounds.set(place.and_then(|place| place.bounds));
        }
    }

    /// On standby: the group's offsets among the records that another gateway could have sent.
    pub async fn places_elsewhere(
        &self,
        client: &Client,
        topics: &[&Topic],
    ) -> impl Iterator<Item = ((String, i32), Place)> + use<> {
        let places = client.places(topics, &self.stored_offsets()).await;
        places.into_iter().filter_map(|(key, Place { position, bounds, .. })| {
            Some((key, Place::new(position, Some(Bounds { end: bounds?.stable, ..bounds? }))))
        })
    }

    /// Returns a lookup of the first offset of a partition that the sink would need after a crash.
    pub fn stored_offsets(&self) -> impl Fn(&Topic, i32) -> i64 + use<> {
        let entry = |it: &CommittedOffset| ((it.topic.clone(), it.partition), it.clone());
        let stored: HashMap<_, _> = self.committed.borrow().iter().map(entry).collect();
        move |topic, index| {
            let found = stored.get(&(topic.name.clone(), index));
            found.filter(|it| is_of(it, topic.id)).map_or(0, |it| it.offset)
        }
    }
}

impl Partition {
    pub fn new(topic: &Topic, index: i32, position: Position) -> Rc<Partition> {
        Rc::new(Partition {
            topic: topic.name.clone(),
            topic_id: topic.id,
            index,
            done: Cell::new(position),
            read: Cell::new(position),
            end: Cell::new(0),
            lost_until: Cell::new(0),
            is_compacted: Cell::new(false),
            bounds: Cell::new(None),
            failing: Cell::new(None),
            started_at: Cell::new(Some(position.offset)),
        })
    }

    /// The latest end that a fetch or the supervisor has seen.
    pub fn known_end(&self) -> i64 {
        self.end.get().max(self.bounds.get().map_or(0, |bounds| bounds.end))
    }

    /// Notes the partition's end, or that a fetch has failed.
    pub fn note_response(&self, response: &Fetched) {
        let now = runtime::now();
        let first = self.failing.take().map_or(now, |(first, _)| first);
        match response.error_code {
            ErrorCode::NONE => self.end.set(response.last_stable_offset),
            _ => self.failing.set(Some((first, now))),
        }
    }

    /// Returns how many of these missing offsets an earlier read has not counted already.
    pub fn count_loss(&self, offsets: Range<i64>) -> u64 {
        let counted = self.lost_until.replace(self.lost_until.get().max(offsets.end));
        (offsets.end - offsets.start.max(counted)).max(0) as u64
    }
}

fn by_partition(offsets: &[CommittedOffset]) -> HashMap<(&str, i32), &CommittedOffset> {
    offsets.iter().map(|it| ((it.topic.as_str(), it.partition), it)).collect()
}

fn metadata(topic: TopicId) -> String {
    format!("{METADATA_PREFIX}{:032x}", u128::from_be_bytes(topic.0))
}

fn is_reset_by_operator(stored: &CommittedOffset) -> bool {
    !stored.metadata.starts_with(METADATA_PREFIX)
}

fn is_of(stored: &CommittedOffset, topic: TopicId) -> bool {
    is_reset_by_operator(stored) || stored.metadata == metadata(topic)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use weir_client::Acks;
    use weir_client::centre::Centre;
    use weir_protocol::batch::Builder;

    use super::*;

    /// Returns a broker whose topic has five records.
    async fn start() -> (Centre, Client, Topic) {
        let centre = Centre::start(1);
        centre.create("t", 1);
        let (client, mut batch) = (centre.client(), Builder::new());
        for _ in 0..5 {
            batch.push(1_000, None, Some(b"1"), &[]);
        }
        client.produce("t", 0, batch.build(None).into(), Acks::All).await.unwrap();
        let topic = client.topic("t").await.unwrap();
        (centre, client, topic)
    }

    async fn reset(client: &Client, offset: i64) {
        let (topic, metadata) = ("t".into(), String::new());
        let to = CommittedOffset { topic, partition: 0, offset, leader_epoch: -1, metadata };
        client.commit(&Settings::default().group(), &[to]).await.unwrap();
    }

    #[test]
    fn each_reset_is_followed_once_even_if_commits_fail() {
        smol::block_on(async {
            let (centre, client, topic) = start().await;
            let (positions, settings) = (Positions::default(), Settings::default());
            let pass = async |offsets_max| {
                centre.script(|script| script.offsets_max = offsets_max);
                positions.load(&client, &settings).await.unwrap();
                positions.follow(&client, &settings, &[&topic]).await;
                let committed = positions.commit(&client, &settings, true).await;
                assert_eq!(committed.is_ok(), offsets_max.is_none());
                positions.partitions()[0].done.replace(Position::at(5)).offset
            };
            assert_eq!(pass(None).await, 0);
            for _ in 0..2 {
                reset(&client, 2).await;
                assert_eq!([pass(Some(0)).await, pass(Some(0)).await, pass(None).await], [2, 5, 5]);
            }
        });
    }

    #[test]
    fn a_standby_notices_records_that_no_gateway_commits() {
        smol::block_on(async {
            let (_centre, client, topic) = start().await;
            let (positions, settings) = (Positions::default(), Settings::default());
            let mut history = History::new(runtime::now());
            let mut is_stalled = async || {
                positions.load(&client, &settings).await.unwrap();
                let places = positions.places_elsewhere(&client, &[&topic]).await;
                !history.observe(places, runtime::now())
            };
            assert_eq!([is_stalled().await, is_stalled().await], [false, true]);
            reset(&client, 3).await;
            assert_eq!([is_stalled().await, is_stalled().await], [false, true]);
            reset(&client, 5).await;
            assert_eq!([is_stalled().await, is_stalled().await], [false, false]);
        });
    }
}
