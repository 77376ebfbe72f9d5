//! Networking that all listeners and clients share: the runtime, TLS, logins and the HTTP client.

pub mod auth;
mod backoff;
pub mod budget;
mod filter;
pub mod http;
pub mod incidents;
pub mod listen;
mod redact;
pub mod runtime;
mod safe_mode;
pub mod text;
pub mod tls;
pub mod websocket;

pub use backoff::Backoff;
pub use filter::filter_is_valid;
pub use redact::Redactor;
pub use safe_mode::SafeMode;
