//! The state of one subscriber: its subscriptions, its offset in each partition, and its messages
//! in flight.
//!
//! | state in a partition | event | then |
//! |---|---|---|
//! | up to date | a message | it is sent |
//! | up to date | there is no room in its window or its output, or its connection ends | behind |
//! | behind | there is room again | it is sent what it missed, from its offset on |
//! | behind | its offset reaches that of the new messages | up to date |

use super::filters::{Options, is_match};
use super::replay;
use super::window::Window;
use crate::ingest::{PartitionHandle, TopicNumber};
use crate::mqtt::packet::Version;
use crate::slab::Key;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Messages that wait for acknowledgements, whatever a client allows.
const WINDOW_MAX: u16 = 100;

/// Output that a client does not take: with more it falls behind, and what has QoS 0 is dropped.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// A client that has acknowledged nothing for so long waits for more.
pub(crate) const REST: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Subscriber {
    pub session: Key,
    /// Who its own messages come from.
    pub client_id: Rc<str>,
    /// Stands in front of the topics that it gets.
    pub prefix: Option<Rc<str>>,
    pub subscriptions: Vec<(Box<str>, Options)>,
    /// Subscriptions that were made while it was behind: older messages are not for them.
    pub since: Vec<Since>,
    /// What its filters take up in memory.
    pub filters_bytes: usize,
    /// The topics of the log that its messages may be in.
    pub topics: Vec<TopicNumber>,
    pub window: Window,
    /// Partitions in which the begin of what it wants replayed is still being looked for.
    pub replays_waiting: usize,
    /// Of packets that wait for the session's record.
    pub held_bytes: usize,
    /// It waits for a large message, for which there was no room.
    pub wants_large: bool,
    /// Where it is behind.
    pub cursors: Vec<Cursor>,
    /// When its client has acknowledged something last while there was more for it.
    pub acknowledged_at: Option<Instant>,
    pub link: Option<Link>,
    /// It gets what it misses while it is away.
    pub lasts: bool,
}

/// From where on a partition's messages are for a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Since {
    pub filter: Box<str>,
    pub place: PartitionHandle,
    pub offset: i64,
}

/// What there is room for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// Bytes that wait for the client's socket.
    pub output: usize,
    /// Bytes of large messages that wait for all clients' sockets.
    pub large: usize,
    /// Bytes of the message.
    pub message: usize,
    pub limits: OutputLimits,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputLimits {
    /// Bytes that one client may have unread. Messages of this size and more are large: they go out
    /// one at a time.
    pub each: usize,
    /// Bytes of large messages that all clients may have unread. One message may exceed it.
    pub large: usize,
}

impl Room {
    pub fn is_large(&self) -> bool {
        self.message >= self.limits.each
    }
}

/// Its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub connection: Key,
    pub version: Version,
    /// The client's Receive Maximum.
    pub receive_maximum: u16,
    /// Larger packets are not for it.
    pub packet_bytes_max: u32,
}

/// How far it is in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub place: PartitionHandle,
    pub next: i64,
    /// What stands below was sent before; it is sent again if it was not acknowledged.
    pub new_from: i64,
    /// It takes part in what is being read of the partition.
    pub reads: bool,
}

impl Subscriber {
    /// It wants what a partition has from an offset on, up to `end`, where the new messages begin.
    pub fn goes_back(&mut self, place: PartitionHandle, offset: i64, end: i64) {
        match self.cursor(place) {
            Some(cursor) => (cursor.next, cursor.reads) = (cursor.next.min(offset), false),
            None => {
                self.cursors.push(Cursor { place, next: offset, new_from: end, reads: false });
            }
        }
    }

    pub fn cursor(&mut self, place: PartitionHandle) -> Option<&mut Cursor> {
        self.cursors.iter_mut().find(|cursor| cursor.place == place)
    }

    pub fn is_behind(&self, place: PartitionHandle) -> bool {
        self.cursors.iter().any(|cursor| cursor.place == place)
    }

    /// A subscription is new. Of each partition that it may find messages in: how far everybody is
    /// who is up to date, and up to where messages were published before.
    pub fn begins(
        &mut self,
        filter: &str,
        places: impl Iterator<Item = (PartitionHandle, i64, i64)>,
    ) {
        for (place, next, end) in places {
            if end > next || self.is_behind(place) {
                self.since.push(Since { filter: filter.into(), place, offset: end.max(next) });
            }
        }
    }

    /// A message is the newest of a partition: where that is up to date, what is said of older ones
    /// is of no use any more.
    pub fn is_at(&mut self, place: PartitionHandle, offset: i64) {
        if !self.since.is_empty() && !self.is_behind(place) {
            self.since.retain(|since| since.place != place || since.offset > offset);
        }
    }

    /// Whether a message is older than one of its subscriptions.
    pub fn has_newer(&self, place: PartitionHandle, offset: i64) -> bool {
        self.since.iter().any(|since| since.place == place && offset < since.offset)
    }

    /// The subscriptions that match a message and are not newer.
    pub fn older(
        &self,
        topic: &str,
        place: PartitionHandle,
        offset: i64,
    ) -> impl Iterator<Item = Options> {
        let is_newer = move |filter: &str| {
            let mut since = self.since.iter().filter(|since| since.place == place);
            since.any(|since| *since.filter == *filter && offset < since.offset)
        };
        let matches = |path: &str| is_match(replay::filter(path), topic);
        let matching = self.subscriptions.iter().filter(move |(path, _)| matches(path));
        matching.filter(move |(filter, _)| !is_newer(filter)).map(|(_, options)| *options)
    }

    /// Whether one more message may be sent that has to be acknowledged.
    pub fn has_room(&mut self, room: &Room) -> bool {
        room.output.saturating_add(self.held_bytes) < room.limits.each
            && self.window.in_flight() < self.window_max()
            && self.has_room_for_large(room)
    }

    /// Whether a message may go out that is large, if it is.
    pub fn has_room_for_large(&mut self, room: &Room) -> bool {
        let is_alone = room.output == 0 && self.held_bytes == 0;
        let all = room.large.saturating_add(room.message);
        let has_room = is_alone && (room.large == 0 || all <= room.limits.large);
        self.wants_large = room.is_large() && !has_room;
        !self.wants_large
    }

    /// Whether it is worth reading on for it: half of its window is free, or its client waits for
    /// more before it acknowledges the rest, as those do who write in batches.
    pub fn has_room_again(&self, room: &Room, now: Instant) -> bool {
        let window = self.window_max();
        let output = room.output.saturating_add(self.held_bytes);
        let large = !self.wants_large || output == 0 && room.large <= room.limits.large / 2;
        let in_flight = self.window.in_flight();
        let rests =
            self.acknowledged_at.is_some_and(|at| now.saturating_duration_since(at) >= REST);
        window > 0
            && output < room.limits.each / 2
            && (in_flight <= window / 2 || in_flight < window && rests)
            && large
    }

    fn window_max(&self) -> usize {
        self.link.map_or(0, |link| usize::from(link.receive_maximum.min(WINDOW_MAX)))
    }

    /// Whether it is sent what it missed at an offset now. Where there is no room it stops there.
    pub fn may_have(&mut self, place: PartitionHandle, offset: i64, room: &Room) -> bool {
        let has_room = self.has_room(room);
        let Some(cursor) = self.cursor(place).filter(|one| one.reads && one.next <= offset) else {
            return false;
        };
        if !has_room {
            (cursor.reads, cursor.next) = (false, offset);
        }
        has_room
    }

    /// Whether it had its turn there before: then it gets only what it has not acknowledged, or
    /// wants to be replayed.
    pub fn is_old(&self, place: PartitionHandle, offset: i64) -> bool {
        self.cursors.iter().any(|cursor| cursor.place == place && offset < cursor.new_from)
    }

    pub fn is_replayed(&self, place: PartitionHandle, offset: i64) -> bool {
        self.is_old(place, offset) && !self.window.is_again(place, offset)
    }

    /// From now on it is behind, from an offset on. What it did not acknowledge lies below.
    pub fn falls_behind(&mut self, place: PartitionHandle, from: i64) {
        match self.cursor(place) {
            Some(cursor) => cursor.reads = false,
            None => self.cursors.push(Cursor { place, next: from, new_from: from, reads: false }),
        }
    }

    /// Its connection is gone: what was not acknowledged is looked for once more.
    pub fn step_back(&mut self) {
        self.window.disconnected();
        self.held_bytes = 0;
        let Subscriber { window, cursors, since, .. } = self;
        for cursor in &mut *cursors {
            cursor.reads = false;
            cursor.new_from = cursor.new_from.max(cursor.next);
            let again = window.first_again(cursor.place);
            cursor.next = again.map_or(cursor.next, |again| again.min(cursor.next));
        }
        since.retain(|since| {
            cursors.iter().any(|cursor| cursor.place == since.place && cursor.next < since.offset)
        });
    }
}
