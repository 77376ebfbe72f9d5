//! The consumer groups of shared subscriptions: who is in them, and how far they are.
//!
//! Why each of them is a Kafka consumer group, named as the subscription is
//! (`$share/GROUP/FILTER`): the gateways that have members of it are the group's members, and
//! divide its messages, see [`super::membership`]; each hands out its own among its clients. The
//! offsets that the group commits are its place: kept while nobody is connected, over restarts, and
//! by all gateways of a site; Kafka's tools show and reset them. Nothing of that is written again
//! here.
//!
//! | event | then |
//! |---|---|
//! | the first client ever subscribes | the ends of all partitions are committed, then SUBACK |
//! | a client subscribes, or comes back | the gateway joins the group, if it has not |
//! | messages are done | their offset is committed, within five seconds |
//! | the last client of a gateway goes | the same at once, and the gateway leaves |
//! | a gateway joins or leaves | messages are divided again, after a moment for PUBACKs |
//! | a gateway has many more clients, or fewer | the same |
//! | all clients of a gateway are full, and silent for a minute | the same: it counts as none |
//! | a gateway dies | the same after six seconds; what was out there is sent once more |
//!
//! A topic that comes into being later is read from its begin.

use super::Net;
use super::membership::{Member, Partitions};
use crate::client::{Client, CommittedOffset, Error, LATEST};
use crate::ingest::TopicNumber;
use crate::mqtt::connection::Outputs;
use crate::mqtt::delivery::groups::{is_shared, shared_filter};
use crate::mqtt::hub::Hub;
use smol::Timer;
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_core::error::ErrorCode;
use weir_core::limit_reached;

/// How often offsets are committed at most while messages are done: each time is a write to the
/// flash.
const COMMIT_EVERY: Duration = Duration::from_secs(5);

/// How often a group is looked at.
const LOOK: Duration = Duration::from_millis(200);

/// Between two looks whether members have acknowledged everything.
const PAUSE: Duration = Duration::from_millis(20);

/// After an error.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How long members have to acknowledge messages before others may get them.
const SETTLED_WITHIN: Duration = Duration::from_millis(500);

/// For how long a group is read for that a client wanted to join and then did not.
const PATIENCE: Duration = Duration::from_secs(10);

impl Hub {
    /// Gives messages of shared subscriptions to members that have room.
    pub fn hand_out(&mut self, now: Instant) {
        let Hub { delivery, connections, dirty, .. } = self;
        delivery.hand_out(now, &mut Outputs { connections, dirty });
    }

    /// The topics of the log that are read for a shared subscription, if they are open.
    pub fn topics_of_group(&self, name: &str) -> Option<Vec<TopicNumber>> {
        let mut topics = self.topics_of(shared_filter(name).into_iter());
        topics.sort_unstable();
        let is_open = |topic: &_| self.ingest.places(*topic).next().is_some();
        topics.iter().all(is_open).then_some(topics)
    }

    fn partitions(&self, topics: &[TopicNumber]) -> Partitions {
        let places = topics.iter().flat_map(|topic| self.ingest.places(*topic));
        let names = places.map(|place| self.ingest.name(place));
        names.map(|(topic, index)| (topic.to_string(), index)).collect()
    }

    /// Whether anybody is, or is about to be, a member of a group here.
    fn is_group_wanted(&self, name: &str, begun: Instant) -> bool {
        let groups = &self.delivery.groups;
        groups.members_count(name) > 0 || !groups.is_over(name) && begun.elapsed() < PATIENCE
    }
}

impl Net {
    /// Reads for all shared subscriptions that have members here, for ever.
    pub(crate) async fn share(self: Rc<Net>) {
        loop {
            for name in self.hub.borrow_mut().delivery.groups.take_new() {
                debug_assert!(is_shared(&name));
                self.begin(self.clone().read_for(name));
            }
            self.share.wait().await;
        }
    }

    /// Until a group has no members here.
    async fn read_for(self: Rc<Net>, name: Rc<str>) {
        let begun = Instant::now();
        loop {
            if let Err(error) = self.read_as_member(&name, begun).await {
                if error.code() == Some(ErrorCode::GROUP_MAX_SIZE_REACHED) {
                    limit_reached!("mqtt: {name:.100} is rejected: its coordinator is at a limit");
                    self.hub.borrow_mut().delivery.groups.reject(&name);
                    self.hub.borrow_mut().unblock();
                    self.settle();
                } else {
                    log::warn!("mqtt: shared subscription {name}: {error}; trying again");
                }
                Timer::after(PAUSE_MAX).await;
            }
            let mut hub = self.hub.borrow_mut();
            if !hub.is_group_wanted(&name, begun) {
                let Hub { delivery, ingest, .. } = &mut *hub;
                return delivery.end_group(&name, ingest);
            }
        }
    }

    /// Until a group has no members here.
    async fn read_as_member(&self, name: &str, begun: Instant) -> Result<(), Error> {
        let Some(topics) = self.hub.borrow().topics_of_group(name) else {
            Timer::after(PAUSE_MAX / 10).await;
            return Ok(());
        };
        // On a connection of its own: whoever waits for others to join holds up nobody else.
        let client = Client::new(self.client.settings().clone());
        if !self.place_group(&client, name, &topics).await? {
            self.placed(name);
        }
        let mut member = Member::new(client, name);
        let result = self.share_with(&mut member, name, begun).await;
        result.and(member.leave().await)
    }

    /// Lets clients in that wait for a group.
    fn placed(&self, name: &str) {
        let mut hub = self.hub.borrow_mut();
        hub.delivery.groups.placed(name);
        hub.unblock();
        drop(hub);
        self.settle();
    }

    async fn share_with(
        &self,
        member: &mut Member,
        name: &str,
        begun: Instant,
    ) -> Result<(), Error> {
        let mut committed_at = Instant::now();
        while self.hub.borrow().is_group_wanted(name, begun) {
            let (topics, partitions, clients) = {
                let hub = self.hub.borrow();
                let Some(topics) = hub.topics_of_group(name) else { break };
                let partitions = hub.partitions(&topics);
                (topics, partitions, hub.delivery.groups.weight(name, Instant::now()))
            };
            if !member.stays(&partitions, clients).await? {
                self.settle_group(member, name).await;
                let stripes = member.join(&partitions, clients).await?;
                let committed = member.committed().await?;
                let mut hub = self.hub.borrow_mut();
                let Hub { delivery, ingest, .. } = &mut *hub;
                delivery.divided(name, stripes, &topics, &committed, ingest);
                drop(hub);
                self.placed(name);
            }
            if committed_at.elapsed() >= COMMIT_EVERY {
                self.commit_group(member, name).await?;
                committed_at = Instant::now();
            }
            Timer::after(LOOK).await;
        }
        self.commit_group(member, name).await
    }

    /// Commits what is done, if that is new. Of the others' messages it says what they have said
    /// last: should one of them say more at this moment, that is sent again after a loss.
    async fn commit_group(&self, member: &Member, name: &str) -> Result<(), Error> {
        if !self.hub.borrow().delivery.groups.has_news(name) {
            return Ok(());
        }
        let known = if member.is_alone() { Vec::new() } else { member.committed().await? };
        let offsets = {
            let mut hub = self.hub.borrow_mut();
            let Hub { delivery, ingest, .. } = &mut *hub;
            delivery.groups.uncommitted(name, &known, ingest)
        };
        member.commit(&offsets).await
    }

    /// The group is being divided again: members have a moment to acknowledge what they have, so
    /// that no other gateway sends it again.
    async fn settle_group(&self, member: &Member, name: &str) {
        let until = Instant::now() + SETTLED_WITHIN;
        while !self.hub.borrow_mut().delivery.groups.pause(name) && Instant::now() < until {
            Timer::after(PAUSE).await;
        }
        if let Err(error) = self.commit_group(member, name).await {
            log::debug!("mqtt: {error}");
        }
    }

    /// Gives a group that has no place yet the ends of all partitions. Whether it had none.
    async fn place_group(
        &self,
        client: &Client,
        name: &str,
        topics: &[TopicNumber],
    ) -> Result<bool, Error> {
        if !client.committed(name, None, true).await?.is_empty() {
            return Ok(false);
        }
        let places: Vec<_> = {
            let ingest = &self.hub.borrow().ingest;
            let places = topics.iter().flat_map(|topic| ingest.places(*topic));
            let named = places.map(|place| (place, ingest.name(place)));
            named.map(|(place, (topic, index))| (place, topic.to_string(), index)).collect()
        };
        let mut offsets = Vec::new();
        for (place, topic, partition) in places {
            // Where nobody leads now, it goes on from where this gateway has written last.
            let end = self.offset_since(client, place, LATEST).await;
            let offset = end.unwrap_or_else(|| self.hub.borrow().ingest.end(place));
            let (leader_epoch, metadata) = (-1, String::new());
            offsets.push(CommittedOffset { topic, partition, offset, leader_epoch, metadata });
        }
        // Refused if another gateway is a member by now: it has done the same.
        if let Err(error) = client.commit(name, &offsets).await {
            log::debug!("mqtt: {error}");
        }
        Ok(true)
    }
}
