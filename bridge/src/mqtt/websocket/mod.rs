//! MQTT over WebSocket, for browsers and for networks that allow only HTTP. It adds a listener and
//! a framing layer to ordinary connections.
//!
//! After the HTTP upgrade ([`handshake`]), the socket is served like any other, with [`Frames`]
//! applied to its input and output. Compression is not supported.

mod frames;
pub(super) mod handshake;

pub(crate) use frames::Frames;

/// What a request says of where it comes from; empty where it says nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visitor<'a> {
    pub host: &'a str,
    pub origin: &'a str,
    pub forwarded_host: &'a str,
}

/// Keeps pages of other sites out: HTTP's code and a sentence for those that are refused.
pub type Guard = Box<dyn Fn(&Visitor) -> Option<(u16, String)> + Send>;
