//! The settings page: reloads `weir.toml` and changes the site-wide topic defaults.

use super::topic::change_config;
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use maud::html;
use weir_admin::configs;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let node = Snapshot::current(context.state).await.status.node.node;
    let defaults = configs::site_defaults(&context.state.client, node).await?;
    Ok(vec![Part::Still(html! {
        section {
            h2 { "Configuration of this gateway" }
            p {
                "Reloads " code { "weir.toml" } ", like " code { "systemctl reload weir" } ", and "
                "lists any changes that need a restart. Changing " code { "[mqtt]" } " disconnects "
                "all devices; they resume their sessions when they reconnect."
            }
            form method="post" action="settings?do=reload" { button { "Reload" } }
        }
        section {
            h2 { "Site-wide topic defaults" }
            p { "Changes apply immediately to every topic that does not override them." }
            (change_config("settings?do=alter", &defaults))
        }
    })])
}
