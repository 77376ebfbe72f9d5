//! The settings page: lists and reloads the settings, and changes the site-wide topic defaults.

use super::parts::wide_table;
use super::topic::change_config;
use super::{Context, Part, Parts};
use crate::config::report::Row;
use crate::http::State;
use crate::http::status::Snapshot;
use maud::{Markup, html};
use weir_admin::configs;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let node = Snapshot::current(context.state).await.status.node.node;
    let defaults = configs::site_defaults(&context.state.client, node).await?;
    let config = context.state.parts.running.config();
    let has_ca = config.uses_tls() && crate::tls::own_ca(&config).is_some();
    Ok(vec![Part::Still(html! {
        section {
            h2 { "Configuration of this gateway" }
            p {
                "Reloads " code { "weir.toml" } ", like " code { "systemctl reload weir" } ", and "
                "lists any changes that need a restart."
            }
            form method="post" action="settings?do=reload" { button { "Reload" } }
            @if has_ca {
                p { "Devices that use TLS need " a href="api/v1/ca.pem" download { "ca.pem" } "." }
            }
        }
        section {
            h2 { "Site-wide topic defaults" }
            p { "Changes apply immediately to every topic that does not override them." }
            (change_config("settings?do=alter", &defaults))
        }
        section {
            h2 { "Settings in force" }
            @if context.access.is_administrator() {
                (list(context.state))
            } @else {
                p { "Only administrators see the settings. Log in as an administrator." }
            }
        }
    })])
}

fn list(state: &State) -> Markup {
    let rights = state.parts.auth.authority.rights();
    let settings = &state.parts.running.config().report().with_access(rights.local()).settings;
    let rows = html! {
        @for Row { key, in_force, after_restart } in settings {
            tr {
                td { (key) }
                td.text {
                    @if in_force.source == "default" {
                        (in_force.value_text())
                    } @else {
                        strong { (in_force.value_text()) }
                    }
                    @if let Some(next) = after_restart {
                        p.warning {
                            "After a restart: " (next.value_text()) " (" (next.source_text()) ")"
                        }
                    }
                }
                td.text { (in_force.source_text()) }
            }
        }
    };
    let pending = settings.iter().filter(|row| row.after_restart.is_some());
    let pending: Vec<&str> = pending.map(|row| &*row.key).collect();
    html! {
        @if !pending.is_empty() {
            p.warning { "Restart the gateway to apply " (pending.join(", ")) "." }
        }
        p.soft { "Secrets are shown as ***, and a key that is not set as -." }
        (wide_table("Settings", &["Setting", "Value", "Source"], rows))
    }
}
