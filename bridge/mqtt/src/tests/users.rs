//! Builds users and permissions for tests from short texts.

use super::wire::{packet, text};
use super::world::World;
use std::sync::Arc;
use weir_net::auth::salted;
use weir_protocol::auth::scram::{Credential, Mechanism};
use weir_protocol::auth::{
    Access, Acl, Authorizer, Local, Operation, PatternType, Permission, ResourceType,
};

/// The users and permissions of a site.
#[derive(Clone, Debug, Default)]
pub(in crate::tests) struct Permissions<'a> {
    pub anonymous: bool,
    /// Each user's password is its name.
    pub users: &'a [&'a str],
    /// `allow ann write plant/#`: rights on MQTT topics. `kafka:NAME` is a Kafka topic, and
    /// `ann@ADDRESS` limits the ACL to a host.
    pub acls: &'a [&'a str],
}

impl World {
    /// Replaces the users and their permissions.
    pub fn set_permissions(&mut self, site: &Permissions) {
        self.authority.set_rights(site.rights());
        self.settle();
    }
}

impl Permissions<'_> {
    pub fn rights(&self) -> Arc<Authorizer> {
        let mut access = Access::default();
        for user in self.users {
            let (mechanism, salt) = (Mechanism::Sha256, user.as_bytes());
            let salted = salted(mechanism, user.as_bytes(), salt, 1);
            access.set_credential(user, Credential::new(mechanism, salt, 1, &salted));
        }
        access.acls = self.acls.iter().map(|text| acl(text)).collect();
        let local = Local { anonymous: self.anonymous, ..Local::default() };
        Arc::new(Authorizer::new(access.into(), local.into()))
    }
}

fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let [permission, user, operation, filter] = words[..] else { panic!("{text}") };
    let (user, host) = user.split_once('@').unwrap_or((user, "*"));
    let (resource, name) = match filter.strip_prefix("kafka:") {
        Some(weir_protocol::auth::CLUSTER) => (ResourceType::Cluster, weir_protocol::auth::CLUSTER),
        Some(topic) => (ResourceType::Topic, topic),
        None => (ResourceType::MqttTopic, filter),
    };
    Acl {
        resource,
        pattern: PatternType::Literal,
        name: name.into(),
        principal: format!("User:{user}"),
        host: host.into(),
        operation: Operation::named(operation).unwrap(),
        permission: Permission::named(permission).unwrap(),
    }
}

/// A CONNECT with a user name and a password, if there are any.
pub(in crate::tests) fn login(
    v5: bool,
    client_id: &str,
    clean: bool,
    user: Option<&str>,
    password: Option<&[u8]>,
) -> Vec<u8> {
    let flags =
        u8::from(clean) << 1 | u8::from(user.is_some()) << 7 | u8::from(password.is_some()) << 6;
    let expiry: &[u8] = if clean { &[0] } else { &[5, 17, 0, 0, 1, 0] };
    let properties = if v5 { expiry } else { &[] };
    let user = user.map(text).unwrap_or_default();
    let password = password.map(|bytes| [&(bytes.len() as u16).to_be_bytes(), bytes].concat());
    let head = [if v5 { 5 } else { 4 }, flags, 0, 0];
    let password = password.unwrap_or_default();
    packet(0x10, &[&text("MQTT"), &head, properties, &text(client_id), &user, &password])
}
