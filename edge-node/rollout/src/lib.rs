//! Changes a fleet's gateways from the centre, with signed orders that travel through its Kafka.
//!
//! | module | purpose |
//! |---|---|
//! | `signature`, `keys`, `seal` | the keys that a site obeys, and secrets for one card |
//! | `order`, `outcome`, `request` | the records at the centre, which are untrusted input |
//! | `question`, `answer` | those with which the centre reads a site |
//! | `layers`, `files`, `process` | a gateway's settings, and the way back from a trial |
//! | `updater` | the files that a gateway shares with its card's updater |
//! | `agent` | the thread of a gateway that takes orders |
//! | `operator` | signs orders, sends them in waves, and follows them |

// Output belongs to the CLI.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod agent;
mod answer;
pub mod file;
mod files;
mod keys;
mod layers;
pub mod operator;
mod order;
mod outcome;
mod process;
mod question;
mod request;
mod seal;
mod signature;
#[cfg(test)]
mod tests;
mod topic;
mod updater;

pub use agent::duties::{Health, Lookout, Sensor, Sight};
pub use agent::{Agent, Host};
pub use layers::{Layers, Trials, load_with_kept_layer};
pub use order::Command;
pub use outcome::{Outcome, Reply};
pub use question::{Extract, Limits, Question, Subject};

/// Describes the lines of `fleet.order_keys` that cannot be used.
pub fn key_remarks(config: &weir_config::Config) -> Vec<String> {
    let keys = layers::policy(config).and_then(|it| keys::Keys::read(&it.keys).ok());
    keys.map(keys::Keys::into_remarks).unwrap_or_default().into_iter().take(3).collect()
}

/// Keeps the gateway's newest log lines from now on, if the centre may ask for them.
pub fn keep_log_lines(config: &weir_config::Config) {
    let is_wanted = layers::policy(config).is_some_and(|policy| policy.allows("logs"));
    weir_machine::recent::keep(&config.node.data, is_wanted);
}

/// An error is a message for the operator.
type Result<T, E = String> = std::result::Result<T, E>;
