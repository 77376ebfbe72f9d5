//! Sessions whose clients are away, as their records have them: that takes little memory,
//! and nothing looks through them for each message.
//!
//! | state | event | then |
//! |---|---|---|
//! | awake | its client has been away for a second, and nothing of it is in flight | asleep |
//! | asleep | its client comes back, here or at another gateway | awake |
//! | asleep | its time is over, or another session needs its place | awake, then ended |
//! | asleep | a topic is new that may have messages for it | awake, and soon asleep again |

use super::Hub;
use super::republish::is_of_source;
use super::restore::Origin;
use crate::ingest::{Ingest, PartitionHandle, Ticket};
use crate::mqtt::clock::earlier;
use crate::mqtt::delivery::SubscriberRecord;
use crate::mqtt::session::{Session, SessionRecord};
use crate::slab::Key;
use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

/// Clients that come back at once find their sessions as they were.
const AWAKE_FOR: Duration = Duration::from_secs(1);

/// One of them, in one piece of memory: there may be ten thousand.
#[derive(Debug)]
pub(crate) struct Asleep {
    /// The client identifier, where the subscriber stands, and the rest of the session's record.
    bytes: Box<[u8]>,
    client_id_bytes: usize,
    ended: Instant,
    /// Seconds.
    expiry: u32,
    epoch: u32,
}

impl Asleep {
    pub fn client_id(&self) -> &str {
        std::str::from_utf8(&self.bytes[..self.client_id_bytes]).expect("it was a text")
    }

    #[cfg(test)]
    pub fn bytes_count(&self) -> usize {
        self.bytes.len()
    }

    fn ends(&self) -> Instant {
        self.ended + Duration::from_secs(self.expiry.into())
    }

    fn places(&self) -> (Vec<(PartitionHandle, i64)>, &[u8]) {
        let rest = &self.bytes[self.client_id_bytes..];
        postcard::take_from_bytes(rest).expect("they were encoded here")
    }

    fn record(&self, ingest: &Ingest) -> SessionRecord {
        let (places, rest) = self.places();
        let mut record = SessionRecord::decode(rest).expect("it was encoded here");
        if let Some(subscriber) = &mut record.subscriber {
            subscriber.put_places(&places, ingest);
        }
        record
    }
}

/// They are found by their client identifiers.
impl Borrow<str> for Asleep {
    fn borrow(&self) -> &str {
        self.client_id()
    }
}

impl Hash for Asleep {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.client_id().hash(state);
    }
}

impl PartialEq for Asleep {
    fn eq(&self, other: &Asleep) -> bool {
        self.client_id() == other.client_id()
    }
}

impl Eq for Asleep {}

impl Session {
    /// Whether its record says all there is to know.
    fn can_sleep(&self) -> bool {
        self.lasts()
            && self.connection.is_none()
            && !self.dirty
            && self.is_durable(self.written)
            && self.holds_nothing()
            && self.positions.is_empty()
            && self.record_before.is_none()
            && self.trim.is_none()
            && self.moves_to.is_none()
            && self.left_in.is_none()
            && !is_of_source(&self.client_id)
    }
}

impl Hub {
    /// Lets sessions fall asleep; returns when to look again.
    pub(crate) fn fall_asleep(&mut self, now: Instant) -> Option<Instant> {
        let (mut next, mut tired) = (None, Vec::new());
        for (key, session) in self.sessions.iter_mut().filter(|(_, session)| session.can_sleep()) {
            match session.ended.map(|ended| ended + AWAKE_FOR) {
                Some(at) if at <= now => tired.push(key),
                at => next = earlier(next, at),
            }
        }
        for key in tired {
            let Some(session) = self.sessions.get(key) else { continue };
            let (client_id, epoch) = (session.client_id.clone(), session.epoch);
            let record = self.session_record(session);
            let ended = session.ended.unwrap_or(now);
            self.drop_session(key);
            self.lay_down(&client_id, record, epoch, ended);
        }
        next
    }

    /// A session is asleep, as its record has it.
    pub(super) fn lay_down(
        &mut self,
        client_id: &str,
        mut record: SessionRecord,
        epoch: u32,
        ended: Instant,
    ) {
        let expiry = record.expiry;
        let places = record.subscriber.as_mut().map(|subscriber| {
            self.delivery.asleep_count += 1;
            self.count_subscriptions(subscriber, u64::wrapping_add);
            subscriber.take_places(&self.ingest)
        });
        let mut bytes = client_id.as_bytes().to_vec();
        let places = postcard::to_allocvec(&places.unwrap_or_default());
        bytes.extend(places.expect("a list of places has a size"));
        bytes.extend(record.encode());
        let (bytes, client_id_bytes) = (bytes.into(), client_id.len());
        self.stored_count += 1;
        self.lasting_count += 1;
        self.asleep.replace(Asleep { bytes, client_id_bytes, ended, expiry, epoch });
    }

    /// A client's session is needed, if it has one.
    pub(super) fn wake(&mut self, client_id: &str) -> Option<Key> {
        let asleep = self.asleep.take(client_id)?;
        let record = asleep.record(&self.ingest);
        if let Some(subscriber) = &record.subscriber {
            self.delivery.asleep_count -= 1;
            self.count_subscriptions(subscriber, u64::wrapping_sub);
        }
        self.stored_count -= 1;
        self.lasting_count -= 1;
        let origin = Origin { epoch: asleep.epoch, left_in: None };
        self.restore_session(client_id.into(), &record, &[], asleep.ended, origin)
    }

    fn count_subscriptions(&mut self, one: &SubscriberRecord, change: fn(u64, u64) -> u64) {
        for (all, count) in self.asleep_subscriptions.iter_mut().zip(one.subscriptions_counts()) {
            *all = change(*all, count.into());
        }
        let bytes = &mut self.delivery.capacity.offline_filters_bytes;
        *bytes = change(*bytes, one.filters_bytes() as u64);
    }

    /// Wakes those whose subscribers are like that.
    pub(crate) fn wake_those(&mut self, wanted: impl Fn(&SubscriberRecord) -> bool) {
        let is_wanted = |asleep: &&Asleep| {
            asleep.record(&self.ingest).subscriber.is_some_and(|subscriber| wanted(&subscriber))
        };
        let found = self.asleep.iter().filter(is_wanted);
        let found: Vec<String> = found.map(|asleep| asleep.client_id().into()).collect();
        found.iter().for_each(|client_id| _ = self.wake(client_id));
    }

    /// Wakes those whose time is over. When the next one's is.
    pub(crate) fn wake_expired(&mut self, now: Instant) -> Option<Instant> {
        let (mut next, mut over) = (None, Vec::new());
        for asleep in &self.asleep {
            match asleep.ends() {
                end if end <= now => over.push(asleep.client_id().to_string()),
                end => next = earlier(next, Some(end)),
            }
        }
        over.iter().for_each(|client_id| _ = self.wake(client_id));
        next
    }

    /// Wakes the one that has slept longest, if that is since before a time.
    pub(super) fn wake_oldest(&mut self, before: Option<Instant>) -> Option<Key> {
        let oldest = self.asleep.iter().min_by_key(|asleep| asleep.ended);
        let oldest = oldest.filter(|one| before.is_none_or(|before| one.ended < before));
        let client_id = oldest?.client_id().to_string();
        self.wake(&client_id)
    }

    /// Writes their records once more.
    pub(super) fn write_asleep(&mut self) {
        let asleep = std::mem::take(&mut self.asleep);
        for one in &asleep {
            let (record, clock) = (one.record(&self.ingest).encode(), self.clock);
            let ticket = Ticket::Nobody;
            self.push_record(one.client_id(), Some(&record), one.epoch, &[], ticket, clock);
        }
        self.asleep = asleep;
    }
}

/// Clients, and where they stand.
pub(crate) fn cursors<'a>(
    asleep: impl Iterator<Item = &'a Asleep>,
) -> impl Iterator<Item = (&'a str, Vec<(PartitionHandle, i64)>)> {
    asleep.map(|asleep| (asleep.client_id(), asleep.places().0))
}
