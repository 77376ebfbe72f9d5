//! Share sessions between share group members and this gateway.
//!
//! | session epoch of the request | ShareFetch | ShareAcknowledge |
//! |---|---|---|
//! | 0 | opens a session, replacing any previous one | rejected |
//! | the next epoch | continues the session | continues the session |
//! | -1 | closes the session | closes the session |
//!
//! Source: Apache Kafka 4.3's `SharePartitionManager`, including its error codes.

use crate::share::Holder;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::{SHARE_PARTITIONS_MAX, SHARE_SESSIONS_MAX};
use weir_protocol::small::SmallMap;
use weir_protocol::types::{ConnId, TopicId};

const FIRST: i32 = 0;
pub(super) const LAST: i32 = -1;

/// A group id and a member id.
pub(super) type MemberKey = (String, String);

pub(super) type Partition = (TopicId, i32);

#[derive(Debug)]
struct Session {
    holder: Holder,
    conn: ConnId,
    /// The epoch that the next request must have.
    epoch: i32,
    /// The partitions, in the order in which they are read. One that had records moves to the end.
    partitions: Vec<Partition>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_key: SmallMap<MemberKey, Session>,
    last_holder: u64,
    partitions: usize,
}

/// The session fields of a ShareFetch request.
pub(super) struct SessionUpdate {
    pub epoch: i32,
    pub conn: ConnId,
    pub added: Vec<Partition>,
    pub forgotten: Vec<Partition>,
    pub acknowledges: bool,
}

impl Sessions {
    /// Whether any member of the group has a session on this gateway.
    pub fn has_group(&self, group: &str) -> bool {
        let from = (String::from(group), String::new());
        self.by_key.range(from..).next().is_some_and(|((first, _), _)| first == group)
    }

    /// Returns the sessions of a connection.
    pub fn of(&self, conn: ConnId) -> Vec<MemberKey> {
        let of = self.by_key.iter().filter(|(_, session)| session.conn == conn);
        of.map(|(key, _)| key.clone()).collect()
    }

    /// Applies a fetch to its session, and returns the member and the partitions to read. Before a
    /// session is reopened, the caller must end the old one.
    pub fn fetch(
        &mut self,
        key: &MemberKey,
        update: SessionUpdate,
    ) -> Result<(Holder, Vec<Partition>), ErrorCode> {
        if update.epoch == FIRST {
            return self.open(key, update);
        }
        if self.partitions + update.added.len() > SHARE_PARTITIONS_MAX {
            return Err(limit_reached());
        }
        let session = self.check(key, update.epoch)?;
        session.conn = update.conn;
        if update.epoch == LAST {
            return Ok((session.holder, Vec::new()));
        }
        let before = session.partitions.len();
        for partition in update.added {
            if !session.partitions.contains(&partition) {
                session.partitions.push(partition);
            }
        }
        // This includes partitions that were listed only to acknowledge records.
        session.partitions.retain(|it| !update.forgotten.contains(it));
        let (holder, partitions) = (session.holder, session.partitions.clone());
        self.partitions = self.partitions - before + partitions.len();
        Ok((holder, partitions))
    }

    fn open(
        &mut self,
        key: &MemberKey,
        update: SessionUpdate,
    ) -> Result<(Holder, Vec<Partition>), ErrorCode> {
        if update.acknowledges {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if self.by_key.len() >= SHARE_SESSIONS_MAX
            || self.partitions + update.added.len() > SHARE_PARTITIONS_MAX
        {
            return Err(limit_reached());
        }
        self.last_holder += 1;
        let holder = Holder(self.last_holder);
        self.partitions += update.added.len();
        let partitions = update.added;
        let session =
            Session { holder, conn: update.conn, epoch: FIRST + 1, partitions: partitions.clone() };
        self.by_key.insert(key.clone(), session);
        Ok((holder, partitions))
    }

    pub fn acknowledge(&mut self, key: &MemberKey, epoch: i32) -> Result<Holder, ErrorCode> {
        match epoch {
            FIRST => Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
            _ => self.check(key, epoch).map(|session| session.holder),
        }
    }

    fn check(&mut self, key: &MemberKey, epoch: i32) -> Result<&mut Session, ErrorCode> {
        let session = self.by_key.get_mut(key).ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        if epoch != LAST {
            if epoch != session.epoch {
                return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
            }
            session.epoch = epoch.checked_add(1).unwrap_or(1);
        }
        Ok(session)
    }

    /// Moves a partition that had records to the end of its session's order.
    pub fn served(&mut self, key: &MemberKey, partition: Partition) {
        let Some(session) = self.by_key.get_mut(key) else { return };
        if let Some(at) = session.partitions.iter().position(|it| *it == partition) {
            let served = session.partitions.remove(at);
            session.partitions.push(served);
        }
    }

    pub fn end(&mut self, key: &MemberKey) -> Option<Holder> {
        let session = self.by_key.remove(key)?;
        self.partitions -= session.partitions.len();
        Some(session.holder)
    }
}

fn limit_reached() -> ErrorCode {
    weir_protocol::limit_reached!(
        "a share consumer is rejected: this gateway has reached its limit of {SHARE_SESSIONS_MAX} \
         share sessions or {SHARE_PARTITIONS_MAX} partitions in sessions. Run fewer share \
         consumers"
    );
    ErrorCode::SHARE_SESSION_LIMIT_REACHED
}
