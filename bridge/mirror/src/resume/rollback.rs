//! Detects that the target's positions belong to another history of the source, and continues
//! under a new identity from the point where the two histories fork.
//!
//! | evidence | cause | the histories are the same up to |
//! |---|---|---|
//! | the site has a new restore point | `weir restore` | the first epoch after the restore |
//! | a position lies beyond the end of its epoch | a card was copied back | the end of that epoch |
//! | a position has an unknown token | the same, or a clone | the last epoch with contact |
//!
//! A partition resumes at the target's position or at the fork, whichever is lower. If the fork is
//! unknown, it resumes at the position that the site has saved: that may repeat records, but skips
//! none.
//!
//! After `weir restore`, the records before the fork are still sent under the old identity. Its
//! positions then show that they have arrived, in case the same backup is restored once more.
//!
//! A topic may move between routes meanwhile, and still gets one marker: its record shows a leader
//! epoch from after the restore only once a route has gone past the fork.

mod new_targets;

use weir_client::Topic;

use self::new_targets::follow_new_targets;
use crate::context::RouteContext;
use crate::position::Positions;
use crate::progress::Key;
use crate::resume::decide::history::{Cause, Fork, Found};
use crate::resume::evidence::Prober;
use crate::resume::identity::Identity;
use crate::session_end::SessionEnd;
use crate::status::backlog::mirrored_topics;
use crate::store::{TopicRecord, ids_differ};

/// The differences between the source's history and the one that was mirrored to the target.
#[derive(Debug)]
pub(crate) struct Rollback {
    /// Each topic with the forks of its partitions.
    topics: Vec<(Topic, Vec<Fork>)>,
    /// The first leader epoch after the restore, if that is the cause.
    restore_epoch: Option<i32>,
}

impl Rollback {
    /// Compares the positions that the target has committed with the source's log. `cluster` is the
    /// origin of the route's records.
    pub async fn detect(
        route: &RouteContext,
        committed: &Positions,
        cluster: &str,
    ) -> Result<Option<Rollback>, SessionEnd> {
        let metadata = route.local().cluster(None).await.map_err(SessionEnd::Source)?;
        let record = route.store().route();
        let mut tokens = committed.values().flat_map(|it| &it.token);
        // A card may be a copy from before the route's first session, when it had no token.
        let mut is_foreign =
            route.store().is_read() && tokens.any(|it| !record.tokens.contains(it));
        let mut is_behind = false;
        let mut compared = Vec::new();
        for topic in mirrored_topics(route.filter(), metadata) {
            let name = route.target_name(&topic.name);
            let positions = committed.range((name.clone(), 0)..=(name, i32::MAX));
            let mut all = vec![None; topic.partitions.len()];
            for ((_, index), position) in
                positions.filter(|it| !ids_differ(it.1.topic_id, topic.id))
            {
                let Some(partition) = topic.partitions.get(*index as usize) else {
                    is_behind |= position.token.is_some();
                    continue;
                };
                let mut found = Found { position: position.clone(), epoch_end: None };
                if let Some(epoch) = position.epoch {
                    let prober = Prober::new(route, (&topic, partition), cluster);
                    found.epoch_end = prober.epoch_end(epoch).await?;
                    is_foreign |= (0..epoch).contains(&partition.leader_epoch);
                }
                is_foreign |= record.tokens.is_empty() && found.has_unknown_epoch();
                is_behind |= found.early_end().is_some();
                all[*index as usize] = Some(found);
            }
            compared.push((topic, all));
        }
        let restore_epoch = record.history.pending_restores.first().copied();
        if restore_epoch.is_none() && !is_foreign && !is_behind {
            return Ok(None);
        }
        let is_transactional = route.settings().transactional;
        let cause = Cause { restore_epoch, is_marked: false, is_foreign, is_transactional };
        let mut topics = Vec::new();
        for (topic, found) in compared {
            let forks = Box::pin(forks(route, (&topic, &found), cause, cluster)).await?;
            topics.push((topic, forks));
        }
        Ok(Some(Rollback { topics, restore_epoch }))
    }

    /// Whether records from before a restore must still be sent under the old identity.
    pub fn has_backlog(&self) -> bool {
        self.restore_epoch.is_some() && self.forks().any(Fork::may_have_backlog)
    }

    /// Whether another route has taken a topic past the fork, so that the old identity leaves it.
    pub fn has_passed(&self, route: &RouteContext, topic: &Topic) -> bool {
        route.store().record(topic).is_some_and(|it| is_marked(route, &it, self.restore_epoch))
    }

    /// The last leader epoch of the records that may be sent under the old identity.
    pub fn last_epoch(&self) -> i32 {
        self.restore_epoch.map_or(i32::MAX, |first| first - 1)
    }

    /// The offset up to which a partition may be sent under the old identity.
    pub fn end(&self, (name, index): &Key) -> i64 {
        let topic = self.topics.iter().find(|(topic, _)| topic.name == **name);
        let fork = topic.and_then(|(_, forks)| forks.get(*index as usize));
        fork.map_or(0, |fork| fork.offset.max(fork.progress.position))
    }

    /// Saves each partition's resume position, and gives the route a new identity.
    pub async fn resume(self, route: &RouteContext, identity: &mut Identity) {
        for (topic, forks) in &self.topics {
            let mut record = match route.store().topic(&topic.name) {
                Some(saved) if !ids_differ(saved.source_id, topic.id) => saved,
                // Nothing has been sent of this recreated topic, so its own marker is still due.
                Some(_) if forks.iter().all(|fork| fork.progress.position == 0) => continue,
                _ => TopicRecord { source_id: topic.id, ..TopicRecord::default() },
            };
            Fork::enter(forks, &mut record);
            // An edit before the next session must not take these positions to another topic.
            if record.is_confirmed() && record.placement.topic.is_empty() {
                record.placement.topic = route.target_name(&topic.name);
            }
            route.store().set_topic(&topic.name, record);
        }
        if self.forks().any(|fork| fork.is_loss && fork.is_target_ahead) {
            route.note_lost_history();
        }
        let cause = match self.restore_epoch {
            Some(_) => "this gateway was restored from a backup",
            None => {
                "the centre has records that this gateway lacks, as happens when a card is copied"
            }
        };
        if self.restore_epoch.is_none() {
            let message = format!("mirror {}: {cause}", route.name());
            weir_net::incidents::count(|all| &mut all.resends, &message);
        }
        identity.renew(cause).await;
    }

    fn forks(&self) -> impl Iterator<Item = &Fork> {
        self.topics.iter().flat_map(|(_, forks)| forks)
    }
}

/// Whether the route has taken a topic from another one that had dealt with the restore.
fn is_marked(route: &RouteContext, saved: &TopicRecord, restore_epoch: Option<i32>) -> bool {
    let began = saved.history.sending_epochs.iter().max();
    let is_inherited = !["", route.name()].contains(&&*saved.carrier.route);
    is_inherited && restore_epoch.is_some_and(|it| began >= Some(&it))
}

/// Decides the fork of each partition of a topic, given its committed position.
async fn forks(
    route: &RouteContext,
    (topic, found): (&Topic, &[Option<Found>]),
    cause: Cause,
    cluster: &str,
) -> Result<Vec<Fork>, SessionEnd> {
    let committed =
        (0..).zip(found).filter_map(|(index, it)| Some((index, &it.as_ref()?.position)));
    follow_new_targets(route, topic, &committed.collect::<Vec<_>>()).await?;
    let saved = route.store().record(topic).unwrap_or_default();
    let cause = Cause { is_marked: is_marked(route, &saved, cause.restore_epoch), ..cause };
    let mut forks = Vec::new();
    for (partition, found) in topic.partitions.iter().zip(found) {
        let at = (&saved, partition.index);
        let prober = Prober::new(route, (topic, partition), cluster);
        let decide = |findings: &_| Fork::decide(cause, at, found.as_ref(), findings);
        forks.push(prober.decide(decide).await?);
    }
    Ok(forks)
}
