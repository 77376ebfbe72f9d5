//! Users and their rights: what `weir user` and `weir acl` do.

use super::super::users::{name_resource, question};
use super::parts::{choice, field, needed, password, table, tick};
use super::{Ask, Part, Parts};
use crate::cli::acl::{Acls, acls, kind, right, user, word};
use crate::cli::said::said;
use crate::cli::user::{User, users};
use maud::{Markup, html};
use weir_core::auth::{
    ACL_FILE, Acl, Operation, PLACEHOLDER, PatternType, Permission, ResourceType,
};

/// Resources by the names that forms have for them.
const RESOURCES: [(&str, &str); 5] = [
    ("topic", "Kafka topic"),
    ("mqtt", "MQTT topics (a filter)"),
    ("group", "Consumer group"),
    ("transactional_id", "Transactional id"),
    ("cluster", "The whole site"),
];

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    if !ask.access.is_administrator() {
        return Err("Only administrators see users and rights: log in as one.".into());
    }
    if ask.memory.is_stream {
        return Ok(Vec::new());
    }
    let client = &ask.state.client;
    let users = users(client).await.map_err(|error| said(&error))?;
    let Acls { site, file } = acls(client).await.map_err(|error| said(&error))?;
    let answer = match ask.query.get("user") {
        Some(user) => Some(answer(ask, user).await),
        None => None,
    };
    Ok(vec![Part::Still(html! {
        section { h2 { "Users" } (of_users(ask, &users)) }
        section { h2 { "Rights" } (of_acls(&site, &file)) }
        section { (check(ask, answer)) }
    })])
}

fn of_users(ask: &Ask<'_>, users: &[User]) -> Markup {
    let rows = html! {
        @for one in users {
            tr {
                td { (one.user) }
                td { @if one.administrator { "yes" } @else { "no" } }
                td { (one.from) }
            }
        }
    };
    html! {
        @if users.is_empty() {
            p {
                "No users yet. The first one becomes the administrator: from then on only \
                 administrators change anything here, and log in for that."
            }
        } @else { (table("Users", &["User", "Administrator", "From"], rows)) }
        @if ask.access.is_private {
            h3 { "New user" }
            form method="post" action="users?do=add" {
                (needed("name", "Name of the new user"))
                (password("Password"))
                (tick("administrator", "Administrator"))
                button { "Add" }
            }
            @if !users.is_empty() {
                h3 { "New password" }
                form method="post" action="users?do=password" {
                    (needed("name", "User"))
                    (password("New password"))
                    button { "Change" }
                }
            }
        } @else {
            p {
                "Passwords can be set where nobody on the way can read them: over TLS \
                 (" code { "http.listen_tls" } "), or on the gateway by " code { "weir user" } "."
            }
        }
        @if !users.is_empty() {
            h3 { "Remove a user, with the rights" }
            form method="post" action="users?do=remove" {
                (needed("name", "Type the user's name"))
                button.danger { "Remove" }
            }
        }
    }
}

fn of_acls(site: &[Acl], file: &[Acl]) -> Markup {
    let rows = html! {
        @for acl in site.iter().chain(file) {
            tr {
                td { (user(acl)) }
                td { (right(acl)) }
                td { (kind(acl)) }
                td { (acl.name) }
                td { (acl.host) }
                td { @if acl.host != ACL_FILE { (remove(acl)) } }
            }
        }
    };
    html! {
        p {
            "An ACL closes its resource to all other users. For a resource without an ACL, "
            code { "auth.default" } " decides. When the last permission on a resource is removed, \
             an ACL for " code { (PLACEHOLDER) } " keeps it closed until you remove that, too."
        }
        @if !(site.is_empty() && file.is_empty()) {
            (table("ACLs", &["User", "Right", "On", "Name", "From", "Change"], rows))
        }
        h3 { "New ACL" }
        form method="post" action="users?do=add&of=acls" {
            (needed("name", "User; * for all"))
            (choice("permission", "Permission", &[("allow", "allow"), ("deny", "deny")], "allow"))
            (operation("read"))
            (choice("on", "On", &RESOURCES, "topic"))
            (field("resource", "Name of the resource; * for all", ""))
            (tick("prefix", "All names that begin with it"))
            (field("host", "Only from this address", ""))
            button { "Add" }
        }
    }
}

fn operation(chosen: &str) -> Markup {
    let words: Vec<String> = Operation::ALL.iter().map(|operation| word(*operation)).collect();
    let words: Vec<(&str, &str)> = words.iter().map(|word| (&**word, &**word)).collect();
    choice("operation", "Operation", &words, chosen)
}

/// Exactly this one. Kafka's tools can make some for resources that forms do not name.
fn remove(acl: &Acl) -> Markup {
    let on = match acl.resource {
        ResourceType::Topic => "topic",
        ResourceType::MqttTopic => "mqtt",
        ResourceType::Group => "group",
        ResourceType::TransactionalId => "transactional_id",
        ResourceType::Cluster => "cluster",
        ResourceType::DelegationToken | ResourceType::User => return html! {},
    };
    let permission = if acl.permission == Permission::Deny { "deny" } else { "allow" };
    let operation = word(acl.operation);
    let hidden = [
        ("name", user(acl)),
        ("permission", permission),
        ("operation", &operation),
        ("on", on),
        ("resource", &acl.name),
        ("prefix", if acl.pattern == PatternType::Prefixed { "1" } else { "" }),
        ("host", &acl.host),
    ];
    html! {
        form.small method="post" action="users?do=remove&of=acls" {
            @for (name, value) in hidden { input type="hidden" name=(name) value=(value); }
            button aria-label=(format!("Remove {} on {} for {}", right(acl), acl.name, user(acl))) {
                "Remove"
            }
        }
    }
}

async fn answer(ask: &Ask<'_>, user: &str) -> String {
    let mut query = ask.query.clone();
    name_resource(&mut query);
    let answer = match question(user, &query) {
        Ok(asked) => asked.answer(&ask.state.client).await,
        Err(refusal) => Err(refusal),
    };
    answer.map_or_else(|refusal| refusal.said(), |answer| answer.to_string())
}

fn check(ask: &Ask<'_>, answer: Option<String>) -> Markup {
    let said = |name| ask.query.get(name).unwrap_or("");
    html! {
        h3 { "Check a right" }
        form {
            (field("user", "User", said("user")))
            (operation(ask.query.get("operation").unwrap_or("read")))
            (choice("on", "On", &RESOURCES, said("on")))
            (field("resource", "Name of the resource", said("resource")))
            button { "Check" }
        }
        @if let Some(answer) = answer { p { strong { (said("user")) ": " (answer) } } }
    }
}
