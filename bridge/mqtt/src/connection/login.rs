//! The identity of a client, and the state of its login.

use std::net::IpAddr;
use std::sync::Arc;
use weir_net::auth::pending::Permit;
use weir_packet::Connect;
use weir_protocol::auth::scram::{Exchange, Mechanism};
use weir_protocol::auth::{Authorizer, Client, Principal};
use weir_protocol::limits::BEFORE_LOGIN_BYTES_MAX;

/// The part of the pre-login memory limit that is reserved for a password or an AUTH packet.
pub(crate) const PROOF_BYTES_MAX: usize = 4 << 10;

/// The client at the other end of a connection.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    pub principal: Principal,
    pub login: Login,
    /// The user was identified by a certificate, and need not have a password.
    pub has_certificate: bool,
    /// `None` in tests, and for brokers that this gateway connects to.
    pub address: Option<IpAddr>,
    pub is_encrypted: bool,
    /// Held while a required login is outstanding. It counts towards the limit for the client's
    /// address.
    pub permit: Option<Box<Permit>>,
    /// Set if the client authenticates with AUTH packets.
    pub scram: Option<Box<Scram>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Login {
    #[default]
    NotStarted,
    Checking,
    /// The password was checked, and the response is delayed.
    Succeeded,
    Failed,
    Rejected,
    Complete,
}

/// The state of a SCRAM exchange in AUTH packets.
#[derive(Debug)]
pub(crate) struct Scram {
    pub mechanism: Mechanism,
    /// Set between the client's two messages.
    pub exchange: Option<Exchange>,
    /// The server's final message, which proves that the gateway also knows the password.
    pub server_final: Vec<u8>,
    /// The client's CONNECT, held until the login succeeds.
    pub connect: Option<Box<Connect>>,
}

impl Peer {
    /// Returns the user that the client has logged in as.
    pub fn user(&self) -> Option<&Arc<str>> {
        let Principal::User(name) = &self.principal else { return None };
        Some(name)
    }

    /// Returns the address in the form that ACLs use.
    pub fn host(&self) -> String {
        self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
    }

    /// Whether a required login is outstanding.
    pub fn awaits_login(&self) -> bool {
        self.permit.is_some()
    }

    /// Returns the packet size limit before login. The packet and the password both stay in memory
    /// while the password is checked, or until SCRAM completes.
    pub fn bytes_max(&self) -> Option<usize> {
        let is_begun = self.scram.is_some();
        let rest =
            if is_begun { PROOF_BYTES_MAX } else { BEFORE_LOGIN_BYTES_MAX - PROOF_BYTES_MAX };
        self.awaits_login().then_some(rest)
    }

    /// Notes a successful login as `user`.
    pub fn log_in(&mut self, user: Arc<str>) {
        (self.principal, self.login, self.permit) = (Principal::User(user), Login::Complete, None);
        self.has_certificate = false;
    }

    /// Notes that the TLS library has verified a client certificate for `user`. It overrides the
    /// user name in CONNECT.
    pub fn log_in_by_certificate(&mut self, user: Arc<str>) {
        self.log_in(user);
        self.has_certificate = true;
    }

    /// Whether its password is being checked, or the response is delayed.
    pub fn is_waiting(&self) -> bool {
        matches!(self.login, Login::Checking | Login::Succeeded | Login::Failed)
    }

    /// Whether the client may stay connected under these permissions.
    pub fn is_allowed_in(&self, rights: &Authorizer) -> bool {
        match &self.principal {
            Principal::User(name) if !self.has_certificate => rights.has_user(name),
            // As in [`Hub::requires_login`](crate::hub::Hub::requires_login).
            principal => rights.admits(&Client { principal, host: "" }),
        }
    }
}
