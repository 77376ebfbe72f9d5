//! Lists, adds, removes and checks ACLs, for both Kafka resources and MQTT topics.

mod authorizer;
mod check;
mod selection;
mod stored;
mod wire;

pub use authorizer::Removed;
pub(super) use authorizer::is_last_administrator;
pub use check::{Check, check};
pub use selection::{Resources, Selection, add, remove};
pub use stored::exposures;
pub(super) use wire::{administrator, create, delete};
pub use wire::{list, list_for};

use serde::Serialize;
use weir_protocol::auth::{Acl, MORE_LINES, Operation, PLACEHOLDER, PatternType, ResourceType};

pub struct Acls {
    pub site: Vec<Acl>,
    /// The rules of the gateway's own `auth.acl_file`, expressed as ACLs.
    pub file: Vec<Acl>,
}

impl Acls {
    /// Whether the gateway has left out lines of its file, because they would not fit its memory.
    pub fn is_partial(&self) -> bool {
        self.file.iter().any(|acl| acl.name == MORE_LINES && user(acl).is_empty())
    }
}

/// The result of a permission check.
#[derive(Debug, PartialEq, Serialize)]
pub struct Verdict {
    pub allowed: bool,
    pub why: String,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", if self.allowed { "yes" } else { "no" }, self.why)
    }
}

/// The JSON form of an ACL.
#[derive(Serialize)]
pub struct Row {
    user: String,
    permission: &'static str,
    operation: &'static str,
    resource: &'static str,
    pattern: &'static str,
    name: String,
    host: String,
}

impl Row {
    pub fn new(acl: &Acl) -> Row {
        Row {
            user: user(acl).into(),
            permission: acl.permission.name(),
            operation: acl.operation.name(),
            resource: acl.resource.name(),
            pattern: acl.pattern.name(),
            name: acl.name.clone(),
            host: acl.host.clone(),
        }
    }
}

/// Returns the ACL's principal without the `User:` prefix.
pub fn user(acl: &Acl) -> &str {
    acl.principal.strip_prefix("User:").unwrap_or(&acl.principal)
}

/// Returns the permission and the operation, such as "allow read".
pub fn permission(acl: &Acl) -> String {
    format!("{} {}", acl.permission.name().to_lowercase(), operation_name(acl.operation))
}

/// Returns an operation as users write it, such as `describe-configs`.
pub fn operation_name(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

/// Returns the kind of resource, such as "Kafka topic".
pub fn kind(acl: &Acl) -> String {
    let kind = match acl.resource {
        ResourceType::Topic => "Kafka topic",
        ResourceType::Group => "group",
        ResourceType::Cluster => "cluster",
        ResourceType::TransactionalId => "transactional id",
        ResourceType::DelegationToken => "delegation token",
        ResourceType::User => "user",
        ResourceType::MqttTopic => "MQTT topics",
    };
    match acl.pattern {
        PatternType::Literal => kind.into(),
        PatternType::Prefixed => format!("{kind}s from"),
    }
}

/// Returns the `weir acl` options that select an ACL's resource.
fn option(acl: &Acl) -> String {
    let option = match acl.resource {
        ResourceType::Topic => "--topic",
        ResourceType::Group => "--group",
        ResourceType::TransactionalId => "--transactional-id",
        ResourceType::MqttTopic => "--mqtt",
        ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => {
            return "--cluster".into();
        }
    };
    let prefix = if acl.pattern == PatternType::Prefixed { " --prefix" } else { "" };
    format!("{option} '{}'{prefix}", acl.name.replace('\'', r"'\''"))
}

/// Describes an ACL in one line: "allow read on Kafka topic sensors for ann".
pub fn summary(acl: &Acl) -> String {
    let host = if acl.host == "*" { String::new() } else { format!(" from {}", acl.host) };
    format!("{} on {} {} for {}{host}", permission(acl), kind(acl), acl.name, user(acl))
}

/// Turns a user name into the principal that ACLs use.
pub fn principal(user: &str) -> String {
    let is_principal = user.starts_with("User:") || user == PLACEHOLDER;
    if is_principal { user.into() } else { format!("User:{user}") }
}
