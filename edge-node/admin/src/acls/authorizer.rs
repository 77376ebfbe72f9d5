//! Builds a copy of a gateway's authorizer, and uses it to explain the effect of removing ACLs.

use super::wire::{list_for, settings};
use super::{Acls, kind, option};
use crate::Result;
use crate::users::is_site_user;
use std::sync::Arc;
use weir_client::Client;
use weir_protocol::auth::{
    self, Access, Acl, Authorizer, Decision, Local, MqttAction, MqttRule, Operation, PLACEHOLDER,
    Principal, ResourceType,
};
use weir_protocol::small::SmallSet;

/// Represents any user that no ACL names. Real names contain no control characters.
pub(super) const ANY_USER: &str = "\0";

/// Builds the authorizer of the gateway that responds. The copy is exact only for `user`, because
/// it has neither passwords nor the other users.
pub async fn authorizer(client: &Client, user: &str) -> Result<Authorizer> {
    let Acls { site, file } = list_for(client, user).await?;
    let rules = (!file.is_empty()).then(|| file.iter().map(MqttRule::of_acl).collect());
    let local = Local::from_settings(&settings(client, user).await?, rules);
    let mut access = Access { acls: site.into_iter().collect(), ..Access::default() };
    // Only an ACL file treats site users differently.
    if user == ANY_USER || local.mqtt.is_some() && is_site_user(client, user).await? {
        access.users.insert(user.into(), Vec::new());
    }
    Ok(Authorizer::new(Arc::new(access), Arc::new(local)))
}

/// The removed ACLs, and what their removal means for their resources.
pub struct Removed {
    pub acls: Vec<Acl>,
    /// Warnings about resources that are now open to all users.
    pub opened: Vec<String>,
    /// Notes about resources that stay closed.
    pub closed: Vec<String>,
}

impl Removed {
    /// Must be called after the removal.
    pub(crate) async fn new(
        client: &Client,
        acls: Vec<Acl>,
        was_last_administrator: bool,
    ) -> Removed {
        let mut removed = Removed { acls, opened: Vec::new(), closed: Vec::new() };
        if was_last_administrator {
            removed.opened.push(
                "There is no administrator any more, so all clients have full access, as on a new \
                 gateway. Run `weir user add NAME` to restrict access again."
                    .into(),
            );
        } else if removed.acls.iter().any(Acl::closes_resource) {
            // This fails for an administrator who has just given up that role.
            if let Ok(rights) = authorizer(client, ANY_USER).await {
                removed.describe(&rights);
            }
        }
        removed
    }

    fn describe(&mut self, rights: &Authorizer) {
        let closing = self.acls.iter().filter(|acl| acl.closes_resource());
        let resources: SmallSet<Acl> = closing.map(Acl::placeholder).collect();
        let client = auth::Client { principal: &Principal::User(ANY_USER.into()), host: "" };
        for it in &resources {
            let (kind, name) = (kind(it), &it.name);
            let decision = match it.resource {
                ResourceType::MqttTopic => {
                    rights.decide_mqtt(&client, "", MqttAction::Receive, name)
                }
                resource => rights.decide(&client, Operation::Describe, resource, name),
            };
            if decision == Decision::DefaultAllow {
                self.opened.push(format!(
                    "Now open to all users: {kind} {name}. No ACL is left, and auth.default is \
                     \"allow\"."
                ));
            } else if rights.access().acls.contains(it) {
                self.closed.push(format!(
                    "Still closed: {kind} {name}. To apply auth.default instead, run `weir acl \
                     remove {PLACEHOLDER} {}`.",
                    option(it)
                ));
            }
        }
    }
}

/// Returns whether removing the matching ACLs would remove the site's last administrator.
pub fn is_last_administrator(site: &[Acl], is_removed: impl Fn(&Acl) -> bool) -> bool {
    let mut administrators = site.iter().filter(|acl| acl.makes_administrator()).peekable();
    administrators.peek().is_some() && administrators.all(is_removed)
}
