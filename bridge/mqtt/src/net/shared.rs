//! The consumer groups of shared subscriptions.
//!
//! Each is a Kafka consumer group named after the subscription, `$share/GROUP/FILTER`. Its members
//! are the gateways that have subscribers, and they divide the messages: see [`super::membership`].
//! Its committed offset in the delivery log survives disconnects, restarts and gateway failures.
//!
//! | event | action |
//! |---|---|
//! | the first client ever subscribes | the end of the log is committed, then SUBACK is sent |
//! | a client subscribes or reconnects | the gateway joins the group, unless it is a member |
//! | messages are done | their offset is committed within five seconds; at once for a command |
//! | a gateway's last client leaves | it is committed immediately, and the gateway leaves |
//! | it has left with UNSUBSCRIBE | the group is also deleted, unless any session subscribes |
//! | a gateway joins or leaves | a rebalance, after a short wait for PUBACKs |
//! | a gateway's number of clients changes a lot | the same |
//! | all clients of a gateway are full, and silent for a minute | the same: it counts as empty |
//! | a gateway fails | the same after six seconds; its messages in flight are redelivered |
//!
//! A group may also have offsets in users' topics, from an earlier release or from
//! `kafka-consumer-groups`. Messages from those offsets onward are copied into the log for it.

use super::context::{Context, end_of, fetch_one};
use super::membership::Member;
use crate::commands::tasks::copier::{Copier, Purpose};
use crate::commands::tasks::unfinished::in_log;
use crate::delivery::LOG;
use crate::delivery::groups::shared_filter;
use crate::delivery::stripes::merge;
use crate::hub::Hub;
use crate::notices::Cursor;
use crate::session;
use futures_lite::future;
use std::cell::Cell;
use std::collections::HashSet;
use std::time::{Duration, Instant};
use weir_client::{Broker, Client, CommittedOffset, Error, FetchFrom, OwnedRecord};
use weir_net::runtime::{self, within};
use weir_protocol::error::ErrorCode;
use weir_protocol::limit_reached;
use weir_protocol::wire::group::DeleteGroupsRequest;
use weir_protocol::wire::offsets::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

/// Minimum interval between offset commits, since each writes to the flash.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Delay after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// Time that members get to acknowledge messages before they may be redelivered to others.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which a group is kept if the client that requested it never joins.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for deleting a group, which covers a failover. New subscribers wait meanwhile.
const DELETE_TIMEOUT: Duration = Duration::from_secs(15);

struct Group<'a> {
    context: &'a Context,
    name: &'a str,
    begun: Instant,
    /// Whether this gateway has the first stripe, and so copies from users' topics.
    copies: Cell<bool>,
}

/// Serves a shared subscription until it has no members here.
pub(super) async fn serve(context: &Context, name: &str) {
    let group = Group { context, name, begun: runtime::now(), copies: Cell::new(false) };
    loop {
        if group.is_abandoned() {
            group.end().await;
        }
        if !group.is_wanted() {
            return context.hub().end_group(name);
        }
        if context.peek().ingest().is_read_only() {
            runtime::sleep(PAUSE).await;
            continue;
        }
        let Err(error) = group.serve().await else { continue };
        match error.code() {
            Some(ErrorCode::GROUP_MAX_SIZE_REACHED) => {
                limit_reached!(
                    "mqtt: {name:.100} is rejected: its group coordinator has reached a limit"
                );
                let mut hub = context.hub();
                hub.delivery().groups_mut().reject(name);
                hub.unblock();
            }
            // Its members at gateways with an earlier release get all messages until they leave.
            Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => admit(context, name),
            _ => log::warn!("mqtt: shared subscription {name}: {error}; retrying"),
        }
        runtime::sleep(PAUSE).await;
    }
}

/// Unblocks the clients that wait for a group.
pub(super) fn admit(context: &Context, name: &str) {
    let mut hub = context.hub();
    hub.delivery().groups_mut().mark_committed(name);
    hub.unblock();
}

impl Group<'_> {
    /// Whether the group has a local member, or is about to get one.
    fn is_wanted(&self) -> bool {
        let mut hub = self.context.peek();
        let groups = hub.delivery().groups();
        groups.members_count(self.name) > 0
            || !groups.has_ended(self.name) && runtime::elapsed(self.begun) < JOIN_TIMEOUT
    }

    fn is_abandoned(&self) -> bool {
        self.context.peek().delivery().groups().is_abandoned(self.name)
    }

    /// Deletes the group with its waiting messages, unless a session of the site subscribes to it.
    async fn end(&self) {
        let delete = async {
            while let Err(error) = self.delete_if_unused().await {
                log::debug!("mqtt: {error}");
                runtime::sleep(PAUSE).await;
            }
        };
        if within(DELETE_TIMEOUT, delete).await.is_none() {
            log::warn!(
                "mqtt: shared subscription {:.100} could not be deleted after its last \
                 UNSUBSCRIBE, so it still collects messages. Delete it with weir group delete",
                self.name
            );
        }
    }

    async fn delete_if_unused(&self) -> Result<(), Error> {
        let (context, name, client) = (self.context, self.name, self.context.new_client());
        // If sessions unsubscribe at two gateways together, at least one gateway must see both.
        context.hub().flush_records();
        context.sessions_stored().await;
        let others: Vec<_> = context.peek().remote().nodes().collect();
        for node in others {
            if has_stored_subscriber(&client, &session::topic(node), name).await? {
                return Ok(());
            }
        }
        if context.peek().delivery().has_subscriber(name) {
            return Ok(());
        }
        let request = DeleteGroupsRequest { groups_names: vec![name.into()] };
        for result in client.request(Broker::Group(name), &request).await?.results {
            match result.error_code {
                // Another gateway has connected members.
                ErrorCode::NON_EMPTY_GROUP => return Ok(()),
                ErrorCode::GROUP_ID_NOT_FOUND => {}
                code => Error::check(code, || format!("deleting {name}"))?,
            }
        }
        context.hub().notices().write_group(name, false);
        within(PAUSE, context.until(&|hub| !hub.notices().groups().contains(name))).await;
        Ok(())
    }

    async fn serve(&self) -> Result<(), Error> {
        let mut member = Member::new(self.context.new_client(), self.name);
        let committed = member.committed().await?;
        let is_stored = self.context.peek().notices().groups().contains(self.name);
        if is_stored && committed.iter().any(|committed| committed.topic == LOG) {
            admit(self.context, self.name);
        } else {
            let filter = shared_filter(self.name).unwrap_or_default();
            self.context.hub().notices().cover(filter);
            self.context.sync().await;
        }
        let first = self.context.peek().delivery().log_durable();
        let copy = async {
            self.copy_from_topics(&committed).await?;
            future::pending().await
        };
        let result = future::or(self.take_part(&mut member, first), copy).await;
        self.copies.set(false);
        result.and(member.leave().await)
    }

    /// Participates in the group until it has no local members. A group without an offset starts at
    /// `first`.
    async fn take_part(&self, member: &mut Member, first: i64) -> Result<(), Error> {
        let (context, name) = (self.context, self.name);
        let mut committed_at = runtime::now();
        while self.is_wanted() {
            let clients = context.peek().delivery().groups().weight(name, runtime::now());
            if !member.stays(clients).await? {
                self.drain(member).await;
                let (stripes, reported) = member.join(clients, self.committed()).await?;
                let stored = offset_in_log(member).await?;
                let known = stored.iter().chain(&reported).cloned().reduce(|a, b| merge(&a, &b));
                let committed = known.unwrap_or(in_log(first));
                let is_first = stripes.to_bits() & 1 == 1;
                if stored.is_none_or(|stored| is_first && !is_same(&stored, &committed)) {
                    member.commit(std::slice::from_ref(&committed)).await?;
                }
                self.store().await;
                context.hub().delivery().groups_mut().divided(name, stripes, &committed);
                self.copies.set(is_first);
                admit(self.context, self.name);
            }
            let is_due = context.peek().delivery().groups_mut().take_commit_due(name);
            if is_due || runtime::elapsed(committed_at) >= COMMIT_EVERY {
                self.commit(member).await?;
                self.store().await;
                committed_at = runtime::now();
            }
            runtime::sleep(CHECK_EVERY).await;
        }
        self.commit(member).await?;
        // Another gateway may have overwritten an earlier commit, and this one will not rejoin to
        // restore it.
        let Some(own) = self.committed().filter(|_| !member.is_only_member()) else {
            return Ok(());
        };
        let Some(stored) = offset_in_log(member).await? else { return Ok(()) };
        let merged = merge(&stored, &own);
        if is_same(&stored, &merged) { Ok(()) } else { member.commit(&[merged]).await }
    }

    fn committed(&self) -> Option<CommittedOffset> {
        self.context.peek().delivery().groups().committed(self.name)
    }

    /// Stores the group, so that its messages are logged even while it has no members.
    async fn store(&self) {
        if !self.context.peek().notices().groups().contains(self.name) {
            self.context.hub().notices().write_group(self.name, true);
            let is_stored = |hub: &mut Hub| hub.notices().groups().contains(self.name);
            within(COMMIT_EVERY, self.context.until(&is_stored)).await;
        }
    }

    /// Commits the group's progress if it has changed. For other gateways' messages it repeats
    /// their last commit. This can overwrite a concurrent commit, which the next rebalance
    /// restores.
    async fn commit(&self, member: &Member) -> Result<(), Error> {
        if !self.context.peek().delivery().groups().has_uncommitted_progress(self.name) {
            return Ok(());
        }
        let known = if member.is_only_member() { None } else { offset_in_log(member).await? };
        let offset =
            self.context.peek().delivery().groups_mut().uncommitted(self.name, known.as_ref());
        member.commit(offset.as_slice()).await
    }

    /// Waits briefly for members to acknowledge their messages before a rebalance.
    async fn drain(&self, member: &Member) {
        let until = runtime::now() + DRAIN_TIMEOUT;
        let is_drained =
            |hub: &mut Hub| hub.delivery().groups_mut().pause(self.name) || runtime::now() >= until;
        self.context.until(&is_drained).await;
        if let Err(error) = self.commit(member).await {
            log::debug!("mqtt: {error}");
        }
    }

    /// Copies the group's unread records from users' topics, and deletes its offsets in those
    /// topics.
    async fn copy_from_topics(&self, committed: &[CommittedOffset]) -> Result<(), Error> {
        let (context, client) = (self.context, self.context.client());
        let mut ranges = Vec::new();
        for from in committed.iter().filter(|committed| committed.topic != LOG) {
            let end =
                end_of(context, (&from.topic, from.partition), runtime::now() + JOIN_TIMEOUT).await;
            ranges.extend(end.map(|end| (from, end)));
        }
        if ranges.is_empty() {
            return Ok(());
        }
        context.until(&|_| self.copies.get()).await;
        let mut copier = Copier::start(context, None).await?;
        for (from, end) in ranges {
            let (topic, partition) = (&from.topic, from.partition);
            let mut cursor = Cursor { next: from.offset, live_from: 0 };
            while cursor.next < end {
                let at = FetchFrom { topic: topic.clone(), partition, offset: cursor.next };
                let read = fetch_one(client, at, Duration::ZERO, 256 << 10).await?;
                let fetched = read.response();
                if fetched.records.is_empty() {
                    let start = client.log_start(topic, partition).await?;
                    cursor.next = if start > cursor.next { start } else { end };
                }
                copier
                    .copy(context, Purpose::Group(self.name), fetched, (&mut cursor, end))
                    .await?;
            }
            let mark = context.peek().flush_mark();
            context.until(&|hub| hub.is_flushed(mark)).await;
            delete_offset(client, self.name, from).await?;
        }
        Ok(())
    }
}

/// Whether a session in a gateway's topic has a subscription.
async fn has_stored_subscriber(client: &Client, topic: &str, path: &str) -> Result<bool, Error> {
    let mut keys = HashSet::new();
    let apply = |record: OwnedRecord| {
        let key = record.key.unwrap_or_default().to_vec();
        match record.value.is_some_and(|value| session::has_subscription(&key, &value, path)) {
            true => keys.insert(key),
            false => keys.remove(&key),
        };
    };
    client.read_to_end(topic, 0, None, apply).await?;
    Ok(!keys.is_empty())
}

fn is_same(one: &CommittedOffset, other: &CommittedOffset) -> bool {
    (one.offset, &one.metadata) == (other.offset, &other.metadata)
}

async fn offset_in_log(member: &Member) -> Result<Option<CommittedOffset>, Error> {
    Ok(member.committed().await?.into_iter().find(|committed| committed.topic == LOG))
}

async fn delete_offset(
    client: &Client,
    group: &str,
    offset: &CommittedOffset,
) -> Result<(), Error> {
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: offset.partition }];
    let topics = vec![OffsetDeleteRequestTopic { name: offset.topic.clone(), partitions }];
    let request = OffsetDeleteRequest { group_id: group.into(), topics };
    let response = client.request(Broker::Group(group), &request).await?;
    Error::check(response.error_code, || format!("deleting an offset of {group}"))
}
