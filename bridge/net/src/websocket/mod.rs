//! MQTT over WebSocket, for browsers and for networks that allow only HTTP. It adds a listener and
//! a framing layer to ordinary connections.
//!
//! After the HTTP upgrade ([`handshake`]), the socket is served like any other, with [`Frames`]
//! applied to its input and output. Compression is not supported.

pub mod client;
mod frames;
pub mod handshake;

pub use frames::{Closed, Frames};

/// The headers that identify the origin of an upgrade request. Absent ones are empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginHeaders<'a> {
    pub host: &'a str,
    pub origin: &'a str,
    pub forwarded_host: &'a str,
}

/// Rejects cross-origin requests, by returning an HTTP status code and an error message.
pub type OriginCheck = Box<dyn Fn(&OriginHeaders) -> Option<(u16, String)> + Send>;
