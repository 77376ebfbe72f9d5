//! Finds the topics of a route on both sides, and adds their partitions.

use std::time::{Duration, Instant};

use weir_client::{Role, Standby, Topic};
use weir_net::{Backoff, runtime};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::types::TopicId;

use crate::position::Format;
use crate::progress::Lane;
use crate::resume::apply::add_topic;
use crate::resume::feature_level::position_format;
use crate::resume::identity::catch_up;
use crate::resume::topics::ensure_target;
use crate::send::pipeline::Pipeline;
use crate::session_end::{SessionEnd, concerns_topic};
use crate::settings::LinkKind;
use crate::status::backlog::mirrored_topics;
use crate::store::ids_differ;
use crate::{backoff, login};

/// The check whether this gateway runs upward routes. Its response also lists the source's topics.
pub(crate) const STANDBY: Standby = Standby { topics: None, interval: Duration::from_secs(1) };

/// Interval between checks of the source for new topics and partitions.
const DISCOVER_INTERVAL: Duration = Duration::from_secs(10);

/// Intervals for checking that the target's topics have not been recreated: soon after the last
/// record, and otherwise rarely, because each request costs bytes. A metered route checks only
/// while its connection is in use anyway, or when it renews its positions.
const CHECK_AFTER_SENDING: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(900);
const CHECK_INTERVAL_METERED: Duration = Duration::from_secs(3_600);

/// Finds new topics and partitions for one session, and notices recreated topics.
pub(crate) struct Discovery {
    /// The token that marks positions as those of this process.
    token: Option<u64>,
    /// Whether no earlier release has run this route.
    is_new_route: bool,
    due: Instant,
    /// Time of the last check of the target's topics. `None` forces a check.
    target_checked: Option<Instant>,
    /// The next attempt for the topics that a metered route may not create, and the later delays.
    retry: (Instant, Backoff),
}

/// The result of one round of discovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Discovered {
    Nothing,
    NewPartitions,
    /// A topic was deleted or recreated, or another gateway has become the first. The session must
    /// restart.
    Outdated,
}

impl Discovery {
    pub fn new(token: Option<u64>, is_new_route: bool) -> Discovery {
        let now = runtime::now();
        let retry = (now, backoff::for_rejection(0));
        Discovery { token, is_new_route, due: now, target_checked: Some(now), retry }
    }

    pub fn is_due(&self) -> bool {
        runtime::now() >= self.due
    }

    /// Makes a round due that checks and retries everything.
    pub fn hurry(&mut self) {
        (self.due, self.retry.0) = (runtime::now(), runtime::now());
        self.force_target_check();
    }

    /// Makes the next round check the target's topics.
    pub fn force_target_check(&mut self) {
        self.target_checked = None;
    }

    /// Adds the source's new topics and partitions to the session, and creates them on the target.
    /// Also upgrades the format of positions when possible. `sent_at` is the time of the last send.
    pub async fn run(
        &mut self,
        pipeline: &mut Pipeline<'_>,
        sent_at: Instant,
    ) -> Result<Discovered, SessionEnd> {
        self.due = runtime::now() + DISCOVER_INTERVAL;
        pipeline.reader.is_outdated = false;
        let Role { is_first, cluster } =
            STANDBY.check(pipeline.route.local()).await.map_err(SessionEnd::Source)?;
        if !is_first {
            return Ok(Discovered::Outdated);
        }
        // The route may have been paused through another gateway of the site.
        catch_up(pipeline.route).await;
        pipeline.route.handle().saved(pipeline.route.store().is_paused());
        if !self.target_is_the_same(pipeline, sent_at).await? {
            return Ok(Discovered::Outdated);
        }
        if pipeline.writer.format == Format::One {
            pipeline.writer.format = position_format(pipeline.route, self.is_new_route).await?;
        }
        let mut topics = mirrored_topics(pipeline.route.filter(), cluster);
        pipeline.rejections.retain_topics(&topics);
        for partition in &pipeline.reader.partitions {
            let topic = topics.iter().find(|topic| *topic.name == *partition.key.0);
            let saved =
                (partition.key.1 == 0).then(|| pipeline.route.store().topic(&partition.key.0));
            if topic.is_none_or(|topic| topic.id != partition.topic_id)
                || saved.flatten().is_some_and(|it| it.awaits_refill())
            {
                return Ok(Discovered::Outdated);
            }
        }
        pipeline.failed_topics.retain(|name, _| topics.iter().any(|topic| topic.name == *name));
        let is_added = |name: &str, index: i32| {
            pipeline.reader.partitions.iter().any(|p| *p.key.0 == *name && p.key.1 == index)
        };
        topics.retain(|topic| topic.partitions.iter().any(|it| !is_added(&topic.name, it.index)));
        if let Some(rollback) = &pipeline.rollback {
            topics.retain(|topic| !rollback.has_passed(pipeline.route, topic));
        }
        self.add(pipeline, topics).await
    }

    /// Prepares topics on the target, and adds their new partitions.
    async fn add(
        &mut self,
        pipeline: &mut Pipeline<'_>,
        mut topics: Vec<Topic>,
    ) -> Result<Discovered, SessionEnd> {
        let (mut discovered, may_retry) = (Discovered::Nothing, runtime::now() >= self.retry.0);
        topics.retain(|topic| may_retry || !pipeline.failed_topics.contains_key(&topic.name));
        for topic in topics {
            match ensure_target(pipeline, &topic, Lane::Live).await {
                Ok(target) => {
                    pipeline.failed_topics.remove(&topic.name);
                    Box::pin(add_topic(pipeline, &topic, target, self.token)).await?;
                    discovered = Discovered::NewPartitions;
                }
                // A topic that the target rejects must not stop the others.
                Err(error) if concerns_topic(&error) => {
                    log::warn!("mirror {}: {error}", pipeline.route.name());
                    pipeline.failed_topics.insert(topic.name.clone(), error.to_string());
                    let is_metered = pipeline.route.settings().link == LinkKind::Metered;
                    if is_metered && !error.is_retriable() && runtime::now() >= self.retry.0 {
                        self.retry.0 = runtime::now() + self.retry.1.next_delay() * login::SLOWER;
                    }
                }
                Err(error) => return Err(SessionEnd::Target(error)),
            }
        }
        if pipeline.route.store().has_unsaved() {
            // Save before sending, so that a partition is not restarted from its beginning twice.
            pipeline.route.save().await;
        }
        Ok(discovered)
    }

    /// Returns false if a target topic was deleted or recreated. Queries the target only when a
    /// check is due.
    async fn target_is_the_same(
        &mut self,
        pipeline: &Pipeline<'_>,
        sent_at: Instant,
    ) -> Result<bool, SessionEnd> {
        let since = self.target_checked.map_or(Duration::MAX, runtime::elapsed);
        let idle = runtime::elapsed(sent_at);
        let is_due = match pipeline.route.settings().link {
            LinkKind::Unmetered => {
                since >= CHECK_INTERVAL || (CHECK_AFTER_SENDING..since).contains(&idle)
            }
            LinkKind::Metered => since >= CHECK_INTERVAL_METERED && idle < CHECK_AFTER_SENDING * 8,
        };
        if pipeline.writer.written.is_empty() || !is_due && self.target_checked.is_some() {
            return Ok(true);
        }
        self.target_checked = Some(runtime::now());
        let mut ids: SmallMap<String, TopicId> = SmallMap::new();
        for (key, written) in pipeline.writer.written.iter().filter(|(key, _)| key.1 == 0) {
            let saved = pipeline.route.store().topic(&key.0).unwrap_or_default();
            ids.insert(written.target_topic.clone(), saved.target_id);
            if saved.has_backfilled() {
                ids.insert(Lane::Backfill.topic(&written.target_topic), saved.backfilled.target_id);
            }
        }
        let queries: Vec<&str> = ids.keys().map(String::as_str).collect();
        let found = pipeline.route.remote().cluster(Some(&queries)).await;
        let found = found.map_err(SessionEnd::Target)?;
        Ok(!found.topics.iter().any(|topic| {
            topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                || ids.get(&topic.name).is_some_and(|saved| ids_differ(*saved, topic.id))
        }))
    }
}
