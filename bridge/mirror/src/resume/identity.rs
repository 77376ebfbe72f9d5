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

use std::rc::Rc;

use weir_net::runtime::random;
use weir_protocol::error::ErrorCode;

use crate::context::RouteContext;
use crate::session_end::SessionEnd;
use crate::store::RouteRecord;

/// The state of a group on the target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Group {
    HasPositions,
    Empty,
    Denied,
}

/// Chooses, saves and changes the identity of one route.
pub(crate) struct Identity {
    route: Rc<RouteContext>,
    /// The source's cluster id.
    cluster: String,
    /// The token that marks this process's positions on the target, once it is saved.
    token: Option<u64>,
    /// The site's name in the identity of a route that has not saved a token yet.
    proposed_site: Option<String>,
}

impl Identity {
    pub fn new(route: Rc<RouteContext>) -> Identity {
        let proposed_site = route.settings().site.clone();
        Identity { route, cluster: String::new(), token: None, proposed_site }
    }

    /// Sets the source's cluster id, which is part of the identity.
    pub fn set_cluster(&mut self, cluster: String) {
        self.cluster = cluster;
    }

    pub fn transactional_id(&self) -> String {
        self.record().identity(&self.cluster, self.route.name())
    }

    /// Shows the transactional id in the route's status.
    pub fn publish(&self) {
        self.route.handle().update(|status| {
            status.transactional_id = self.transactional_id();
            status.origin_cluster = Some(self.origin_cluster());
        });
    }

    /// The value of the records' `weir.cluster` header.
    pub fn origin_cluster(&self) -> String {
        format!("{}{}", self.cluster, self.record().suffix)
    }

    /// Decides whether the identity of a route without a saved token includes the site's name.
    pub async fn choose(&mut self) -> Result<(), SessionEnd> {
        let saved = self.route.store().route();
        if self.route.settings().site.is_none() || !saved.tokens.is_empty() {
            return Ok(());
        }
        let named = RouteRecord { site: self.route.settings().site.clone(), ..saved.clone() };
        let is_named = match (self.group(&named).await?, self.group(&saved).await?) {
            (Group::HasPositions, _) => true,
            (_, Group::HasPositions) | (Group::Denied, Group::Empty) => false,
            _ => true,
        };
        self.proposed_site = named.site.filter(|_| is_named);
        self.publish();
        Ok(())
    }

    /// Rereads the site's records after the target's positions were read, and restarts the session
    /// if the identity has changed. Another gateway of the site may have run the route until it was
    /// fenced just now, and would be mistaken for a copied card if its token were missed.
    pub async fn confirm(&self, fenced: &str) -> Result<(), SessionEnd> {
        catch_up(&self.route).await;
        if self.transactional_id() == fenced { Ok(()) } else { Err(SessionEnd::Again) }
    }

    /// Returns the token of this process, which is saved before its first use. `None` if it cannot
    /// be saved.
    pub async fn token(&mut self) -> Option<u64> {
        if self.token.is_none() {
            let token = random();
            let before = self.route.store().route();
            let mut record = self.record();
            record.tokens.push(token);
            self.route.store().set_route(record);
            if self.route.save().await {
                self.token = Some(token);
            } else {
                self.route.store().set_route(before);
            }
        }
        self.token
    }

    /// Switches to a new identity. After a restore, the suffix is that restore's epoch, so that
    /// restoring a backup made before this point leads to the same identity and finds its
    /// positions.
    pub async fn renew(&mut self, cause: &str) {
        let old = self.transactional_id();
        let mut record = self.route.store().route();
        let pending = &mut record.history.pending_restores;
        let restore = (!pending.is_empty()).then(|| pending.remove(0));
        record.suffix = format!(".{:08x}", restore.map_or(random() as u32, |epoch| epoch as u32));
        self.route.store().set_route(record);
        self.route.save().await;
        log::warn!(
            "mirror {}: {cause}. The route changes its identity from {old} to {}",
            self.route.name(),
            self.transactional_id()
        );
    }

    /// The saved record, with the proposed name while the choice is still open.
    fn record(&self) -> RouteRecord {
        let mut record = self.route.store().route();
        if record.tokens.is_empty() {
            record.site.clone_from(&self.proposed_site);
        }
        record
    }

    async fn group(&self, record: &RouteRecord) -> Result<Group, SessionEnd> {
        let group = record.identity(&self.cluster, self.route.name());
        // Do not require stable offsets: a transaction that an earlier process left open ends only
        // when its identity is fenced.
        match self.route.remote().committed(&group, None, false).await {
            Ok(positions) if positions.is_empty() => Ok(Group::Empty),
            Ok(_) => Ok(Group::HasPositions),
            Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                Ok(Group::Denied)
            }
            Err(error) => Err(SessionEnd::Target(error)),
        }
    }
}

/// Reads the records that other gateways of the site have saved. On failure, the route
/// continues with its cached state.
pub(crate) async fn catch_up(route: &RouteContext) {
    if let Err(error) = route.store().refresh().await {
        log::debug!("mirror {}: {error}", route.name());
    }
}
