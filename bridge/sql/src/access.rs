//! The permissions of the user who runs a statement, or who owns a query.
//!
//! The in-memory connection is not subject to ACLs, so every topic that a statement touches is
//! checked here.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weir_protocol::auth::{Authorizer, CLUSTER, Client, Operation, Principal, ResourceType};

use weir_client::TopicFilter;
use weir_net::auth::User;
use weir_schema::rest;

/// A user as the catalog stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// `None` for an anonymous client.
    user: Option<String>,
    host: String,
    /// Whether the user can be removed. One who only has a certificate is on no list.
    is_listed: bool,
    /// Whether an order from the centre has created it. Earlier releases take that for anonymous.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_fleet: bool,
}

/// An owner's permissions at one moment.
#[derive(Clone)]
pub struct Access {
    rights: Arc<Authorizer>,
    principal: Principal,
    host: String,
    is_removed: bool,
    /// The only topics that a question from the centre may use.
    scope: Option<TopicFilter>,
}

impl Owner {
    pub fn of(user: &User, rights: &Authorizer) -> Owner {
        let name = match &user.principal {
            Principal::User(name) => Some(name.to_string()),
            _ => None,
        };
        let is_listed = name.as_ref().is_some_and(|name| rights.has_user(name));
        let is_fleet = user.principal == Principal::Gateway;
        Owner { user: name, host: user.host.clone(), is_listed, is_fleet }
    }

    pub fn name(&self) -> &str {
        let unnamed = if self.is_fleet { "(fleet)" } else { Principal::Anonymous.name() };
        self.user.as_deref().unwrap_or(unnamed)
    }

    /// The name under which limits apply. Anonymous clients differ only in their addresses.
    pub fn account(&self) -> String {
        self.user.clone().unwrap_or_else(|| format!("{} at {}", self.name(), self.host))
    }

    pub fn access(&self, rights: Arc<Authorizer>) -> Access {
        let name = self.user.as_deref();
        let unnamed = if self.is_fleet { Principal::Gateway } else { Principal::Anonymous };
        Access {
            principal: name.map_or(unnamed, |name| Principal::User(name.into())),
            host: self.host.clone(),
            is_removed: self.is_listed && !name.is_some_and(|name| rights.has_user(name)),
            rights,
            scope: None,
        }
    }
}

impl Access {
    pub fn within(self, scope: Option<TopicFilter>) -> Access {
        Access { scope, ..self }
    }

    pub fn may(&self, operation: Operation, topic: &str) -> bool {
        if self.scope.as_ref().is_some_and(|scope| !scope.matches(topic)) {
            return false;
        }
        // Internal topics hold the site's key and its devices' sessions.
        if self.principal == Principal::Gateway && weir_client::reserved::is_reserved(topic) {
            return false;
        }
        let allows = |resource, name| self.rights.allows(&self.client(), operation, resource, name);
        // As in Kafka, the permission to create applies to a name or to the whole cluster.
        !self.is_removed
            && (allows(ResourceType::Topic, topic)
                || operation == Operation::Create && allows(ResourceType::Cluster, CLUSTER))
    }

    pub fn is_administrator(&self) -> bool {
        !self.is_removed && self.rights.is_administrator(&self.client())
    }

    pub fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Whether this user owns something that writes to `topic`. Anonymous clients cannot be told
    /// apart, so they count as the owner only where they may write.
    pub fn owns(&self, owner: &Owner, topic: &str) -> bool {
        match (&self.principal, &owner.user) {
            (Principal::User(name), Some(owner)) => **name == **owner,
            (Principal::Anonymous, None) => !owner.is_fleet && self.may(Operation::Write, topic),
            _ => false,
        }
    }

    /// Whether anyone at all may read a topic, so that a copy of a record reveals nothing.
    pub fn is_public(&self, topic: &str) -> bool {
        let anyone = Client { principal: &Principal::Anonymous, host: "" };
        !self.rights.has_topic_denials()
            && self.rights.allows(&anyone, Operation::Read, ResourceType::Topic, topic)
    }

    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }
}

impl rest::Rights for Access {
    fn may_read(&self, subject: &str) -> bool {
        self.may(Operation::Read, rest::topic_of(subject)) || self.may_write(subject)
    }

    fn may_write(&self, subject: &str) -> bool {
        self.may(Operation::Write, rest::topic_of(subject))
    }

    fn is_administrator(&self) -> bool {
        Access::is_administrator(self)
    }
}
