//! The errors of the HTTP client.

use http::{HeaderValue, StatusCode};
use rustls::CertificateError::{BadSignature, UnknownIssuer};
use std::error::Error as _;
use std::{fmt, io};

use crate::runtime::tunnel::ProxyRejection;
use crate::tls::client::advice;

/// A request that got no usable response.
///
/// The message names neither the server nor a setting. The caller adds both, because only it knows
/// which option or configuration key the user must change.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is not valid HTTP, and was not sent.
    Invalid,
    /// Nothing listens on the port.
    Refused,
    /// The host cannot be reached, or the connection broke before the response was complete.
    Network,
    TimedOut,
    /// The server closed the connection without a response, or sent something other than HTTP.
    /// A TLS port does that when it receives plain HTTP.
    NotHttp,
    /// The server did not respond to the TLS handshake with TLS.
    NotTls,
    /// The server's certificate is not signed by a trusted CA.
    Untrusted,
    /// Any other TLS failure, including unreadable certificate files.
    Tls,
    /// The proxy rejected the login or forbids the connection.
    Proxy,
    Redirect,
    /// The response body exceeds the request's limit.
    TooLarge,
}

impl Error {
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the same request may succeed later without any change to the configuration.
    pub fn is_transient(&self) -> bool {
        use ErrorKind::{Network, NotHttp, NotTls, Refused, TimedOut};
        // A load balancer without a backend closes connections, which looks like a wrong protocol.
        matches!(self.kind, Refused | Network | TimedOut | NotHttp | NotTls)
    }

    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into() }
    }

    pub(super) fn redirect(status: StatusCode, location: Option<&HeaderValue>) -> Error {
        // `to_str` accepts no control characters except tabs.
        let target = location.and_then(|value| value.to_str().ok()).unwrap_or("another URL");
        // A query or a login in the target may repeat the request's credentials.
        let target = target.split(['?', '#']).next().unwrap_or_default();
        let target = target.rsplit('@').next().unwrap_or_default();
        let message = format!(
            "the server redirects to {target:.300} ({status}), and redirects are not followed"
        );
        Error::new(ErrorKind::Redirect, message)
    }

    pub(super) fn in_handshake(error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                let message = "the server closed the connection during the TLS handshake";
                Error::new(ErrorKind::NotTls, message)
            }
            _ => error.into(),
        }
    }

    pub(super) fn in_body(error: hyper::Error) -> Error {
        let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
        Error::new(ErrorKind::Network, format!("the response is incomplete: {cause}"))
    }

    fn of_tls(error: &io::Error) -> Option<Error> {
        let error = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        Some(match error {
            rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
                let message = "the server's certificate is not signed by a trusted CA";
                Error::new(ErrorKind::Untrusted, message)
            }
            rustls::Error::InvalidMessage(_) => {
                Error::new(ErrorKind::NotTls, "the server does not use TLS on this port")
            }
            _ => Error::new(
                ErrorKind::Tls,
                advice(error).unwrap_or_else(|| crate::tls::describe(error)),
            ),
        })
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused => ErrorKind::Refused,
            io::ErrorKind::TimedOut => ErrorKind::TimedOut,
            _ if ProxyRejection::is_cause_of(&error) => ErrorKind::Proxy,
            _ => ErrorKind::Network,
        };
        Error::of_tls(&error).unwrap_or_else(|| Error::new(kind, error.to_string()))
    }
}

/// Converts a failure that occurred before the response head was complete.
impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Error {
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        if let Some(error) = cause.and_then(Error::of_tls) {
            return error;
        }
        let message = match cause {
            Some(cause) if cause.kind() != io::ErrorKind::ConnectionReset => {
                return Error::new(ErrorKind::Network, cause.to_string());
            }
            _ if error.is_parse() => "the server's response is not valid HTTP",
            _ => "the server closed the connection without an HTTP response",
        };
        Error::new(ErrorKind::NotHttp, message)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
