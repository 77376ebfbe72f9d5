//! Keeps track of what a topic at a centre has received, whichever route has carried it.
//!
//! The site has one record for each source topic and destination. It belongs to the route that has
//! last sent there, and changes hands before the first session after an edit:
//!
//! | edit | the record |
//! |---|---|
//! | the topic moves to another route, or its route is renamed | is taken from the earlier route |
//! | the route gets another prefix or centre | is set aside, and a new one starts |
//! | any route returns to an earlier destination | is taken from where it was set aside |
//!
//! A record that is taken is first brought up to date from the group of its last carrier, whose
//! commits are ahead of it. Its new route may have an older position in its own group, which the
//! record then supersedes. After a restore, any route that has since been removed may have sent
//! more than the backup shows, so the groups of all of them count.

use weir_client::{Topic, Transaction, TransactionalId};
use weir_protocol::types::TopicId;

use crate::context::RouteContext;
use crate::placement::differ;
use crate::position::group::decode_all;
use crate::position::{Position, Positions};
use crate::resume::decide::history::inherited;
use crate::resume::evidence::Prober;
use crate::session_end::{SessionEnd, default_if, is_refusal};
use crate::status::backlog::mirrored_topics;
use crate::store::{AllRecords, Carrier, PartitionProgress, TopicRecord, ids_differ, site_prefix};

/// The timeout of a producer that only fences its predecessor.
const FENCING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

struct Handover<'a> {
    route: &'a RouteContext,
    own: &'a Carrier,
    /// The positions in the route's own group.
    committed: &'a Positions,
    all: AllRecords,
    /// The site's cluster id, and the first leader epoch after each of its restores.
    site: String,
    restores: Vec<i32>,
    /// After a restore, the positions in the groups of the routes that no longer exist.
    removed: Vec<Positions>,
}

/// Gives a route the records for its topics and its destination. Does nothing the second time.
pub(crate) async fn take_over(
    route: &RouteContext,
    own: &Carrier,
    committed: &Positions,
) -> Result<(), SessionEnd> {
    if route.store().has_taken_over(&own.centre) {
        return Ok(());
    }
    let all = route.store().read_all().await.map_err(SessionEnd::Source)?;
    let Some(all) = all else { return Ok(()) };
    let cluster = route.local().cluster(None).await.map_err(SessionEnd::Source)?;
    let restores = route.restores();
    let site = cluster.cluster_id.clone().unwrap_or_else(|| "unknown".into());
    let mut handover = Handover { route, own, committed, all, site, restores, removed: Vec::new() };
    if !route.store().route().history.pending_restores.is_empty() {
        let is_removed = |name: &&String| *name != route.name() && !route.has_other(name);
        for name in handover.all.routes.keys().filter(is_removed) {
            let positions = handover.positions_of(&handover.carrier_of(name)).await?;
            handover.removed.extend(Some(positions).filter(|it| !it.is_empty()));
        }
    }
    for topic in mirrored_topics(route.filter(), cluster) {
        handover.settle(&topic).await?;
    }
    route.store().set_taken_over(&own.centre);
    if route.store().has_unsaved() {
        route.save().await;
    }
    Ok(())
}

impl Handover<'_> {
    async fn settle(&self, topic: &Topic) -> Result<(), SessionEnd> {
        let (route, store) = (self.route, self.route.store());
        let (target, mut own) = (route.target_name(&topic.name), store.topic(&topic.name));
        let candidates = self.candidates(topic, &target);
        let has_moved = |it: &TopicRecord| !["", &self.own.centre].contains(&&*it.carrier.centre);
        let mut id = TopicId::NONE;
        if !candidates.is_empty() || own.as_ref().is_some_and(has_moved) {
            let found = route.remote().topic_id(&target).await;
            id = default_if(is_refusal, found).map_err(SessionEnd::Target)?;
        }
        let has_id = |it: &TopicRecord| it.target_id == id && id != TopicId::NONE;
        let is_elsewhere = |it: &mut TopicRecord| {
            it.placement.is_for_other_topic(&target) || has_moved(it) && !has_id(it)
        };
        if let Some(earlier) = own.take_if(is_elsewhere) {
            self.set_aside(topic, earlier);
        }
        for ((name, rest), record) in candidates {
            let own = store.topic(&topic.name).filter(TopicRecord::is_confirmed);
            // Both routes may be sending it, under different addresses of the centre.
            let is_shared =
                own.is_some() && *rest == topic.name && route.other(name, rest).is_some();
            if is_shared || !has_id(record) && record.carrier.centre != self.own.centre {
                continue;
            }
            let is_current = |it: &TopicRecord| {
                !ids_differ(it.source_id, topic.id) && !ids_differ(it.target_id, id)
            };
            let record = TopicRecord { carrier: self.carrier(name, record), ..record.clone() };
            if is_current(&record) {
                let theirs = [self.positions_of(&record.carrier).await?];
                let updated = self.update(topic, record, own.filter(is_current), &theirs).await?;
                store.set_topic(&topic.name, updated);
                log::info!(
                    "mirror {}: {target} continues where mirror {name} has left it",
                    route.name()
                );
            } else if own.is_none() {
                store.set_topic(&topic.name, record);
            }
            store.take_topic(name, rest);
        }
        // A backlog that is still held has turned out to be that of another centre.
        if let Some(mut own) = store.topic(&topic.name).filter(TopicRecord::is_unsent) {
            own.partitions.iter_mut().for_each(|it| it.position = it.position.max(it.first));
            store.set_topic(&topic.name, own);
        }
        if let Some(own) = store.record(topic).filter(|_| !self.removed.is_empty()) {
            store.set_topic(&topic.name, self.update(topic, own, None, &self.removed).await?);
        }
        Ok(())
    }

    /// The records of other routes and earlier destinations that may be about a target topic.
    fn candidates(&self, topic: &Topic, target: &str) -> Vec<(&(String, String), &TopicRecord)> {
        let settings = self.route.settings();
        let is_in_use = |name: &str| {
            name == settings.name
                || self.route.other(name, &topic.name).is_some_and(|other| {
                    other.prefix == settings.prefix
                        && other.bootstrap.iter().any(|it| settings.bootstrap.contains(it))
                })
        };
        let all = self.all.topics.iter().filter(|((name, rest), record)| {
            rest.split(' ').next() == Some(&topic.name)
                && !record.placement.is_for_other_topic(target)
                && (*rest != topic.name || !is_in_use(name))
        });
        all.collect()
    }

    /// The carrier of a route's record. Earlier releases did not store it.
    fn carrier(&self, name: &str, record: &TopicRecord) -> Carrier {
        if record.carrier.group.is_empty() { self.carrier_of(name) } else { record.carrier.clone() }
    }

    fn carrier_of(&self, name: &str) -> Carrier {
        let mut saved = self.all.routes.get(name).cloned().unwrap_or_default();
        if saved.tokens.is_empty() {
            // It has chosen its identity after the backup, by the same rule as this route.
            let is_named = |site: &String| self.own.group.starts_with(&site_prefix(site));
            saved.site = self.route.settings().site.clone().filter(is_named);
        }
        let (group, origin) =
            (saved.identity(&self.site, name), format!("{}{}", self.site, saved.suffix));
        Carrier { centre: String::new(), route: name.into(), group, origin }
    }

    /// Keeps the record for an earlier destination, and starts a new one at the same first offsets.
    fn set_aside(&self, topic: &Topic, earlier: TopicRecord) {
        let (store, name) = (self.route.store(), self.route.name());
        let start = |it: &PartitionProgress| PartitionProgress {
            position: it.first,
            target_next: -1,
            ..*it
        };
        let is_same = !ids_differ(earlier.source_id, topic.id);
        let partitions = earlier.partitions.iter().filter(|_| is_same).map(start).collect();
        let new = TopicRecord { source_id: topic.id, partitions, ..TopicRecord::default() };
        store.set_topic(&topic.name, new);
        let key = format!("{} {} {}", topic.name, earlier.placement.topic, earlier.carrier.centre);
        log::warn!(
            "mirror {name}: {} has a new destination, which gets all that it lacks",
            topic.name
        );
        store.set_topic(&key, TopicRecord { carrier: self.carrier(name, &earlier), ..earlier });
    }

    /// Adds to a record what other routes have committed since, and what this route has sent.
    async fn update(
        &self,
        topic: &Topic,
        mut record: TopicRecord,
        own: Option<TopicRecord>,
        theirs: &[Positions],
    ) -> Result<TopicRecord, SessionEnd> {
        let target = self.route.target_name(&topic.name);
        record.superseded.clear();
        let has_restore = !self.route.store().route().history.pending_restores.is_empty();
        for partition in &topic.partitions {
            let (index, key) = (partition.index, (target.clone(), partition.index));
            let began = record.history.sending_epochs.get(index as usize).copied();
            let restore =
                self.restores.iter().copied().find(|epoch| began.is_some_and(|it| *epoch > it));
            let mut progress = record
                .progress(index)
                .union(&own.as_ref().map(|it| it.progress(index)).unwrap_or_default());
            let prober = Prober::new(self.route, (topic, partition), &self.own.origin);
            let mut target_next = -1;
            let all = theirs.iter().chain([self.committed]).filter_map(|it| it.get(&key));
            // After a card was copied back, leader epochs repeat and cannot limit a position.
            let all = all.filter(|it| restore.is_some() || has_restore || self.is_known(it));
            for position in all.filter(|it| !ids_differ(it.topic_id, topic.id)) {
                let sent = prober.decide(|findings| inherited(position, restore, findings)).await?;
                // A position that has been superseded hides a backlog.
                if self.all.topics.values().all(|it| {
                    it.superseded.get(&index) != Some(&position.progress)
                        || it.target_id != record.target_id
                }) {
                    progress = progress.union(&sent);
                }
                if !differ(position.shared, record.placement.shared) {
                    target_next = target_next.max(position.target_next);
                }
            }
            let stored = record.set_progress(index, &progress);
            stored.target_next = stored.target_next.max(target_next);
            let outdated = self.committed.get(&key).filter(|it| it.progress != progress);
            record.superseded.extend(outdated.map(|it| (index, it.progress.clone())));
            if let Some(first) = restore {
                record.history.sending_epochs[index as usize] = first - 1;
            }
            if restore.is_some() && !has_restore {
                record.history.unmarked.insert(index);
            }
        }
        Ok(record)
    }

    /// Whether one of the site's processes has committed a position.
    fn is_known(&self, position: &Position) -> bool {
        position
            .token
            .is_none_or(|token| self.all.routes.values().any(|it| it.tokens.contains(&token)))
    }

    /// The positions in another route's group, once its last transaction has ended. There are none
    /// if this route may not read them. The target's records then show the rest.
    async fn positions_of(&self, carrier: &Carrier) -> Result<Positions, SessionEnd> {
        let (route, target) = (self.route, self.route.remote());
        if carrier.group == self.own.group {
            return Ok(Positions::new());
        }
        let read = async {
            if route.settings().transactional && !route.has_other(&carrier.route) {
                let id = TransactionalId { id: carrier.group.clone(), timeout: FENCING_TIMEOUT };
                Transaction::start(target.clone(), &id).await?;
            }
            target.committed(&carrier.group, None, true).await
        };
        let committed = default_if(is_refusal, read.await).map_err(SessionEnd::Target)?;
        Ok(decode_all(&committed))
    }
}
