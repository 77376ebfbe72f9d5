//! The page for users and ACLs: the console's counterpart of `weir user` and `weir acl`.

use super::parts::{checkbox, choice, field, password, required, table, wide_table};
use super::{Context, Part, Parts};
use maud::{Markup, html};
use weir_admin::acls::{
    self, Acls, Check, Resources, Selection, kind, operation_name, permission, user,
};
use weir_admin::users::{self, User};
use weir_protocol::auth::{
    ACL_FILE, Acl, Operation, PLACEHOLDER, PatternType, Permission, ResourceType,
};

/// Resource types: the form value and the label.
const RESOURCES: [(&str, &str); 5] = [
    ("topic", "Kafka topic"),
    ("mqtt", "MQTT topics (a filter)"),
    ("group", "Consumer group"),
    ("transactional_id", "Transactional id"),
    ("cluster", "The whole site"),
];

pub async fn page(context: &mut Context<'_>) -> Parts {
    if !context.access.is_administrator() {
        return Err("Only administrators see users and ACLs. Log in as an administrator.".into());
    }
    if context.memory.is_stream {
        return Ok(Vec::new());
    }
    let client = &context.state.client;
    let users = users::list(client).await?;
    let Acls { site, file } = acls::list(client).await?;
    Ok(vec![Part::Still(html! {
        section { h2 { "Users" } (user_section(context, &users)) }
        section { h2 { "ACLs" } (acl_section(&site, &file)) }
        section { (check(context).await) }
    })])
}

fn user_section(context: &Context<'_>, users: &[User]) -> Markup {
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
                "No users yet. The first user becomes an administrator. From then on, you must \
                 log in as an administrator to make changes here."
            }
        } @else { (table("Users", &["User", "Administrator", "Source"], rows)) }
        @if context.access.is_private {
            h3 { "New user" }
            form method="post" action="users?do=add" {
                (required("name", "Name of the new user"))
                (password("Password"))
                (checkbox("administrator", "Administrator"))
                button { "Add" }
            }
            @if !users.is_empty() {
                h3 { "Change a password" }
                form method="post" action="users?do=password" {
                    (required("name", "User"))
                    (password("New password"))
                    button { "Change" }
                }
            }
        } @else {
            p {
                "This connection is not encrypted. Set passwords over TLS \
                 (" code { "http.listen_tls" } ") or on the gateway with " code { "weir user" } "."
            }
        }
        @if !users.is_empty() {
            h3 { "Remove a user and their ACLs" }
            form method="post" action="users?do=remove" {
                (required("name", "Type the user's name"))
                button.danger { "Remove" }
            }
        }
    }
}

fn acl_section(site: &[Acl], file: &[Acl]) -> Markup {
    let rows = html! {
        @for acl in site.iter().chain(file) {
            tr {
                td { (user(acl)) }
                td { (permission(acl)) }
                td { (kind(acl)) }
                td { (acl.name) }
                td { (acl.host) }
                td { @if acl.host != ACL_FILE { (remove(acl)) } }
            }
        }
    };
    let heads = ["User", "Permission", "Resource type", "Name", "Host", "Actions"];
    html! {
        p {
            "An ACL closes its resource to all other users. For a resource without an ACL, "
            code { "auth.default" } " decides. When the last permission on a resource is removed, \
             an ACL for " code { (PLACEHOLDER) } " keeps it closed until you remove that, too."
        }
        @if !(site.is_empty() && file.is_empty()) {
            (wide_table("ACLs", &heads, rows))
        }
        h3 { "New ACL" }
        form method="post" action="users?do=add&of=acls" {
            (required("name", "User (* for all)"))
            (choice("permission", "Permission", &[("allow", "allow"), ("deny", "deny")], "allow"))
            (operation("read"))
            (choice("on", "Resource type", &RESOURCES, "topic"))
            (field("resource", "Resource name (* for all)", ""))
            (checkbox("prefix", "Match as a prefix"))
            (field("host", "Only from this address", ""))
            button { "Add" }
        }
    }
}

fn operation(chosen: &str) -> Markup {
    let words: Vec<String> =
        Operation::ALL.iter().map(|operation| operation_name(*operation)).collect();
    let words: Vec<(&str, &str)> = words.iter().map(|word| (&**word, &**word)).collect();
    choice("operation", "Operation", &words, chosen)
}

/// A button that removes exactly this ACL. Kafka's tools can create ACLs for resource types that
/// the forms do not offer; those get no button.
fn remove(acl: &Acl) -> Markup {
    let on = match acl.resource {
        ResourceType::Topic => "topic",
        ResourceType::MqttTopic => "mqtt",
        ResourceType::Group => "group",
        ResourceType::TransactionalId => "transactional_id",
        ResourceType::Cluster => "cluster",
        ResourceType::DelegationToken | ResourceType::User => return html! {},
    };
    let effect = if acl.permission == Permission::Deny { "deny" } else { "allow" };
    let operation = operation_name(acl.operation);
    let hidden = [
        ("name", user(acl)),
        ("permission", effect),
        ("operation", &operation),
        ("on", on),
        ("resource", &acl.name),
        ("prefix", if acl.pattern == PatternType::Prefixed { "1" } else { "" }),
        ("host", &acl.host),
    ];
    let label = format!("Remove {} on {} for {}", permission(acl), acl.name, user(acl));
    html! {
        form.small method="post" action="users?do=remove&of=acls" {
            @for (name, value) in hidden { input type="hidden" name=(name) value=(value); }
            button aria-label=(label) { "Remove" }
        }
    }
}

/// Evaluates the form for checking a permission.
async fn verdict(context: &Context<'_>, user: &str) -> weir_admin::Result<String> {
    let value = |name: &str| context.query.get(name).map(String::from);
    let mut resources = Resources::default();
    let names = Vec::from_iter(value("resource"));
    match context.query.get("on") {
        Some("topic") => resources.topic = names,
        Some("mqtt") => resources.mqtt = names,
        Some("group") => resources.group = names,
        Some("transactional_id") => resources.transactional_id = names,
        Some("cluster") => resources.cluster = true,
        _ => {}
    }
    let mut selection = Selection::parse(user, value("operation").as_slice(), &resources)?;
    selection.host = value("host");
    let check = Check { selection, client_id: value("client_id").unwrap_or_default() };
    Ok(acls::check(&context.state.client, &check).await?.to_string())
}

async fn check(context: &Context<'_>) -> Markup {
    let value = |name| context.query.get(name).unwrap_or("");
    html! {
        h3 { "Check a permission" }
        form {
            (field("user", "User", value("user")))
            (operation(context.query.get("operation").unwrap_or("read")))
            (choice("on", "Resource type", &RESOURCES, value("on")))
            (field("resource", "Resource name", value("resource")))
            button { "Check" }
        }
        @if let Some(user) = context.query.get("user") {
            @let answer = verdict(context, user).await.unwrap_or_else(|error| error.to_string());
            p { strong { (user) ": " (answer) } }
        }
    }
}
