//! The users and ACLs that a gateway enforces, from the moment it starts.
//!
//! The metadata image cannot be used at first: it is empty until the quorum is available, and then
//! passes through older states, including the state before the first administrator existed. So the
//! image is used only once it contains this run's own registration, which is newer than everything
//! committed before the start.
//!
//! | state | event | next state |
//! |---|---|---|
//! | unread | the log is read; the gateway is standalone or was registered with this log | stored |
//! | unread | the log is read and is damaged, and there is an [`AccessCopy`] | stored |
//! | unread | the log is read, otherwise | missing |
//! | stored, without an administrator | another gateway is the controller | missing |
//! | stored, missing | this run's registration is applied | current |
//!
//! The fourth row covers a site that got its first administrator while this gateway was off: new
//! requests must not be served as if the site were still open.
//!
//! "Stored" includes entries that are not known to be committed, because the commit index is not
//! stored. Each of them was requested by an administrator.

use super::super::changes::Change;
use super::super::{Node, Output};
use crate::metadata::{Image, Record, access_difference};
use crate::quorum::{self, Content, Position};
use alloc::sync::Arc;
use alloc::vec::Vec;
use weir_protocol::auth::{Access, Acl, Authorizer, Local};
use weir_protocol::checksum;
use weir_protocol::types::Time;

/// The state of a gateway's knowledge of its site's users and ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessState {
    /// They are being read from the log or fetched from the controller. No client may be served.
    Loading,
    /// The log does not have them and no controller is reachable, as with a new card. Only the
    /// gateway's own status may be shown.
    Missing,
    /// The last ones in the gateway's own log apply.
    Stored,
    /// The gateway has caught up with its site, and stays in this state.
    Current,
}

/// A second copy of the users and ACLs, kept outside the log. Without it, damage that removes an
/// ACL from the metadata would open the resources that the ACL had restricted.
///
/// | bytes | content |
/// |---|---|
/// | 1 | version: 1 |
/// | n | postcard: the log's UUID, the last metadata index that is included, the records |
/// | 4 | CRC-32C of the above |
#[derive(Clone, Debug, PartialEq)]
pub struct AccessCopy {
    store: [u8; 16],
    index: u64,
    access: Arc<Access>,
}

const COPY_VERSION: u8 = 1;

impl AccessCopy {
    /// Whether the site has neither users nor ACLs.
    pub fn is_empty(&self) -> bool {
        *self.access == Access::default()
    }

    pub fn has_same_access(&self, other: &AccessCopy) -> bool {
        Arc::ptr_eq(&self.access, &other.access)
    }

    pub fn encode(&self) -> Vec<u8> {
        let records = access_difference(&Access::default(), &self.access);
        let bytes = postcard::to_allocvec(&(COPY_VERSION, self.store, self.index, records));
        let mut bytes = bytes.expect("a record has no type that postcard lacks");
        bytes.extend(checksum::crc32c(&bytes).to_be_bytes());
        bytes
    }

    /// Returns `None` for a copy that is damaged or of a newer release.
    pub fn decode(bytes: &[u8]) -> Option<AccessCopy> {
        let (body, crc) = bytes.split_last_chunk()?;
        let body = body
            .strip_prefix(&[COPY_VERSION])
            .filter(|_| checksum::crc32c(body) == u32::from_be_bytes(*crc))?;
        let (store, index, records): (_, _, Vec<Record>) = postcard::from_bytes(body).ok()?;
        Some(AccessCopy { store, index, access: access_after(records) })
    }
}

#[derive(Debug, Default)]
pub(super) enum EnforcedAccess {
    #[default]
    Unread,
    Missing,
    Stored(Arc<Access>),
    Current,
}

impl Node {
    pub fn access_state(&self) -> AccessState {
        // A site that is known to be closed does not even show its status without a login.
        let is_closed = || self.image.access().acls.iter().any(Acl::makes_administrator);
        match self.site.access {
            EnforcedAccess::Unread => AccessState::Loading,
            EnforcedAccess::Missing if self.site.controller_id().is_some() || is_closed() => {
                AccessState::Loading
            }
            EnforcedAccess::Missing => AccessState::Missing,
            EnforcedAccess::Stored(_) => AccessState::Stored,
            EnforcedAccess::Current => AccessState::Current,
        }
    }

    /// Returns the copy to store for the next start, or `None` until the gateway has caught up.
    pub fn access_copy(&self) -> Option<AccessCopy> {
        (matches!(self.site.access, EnforcedAccess::Current) && !self.site.lost_administrator).then(
            || AccessCopy {
                store: self.log.store(),
                index: self.site.applied,
                access: self.image.access().clone(),
            },
        )
    }

    /// Provides the copy that an earlier run stored. Call it before the first input.
    pub fn set_access_copy(&mut self, copy: AccessCopy) {
        self.site.access_copy = Some(copy);
    }

    /// Recovers the last known users and ACLs from the replayed log.
    pub(super) fn read_access(&mut self, found: &quorum::StoredState, is_alone: bool) {
        let (me, store) = (self.settings.node, self.log.store());
        let is_damaged = self.start.metadata_damaged;
        let snapshot = found.snapshot.as_ref();
        let snapshot_index = snapshot.map_or(0, |snapshot| snapshot.position.index);
        let copy = self.site.access_copy.take();
        let copy = copy.filter(|it| is_damaged && it.store == store && it.index >= snapshot_index);
        let (base_index, base) = match (&copy, snapshot) {
            (Some(copy), _) => {
                (copy.index, Some(access_difference(&Access::default(), &copy.access)))
            }
            (None, Some(it)) => {
                (snapshot_index, super::records(Position { term: 1, ..it.position }, &it.payload))
            }
            (None, None) => (0, None),
        };
        let entries = (found.first_index..).zip(&found.entries);
        let later =
            entries.filter(|(index, _)| *index > base_index).filter_map(|(index, entry)| {
                let Content::Payload(payload) = &entry.content else { return None };
                super::records(Position { index, term: entry.term }, payload)
            });
        let mut was_registered = false;
        let access = access_after(base.into_iter().chain(later).flatten().inspect(|record| {
            was_registered |= matches!(record, Record::Broker { node, directory, .. }
                if (*node, *directory) == (me, store));
        }));
        if is_alone && is_damaged && copy.is_none() && *access != Access::default() {
            self.site.lost_administrator = !access.acls.iter().any(Acl::makes_administrator);
            let advice = match self.site.lost_administrator {
                true => "every client must log in until an administrator is added on this gateway",
                false => "check `weir user list` and `weir acl list`",
            };
            log::error!("the metadata is damaged, so users and ACLs may have been lost: {advice}");
        }
        let is_complete = is_alone || copy.is_some() || was_registered && !is_damaged;
        self.site.access = match is_complete {
            true => EnforcedAccess::Stored(access),
            false => EnforcedAccess::Missing,
        };
    }

    /// Rewrites the users and ACLs that a sole voter has lost to damage, since it has no peer to
    /// fetch them from. Its registration is queued after these changes.
    pub(super) fn repair_access(&mut self, now: Time) {
        let is_sole = self.site.quorum().is_some_and(|it| it.members().voters.len() == 1);
        let EnforcedAccess::Stored(stored) = &self.site.access else { return };
        let lost =
            if is_sole { access_difference(self.image.access(), stored) } else { Vec::new() };
        if !lost.is_empty() {
            log::warn!(
                "the damaged metadata is missing {} user and ACL changes: restoring them from the \
                 copy in the data directory",
                lost.len()
            );
        }
        for record in lost {
            self.change(now, Change::Record(record));
        }
    }

    /// Applies changes of users and ACLs before the next request.
    pub(in crate::node) fn follow_access(&mut self) {
        let has_caught_up =
            !matches!(self.site.access, EnforcedAccess::Current) && self.heartbeat().is_some();
        if has_caught_up {
            self.site.access = EnforcedAccess::Current;
        }
        let access = match &self.site.access {
            EnforcedAccess::Unread | EnforcedAccess::Missing => return,
            EnforcedAccess::Stored(access) => access,
            EnforcedAccess::Current => self.image.access(),
        };
        let is_same = Arc::ptr_eq(access, self.rights.access());
        if has_caught_up || !is_same || self.cluster() != self.rights.cluster() {
            self.set_rights(access.clone());
        }
        if matches!(self.site.access, EnforcedAccess::Stored(_))
            && !self.rights.has_administrator()
            && self.site.controller_id().is_some_and(|node| node != self.settings.node)
        {
            self.site.access = EnforcedAccess::Missing;
        }
    }

    pub(in crate::node) fn set_local_access(&mut self, local: Arc<Local>) {
        self.settings.local_access = local;
        self.set_rights(self.rights.access().clone());
    }

    fn cluster(&self) -> [u8; 16] {
        self.image.cluster_id().map_or([0; 16], |id| id.0)
    }

    fn set_rights(&mut self, access: Arc<Access>) {
        let mut local = self.settings.local_access.clone();
        self.site.lost_administrator =
            self.site.lost_administrator && !access.acls.iter().any(Acl::makes_administrator);
        if self.site.lost_administrator {
            Arc::make_mut(&mut local).anonymous = false;
        }
        self.rights = Arc::new(Authorizer::new(access, local).of_cluster(self.cluster()));
        // The response that confirms this change may already be queued. MQTT and HTTP run on other
        // threads, so they must have the new permissions before a client can act on that response.
        self.outputs.retain(|output| !matches!(output, Output::Authorizer(_)));
        self.outputs.push_front(Output::Authorizer(self.rights.clone()));
        self.connections.reauthorize(&self.rights, &mut self.outputs);
        self.with_fetches(|fetches, cx| fetches.reauthorize(cx));
        self.shares.end_waits();
    }
}

/// The users and ACLs that result from these records.
fn access_after(records: impl IntoIterator<Item = Record>) -> Arc<Access> {
    let mut image = Image::new(Default::default());
    for record in records {
        if matches!(record, Record::Credential { .. } | Record::Acl { .. }) {
            image.apply(&record, 0);
        }
    }
    image.access().clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_protocol::auth::scram::{Credential, Mechanism};

    fn access(users: &[(&str, &str)]) -> Access {
        let mut access = Access::default();
        for (user, password) in users {
            let credential = Credential::new(Mechanism::Sha256, b"salt", 1, password.as_bytes());
            access.set_credential(user, credential);
        }
        access
    }

    #[test]
    fn the_difference_adds_changes_and_removes_users() {
        let from = access(&[("ann", "old"), ("bob", "same"), ("cy", "gone")]);
        let to = access(&[("ann", "new"), ("bob", "same"), ("di", "added")]);
        let records =
            [access_difference(&Access::default(), &from), access_difference(&from, &to)].concat();
        assert_eq!(*access_after(records), to);
    }

    #[test]
    fn a_copy_is_read_completely_or_not_at_all() {
        let copy = AccessCopy { store: [7; 16], index: 9, access: access(&[("ann", "a")]).into() };
        let bytes = copy.encode();
        assert!(bytes.starts_with(&[&[1][..], &[7; 16], b"\x09\x01\x12\x03ann"].concat()));
        assert_eq!(AccessCopy::decode(&bytes), Some(copy));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(AccessCopy::decode(&flipped), None);
            assert_eq!(AccessCopy::decode(&bytes[..at]), None);
        }
    }
}
