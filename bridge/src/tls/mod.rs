//! TLS 1.2 and 1.3 for all listeners and outgoing connections, using rustls with ring.
//!
//! rustls performs no I/O. [`Session`] connects it to a non-blocking socket, independently of the
//! reactor that polls that socket.

mod certificate;
pub mod client;
mod clock;
mod explain;
pub mod files;
mod maybe;
mod name;
mod session;

pub use certificate::Certificate;
pub use clock::Clock;
pub use explain::explain;
pub use maybe::MaybeTls;
pub use name::common_name;
pub use session::Session;

use rustls::crypto::CryptoProvider;
use rustls::{ServerConfig, ServerConnection};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

/// Encrypted bytes that a slow client may leave behind.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// What computes for TLS: ring.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, which rustls wants to be known"
)]
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::ring::default_provider())).clone()
}

/// What listeners answer TLS with. It may change while they run: connections that are open stay as
/// they are.
#[derive(Debug)]
pub struct Acceptor(RwLock<Arc<ServerConfig>>);

impl Acceptor {
    pub fn new(config: Arc<ServerConfig>) -> Arc<Acceptor> {
        Arc::new(Acceptor(RwLock::new(config)))
    }

    pub fn set(&self, config: Arc<ServerConfig>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = config;
    }

    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The server's side of a new connection.
    pub fn session(&self) -> Result<Session, rustls::Error> {
        Ok(Session::new(ServerConnection::new(self.config())?, UNSENT_BYTES_MAX))
    }
}
