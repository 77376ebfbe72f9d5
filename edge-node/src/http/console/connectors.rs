//! The Kafka Connect pages: the connectors with their tasks, and the config of one connector.

use super::parts::{button, field, required, table};
use super::{Context, Part, Parts};
use crate::http::connectors;
use crate::http::response::Response;
use maud::{Markup, html};
use serde_json::Value;
use weir_bridge::client::escaped;

pub async fn page(context: &mut Context<'_>) -> Parts {
    if let Some(name) = context.query.get("name") {
        return match context.memory.is_stream {
            true => Ok(Vec::new()),
            false => connector_config(context, name).await,
        };
    }
    let found = connectors::list(context.state).await;
    let found = found.map_err(|refusal| String::from_utf8_lossy(&refusal.body).trim().to_string());
    let connectors = match &found {
        Ok(found) => found.as_array().map_or(&[][..], Vec::as_slice),
        Err(_) => &[],
    };
    let rows = html! { @for one in connectors { (connector(one)) } };
    let heads = ["Connector", "Type", "State", "Tasks", "Error", "Change"];
    Ok(vec![Part::Live(html! {
        section {
            h2 { "Kafka Connect connectors" }
            @match &found {
                Err(message) => p { (message) },
                Ok(_) if connectors.is_empty() => p { "No connectors yet." },
                Ok(_) => (table("Connectors", &heads, rows)),
            }
        }
    })])
}

async fn connector_config(context: &Context<'_>, name: &str) -> Parts {
    if !context.access.is_administrator() {
        return Err("Only administrators can see a connector's config.".into());
    }
    let message = |refusal: Response| String::from_utf8_lossy(&refusal.body).trim().to_string();
    let config = connectors::config(context.state, name).await.map_err(message)?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    Ok(vec![Part::Still(html! {
        section {
            h2 { (name) }
            dl {
                @for (key, value) in config.as_object().into_iter().flatten() {
                    dt { (key) } dd { (text(value)) }
                }
            }
            form method="post" action=(format!("connectors?name={}&do=alter", escaped(name))) {
                (required("config", "Config"))
                (field("value", "Value (empty to remove the config)", ""))
                button { "Change" }
            }
        }
    })])
}

fn connector(one: &Value) -> Markup {
    let text = |name: &str| one[name].as_str().unwrap_or_default();
    let tasks = one["tasks"].as_array().map_or(&[][..], Vec::as_slice);
    let running = tasks.iter().filter(|task| task["state"] == "RUNNING").count();
    let errors = std::iter::once(one).chain(tasks).filter_map(|it| it["error"].as_str());
    let name = text("name");
    html! {
        tr {
            td { a href=(format!("connectors?name={}", escaped(name))) { (name) } }
            td { (text("type")) }
            td { (text("state").to_lowercase()) }
            td { (running) " of " (tasks.len()) " running" }
            td.text { (errors.collect::<Vec<_>>().join("; ")) }
            td {
                @if text("state") == "PAUSED" { (button("connectors", "resume", name, "Resume")) }
                @else { (button("connectors", "pause", name, "Pause")) }
                (button("connectors", "restart", name, "Restart"))
            }
        }
    }
}
