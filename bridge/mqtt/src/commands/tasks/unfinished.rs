//! Stores how far connected clients have acknowledged downlink commands. Each gateway commits an
//! offset in the delivery log to the consumer group `weir.mqtt.downlink.N`, where N is its node id.
//!
//! A gateway reads its own group at startup, and all gateways read the group of one that has
//! failed. The offset is deleted a minute later, so that a gateway that returns after a week sends
//! no stale commands.
//!
//! The commit's metadata is an offset in the [journal](super::journal). All events about the
//! commands from the committed offset on follow it.

use super::copier::Purpose;
use super::{feeds, journal};
use crate::commands::redelivery::Returning;
use crate::delivery::LOG;
use crate::net::context::Context;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_client::reserved::DOWNWARD_POSITIONS;
use weir_client::{Broker, CommittedOffset, Error, LATEST, Topic};
use weir_net::runtime;
use weir_protocol::small::SmallMap;
use weir_protocol::types::NodeId;
use weir_protocol::wire::group::DeleteGroupsRequest;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Minimum interval between offset commits, since each writes to the flash.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

/// Without commands the offset follows the log in steps of this size, which limits what is searched
/// for returning clients.
const COMMIT_BYTES: u64 = 4 << 20;

/// Maximum wait at startup for the group's coordinator, which may be offline.
const OFFLINE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Time allowed for clients to reconnect.
const RETURN_WITHIN: Duration = Duration::from_secs(60);

/// The same on a new card. After a long outage, clients retry as rarely as every two minutes, which
/// is the default of Paho.
const RETURN_TO_NEW_CARD_WITHIN: Duration = Duration::from_secs(180);

/// The most pairs of offsets that are kept while a client holds up the commit.
const STARTS_MAX: usize = 1_000;

/// Time that it may take to detect a lost gateway. Its clients may have reconnected to another one
/// by then.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// The state that outlives [`learn`].
#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    /// For offsets of the delivery log, the offset in the journal before their first event.
    starts: BTreeMap<i64, i64>,
    /// The time until which clients may return.
    returning: Option<Instant>,
}

fn group(node: NodeId) -> String {
    format!("weir.mqtt.downlink.{}", node.0)
}

/// An offset in the delivery log, as a group commits it.
pub(crate) fn in_log(offset: i64) -> CommittedOffset {
    CommittedOffset::new(LOG, 0, offset, String::new())
}

/// A group's offsets in the delivery log and in the journal.
async fn committed(context: &Context, group: &str) -> Result<Option<(i64, i64)>, Error> {
    let all = context.client().committed(group, None, false).await?;
    let found = all.iter().find(|committed| committed.topic == LOG);
    Ok(found.map(|it| (it.offset, it.metadata.parse().unwrap_or(0))))
}

async fn commit(context: &Context, (offset, journal): (i64, i64)) -> Result<(), Error> {
    let own = group(context.peek().ingest().node());
    let committed = CommittedOffset { metadata: journal.to_string(), ..in_log(offset) };
    context.client().commit(&own, &[committed]).await
}

/// The ends of the delivery log and of the journal.
async fn ends(context: &Context) -> Result<(i64, i64), Error> {
    let journal = context.client().journal_end().await?;
    Ok((context.peek().delivery().log_end(), journal))
}

/// Loads the offset up to which this gateway's clients had acknowledged commands when it stopped.
pub(crate) async fn learn(context: &Context, topics: &[Topic]) -> Unfinished {
    let mut unfinished = Unfinished::default();
    if context.peek().delivery().downlinks().is_empty() {
        return unfinished;
    }
    let node = context.peek().ingest().node();
    let deadline = runtime::now() + OFFLINE_WAIT_MAX;
    // Commands that waited at the centre during the restart arrive before their clients are back.
    let has_downward_route = topics.iter().any(|topic| topic.name == DOWNWARD_POSITIONS);
    let has_uncopied = has_downward_route || has_uncopied(context, topics).await;
    let mut learn = async || {
        let ends = ends(context).await?;
        unfinished.starts.insert(ends.0, ends.1);
        match committed(context, &group(node)).await? {
            Some(from) if from.0 < ends.0 || from.0 == ends.0 && has_uncopied => {
                unfinished.expect(context, node, from, Returning::AfterFailure, None).await
            }
            Some(from) if from.0 == ends.0 => Ok(()),
            _ => {
                commit(context, ends).await?;
                unfinished.expect(context, node, ends, Returning::ToNewCard, None).await
            }
        }
    };
    while let Err(error) = learn().await {
        if runtime::now() > deadline {
            weir_net::incident!(
                commands,
                log::warn!("mqtt: {error}: clients may miss unacknowledged downlink messages")
            );
            break;
        }
        log::warn!("mqtt: {error}; retrying");
        runtime::sleep(CHECK_EVERY / 10).await;
    }
    unfinished
}

/// Moves the offset to the end of the log, since no client returns after a cut.
pub(crate) async fn forget(context: &Context) {
    if context.peek().delivery().downlinks().is_empty() {
        return;
    }
    if let Err(error) = async { commit(context, ends(context).await?).await }.await {
        log::debug!("mqtt: {error}");
    }
}

impl Unfinished {
    /// Prepares for the clients of a gateway, which may have connected here `since` some time.
    async fn expect(
        &mut self,
        context: &Context,
        node: NodeId,
        (from, journal): (i64, i64),
        why: Returning,
        since: Option<Instant>,
    ) -> Result<(), Error> {
        journal::load(context, journal, Some(node.0)).await?;
        self.starts.entry(from).and_modify(|it| *it = journal.min(*it)).or_insert(journal);
        let time =
            if why == Returning::ToNewCard { RETURN_TO_NEW_CARD_WITHIN } else { RETURN_WITHIN };
        self.returning = Some(runtime::now() + time);
        context.hub().deliver(|it, out| it.expect_returning_clients((from, why), since, out));
        Ok(())
    }

    /// Waits for a reload that adds a downlink, and stores the offset that its commands follow.
    async fn begin_with_first_downlink(&mut self, context: &Context) {
        while context.peek().delivery().downlinks().is_empty() {
            context.next_reload().await;
        }
        let offset = context.peek().delivery().log_durable();
        while let Err(error) = self.commit(context, offset).await {
            log::debug!("mqtt: {error}");
            runtime::sleep(CHECK_EVERY).await;
        }
    }

    async fn commit(&mut self, context: &Context, offset: i64) -> Result<(), Error> {
        let ends = ends(context).await?;
        if self.starts.len() < STARTS_MAX {
            self.starts.entry(ends.0).or_insert(ends.1);
        }
        let (first, journal) =
            self.starts.range(..=offset).next_back().map_or((0, 0), |it| (*it.0, *it.1));
        commit(context, (offset, journal)).await?;
        self.starts = self.starts.split_off(&first);
        Ok(())
    }
}

/// Whether a standalone gateway stopped before it had copied all commands into the delivery log.
/// It does so before their clients are back. On a site another gateway has taken that over.
async fn has_uncopied(context: &Context, topics: &[Topic]) -> bool {
    for topic in topics.iter().filter(|_| !context.peek().mode().hands_over_tasks()) {
        let key = feeds::key(Purpose::Downlink, &topic.name);
        let position = context.peek().notices().positions().get(&key).cloned();
        let cursors = position.into_iter().flat_map(|position| position.partitions);
        for (partition, cursor) in topic.partitions.iter().zip(cursors) {
            let end = context.client().offset_at(&topic.name, partition.index, LATEST).await;
            if end.is_ok_and(|end| end > cursor.next.max(cursor.live_from)) {
                return true;
            }
        }
    }
    false
}

/// Periodically commits the offset that connected clients have acknowledged.
pub(crate) async fn run(context: Rc<Context>, mut unfinished: Unfinished) {
    if context.peek().delivery().downlinks().is_empty() {
        unfinished.begin_with_first_downlink(&context).await;
    }
    let mut last = None;
    let mut last_at = runtime::now();
    let mut last_bytes = 0;
    let mut offline = SmallMap::new();
    loop {
        runtime::tick(CHECK_EVERY).await;
        find_lost(&context, &mut unfinished, &mut offline).await;
        if unfinished.returning.take_if(|until| runtime::now() > *until).is_some() {
            context.hub().delivery().commands().clients_have_returned();
        }
        journal::catch_up(&context).await;
        let (finished, bytes) = {
            let mut hub = context.peek();
            // Clients that are disconnected by the shutdown reconnect for the remaining commands.
            if runtime::elapsed(last_at) < COMMIT_EVERY || hub.connections().is_stopping() {
                continue;
            }
            let delivery = hub.delivery();
            let bytes = delivery.appended_bytes();
            let passed = (bytes - last_bytes >= COMMIT_BYTES).then(|| delivery.log_durable());
            (delivery.commands_finished_to().or(passed), bytes)
        };
        let Some(offset) = finished else { continue };
        if last != finished {
            last_at = runtime::now();
            if let Err(error) = unfinished.commit(&context, offset).await {
                log::debug!("mqtt: {error}");
                continue;
            }
        }
        (last, last_bytes) = (finished, bytes);
        context.hub().delivery().commands().committed(offset);
    }
}

/// Prepares for the clients of gateways that have gone offline. `offline` maps each of those to the
/// time when that was noticed, or to `None` once its group is deleted.
async fn find_lost(
    context: &Context,
    unfinished: &mut Unfinished,
    offline: &mut SmallMap<NodeId, Option<Instant>>,
) {
    let now = context.peek().remote().offline().clone();
    offline.retain(|node, _| now.contains(node));
    for node in now {
        let group = group(node);
        match offline.get(&node) {
            None => {
                let Ok(from) = committed(context, &group).await else { continue };
                let why = Returning::AfterFailure;
                let since = runtime::now().checked_sub(NOTICED_WITHIN);
                if let Some(from) = from
                    && unfinished.expect(context, node, from, why, since).await.is_err()
                {
                    continue;
                }
                offline.insert(node, Some(runtime::now()));
            }
            Some(Some(since)) if runtime::elapsed(*since) > RETURN_WITHIN => {
                let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
                if context.client().request(Broker::Group(&group), &request).await.is_ok() {
                    offline.insert(node, None);
                }
            }
            Some(_) => {}
        }
    }
}
