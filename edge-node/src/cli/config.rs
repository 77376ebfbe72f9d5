//! `weir config`: runs its subcommands.

use super::args::config::Config;
use super::{Outcome, config_check, config_import};

pub fn command(command: &Config) -> Outcome {
    match command {
        Config::Check(args) => config_check::command(args),
        Config::Import(args) => config_import::command(args),
    }
}
