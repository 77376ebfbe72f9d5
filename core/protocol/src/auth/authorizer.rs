//! The authorizer: joins the site's ACLs ([`Access`]) with the gateway's own configuration
//! ([`Local`]).

use super::mqtt::{self, Candidate, Device};
use super::scram::{Credential, Exchange, Failed, Mechanism};
use super::{
    Access, Acl, CLUSTER, Decision, Local, MqttAction, Operation, Permission, Principal,
    ResourceType,
};
use crate::types::{SCHEMAS, SCHEMAS_WRITER, is_reserved};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

/// The host of a client that may have come from any address: it gets no permission that is limited
/// to an address, and every such denial.
pub const ANY_HOST: &str = "*";

/// The client that is being authorized.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub principal: &'a Principal,
    /// The client's address; empty if unknown.
    pub host: &'a str,
}

/// The authorizer; see the module docs. It is immutable, and creating one copies no ACLs.
#[derive(Clone, Debug, Default)]
pub struct Authorizer {
    access: Arc<Access>,
    local: Arc<Local>,
    /// The cluster id; zero until the cluster has formed.
    cluster: [u8; 16],
}

impl Authorizer {
    pub fn new(access: Arc<Access>, local: Arc<Local>) -> Authorizer {
        Authorizer { access, local, cluster: [0; 16] }
    }

    /// Sets the cluster id.
    pub fn of_cluster(self, cluster: [u8; 16]) -> Authorizer {
        Authorizer { cluster, ..self }
    }

    pub fn cluster(&self) -> [u8; 16] {
        self.cluster
    }

    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    pub fn local(&self) -> &Arc<Local> {
        &self.local
    }

    /// Whether the site has an administrator. Until it does, local clients may do everything, and
    /// so may remote clients of an open gateway.
    pub fn has_administrator(&self) -> bool {
        self.access.acls.administrators_count() > 0
    }

    /// The credential that a user's password is verified against. The site's users take precedence
    /// over the password file.
    pub fn credential(&self, user: &str, mechanism: Mechanism) -> Option<&Credential> {
        let credentials = self.access.users.get(user).or_else(|| self.local.users.get(user))?;
        credentials.iter().find(|one| one.mechanism == mechanism)
    }

    /// Handles a client's first SCRAM message. An unknown user gets a fake salt that, like a real
    /// one, is the same on all gateways and across restarts.
    pub fn begin_scram(
        &self,
        mechanism: Mechanism,
        message: &[u8],
        nonce: &str,
    ) -> Result<(Exchange, Vec<u8>), Failed> {
        let find = |user: &str| self.credential(user, mechanism).cloned();
        Exchange::begin(mechanism, message, nonce, &self.cluster, find)
    }

    /// Whether a user of this name can log in with a password.
    pub fn has_user(&self, user: &str) -> bool {
        self.access.users.contains_key(user) || self.local.names.contains(user)
    }

    /// Whether a client is admitted: it has logged in, or does not need to.
    pub fn admits(&self, client: &Client) -> bool {
        *client.principal != Principal::Anonymous
            || self.local.anonymous
            || !self.has_administrator() && is_loopback(client.host)
    }

    /// Whether a client may do everything.
    pub fn is_administrator(&self, client: &Client) -> bool {
        self.as_administrator(client).is_some()
    }

    /// Whether a client may perform an operation on a resource.
    pub fn allows(
        &self,
        client: &Client,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        self.decide(client, operation, resource, name).is_allowed()
    }

    /// Like [`Authorizer::allows`], but returns the reason.
    pub fn decide(
        &self,
        client: &Client,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Decision<'_> {
        match self.as_administrator(client) {
            Some(decision) => decision,
            None if !self.admits(client) => Decision::NotLoggedIn,
            None => self.decide_by_acls(client, operation, resource, name),
        }
    }

    /// Like [`Authorizer::decide`], for an admitted client that is not an administrator.
    pub fn decide_by_acls(
        &self,
        client: &Client,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Decision<'_> {
        if resource == ResourceType::Topic && is_reserved(name) {
            return Decision::Internal;
        }
        if self.local.has_registry && is_registrys_own(resource, name) {
            return Decision::Internal;
        }
        // An ACL for `*` is meant for the groups of applications, not for the gateway's own.
        let is_internal = is_gateways_own(resource, name)
            && !matches!(operation, Operation::Describe | Operation::DescribeConfigs);
        let mut allowed = None;
        for acl in self.acls_for(client, resource, name) {
            match acl.permission {
                permission if !permission.covers(acl.operation, operation) => {}
                Permission::Deny => return Decision::Acl(acl),
                Permission::Allow if is_internal && !is_gateways_own(resource, &acl.name) => {}
                Permission::Allow => allowed = allowed.or(Some(acl)),
            }
        }
        let acls = &self.access.acls;
        let closes = |first: &Acl| {
            acls.of_pattern(resource, first.pattern, &first.name).any(Acl::closes_resource)
        };
        match allowed {
            Some(acl) => Decision::Acl(acl),
            None if is_internal => Decision::Internal,
            None if acls.patterns(resource, name).any(closes) => Decision::NotAllowed,
            None if !is_open(operation, resource) => Decision::NeedsAcl,
            None => self.by_default(client),
        }
    }

    /// Whether a client may perform an operation on at least one resource of a type. Kafka checks
    /// this before it assigns a producer id.
    pub fn allows_any(
        &self,
        client: &Client,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        let mut own = self.access.acls.of_type(resource).filter(|acl| client.is_named_by(acl));
        // No ACL names this resource, so it represents all resources without ACLs of their own.
        self.allows(client, operation, resource, "\0")
            || own.any(|acl| self.allows(client, operation, resource, &acl.name))
    }

    /// Whether a client may see the site's status: its gateways, topics, groups and devices. A
    /// cluster ACL for another user does not revoke this.
    pub fn allows_status(&self, client: &Client) -> bool {
        match self.decide(client, Operation::Describe, ResourceType::Cluster, CLUSTER) {
            Decision::NotAllowed => self.by_default(client).is_allowed(),
            decision => decision.is_allowed(),
        }
    }

    /// Whether a client may list users, ACLs and quotas, which Kafka guards by this operation on
    /// the cluster. `auth.default` does not allow that.
    pub fn allows_listing(&self, client: &Client, operation: Operation) -> bool {
        let decision = self.decide(client, operation, ResourceType::Cluster, CLUSTER);
        decision.is_allowed() && decision != Decision::DefaultAllow
    }

    /// Whether every admitted client may use every MQTT topic.
    pub fn is_mqtt_open(&self) -> bool {
        self.access.acls.mqtt().is_empty()
            && self.local.mqtt.is_none()
            && self.local.default == Permission::Allow
    }

    /// Whether a device may publish to a topic or receive what is published there. See also
    /// [`Authorizer::topic_denial`].
    pub fn allows_mqtt(
        &self,
        client: &Client,
        client_id: &str,
        action: MqttAction,
        topic: &str,
    ) -> bool {
        self.decide_mqtt(client, client_id, action, topic).is_allowed()
    }

    /// Like [`Authorizer::allows_mqtt`], but returns the reason.
    pub fn decide_mqtt(
        &self,
        client: &Client,
        client_id: &str,
        action: MqttAction,
        topic: &str,
    ) -> Decision<'_> {
        let device = Device { client, client_id };
        let decided = self.before_mqtt_rules(client);
        let rules = || self.mqtt_rules(&device, Some(topic));
        let decided = decided.or_else(|| mqtt::decide(rules(), &device, action, topic));
        decided.unwrap_or_else(|| self.after_mqtt_rules(client, topic))
    }

    /// Whether a device may receive any topic that a filter matches. Each message is authorized
    /// again.
    pub fn allows_subscription(&self, client: &Client, client_id: &str, filter: &str) -> bool {
        let device = Device { client, client_id };
        let decided = self.before_mqtt_rules(client);
        let rules = || self.mqtt_rules(&device, Some(filter).filter(|it| !it.contains(['+', '#'])));
        let decided = decided.or_else(|| mqtt::decide_filter(rules(), &device, filter));
        decided.unwrap_or_else(|| self.after_mqtt_rules(client, filter)).is_allowed()
    }

    /// Decides for a topic or filter that no MQTT rule of this client matches.
    fn after_mqtt_rules(&self, client: &Client, topic: &str) -> Decision<'_> {
        if self.local.mqtt.is_some() {
            Decision::NotInFile
        } else if self.access.acls.mqtt().has_rule_for(topic) {
            Decision::NotAllowed
        } else {
            self.by_default(client)
        }
    }

    /// Whether [`Authorizer::topic_denial`] can find anything.
    pub fn has_topic_denials(&self) -> bool {
        self.access.acls.has_topic_denials()
    }

    /// The ACL, if any, that denies a device access to the Kafka topic in which a message is
    /// stored.
    ///
    /// Only an explicit denial counts. Devices need no ACL for the Kafka topic: allowing one user
    /// to read `sensors` must not stop every device from publishing.
    pub fn topic_denial(&self, client: &Client, action: MqttAction, topic: &str) -> Option<&Acl> {
        let operation = match action {
            MqttAction::Publish => Operation::Write,
            MqttAction::Receive => Operation::Read,
        };
        let denies = |acl: &&Acl| {
            acl.permission == Permission::Deny && acl.permission.covers(acl.operation, operation)
        };
        let denial = self.acls_for(client, ResourceType::Topic, topic).find(denies);
        denial.filter(|_| !self.is_administrator(client))
    }

    fn as_administrator(&self, client: &Client) -> Option<Decision<'_>> {
        match client.principal {
            Principal::Gateway => Some(Decision::Gateway),
            Principal::User(_) if self.has_administrator() => {
                let mut acls = self.acls_for(client, ResourceType::Cluster, CLUSTER);
                acls.find(|acl| acl.makes_administrator()).map(Decision::Acl)
            }
            Principal::Anonymous if self.has_administrator() => None,
            Principal::User(_) if self.is_confined(client) => None,
            // Only a local client can create the first administrator, unless the gateway is open.
            _ => {
                let is_open = self.local.anonymous && self.local.default == Permission::Allow;
                (is_open || is_loopback(client.host)).then_some(Decision::NoAdministrator)
            }
        }
    }

    /// Decides for clients to which MQTT rules do not apply. Those rules hold even while there is
    /// no administrator, and a local client is not exempt from logging in: it may be a proxy.
    fn before_mqtt_rules(&self, client: &Client) -> Option<Decision<'_>> {
        match self.admits(&Client { host: "", ..*client }) {
            true => self.as_administrator(client).filter(|it| *it != Decision::NoAdministrator),
            false => Some(Decision::NotLoggedIn),
        }
    }

    /// The rules for a device that may match a topic; without a topic, all of them.
    fn mqtt_rules(&self, device: &Device, topic: Option<&str>) -> Vec<Candidate<'_>> {
        let file = self.local.mqtt.as_ref();
        let mut rules = file.map(|file| file.candidates(device, topic)).unwrap_or_default();
        rules.extend(self.access.acls.mqtt().candidates(device, topic));
        rules
    }

    /// The ACLs of a resource that name a client.
    fn acls_for<'a>(
        &'a self,
        client: &Client,
        resource: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = &'a Acl> {
        let acls = &self.access.acls;
        let patterns = acls.patterns(resource, name);
        let named = patterns.flat_map(move |first| acls.of_user(first, client.principal.name()));
        named.filter(move |acl| client.is_named_by(acl))
    }

    /// The decision for a resource that has no ACL.
    fn by_default(&self, client: &Client) -> Decision<'static> {
        match self.local.default {
            _ if self.is_confined(client) => Decision::NotInFile,
            Permission::Allow => Decision::DefaultAllow,
            Permission::Deny => Decision::DefaultDeny,
        }
    }

    /// Whether a client has only what `auth.acl_file` and ACLs allow, on every interface. That is
    /// every client of a gateway with such a file, except for site users that it never named.
    fn is_confined(&self, client: &Client) -> bool {
        let name = client.principal.name();
        let file = self.local.mqtt.as_ref();
        file.is_some_and(|file| file.has_user(name) || !self.access.users.contains_key(name))
    }
}

impl Client<'_> {
    /// Whether an ACL's principal and host match this client.
    pub(super) fn is_named_by(&self, acl: &Acl) -> bool {
        let user = acl.principal.strip_prefix("User:");
        user.is_some_and(|user| user == "*" || user == self.principal.name())
            && (acl.host == "*"
                || acl.host == self.host
                || self.host == ANY_HOST && acl.permission == Permission::Deny
                || address(&acl.host).is_some_and(|host| address(self.host) == Some(host)))
    }
}

/// An address has several spellings: Java writes `::1` as `0:0:0:0:0:0:0:1`, and a listener on `::`
/// sees `10.0.0.9` as `::ffff:10.0.0.9`.
fn address(host: &str) -> Option<IpAddr> {
    host.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

/// Whether gateways use this name themselves: for the positions of shared subscriptions, downlinks
/// and sinks, or for the transactions of queries.
fn is_gateways_own(resource: ResourceType, name: &str) -> bool {
    let prefixes: &[&str] = match resource {
        ResourceType::Group => &["$share/", "weir.mqtt.", "weir.sink."],
        ResourceType::TransactionalId => &["weir.mqtt.", "weir.queries."],
        _ => &[],
    };
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

fn is_registrys_own(resource: ResourceType, name: &str) -> bool {
    matches!(
        (resource, name),
        (ResourceType::Topic, SCHEMAS) | (ResourceType::TransactionalId, SCHEMAS_WRITER)
    )
}

pub fn is_loopback(host: &str) -> bool {
    address(host).is_some_and(|address| address.is_loopback())
}

/// The operations that `auth.default = "allow"` opens: reading and writing, and what producers,
/// consumers and Kafka Streams need for that.
fn is_open(operation: Operation, resource: ResourceType) -> bool {
    use Operation::*;
    let common = matches!(operation, Read | Write | Describe | DescribeConfigs);
    match resource {
        ResourceType::Topic => common || operation == Create,
        ResourceType::Group => common || operation == Delete,
        ResourceType::TransactionalId | ResourceType::MqttTopic => common,
        ResourceType::Cluster => {
            matches!(operation, Describe | DescribeConfigs | IdempotentWrite)
        }
        ResourceType::DelegationToken | ResourceType::User => false,
    }
}
