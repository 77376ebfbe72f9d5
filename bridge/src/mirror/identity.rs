//! The name under which the target knows a route: its transactional id and its group.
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

use weir_core::error::ErrorCode;

use super::route::Running;
use super::session::Ended;
use super::store::RouteRecord;

/// What the target knows about a group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    HasPositions,
    Empty,
    Denied,
}

/// The start of the identities of a site's new routes.
pub(super) fn site_prefix(site: &str) -> String {
    format!("weir.site.{site}.")
}

impl RouteRecord {
    /// The route's transactional id, which is also the group that holds its positions.
    pub fn identity(&self, cluster: &str, route: &str) -> String {
        let prefix = self.site.as_deref().map_or("weir.".into(), site_prefix);
        format!("{prefix}{cluster}.{route}{}", self.suffix)
    }
}

impl Running {
    pub fn identity(&self) -> String {
        self.record().identity(&self.cluster, &self.settings.name)
    }

    /// The value of the records' `weir.cluster` header.
    pub fn origin_cluster(&self) -> String {
        format!("{}{}", self.cluster, self.record().suffix)
    }

    /// Decides whether a route that has no token yet takes the site's name into its identity.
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

    /// Reads what other gateways of the site have stored. If that fails, the route goes on with
    /// what it knows.
    pub async fn catch_up(&self) {
        if let Err(error) = self.store.refresh().await {
            log::debug!("mirror {}: {error}", self.settings.name);
        }
    }

    /// Reads the site's records again, after the target's positions. Another gateway of the site
    /// may have run the route until it was fenced just now, and would be taken for a copied card if
    /// its token were missed.
    pub async fn confirm_identity(&self, fenced: &str) -> Result<(), Ended> {
        self.catch_up().await;
        if self.identity() == fenced { Ok(()) } else { Err(Ended::Again) }
    }

    /// The mark of this process, saved before it is used; none when it cannot be saved.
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

    /// Takes a new identity. After a restore it is named by that restore's epoch: a backup that was
    /// made before this moment then leads to the same identity, and finds its positions.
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
        // A transaction that an earlier process left open must not hold this up: it ends only when
        // its identity is fenced.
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

/// A number that two copies of one card do not both draw, whatever their clocks say.
fn random() -> u64 {
    RandomState::new().hash_one(SystemTime::now())
}
