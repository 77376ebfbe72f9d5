//! `weir acl`: manages the ACLs for Kafka resources and MQTT topics.

use super::args::KafkaTarget;
use super::args::access::{Acl as Command, Resources};
use super::output::{Table, lines, print, print_folded, print_json, print_notice_folded};
use super::{Failure, Outcome};
use weir_admin::acls::{
    self, Acls, Check, Removed, Row, Selection, kind, permission, principal, summary, user,
};
use weir_protocol::auth::{Acl, Operation, PLACEHOLDER, Permission, ResourceType};

pub fn command(command: &Command) -> Outcome {
    match command {
        Command::Add { who, operation, resources, deny, host, target } => {
            let mut selection = select(who, operation, resources)?;
            require_resource(&selection)?;
            selection.permission = deny.then_some(Permission::Deny);
            selection.host = Some(host.clone());
            let client = target.client()?;
            let (added, exposures) = target.run(async {
                let added = acls::add(&client, &selection).await?;
                let exposures = acls::exposures(&client, &added).await;
                weir_admin::Result::Ok((added, exposures))
            })?;
            print_changed("added", &added, target)?;
            print_notice_folded(&lines(&exposures));
            Ok(())
        }
        Command::List { who, target } => list(who.as_deref(), target),
        Command::Remove { who, operation, resources, target } => {
            let selection = select(who, operation, resources)?;
            let removed = target.run(acls::remove(&target.client()?, &selection))?;
            print_changed("removed", &removed.acls, target)?;
            print_effects(&removed);
            Ok(())
        }
        Command::Check { who, operation, resources, host, client_id, target } => {
            let mut selection = select(who, std::slice::from_ref(operation), resources)?;
            require_resource(&selection)?;
            selection.host = Some(host.clone());
            let check = Check { selection, client_id: client_id.clone() };
            let verdict = target.run(acls::check(&target.client()?, &check))?;
            if target.json { print_json(&verdict) } else { print_folded(&format!("{verdict}\n")) }
        }
    }
}

/// Reports which resources are open or still closed after ACLs were removed.
pub fn print_effects(removed: &Removed) {
    print_notice_folded(&(lines(&removed.opened) + &lines(&removed.closed)));
}

fn select(user: &str, operations: &[String], resources: &Resources) -> Result<Selection, Failure> {
    let Resources { topic, mqtt, group, transactional_id, cluster, prefix } = resources.clone();
    let resources = acls::Resources { topic, mqtt, group, transactional_id, cluster, prefix };
    Ok(Selection::parse(user, operations, &resources)?)
}

/// The operations check this too, but their message cannot name the options.
fn require_resource(selection: &Selection) -> Outcome {
    const MESSAGE: &str =
        "name a resource with --topic, --mqtt, --group, --transactional-id or --cluster";
    if selection.resources.is_empty() { Err(Failure::Usage(MESSAGE.into())) } else { Ok(()) }
}

fn print_changed(verb: &str, acls: &[Acl], target: &KafkaTarget) -> Outcome {
    if target.json {
        return print_rows(acls);
    }
    acls.iter().try_for_each(|acl| print(&format!("{verb}: {}\n", summary(acl))))
}

fn print_rows(acls: &[Acl]) -> Outcome {
    print_json(&acls.iter().map(Row::new).collect::<Vec<_>>())
}

fn list(only: Option<&str>, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let listed = match only {
        Some(user) => target.run(acls::list_for(&client, user))?,
        None => target.run(acls::list(&client))?,
    };
    if listed.is_partial() {
        print_notice_folded(
            "auth.acl_file is too long to be listed in full. `weir acl list USER` lists all lines \
             of one user.\n",
        );
    }
    let Acls { site, file } = listed;
    let rules = file.into_iter().filter(|acl| !user(acl).is_empty());
    let mut acls: Vec<Acl> = site.into_iter().chain(rules).collect();
    if let Some(principal) = only.map(principal) {
        acls.retain(|acl| acl.principal == principal);
    }
    if target.json {
        return print_rows(&acls);
    }
    if acls.is_empty() {
        return print_folded("no ACLs: auth.default decides who may read and write\n");
    }
    let mut table = Table::new(&["USER", "RIGHT", "ON", "NAME", "FROM"]);
    for acl in &acls {
        table.row(&[&user(acl), &permission(acl), &kind(acl), &acl.name, &acl.host]);
    }
    table.print()?;
    if acls.iter().any(Acl::is_placeholder) {
        print_notice_folded(&format!(
            "\n{PLACEHOLDER} keeps a resource closed after its last permission was removed. It \
             denies nothing that another ACL allows.\n"
        ));
    }
    if let Some(acl) = acls.iter().find(|acl| shows_devices(acl)) {
        print_notice_folded(&format!(
            "\nREAD on a Kafka topic exposes every MQTT message stored in it, regardless of the \
             ACLs for MQTT topics: {}.\n",
            summary(acl)
        ));
    }
    Ok(())
}

fn shows_devices(acl: &Acl) -> bool {
    acl.resource == ResourceType::Topic
        && acl.permission == Permission::Allow
        && matches!(acl.operation, Operation::Read | Operation::All)
}
