//! `weir user`: who may log in with a password, on every gateway of the site.

mod wire;

pub use wire::{User, add, change_password, is_site_user, remove, users};

use super::args::access::User as Command;
use super::args::{KafkaTarget, Login};
use super::connect::run;
use super::output::{Table, print, print_folded, print_json, tell_folded};
use super::password::new_password;
use super::{Failure, Outcome};
use std::collections::BTreeMap;
use wire::{Own, check_changeable, check_new};

pub fn command(command: Command) -> Outcome {
    match command {
        Command::Add { name, administrator, target } => added(&name, administrator, &target),
        Command::List { target } => list(&target),
        Command::Remove { names, target } => removed(&names, &target),
        Command::Password { name, target } => password(&name, &target),
    }
}

fn added(name: &str, administrator: bool, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    // Before the password: nobody likes to type one in vain.
    run(async { check_new(&client, name).await.map_err(|refusal| target.failure(refusal)) })?;
    let password = new_password(name)?;
    let is_first = run(async {
        let added = add(&client, name, &password, administrator).await;
        added.map_err(|refusal| target.failure(refusal))
    })?;
    if target.json {
        return print_json(&BTreeMap::from([("added", name)]));
    }
    print(&format!("added {name}\n"))?;
    if is_first {
        tell_folded(&format!(
            "{name} is the administrator, as there was none: only administrators may change \
             users, rights and settings from now on. Log in by --user {name}\n"
        ));
    }
    Ok(())
}

fn password(name: &str, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let checked = async { check_changeable(&client, name).await };
    run(async { checked.await.map_err(|refusal| target.failure(refusal)) })?;
    let password = new_password(name)?;
    run(async {
        let changed = change_password(&client, name, &password).await;
        changed.map_err(|refusal| target.failure(refusal))
    })?;
    if target.json {
        return print_json(&BTreeMap::from([("changed", name)]));
    }
    print(&format!("changed the password of {name}\n"))
}

fn removed(names: &[String], target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let own = target.login.user().filter(|own| names.contains(own));
    let own = own.map(|name| {
        let anonymous = KafkaTarget { login: Login::none(), ..target.clone() };
        Ok::<Own, Failure>(Own { name, anonymous: anonymous.client()? })
    });
    let own = own.transpose()?;
    let removed = run(async {
        remove(&client, names, own).await.map_err(|refusal| target.failure(refusal))
    })?;
    if target.json {
        print_json(&BTreeMap::from([("removed", names)]))?;
    } else {
        names.iter().try_for_each(|name| print(&format!("removed {name}\n")))?;
        match removed.acls.len() {
            0 => {}
            1 => print("and the ACL that named them\n")?,
            count => print(&format!("and the {count} ACLs that named them\n"))?,
        }
    }
    tell_folded(&removed.notes());
    Ok(())
}

fn list(target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let users = run(async { users(&client).await.map_err(|error| target.failure(error)) })?;
    if target.json {
        return print_json(&users);
    }
    if users.is_empty() {
        return print_folded(
            "no users yet: `weir user add NAME` makes the first, the administrator\n",
        );
    }
    let mut table = Table::new(&["USER", "ADMINISTRATOR", "FROM", "LOGS IN BY"]);
    for user in users {
        let administrator = if user.administrator { "yes" } else { "no" };
        let ways = [&["password"], &user.mechanisms[..]].concat().join(", ");
        table.row([user.user, administrator.into(), user.from, ways]);
    }
    table.print()
}
