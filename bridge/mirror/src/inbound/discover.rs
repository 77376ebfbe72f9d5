//! Finds the topics of a downward route at the centre, and decides where new ones start.

use std::time::Duration;

use weir_client::reserved::is_reserved;
use weir_client::{Cluster, EARLIEST, LATEST, StartAt, Topic, TopicFilter};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;

use super::copy::Copied;
use super::positions::{InboundPositions, Subscription, TopicOffsets};
use super::session::InboundSession;
use super::state::InboundEnd;
use crate::pattern::{literal, unmatched};
use crate::session_end::concerns_topic;
use crate::status::backlog::sort_by_name;

/// The approximate size of a topic and of a partition in a Metadata response.
const TOPIC_BYTES: usize = 30;
const PARTITION_BYTES: usize = 50;

/// New topics are found within this time, however large the centre is.
const LIST_ALL_WITHIN: Duration = Duration::from_secs(3_600);

impl InboundSession<'_> {
    /// Updates the topics and their leaders. No fetch may be in flight, because a broker handles
    /// the requests of a connection in order.
    pub async fn discover(&mut self) -> Result<(), InboundEnd> {
        let cluster = self.list().await?;
        self.centre = cluster.cluster_id.unwrap_or_else(|| "unknown".into());
        if self.centre == self.inbound.site() {
            return Err(InboundEnd::Misconfigured("bootstrap names this site itself".into()));
        }
        self.route.handle().update(|status| status.target_cluster = Some(self.centre.clone()));
        let (mut topics, mut changes) = (Vec::new(), InboundPositions::default());
        self.unusable.clear();
        for topic in cluster.topics {
            let is_reply = self.route.settings().is_own_reply(&topic.name);
            if topic.is_internal || is_reply || !self.route.filter().matches(&topic.name) {
                continue;
            }
            let local = self.route.target_name(&topic.name);
            self.writer.inherit(&topic, &local);
            if is_reserved(&local) {
                self.unusable.push((topic.name, format!("the name {local} is reserved")));
            } else if topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED {
                self.unusable.push((topic.name, "it requires the Describe permission".into()));
            } else if !topic.error_code.is_error() && !self.is_own(&topic, &mut changes).await? {
                topics.push(topic);
            }
        }
        self.apply_start(&topics, &mut changes).await?;
        let subscription = changes.subscription.take();
        changes.topics.into_iter().for_each(|(name, it)| self.writer.defer(&name, it));
        // In this order, each topic is appended to the map, however many the centre has.
        sort_by_name(&mut topics);
        self.topics = topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect();
        self.resume_commands().await?;
        if subscription.is_some() || !self.route.is_shared() {
            let mut changes = InboundPositions::default();
            changes.subscription = subscription;
            self.commit_locally(changes).await?;
        }
        self.follow_forks().await?;
        self.create_local_topics().await;
        self.inbound.retain_topics(&|name| self.topics.contains_key(name));
        let names = self.topics.keys().chain(self.unusable.iter().map(|(name, _)| name));
        let found = unmatched(self.route.patterns(), &names.map(|it| &**it).collect::<Vec<_>>());
        self.route.handle().update(|status| status.unmatched = found);
        self.publish_status();
        Ok(())
    }

    /// Requests all topics only if a pattern needs that, and less often on a centre with many
    /// topics.
    async fn list(&mut self) -> Result<Cluster, InboundEnd> {
        let patterns = &self.route.settings().topics;
        let exact = |it: &String| literal(it).filter(|_| !it.replace("\\.", "").contains('.'));
        let mut names: Option<Vec<String>> = patterns.iter().map(exact).collect();
        if names.is_none() && runtime::now() < self.list_all_at {
            let unusable = self.unusable.iter().map(|(name, _)| name);
            let unusable = unusable.filter(|name| !self.topics.contains_key(*name));
            names = Some(self.topics.keys().chain(unusable).cloned().collect());
        }
        let names: Option<Vec<&str>> = names.as_ref().map(|it| it.iter().map(|it| &**it).collect());
        let cluster =
            self.route.remote().cluster(names.as_deref()).await.map_err(InboundEnd::Centre)?;
        if names.is_none() {
            let others = cluster.topics.iter().filter(|it| !self.route.filter().matches(&it.name));
            let size =
                |it: &Topic| it.name.len() + TOPIC_BYTES + it.partitions.len() * PARTITION_BYTES;
            let bytes: usize = others.map(size).sum();
            let seconds = bytes / self.inbound.intervals().listing_bytes_per_second;
            let wait = Duration::from_secs(seconds as u64).min(LIST_ALL_WITHIN);
            self.list_all_at = runtime::now() + wait;
        }
        Ok(cluster)
    }

    /// Whether the topic is the copy of a local one under this site's prefix. Such a topic is not
    /// fetched, or all readings would cross the link a second time only to be dropped. A topic
    /// that the route names exactly, or has already copied from, is filtered by record instead.
    async fn is_own(
        &self,
        topic: &Topic,
        changes: &mut InboundPositions,
    ) -> Result<bool, InboundEnd> {
        let sources = self.inbound.upward().sources(&topic.name, &self.centre);
        let is_named = |pattern: &String| literal(pattern).as_ref() == Some(&topic.name);
        if sources.is_empty() || self.route.settings().topics.iter().any(is_named) {
            return Ok(false);
        }
        if let Some(progress) = self.writer.committed().of(topic) {
            return Ok(progress.is_own);
        }
        let found = self.route.local().cluster(Some(&sources)).await.map_err(InboundEnd::Local)?;
        let Some(source) = found.topics.iter().find(|it| !it.error_code.is_error()) else {
            return Ok(false);
        };
        log::info!(
            "mirror {}: {} is this site's own copy of {}, so it is not copied back. To receive \
             what others write to it, add its exact name to topics",
            self.route.name(),
            topic.name,
            source.name
        );
        let progress = TopicOffsets { id: topic.id, is_own: true, ..TopicOffsets::default() };
        changes.topics.insert(topic.name.clone(), progress);
        Ok(true)
    }

    /// Applies `start` to the topics that exist when the route first sees the centre with a pattern
    /// that matches them. Later topics and partitions are copied from offset 0.
    async fn apply_start(
        &self,
        topics: &[Topic],
        changes: &mut InboundPositions,
    ) -> Result<(), InboundEnd> {
        let (route, committed) = (self.route.settings(), self.writer.committed());
        let current = Subscription { cluster: self.centre.clone(), patterns: route.topics.clone() };
        if committed.subscription.as_ref() == Some(&current) {
            return Ok(());
        }
        let before = committed.subscription.as_ref().filter(|it| it.cluster == current.cluster);
        let before = before.and_then(|it| TopicFilter::new(&it.patterns).ok()).unwrap_or_default();
        let at = if route.start == StartAt::Latest { LATEST } else { EARLIEST };
        let is_new = |it: &&Topic| committed.of(it).is_none() && !before.matches(&it.name);
        for topic in topics.iter().filter(is_new) {
            let partitions = topic.partitions.iter();
            let queries: Vec<_> = partitions.map(|it| (topic.name.clone(), it.index, at)).collect();
            let found =
                self.route.remote().list_offsets(&queries).await.map_err(InboundEnd::Centre)?;
            let offsets = found.iter().map(|found| found.offset.max(0)).collect();
            let progress = TopicOffsets { offsets, ..self.progress_in(topic) };
            changes.topics.insert(topic.name.clone(), progress);
        }
        changes.subscription = Some(current);
        Ok(())
    }

    /// Goes back in the partitions whose end the centre has lost, as after a restore or an unclean
    /// leader election. Each is checked once for each leader epoch and connection.
    async fn follow_forks(&mut self) -> Result<(), InboundEnd> {
        for topic in self.topics.values().cloned().collect::<Vec<_>>() {
            for partition in topic.partitions.iter().filter(|it| it.leader >= 0) {
                let key = (topic.name.clone(), partition.index);
                if self.checked.get(&key) == Some(&partition.leader_epoch) {
                    continue;
                }
                let fork = match self.find_fork(&topic, key.1).await {
                    Err(error) if concerns_topic(&error) => continue,
                    fork => fork.map_err(InboundEnd::Centre)?,
                };
                self.checked.insert(key.clone(), partition.leader_epoch);
                let Some(position) = fork else { continue };
                let mut progress = self.progress_in(&topic);
                progress.rewind(key.1, position);
                self.write_notes(&key.0, &mut progress, false).await?;
                self.writer.defer(&key.0, progress);
                self.commit_locally(InboundPositions::default()).await?;
                self.inbound.time.retain(&|other| *other != key);
                self.ends.remove(&key);
                let mut copied = Copied::default();
                copied.note_gap(|| {
                    format!("the centre has lost its records from offset {position} on")
                });
                self.report(&key, &copied);
            }
        }
        Ok(())
    }

    /// Creates local topics early, so that consumers and downlinks are waiting when the first
    /// record arrives. Topics that an upward route may have created get theirs only with the first
    /// record from someone else. Otherwise the two routes would add prefixes forever.
    async fn create_local_topics(&mut self) {
        for topic in self.topics.values() {
            if self.inbound.upward().writers(&topic.name).next().is_none()
                && let Err(error) =
                    self.writer.prepare(&self.route.target_name(&topic.name), topic).await
            {
                self.unusable.push((topic.name.clone(), format!("the gateway: {error}")));
            }
        }
    }
}
