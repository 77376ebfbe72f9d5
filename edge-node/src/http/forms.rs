//! The console's routes: its pages, its files and its forms.
//!
//! A form is posted to its own page and runs the API route `/api/v1/{of}/{name}/{do}`. Each page
//! has a default for `of`. On success the browser is redirected; on failure the page is shown again
//! with the error.

use super::console;
use super::dispatch::{self, Call};
use super::request::Query;
use super::response::{Reply, Response, error, redirect};
use super::routes::API_PREFIX;
use weir_client::escaped;

pub async fn page(call: Call) -> Reply {
    let page = console::page(call.state(), &call.access, &call.head.path, &call.head.query).await;
    page.ok_or_else(not_found)
}

pub async fn file(call: Call) -> Reply {
    console::file(&call.head.path).ok_or_else(not_found)
}

fn not_found() -> Response {
    error(404, "no such page")
}

/// The forms of the device pages. A client id or topic may be any text, even `..`, so it is passed
/// as a parameter and not in the route's path.
pub async fn devices(call: Call) -> Reply {
    let form = &call.parameters;
    let verb = form.get("do").unwrap_or_default();
    let device = format!("device?id={}&", escaped(form.get("id").unwrap_or_default()));
    let (route, next) = match verb {
        "disconnect" => ("devices/disconnect", &*device),
        "delete" => ("devices/delete", &*device),
        "publish" => ("mqtt/publish", "devices?"),
        "clear" => ("retained/clear", "retained?"),
        _ => return Err(error(404, "the form has no action: `do` is missing or unknown")),
    };
    let mut parameters = Query::default();
    // Browsers send each line break of a text area as CRLF.
    if let Some(payload) = form.all("payload").next() {
        parameters.push("payload", &payload.replace("\r\n", "\n"));
    }
    let (path, parameters) = (format!("{API_PREFIX}{route}"), parameters.with_body(form));
    let reply = match matches!(verb, "delete" | "clear") && !form.flag("confirm") {
        true => Err(error(409, "nothing was changed, because it was not confirmed")),
        false => dispatch::forward(&path, Call { parameters, ..call.clone() }).await,
    };
    show_outcome(&call, reply, &format!("{next}done={verb}")).await
}

/// The buttons of the overview page.
pub async fn acknowledge(call: Call) -> Reply {
    if call.parameters.get("do") != Some("acknowledge") {
        return Err(error(404, "the form has no action: `do` is missing or unknown"));
    }
    let reply = dispatch::forward(&format!("{API_PREFIX}problems/acknowledge"), call.clone()).await;
    show_outcome(&call, reply, "./?done=acknowledge").await
}

/// The button of a sensor's page.
pub async fn retire(call: Call) -> Reply {
    let reply = match call.parameters.flag("confirm") {
        true => dispatch::forward(&format!("{API_PREFIX}sensors/retire"), call.clone()).await,
        false => Err(error(409, "nothing was changed, because it was not confirmed")),
    };
    show_outcome(&call, reply, "readings?done=retire").await
}

/// The forms of all other pages.
pub async fn submit(call: Call) -> Reply {
    let default_kind = match call.head.path.trim_start_matches('/') {
        "topic" => "topics",
        "mirrors" => "mirror",
        "site" => "gateways",
        "settings" => "site",
        page => page,
    };
    let form = &call.parameters;
    let kind = form.get("of").unwrap_or(default_kind);
    let name = form.get("name").unwrap_or_default();
    let verb =
        form.get("do").ok_or_else(|| error(404, "the form has no action: `do` is missing"))?;
    let segments = [kind, name, verb].into_iter().filter(|segment| !segment.is_empty());
    let path = format!("{API_PREFIX}{}", segments.map(escaped).collect::<Vec<_>>().join("/"));
    let reply = match verb == "delete" && form.get("confirm") != Some(name) {
        true => Err(error(409, "type the name to delete it")),
        false => {
            dispatch::forward(&path, Call { parameters: translate(form), ..call.clone() }).await
        }
    };
    show_outcome(&call, reply, &next_page(&call.head.path, name, verb)).await
}

/// Redirects to `next` after a success, unless there is a message to show.
async fn show_outcome(call: &Call, reply: Reply, next: &str) -> Reply {
    let outcome = match reply {
        Ok(Response { notice: Some(notice), .. }) => (200, notice),
        Ok(_) => return Ok(redirect(next)),
        Err(failure) => (failure.code, String::from_utf8_lossy(&failure.body).trim().into()),
    };
    Ok(console::form_result(call, &outcome).await)
}

/// Turns the fields of a form into the parameters of the API.
fn translate(form: &Query) -> Query {
    // A config is chosen from a list, with its new value in a separate field.
    if let (Some(config), Some("alter")) = (form.get("config"), form.get("do")) {
        let mut parameters = Query::default();
        parameters.push("config", &format!("{config}={}", form.get("value").unwrap_or_default()));
        return parameters;
    }
    let mut parameters = form.clone();
    // An ACL's resource type is chosen from a list, too.
    match form.get("on") {
        Some("cluster") => parameters.push("cluster", "1"),
        Some(kind) => parameters.push(kind, form.get("resource").unwrap_or_default()),
        None => {}
    }
    if let Some(retention) = form.get("retention") {
        parameters.push("config", &format!("retention.ms={retention}"));
    }
    parameters
}

/// The relative URL of the page that shows the result of a form.
fn next_page(path: &str, name: &str, verb: &str) -> String {
    let mut page = path.trim_start_matches('/');
    let mut query = Query::default();
    match verb {
        "create" => query.push("search", name),
        "alter" | "produce" | "reset" => query.push("name", name),
        "add" if page == "schemas" => query.push("name", name),
        "delete" if page == "topic" => page = "topics",
        _ => {}
    }
    query.push("done", verb);
    format!("{page}?{}", query.encoded())
}
