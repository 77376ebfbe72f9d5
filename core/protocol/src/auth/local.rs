//! The part of authorization that one gateway's configuration decides.

use super::scram::Credential;
use super::{AclFile, MqttRule, Permission};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// A resource type that only Weir has. DescribeAcls for it returns [`Local::settings`] for the
/// user in the principal filter, with each key as a principal and its value as a host.
pub const LOCAL_SETTINGS: i8 = 101;

/// This gateway's `[auth]` settings and the contents of its files.
#[derive(Clone, Debug, PartialEq)]
pub struct Local {
    /// Whether clients may connect without logging in.
    pub anonymous: bool,
    /// `auth.default`: the permission for resources without an ACL, Kafka's
    /// `allow.everyone.if.no.acl.found`.
    pub default: Permission,
    /// Users of `auth.password_file` whose passwords are stored in a form that SCRAM can use.
    pub users: BTreeMap<String, Vec<Credential>>,
    /// All usernames in that file.
    pub names: BTreeSet<String>,
    /// `auth.acl_file`. With such a file, MQTT topics without a rule are closed.
    pub mqtt: Option<AclFile>,
    pub mapping: Mapping,
    /// Whether the gateway runs a schema registry. Its topic is then for administrators only,
    /// because it holds the schemas of all topics. Otherwise another registry may be using it.
    pub has_registry: bool,
}

/// The mapping in `[mqtt]` from MQTT topics to Kafka topics and back. The node does not interpret
/// it, and only reports it to `weir acl check`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mapping {
    /// The `filter` and `topic` of each rule.
    pub rules: Vec<(String, String)>,
    /// The `filter` and the dead-letter topic of each rule that has one.
    pub dead_letters: Vec<(String, String)>,
    pub default_topic: String,
    /// The `topic` and `to` of each downlink.
    pub downlinks: Vec<(String, String)>,
}

impl Default for Local {
    fn default() -> Local {
        Local {
            anonymous: true,
            default: Permission::Allow,
            users: BTreeMap::new(),
            names: BTreeSet::new(),
            mqtt: None,
            mapping: Mapping::default(),
            has_registry: false,
        }
    }
}

impl Local {
    /// The permission that a gateway which requires logins keeps as `auth.default` if it loses its
    /// configuration. `None` if it admits anonymous clients.
    pub fn closed_default(&self) -> Option<Permission> {
        (!self.anonymous).then_some(if self.mqtt.is_some() {
            Permission::Deny
        } else {
            self.default
        })
    }

    /// The keys and values that [`Local::from_settings`] needs to decide about one user.
    pub fn settings(&self, user: &str) -> Vec<(&'static str, String)> {
        let mut settings = Vec::from([
            ("auth.anonymous", self.anonymous.to_string()),
            ("auth.default", self.default.name().into()),
            ("mqtt.default_topic", self.mapping.default_topic.clone()),
        ]);
        if self.has_registry {
            settings.push(("schemas", "on".into()));
        }
        if self.mqtt.as_ref().is_some_and(|file| file.has_user(user)) {
            settings.push(("auth.acl_file.user", user.into()));
        }
        for (filter, topic) in self.mapping.rules.iter().cloned() {
            settings.extend([("mqtt.rule.filter", filter), ("mqtt.rule.topic", topic)]);
        }
        for (filter, topic) in self.mapping.dead_letters.iter().cloned() {
            settings.extend([("dead_letter.filter", filter), ("dead_letter.topic", topic)]);
        }
        for (topic, to) in self.mapping.downlinks.iter().cloned() {
            settings.extend([("mqtt.downlink.topic", topic), ("mqtt.downlink.to", to)]);
        }
        settings
    }

    /// Rebuilds a gateway's configuration, without passwords, from [`Local::settings`] and the
    /// rules of its ACL file. Unknown keys are skipped.
    pub fn from_settings(settings: &[(String, String)], rules: Option<Vec<MqttRule>>) -> Local {
        let all = |key: &'static str| {
            settings.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.clone())
        };
        let is_deny = all("auth.default").any(|value| value == Permission::Deny.name());
        let mut users = BTreeSet::new();
        users.extend(all("auth.acl_file.user"));
        Local {
            anonymous: all("auth.anonymous").all(|value| value == "true"),
            default: if is_deny { Permission::Deny } else { Permission::Allow },
            mqtt: rules.map(|rules| AclFile::new(rules, users)),
            mapping: Mapping {
                rules: all("mqtt.rule.filter").zip(all("mqtt.rule.topic")).collect(),
                dead_letters: all("dead_letter.filter").zip(all("dead_letter.topic")).collect(),
                default_topic: all("mqtt.default_topic").collect(),
                downlinks: all("mqtt.downlink.topic").zip(all("mqtt.downlink.to")).collect(),
            },
            has_registry: all("schemas").next().is_some(),
            ..Local::default()
        }
    }
}
