//! Follows the target topics that a lost history has already filled again.
//!
//! The saved progress of a restored gateway may be that of a topic which the centre has since
//! deleted, or which had another prefix. Starting over would repeat what the lost history has sent
//! to its successor. Where that cannot be established, records are repeated rather than skipped.

use weir_client::{Result, Topic};

use crate::context::RouteContext;
use crate::origin::Origin;
use crate::position::Position;
use crate::progress::Lane;
use crate::resume::recover::{Search, Sender};
use crate::session_end::{SessionEnd, default_if, is_refusal};
use crate::store::{TopicRecord, ids_differ};

/// The positions that the lost history has committed, each with its source partition.
type Committed<'a> = [(i32, &'a Position)];

pub(super) async fn follow_new_targets(
    route: &RouteContext,
    topic: &Topic,
    committed: &Committed<'_>,
) -> std::result::Result<(), SessionEnd> {
    let saved = route.store().record(topic);
    let Some(saved) = saved.filter(|_| !committed.is_empty()) else { return Ok(()) };
    let mut targets = NewTargets { route, topic, committed, record: saved.clone() };
    let followed = async {
        let is_backfill_gone = targets.follow_backfill().await?;
        targets.follow_live(is_backfill_gone).await
    };
    default_if(is_refusal, followed.await).map_err(SessionEnd::Target)?;
    if targets.record != saved {
        route.store().set_topic(&topic.name, targets.record);
    }
    Ok(())
}

struct NewTargets<'a> {
    route: &'a RouteContext,
    topic: &'a Topic,
    committed: &'a Committed<'a>,
    record: TopicRecord,
}

impl NewTargets<'_> {
    /// Marks the ranges as lost that a new backfill topic lacks. Returns whether the saved one is
    /// gone without a successor.
    async fn follow_backfill(&mut self) -> Result<bool> {
        if !self.record.has_backfilled() {
            return Ok(false);
        }
        let remote = self.route.remote();
        let name = Lane::Backfill.topic(&self.route.target_name(&self.topic.name));
        let Some(target) = remote.find_topic(&name).await? else { return Ok(true) };
        if !ids_differ(self.record.backfilled.target_id, target.id) {
            return Ok(false);
        }
        let mut backfilled = self.record.backfilled.clone();
        for (index, ranges) in backfilled.partitions.iter_mut() {
            let mut sent =
                self.route.local().log_start(&self.topic.name, *index).await.unwrap_or(0);
            let position = self.committed.iter().find(|(it, _)| it == index);
            if let Some(search) = position.and_then(|it| self.search(Lane::Backfill, &target, *it))
            {
                sent = sent.max(search.end().await?.map_or(0, |it| it.offset));
            }
            ranges.lose_from(sent);
        }
        backfilled.target_id = target.id;
        self.record.backfilled = backfilled;
        self.record.backfills.clear();
        Ok(false)
    }

    /// Voids the saved progress if the committed positions are those of a new target topic.
    async fn follow_live(&mut self, is_backfill_gone: bool) -> Result<()> {
        let name = self.route.target_name(&self.topic.name);
        let mut sent = self.committed.iter().filter(|(_, it)| it.target_next > 0).peekable();
        if sent.peek().is_none() {
            return Ok(());
        }
        let target = self.route.remote().find_topic(&name).await?;
        let Some(target) = target.filter(|it| ids_differ(self.record.target_id, it.id)) else {
            return Ok(());
        };
        // A position may have outlived the topic that it was committed for.
        for &(index, position) in sent {
            let Some(search) = self.search(Lane::Live, &target, (index, position)) else {
                return Ok(());
            };
            if !search.has_record(position.target_next).await? {
                return Ok(());
            }
        }
        self.record.start_over(target.id, is_backfill_gone);
        Ok(())
    }

    /// A search in the target's partition to which a position belongs, if that exists.
    fn search(
        &self,
        lane: Lane,
        target: &Topic,
        committed: (i32, &Position),
    ) -> Option<Search<'_>> {
        let (partition, position) = committed;
        let index = position.shared.map_or(partition, |shared| shared.index);
        let cluster = self.record.carrier.origin.as_str().into();
        let topic = self.topic.name.as_str().into();
        let origin = Origin { cluster, topic, partition, ..Origin::default() };
        let exists = (index as usize) < target.partitions.len();
        exists.then(|| Search::new(self.route, origin, (lane, index), Sender::Site))
    }
}
