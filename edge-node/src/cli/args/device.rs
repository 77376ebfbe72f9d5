//! The subcommands of `weir device`.

use super::HttpTarget;
use clap::{Args, Subcommand};
use std::path::PathBuf;

const STATES: [&str; 5] = ["connected", "refused", "offline", "elsewhere", "disconnected"];

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir device list --state offline
  weir device show plug-1")]
pub enum Device {
    /// List connected devices, offline sessions and recently refused clients
    #[command(after_help = "Example: weir device list tasmota --state offline")]
    List {
        /// Part of a client id, user name or address
        search: Option<String>,
        /// Only devices in this state
        #[arg(long, value_parser = STATES)]
        state: Option<String>,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Show a device's subscriptions, waiting messages, will and recent events
    #[command(after_help = "Example: weir device show plug-1")]
    Show(DeviceArgs),
    /// Close a device's connection; its will is published, and it may connect again
    #[command(after_help = "Example: weir device disconnect plug-1")]
    Disconnect(DeviceArgs),
    /// Delete a device's session with its subscriptions and waiting messages
    #[command(after_help = "Example: weir device delete plug-1")]
    Delete(DeviceArgs),
    /// Publish an MQTT message, and wait until it is stored
    #[command(after_help = "Example: weir device publish cmnd/plug-1/POWER ON")]
    Publish(PublishArgs),
    /// List retained messages
    #[command(after_help = "Example: weir device retained 'tele/+/LWT'")]
    Retained {
        /// An MQTT topic or topic filter [default: all topics]
        filter: Option<String>,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Clear the retained message of a topic
    #[command(after_help = "Example: weir device clear tele/plug-1/LWT")]
    Clear {
        /// The MQTT topic, without wildcards
        topic: String,
        #[command(flatten)]
        target: HttpTarget,
    },
}

#[derive(Args, Debug)]
pub struct DeviceArgs {
    /// The client id, as shown by `weir device list`
    pub client_id: String,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct PublishArgs {
    /// The MQTT topic
    pub topic: String,
    /// The payload
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub payload: Option<String>,
    /// Publish the bytes of this file, unchanged; - is standard input
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// The quality of service with which subscribers can receive it
    #[arg(long, short, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Keep it as the topic's retained message
    #[arg(long, short)]
    pub retain: bool,
    #[command(flatten)]
    pub target: HttpTarget,
}
