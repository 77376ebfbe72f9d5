//! `weir config check`: validates a configuration without starting a gateway.

use super::args::Config;
use super::output::print;
use super::{Outcome, configured};

pub fn command(config: Config) -> Outcome {
    let Config::Check(args) = config;
    let config = configured(args)?;
    let (node, data) = (config.node.id, config.node.data.display());
    print(&format!("the configuration is valid: node {node}, data in {data}\n"))
}
