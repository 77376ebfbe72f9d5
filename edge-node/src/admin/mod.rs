//! The operations that the command line, the HTTP API and the console share.

pub mod readings;
