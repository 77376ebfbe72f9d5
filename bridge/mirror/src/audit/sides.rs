//! Connects to both clusters, and finds out how far each partition has been mirrored.

use std::hash::RandomState;
use std::ops::Range;
use std::time::Duration;

use weir_client::{Client, Error, Settings, Topic};
use weir_net::budget::{Pool, Reservation};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;

use super::cursor::Cursor;
use super::entry::Decoder;
use super::request::{Access, Result, Watch};
use super::side::{Side, short_of_memory};
use crate::origin::Origin;
use crate::placement::differ;
use crate::position::group::decode_all;
use crate::progress::BACKFILL_SUFFIX;
use crate::settings::{Direction, Route};
use crate::status::backlog::sort_by_name;
use crate::store::{RouteStore, ids_differ};
use crate::target;

/// The memory for the entries of three cursors and for the records that are being paired. Large
/// batches and missing keys are reserved as they occur.
const WORKING_BYTES: usize = 6 << 20;

pub(super) struct Sides {
    pub route: Route,
    pub gateway: Side,
    pub centre: Side,
    /// Read only. Any gateway of the site has it, not just the one that runs the mirror.
    store: RouteStore,
    site: String,
    /// The first leader epoch after each restore.
    restores: Vec<i32>,
    _memory: Reservation,
}

/// A partition on the gateway, and the offsets of it that the centre has confirmed.
pub(super) struct Mirrored {
    decoder: Decoder,
    /// The target topic and its backfill topic.
    pub lanes: [String; 2],
    exists: [bool; 2],
    /// The first source offset that belongs to the mirror.
    pub first: i64,
    /// Whether `first` is where the partition moved to another partition of the target.
    pub has_moved: bool,
    pub position: i64,
    /// The ranges before `position` that have not been sent yet.
    pub unsent: Vec<Range<i64>>,
    /// Whether the target topic was deleted, and the mirror has not started it again yet.
    pub is_target_replaced: bool,
}

/// A partition at the centre.
pub(super) struct Lane<'a> {
    pub cursor: Cursor<'a>,
    /// False if an open transaction may hide records that the mirror has committed.
    pub is_stable: bool,
}

impl Sides {
    pub async fn connect(Access { route, gateway, meter }: Access, watch: Watch) -> Result<Sides> {
        if route.direction == Direction::Down {
            return Err(format!(
                "mirror {} copies from the centre to the gateway. Only mirrors with direction = \
                 \"up\" can be verified or move groups",
                route.name
            ));
        }
        let retry_for = Duration::from_secs(10);
        let client = Client::new(Settings { retry_for, ..Settings::new(gateway, "weir-audit") });
        let budget = client.budget();
        let _memory = budget.try_reserve(Pool::State, WORKING_BYTES).map_err(short_of_memory)?;
        let store = RouteStore::new(client.clone(), &route.name);
        let gateway =
            Side { client, is_centre: false, watch: watch.clone(), budget: budget.clone() };
        let centre = Side { client: target::client(&route, meter), is_centre: true, watch, budget };
        let cluster = gateway.client.cluster(Some(&[])).await.map_err(|e| gateway.explain(&e))?;
        store.refresh().await.map_err(|error| gateway.explain(&error))?;
        if !store.route().history.pending_restores.is_empty() {
            return Err(format!(
                "this gateway was restored from a backup, and mirror {} has not caught up with \
                 that yet. Try again when it is streaming",
                route.name
            ));
        }
        let restores = gateway.client.restores(&cluster).await.unwrap_or_default();
        let site = cluster.cluster_id.unwrap_or_else(|| "unknown".into());
        Ok(Sides { route, gateway, centre, store, site, restores, _memory })
    }

    /// Whether a group holds the positions of one of this site's mirrors.
    pub fn is_own_group(&self, group: &str) -> bool {
        let named = group.strip_prefix("weir.site.").and_then(|rest| rest.split_once('.'));
        let rest = [group.strip_prefix("weir."), named.map(|(_, rest)| rest)];
        rest.into_iter().flatten().any(|rest| rest.starts_with(&format!("{}.", self.site)))
    }

    /// The offsets at which a partition was cut off by restores, in ascending order.
    pub async fn forks(&self, partition: &Mirrored) -> Vec<i64> {
        let mut forks = Vec::new();
        for epoch in &self.restores {
            let end =
                self.gateway.client.epoch_end(partition.topic(), partition.index(), epoch - 1);
            forks.extend(end.await.ok().flatten().map(|end| end.offset));
        }
        forks
    }

    pub fn report_progress(&self, done: usize, all: usize) {
        self.centre.watch.update(|it| (it.partitions_done, it.partitions) = (done, all));
    }

    /// The partitions of the named topics, or of all mirrored topics if none is named.
    pub async fn partitions(&self, names: &[String]) -> Result<Vec<Mirrored>> {
        let topics = self.topics(names).await?;
        let record = self.store.route();
        let group = record.identity(&self.site, &self.route.name);
        let explain = |error: Error| self.centre.explain(&error);
        let committed = self.centre.client.committed(&group, None, false).await.map_err(explain)?;
        let positions = decode_all(&committed);
        let lanes: Vec<String> = topics.iter().flat_map(|topic| self.lanes(topic)).collect();
        let lanes: Vec<&str> = lanes.iter().map(String::as_str).collect();
        let centre = self.centre.client.cluster(Some(&lanes)).await.map_err(explain)?;
        let targets: SmallMap<&str, &Topic> =
            centre.topics.iter().map(|it| (&*it.name, it)).collect();
        let (hasher, mut partitions) = (RandomState::new(), Vec::new());
        for topic in &topics {
            let lanes = self.lanes(topic);
            let found = [0, 1].map(|lane| targets.get(&*lanes[lane]).copied());
            if let Some(it) = found[0].filter(|it| !is_absent(it)) {
                Error::check(it.error_code, || format!("topic {}", it.name)).map_err(explain)?;
            }
            let saved = self.store.topic(&topic.name).unwrap_or_default();
            let is_replaced =
                found[0].is_none_or(|it| is_absent(it) || ids_differ(saved.target_id, it.id));
            for partition in topic.partitions.iter().map(|partition| partition.index) {
                // The centre forgets a position after a week; the site has saved it too.
                let position = positions.get(&(lanes[0].clone(), partition));
                let position = position.filter(|it| !ids_differ(it.topic_id, topic.id));
                let confirmed = || self.store.progress(topic, partition);
                let progress = position.map_or_else(confirmed, |it| it.progress.clone());
                let placement = &saved.placement;
                let origin = Origin {
                    cluster: format!("{}{}", self.site, record.suffix).into(),
                    target_cluster: centre.cluster_id.clone().unwrap_or_default().into(),
                    topic: topic.name.as_str().into(),
                    partition,
                    site: self.route.site.as_deref().map(Into::into),
                    is_shared: placement.shared.is_some(),
                };
                let target_partition = placement.partition(partition);
                let has_partition = |it: &Topic| it.partitions.len() > target_partition as usize;
                let first = self.store.partition_progress(topic, partition).first;
                let since = match position.is_some_and(|it| differ(it.shared, placement.shared)) {
                    true => progress.position,
                    false => placement.since(partition),
                };
                let (site, hasher) = (self.site.clone(), hasher.clone());
                partitions.push(Mirrored {
                    decoder: Decoder { origin, target_partition, site, hasher },
                    lanes: lanes.clone(),
                    exists: found.map(|topic| topic.is_some_and(has_partition)),
                    first: first.max(since),
                    has_moved: since > first,
                    is_target_replaced: is_replaced && position.is_none() && progress.position > 0,
                    position: progress.position,
                    unsent: progress.backlog,
                });
            }
        }
        Ok(partitions)
    }

    pub async fn open_source<'a>(&'a self, partition: &'a Mirrored) -> Result<Cursor<'a>> {
        Cursor::open(&self.gateway, &partition.decoder, partition.topic()).await
    }

    /// Opens the centre's partitions first, so that the gateway's has the originals of all their
    /// records.
    pub async fn open<'a>(
        &'a self,
        partition: &'a Mirrored,
    ) -> Result<(Cursor<'a>, [Option<Lane<'a>>; 2])> {
        let mut lanes = [None, None];
        for (index, topic) in partition.lanes.iter().enumerate() {
            if partition.exists[index] {
                let mut cursor = Cursor::open(&self.centre, &partition.decoder, topic).await?;
                let is_stable = cursor.wait_until_stable().await?;
                lanes[index] = Some(Lane { cursor, is_stable });
            }
        }
        Ok((self.open_source(partition).await?, lanes))
    }

    async fn topics(&self, names: &[String]) -> Result<Vec<Topic>> {
        let filter = self.route.filter()?;
        let cluster = self.gateway.client.cluster(None).await;
        let mut topics = cluster.map_err(|error| self.gateway.explain(&error))?.topics;
        topics.retain(|topic| filter.matches(&topic.name));
        if let Some(name) = names.iter().find(|name| topics.iter().all(|it| it.name != **name)) {
            let mirror = &self.route.name;
            return Err(format!("the gateway has no topic {name} that mirror {mirror} sends"));
        }
        topics.retain(|topic| names.is_empty() || names.contains(&topic.name));
        sort_by_name(&mut topics);
        Ok(topics)
    }

    fn lanes(&self, topic: &Topic) -> [String; 2] {
        ["", BACKFILL_SUFFIX].map(|suffix| format!("{}{}{suffix}", self.route.prefix, topic.name))
    }
}

impl Mirrored {
    pub fn topic(&self) -> &str {
        &self.decoder.origin.topic
    }

    pub fn index(&self) -> i32 {
        self.decoder.origin.partition
    }

    pub fn target_partition(&self) -> i32 {
        self.decoder.target_partition
    }

    /// Whether other sites write to the same partition at the centre.
    pub fn is_shared(&self) -> bool {
        self.decoder.origin.is_shared
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.topic(), self.index())
    }
}

fn is_absent(topic: &Topic) -> bool {
    topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
}
