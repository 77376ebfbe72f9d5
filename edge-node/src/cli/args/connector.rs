//! The subcommands of `weir connector`.

use super::HttpTarget;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Connector {
    /// List connectors with their state, tasks and errors
    List(HttpTarget),
    /// Pause a connector and its tasks; their offsets are kept
    Pause {
        /// Name of the connector, as shown by `weir connector list`
        name: String,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Resume a paused connector
    Resume {
        /// Name of the connector, as shown by `weir connector list`
        name: String,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Restart a connector and its tasks, for example after a failure
    Restart {
        /// Name of the connector, as shown by `weir connector list`
        name: String,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Show or change a connector's configuration
    #[command(after_help = "Example: weir connector config archive --set tasks.max=2")]
    Config {
        /// Name of the connector, as shown by `weir connector list`
        name: String,
        /// Set a key; an empty value removes it
        #[arg(long, value_name = "KEY=VALUE")]
        set: Vec<String>,
        #[command(flatten)]
        target: HttpTarget,
    },
}
