//! The Kafka Connect pages: the connectors with their tasks, and the config of one connector.

use super::parts::{button, field, required, wide_table};
use super::{Context, Part, Parts};
use crate::http::api::connectors::worker;
use maud::{Markup, html};
use weir_admin::connectors::{Connector, Error};
use weir_client::escaped;

pub async fn page(context: &mut Context<'_>) -> Parts {
    if let Some(name) = context.query.get("name") {
        return match context.memory.is_stream {
            true => Ok(Vec::new()),
            false => connector_config(context, name).await,
        };
    }
    let found = async { worker(context.state)?.list().await }.await;
    let connectors = found.as_deref().unwrap_or_default();
    // A task's error can quote a record or a secret.
    let shows_errors = context.access.is_administrator();
    let rows = html! { @for one in connectors { (connector(one, shows_errors)) } };
    let heads = ["Connector", "Type", "State", "Tasks", "Error", "Actions"];
    Ok(vec![Part::Live(html! {
        section {
            h2 { "Kafka Connect connectors" }
            @match &found {
                Err(Error::NotConfigured) => p {
                    "Kafka Connect is not configured. To see and restart a worker's connectors "
                    "here, set " code { "connect.url" } " in " code { "weir.toml" } "."
                },
                Err(message) => p { (message) },
                Ok(_) if connectors.is_empty() => p { "No connectors yet." },
                Ok(_) => (wide_table("Connectors", &heads, rows)),
            }
        }
    })])
}

async fn connector_config(context: &Context<'_>, name: &str) -> Parts {
    if !context.access.is_administrator() {
        return Err("Only administrators can see a connector's config.".into());
    }
    let config = async { worker(context.state)?.config(name).await }.await;
    let config = config.map_err(|error| error.to_string())?;
    Ok(vec![Part::Still(html! {
        section {
            h2 { (name) }
            dl {
                @for (key, value) in &config {
                    dt { (key) }
                    dd { (value.as_str().map_or_else(|| value.to_string(), String::from)) }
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

fn connector(one: &Connector, shows_errors: bool) -> Markup {
    let (name, is_paused) = (&one.name, one.state.as_deref() == Some("PAUSED"));
    html! {
        tr {
            td { a href=(format!("connectors?name={}", escaped(name))) { (name) } }
            td { (one.kind.as_deref().unwrap_or_default()) }
            td { (one.state.as_deref().unwrap_or_default().to_lowercase()) }
            td { (one.running_tasks()) " of " (one.tasks.len()) " running" }
            td.text {
                @if shows_errors { (one.errors().collect::<Vec<_>>().join("; ")) }
                @else if one.errors().next().is_some() { "Only administrators can see the error." }
            }
            td {
                @if is_paused { (button("connectors?do=resume", name, "Resume")) }
                @else { (button("connectors?do=pause", name, "Pause")) }
                (button("connectors?do=restart", name, "Restart"))
            }
        }
    }
}
