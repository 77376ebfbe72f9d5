//! Settings that change while the gateway runs: defaults of the site, and `weir.toml` read again.

use super::super::status::Look;
use super::topic::change_config;
use super::{Ask, Part, Parts};
use crate::cli::configs;
use crate::cli::said::said;
use maud::html;

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    if ask.memory.is_stream {
        return Ok(Vec::new());
    }
    let node = Look::at(ask.state).await.status.node.node;
    let defaults = configs::defaults(&ask.state.client, node).await;
    let defaults = defaults.map_err(|error| said(&error))?;
    Ok(vec![Part::Still(html! {
        section {
            h2 { "Configuration of this gateway" }
            p {
                "Applies changes of " code { "weir.toml" } " that need no restart, and names the "
                "others, as " code { "systemctl reload weir" } " does. A change of "
                code { "[mqtt]" } " disconnects all devices; they come back to their sessions."
            }
            form method="post" action="settings?do=reload" { button { "Reload" } }
        }
        section {
            h2 { "Defaults of the whole site" }
            p { "In use at once, for all topics that have no config of their own." }
            (change_config("settings?do=alter", &defaults))
        }
    })])
}
