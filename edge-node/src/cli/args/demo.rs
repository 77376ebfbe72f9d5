//! The arguments of `weir demo`.

use super::Login;
use clap::{ArgGroup, Args};
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("running").args(["gateway", "bootstrap"]).requires("mqtt"))]
#[command(after_help = "\
The demo starts simulated sensors, a gateway and a centre in a temporary directory. It cuts the \
link, kills the gateway, restores both, and checks each reading at the centre. It then keeps \
running, so that you can explore the console.

With --gateway and --mqtt, it only publishes to a running gateway and reads the readings back.

The exit code is 0 only if every acknowledged reading was read. The centre must also have no \
duplicates.

Examples:
  weir demo                                run until Ctrl-C
  weir demo --seconds 20                   tell the story faster, then exit
  weir demo -b gw1:9092 --mqtt gw1:1883    put load on a running gateway")]
pub struct DemoArgs {
    /// Stop after this many seconds; the story speeds up to fit [default: run until Ctrl-C]
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Number of simulated sensors, each with its own MQTT connection
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub sensors: u32,
    /// Readings per second from each sensor [default: 5; without --seconds, 0.05 after the story]
    #[arg(long)]
    pub rate: Option<f64>,
    /// Kafka address of a running gateway
    #[arg(long, short, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    /// MQTT address of a running gateway
    #[arg(long, value_name = "HOST:PORT", requires = "running")]
    pub mqtt: Option<String>,
    /// HTTP address of a running gateway, for flash statistics
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Run as one of the demo's child processes, with this configuration
    #[arg(long, value_name = "FILE", hide = true)]
    pub child: Option<PathBuf>,
    #[command(flatten)]
    pub login: Login,
}
