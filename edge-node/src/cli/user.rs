//! `weir user`: manages the users who can log in with a password on every gateway of the site.

use super::Outcome;
use super::acl::print_effects;
use super::args::access::User as Command;
use super::args::{KafkaTarget, Login};
use super::output::{
    Table, print, print_done, print_either, print_folded, print_json, print_notice_folded,
};
use super::password::new_password;
use serde_json::json;
use std::path::Path;
use weir_admin::users::{self, Caller, NewUser, SaltedPassword, reset};

pub fn command(command: &Command) -> Outcome {
    match command {
        Command::Add { name, administrator, target } => add(name, *administrator, target),
        Command::List(target) => list(target),
        Command::Remove { names, target } => remove(names, target),
        Command::Password { name, data, target } => change_password(name, data.as_deref(), target),
    }
}

fn add(name: &str, administrator: bool, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    // Check the name first, so that the password is not typed in vain.
    target.run(users::check_new(&client, name))?;
    let password = &new_password(name)?;
    let is_first = target.run(users::add(&client, &NewUser { name, password, administrator }))?;
    print_either(target.json, &json!({ "added": name }), &format!("added {name}\n"))?;
    if is_first && !target.json {
        print_notice_folded(&format!(
            "{name} is the administrator, because the site had none. From now on, only \
             administrators can change users, ACLs and settings. Log in with --user {name}\n"
        ));
    }
    Ok(())
}

fn change_password(name: &str, data: Option<&Path>, target: &KafkaTarget) -> Outcome {
    if let Some(data) = data {
        reset::request(data, name, None)?;
        reset::request(data, name, Some(SaltedPassword::new(&new_password(name)?)?))?;
    } else {
        let client = target.client()?;
        target.run(users::check_changeable(&client, name))?;
        target.run(users::change_password(&client, name, &new_password(name)?))?;
    }
    let text = format!("changed the password of {name}\n");
    print_either(target.json, &json!({ "changed": name }), &text)
}

fn remove(names: &[String], target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let caller = target.login.user().filter(|user| names.contains(user)).map(|name| {
        let login = Login { user: Some(String::new()), ..target.login.clone() };
        let anonymous = KafkaTarget { login, ..target.clone() };
        anonymous.client().map(|anonymous| Caller { name, anonymous })
    });
    let removed = target.run(users::remove(&client, names, caller.transpose()?))?;
    print_done("removed", names, target.json)?;
    match removed.acls.len() {
        _ if target.json => {}
        0 => {}
        1 => print("and the ACL that named them\n")?,
        count => print(&format!("and the {count} ACLs that named them\n"))?,
    }
    print_effects(&removed);
    Ok(())
}

fn list(target: &KafkaTarget) -> Outcome {
    let users = target.run(users::list(&target.client()?))?;
    if target.json {
        return print_json(&users);
    }
    if users.is_empty() {
        return print_folded(
            "no users yet: `weir user add NAME` adds the first, who becomes the administrator\n",
        );
    }
    let mut table = Table::new(&["USER", "ADMINISTRATOR", "FROM", "LOGS IN BY"]);
    for user in &users {
        let administrator = if user.administrator { "yes" } else { "no" };
        let ways = [&["password"], &user.mechanisms[..]].concat().join(", ");
        table.row(&[&user.user, &administrator, &user.from, &ways]);
    }
    table.print()
}
