//! Stream SQL on a real gateway: results, recovery, permissions, and the command line and API.

mod access;
mod bounded;
mod edits;
mod formats;
mod front;
mod front_api;
mod lifecycle;
mod manual;
mod neighbours;
mod operator;
mod oracle;
mod routes;
