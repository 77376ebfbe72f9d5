//! `weir acl`: the rights on Kafka's resources and on MQTT topics, in one table.

mod authorizer;
mod check;
mod named;
mod wire;

pub use authorizer::{Removed, is_last_administrator};
pub use check::Asked;
pub use named::{Named, word};
pub use wire::{Acls, acls, administrator, create, delete};

use super::Outcome;
use super::args::KafkaTarget;
use super::args::access::Acl as Command;
use super::connect::run;
use super::output::{Table, print, print_folded, print_json, tell_folded};
use serde::Serialize;
use weir_core::auth::{Acl, Operation, PLACEHOLDER, PatternType, Permission, ResourceType};

pub fn command(command: Command) -> Outcome {
    match command {
        Command::Add { who, operation, resources, deny, host, target } => {
            let mut named = Named::read(&who, &operation, &resources)?;
            named.permission = deny.then_some(Permission::Deny);
            named.host = Some(host);
            let client = target.client()?;
            let added =
                run(async { named.add(&client).await.map_err(|refusal| target.failure(refusal)) })?;
            said("added", &added, &target)
        }
        Command::List { who, target } => list(who.as_deref(), &target),
        Command::Remove { who, operation, resources, target } => {
            let named = Named::read(&who, &operation, &resources)?;
            let client = target.client()?;
            let removed = run(async {
                named.remove(&client).await.map_err(|refusal| target.failure(refusal))
            })?;
            said("removed", &removed.acls, &target)?;
            tell_folded(&removed.notes());
            Ok(())
        }
        Command::Check { who, operation, resources, host, client_id, target } => {
            let Named { user, operations, resources, .. } =
                Named::read(&who, &[operation], &resources)?;
            let principal = principal(&user);
            let asked = Asked { principal, operations, resources, host, client_id };
            check::command(&asked, &target)
        }
    }
}

/// The principal that ACLs name; people write the name alone.
pub fn principal(user: &str) -> String {
    let is_principal = user.starts_with("User:") || user == PLACEHOLDER;
    if is_principal { user.into() } else { format!("User:{user}") }
}

fn said(verb: &str, acls: &[Acl], target: &KafkaTarget) -> Outcome {
    if target.json {
        return print_json(&acls.iter().map(Row::new).collect::<Vec<_>>());
    }
    acls.iter().try_for_each(|acl| print(&format!("{verb}: {}\n", sentence(acl))))
}

/// An ACL as programs read it.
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

pub fn user(acl: &Acl) -> &str {
    acl.principal.strip_prefix("User:").unwrap_or(&acl.principal)
}

/// As in "allow read".
pub fn right(acl: &Acl) -> String {
    format!("{} {}", acl.permission.name().to_lowercase(), word(acl.operation))
}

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

/// The options that name an ACL's resource on the command line.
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

/// An ACL in one line: "allow read on Kafka topic sensors for ann".
pub fn sentence(acl: &Acl) -> String {
    let host = if acl.host == "*" { String::new() } else { format!(" from {}", acl.host) };
    format!("{} on {} {} for {}{host}", right(acl), kind(acl), acl.name, user(acl))
}

fn list(only: Option<&str>, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let Acls { site, file } =
        run(async { acls(&client).await.map_err(|error| target.failure(error)) })?;
    let rules = file.into_iter().filter(|acl| !user(acl).is_empty());
    let mut acls: Vec<Acl> = site.into_iter().chain(rules).collect();
    if let Some(principal) = only.map(principal) {
        acls.retain(|acl| acl.principal == principal);
    }
    if target.json {
        return print_json(&acls.iter().map(Row::new).collect::<Vec<_>>());
    }
    if acls.is_empty() {
        return print_folded("no ACLs: auth.default decides who may read and write\n");
    }
    let mut table = Table::new(&["USER", "RIGHT", "ON", "NAME", "FROM"]);
    for acl in &acls {
        let name = acl.name.clone();
        table.row([user(acl).into(), right(acl), kind(acl), name, acl.host.clone()]);
    }
    table.print()?;
    if acls.iter().any(Acl::is_placeholder) {
        tell_folded(&format!(
            "\n{PLACEHOLDER} keeps a resource closed after its last permission was removed. It \
             denies nothing that another ACL allows.\n"
        ));
    }
    if let Some(acl) = acls.iter().find(|acl| shows_devices(acl)) {
        tell_folded(&format!(
            "\nREAD on a Kafka topic shows what all devices publish there, whatever the ACLs of \
             MQTT topics say: {}.\n",
            sentence(acl)
        ));
    }
    Ok(())
}

fn shows_devices(acl: &Acl) -> bool {
    acl.resource == ResourceType::Topic
        && acl.permission == Permission::Allow
        && matches!(acl.operation, Operation::Read | Operation::All)
}
