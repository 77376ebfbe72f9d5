//! A route's identity at the target: its transactional id, which also names its group.
//!
//! ```text
//! weir.<cluster>.<route>[.<suffix>]               it first reached its target without a name
//! weir.site.<site>.<cluster>.<route>[.<suffix>]   it did so as part of a named site
//! ```
//!
//! The second form lets the target's administrator create a site's ACLs before its first boot. The
//! choice is saved with the route's first token, before any record is sent, and never changes. So
//! naming or renaming a site costs neither positions nor permissions.
//!
//! A route without a token may still have run before: the first release saved nothing at the site.
//! The target's positions and ACLs then decide.

use std::hash::{BuildHasher, RandomState};
use std::time::SystemTime;

use weir_protocol::error::ErrorCode;

use crate::ended::Ended;
use crate::route::Running;
use crate::store::RouteRecord;

/// The state of a group on the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    HasPositions,
    Empty,
    Denied,
}

impl Running {
    pub fn identity(&self) -> String {
        self.record().identity(&self.cluster, &self.settings.name)
    }

    /// The value of the records' `weir.cluster` header.
    pub fn origin_cluster(&self) -> String {
        format!("{}{}", self.cluster, self.record().suffix)
    }

    /// Decides whether the identity of a route without a saved token includes the site's name.
    pub async fn choose_identity(&mut self) -> Result<(), Ended> {
        let saved = self.store.route().unwrap_or_default();
        if self.settings.site.is_none() || !saved.tokens.is_empty() {
            return Ok(());
        }
        let named = RouteRecord { site: self.settings.site.clone(), ..saved.clone() };
        let is_named = match (self.group(&named).await?, self.group(&saved).await?) {
            (Group::HasPositions, _) => true,
            (_, Group::HasPositions) | (Group::Denied, Group::Empty) => false,
            _ => true,
        };
        self.proposed_site = named.site.filter(|_| is_named);
        self.handle.update(|status| status.transactional_id = self.identity());
        Ok(())
    }

    /// Reads the records that other gateways of the site have saved. On failure, the route
    /// continues with its cached state.
    pub async fn catch_up(&self) {
        if let Err(error) = self.store.refresh().await {
            log::debug!("mirror {}: {error}", self.settings.name);
        }
    }

    /// Rereads the site's records after the target's positions were read, and restarts the session
    /// if the identity has changed. Another gateway of the site may have run the route until it was
    /// fenced just now, and would be mistaken for a copied card if its token were missed.
    pub async fn confirm_identity(&self, fenced: &str) -> Result<(), Ended> {
        self.catch_up().await;
        if self.identity() == fenced { Ok(()) } else { Err(Ended::Again) }
    }

    /// Returns the token of this process, which is saved before its first use. `None` if it cannot
    /// be saved.
    pub async fn token(&mut self) -> Option<u64> {
        if self.token.is_none() {
            let token = random();
            let before = self.store.route().unwrap_or_default();
            let mut record = self.record();
            record.tokens.push(token);
            self.store.set_route(record);
            if self.save().await {
                self.token = Some(token);
            } else {
                self.store.set_route(before);
            }
        }
        self.token
    }

    /// Switches to a new identity. After a restore, the suffix is that restore's epoch, so that
    /// restoring a backup made before this point leads to the same identity and finds its
    /// positions.
    pub async fn renew_identity(&mut self, cause: &str) {
        let old = self.identity();
        let mut record = self.store.route().unwrap_or_default();
        let pending = &mut record.history.pending_restores;
        let restore = (!pending.is_empty()).then(|| pending.remove(0));
        record.suffix = format!(".{:08x}", restore.map_or(random() as u32, |epoch| epoch as u32));
        self.store.set_route(record);
        self.save().await;
        log::warn!(
            "mirror {}: {cause}. The route changes its identity from {old} to {}",
            self.settings.name,
            self.identity()
        );
    }

    /// The saved record, with the proposed name while the choice is still open.
    fn record(&self) -> RouteRecord {
        let mut record = self.store.route().unwrap_or_default();
        if record.tokens.is_empty() {
            record.site.clone_from(&self.proposed_site);
        }
        record
    }

    async fn group(&self, record: &RouteRecord) -> Result<Group, Ended> {
        let group = record.identity(&self.cluster, &self.settings.name);
        // Do not require stable offsets: a transaction that an earlier process left open ends only
        // when its identity is fenced.
        match self.target.committed(&group, None, false).await {
            Ok(positions) if positions.is_empty() => Ok(Group::Empty),
            Ok(_) => Ok(Group::HasPositions),
            Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                Ok(Group::Denied)
            }
            Err(error) => Err(Ended::Target(error)),
        }
    }
}

/// Returns a random number that differs between two copies of a card, even if their clocks agree.
fn random() -> u64 {
    RandomState::new().hash_one(SystemTime::now())
}
