//! The subcommands of `weir connector`.

use super::HttpTarget;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir connector list
  weir connector restart archive")]
pub enum Connector {
    /// List connectors with their state, tasks and errors
    #[command(after_help = "Example: weir connector list --http gw1.local:8080")]
    List(HttpTarget),
    /// Pause a connector and its tasks; their offsets are kept
    #[command(after_help = "Example: weir connector pause archive")]
    Pause(ConnectorArgs),
    /// Resume a paused connector
    #[command(after_help = "Example: weir connector resume archive")]
    Resume(ConnectorArgs),
    /// Restart a connector and its tasks, for example after a failure
    #[command(after_help = "Example: weir connector restart archive")]
    Restart(ConnectorArgs),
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

#[derive(Args, Debug)]
pub struct ConnectorArgs {
    /// Name of the connector, as shown by `weir connector list`
    pub name: String,
    #[command(flatten)]
    pub target: HttpTarget,
}
