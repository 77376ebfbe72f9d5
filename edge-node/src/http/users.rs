//! Users and rights, as `weir user` and `weir acl` show and change them. For administrators only.

use super::login::{Access, NOT_PRIVATE};
use super::operate::{Change, failed};
use super::request::{Query, decoded};
use super::response::{Response, json, text};
use crate::cli::Failure;
use crate::cli::acl::{Acls, Asked, Named, Row, acls, principal};
use crate::cli::args::access::Resources;
use crate::cli::password::checked;
use crate::cli::said::Refusal;
use crate::cli::user;
use weir_bridge::client::Client;
use weir_core::auth::Permission;

/// The first line of the response to a change. Any further ones say what the change has opened.
pub const DONE: &str = "done\n";

/// `/api/v1/users`, `/api/v1/acls`, and `/api/v1/acls/USER/check`.
pub async fn get(client: &Client, access: &Access, path: &str, query: &Query) -> Option<Response> {
    let path = path.strip_prefix("/api/v1/")?;
    let asked = path.strip_prefix("acls/").and_then(|rest| rest.strip_suffix("/check"));
    if !matches!(path, "users" | "acls") && asked.is_none() {
        return None;
    }
    if let Some(refusal) = access.refusal() {
        return Some(refusal);
    }
    let answer = async {
        Ok::<Response, Refusal>(match (path, asked) {
            (_, Some(name)) => json(&question(&decoded(name), query)?.answer(client).await?),
            ("users", _) => json(&user::users(client).await?),
            _ => {
                let Acls { site, file } = acls(client).await?;
                json(&site.iter().chain(&file).map(Row::new).collect::<Vec<_>>())
            }
        })
    };
    Some(answer.await.unwrap_or_else(failed))
}

/// Whether a user may do something.
pub fn question(user: &str, query: &Query) -> Result<Asked, Refusal> {
    let Named { operations, resources, .. } = named(user, query)?;
    let text = |name| query.get(name).unwrap_or_default().to_string();
    let principal = principal(user);
    Ok(Asked { principal, operations, resources, host: text("host"), client_id: text("client_id") })
}

pub async fn post(client: &Client, access: &Access, change: Change<'_>) -> Response {
    let Change { kind, name, verb, query } = change;
    if name.is_empty() {
        return text(400, "name a user\n");
    }
    if query.get("password").is_some() && !access.is_private {
        return text(403, &format!("{NOT_PRIVATE}\n"));
    }
    let done = async {
        let password = || checked(query.get("password").unwrap_or_default());
        let is_administrator = query.get("administrator").is_some();
        let mut opened = Vec::new();
        match (kind, verb) {
            ("users", "add") => {
                user::add(client, name, &password()?, is_administrator).await?;
            }
            ("users", "password") => user::change_password(client, name, &password()?).await?,
            ("users", "remove") => {
                opened = user::remove(client, &[name.into()], None).await?.opened
            }
            ("acls", "add") => {
                let named = named(name, query)?;
                if named.resources.is_empty() {
                    return Err(Failure::Usage("name a resource, such as a topic".into()).into());
                }
                named.add(client).await?;
            }
            ("acls", "remove") => opened = named(name, query)?.remove(client).await?.opened,
            _ => return Ok(text(404, "there is nothing of that name to do\n")),
        }
        let notes: String = opened.iter().map(|note| format!("{note}\n")).collect();
        Ok::<Response, Refusal>(text(200, &format!("{DONE}{notes}")))
    };
    done.await.unwrap_or_else(failed)
}

/// Forms have a select for the type of a resource and a field for its name beside it.
pub fn name_resource(query: &mut Query) {
    let Some(on) = query.get("on").map(String::from) else { return };
    let name = if on == "cluster" { "1" } else { query.get("resource").unwrap_or_default() };
    let name = name.to_string();
    query.push(&on, &name);
}

/// The ACLs that a query names by the words of `weir acl`: `operation=read&topic=sensors`.
fn named(user: &str, query: &Query) -> Result<Named, Refusal> {
    let all = |name| -> Vec<String> {
        query.all(name).filter(|value| !value.is_empty()).map(String::from).collect()
    };
    let resources = Resources {
        topic: all("topic"),
        mqtt: all("mqtt"),
        group: all("group"),
        transactional_id: all("transactional_id"),
        cluster: query.get("cluster").is_some(),
        prefix: query.get("prefix").is_some(),
    };
    let operations: Vec<String> =
        all("operation").iter().flat_map(|text| text.split(',')).map(String::from).collect();
    let mut named = Named::read(user, &operations, &resources)?;
    named.permission = query.get("permission").and_then(Permission::named);
    named.host = query.get("host").map(String::from);
    Ok(named)
}
