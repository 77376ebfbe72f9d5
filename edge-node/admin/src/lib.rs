//! The operations that the command line, the HTTP API and the console share.
//!
//! An operation takes a Kafka client and a typed request, and returns a typed result or an
//! [`Error`]. It prints nothing and knows nothing about flags, routes or pages: callers parse the
//! input, call the operation and render the result. The serialized form of a result is the JSON
//! that `--json` and the API publish, so its field names must not change.

// Output belongs to the CLI and the console.
#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod acls;
mod backward;
pub mod cluster;
pub mod configs;
pub mod connectors;
pub mod devices;
mod error;
pub mod fleet;
pub mod groups;
pub mod history;
pub mod holdings;
pub mod index;
pub mod level;
pub mod mirror;
pub mod mosquitto;
pub mod partitions;
pub mod quorum;
pub mod readings;
pub mod records;
pub mod removal;
pub mod replay;
pub mod schemas;
pub mod series;
pub mod sql;
pub mod text;
pub mod topics;
pub mod users;

pub use error::{Error, Result};
