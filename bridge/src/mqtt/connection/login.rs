//! The identity of a client, and the state of its login.

use crate::auth::pending::Permit;
use crate::mqtt::packet::Connect;
use std::net::IpAddr;
use std::sync::Arc;
use weir_core::auth::scram::{Exchange, Mechanism};
use weir_core::auth::{Client, Principal, Rights};
use weir_core::limits::BEFORE_LOGIN_BYTES_MAX;

/// Of what a client may take up that has not logged in, a password, or an AUTH packet.
pub(crate) const PROOF_BYTES_MAX: usize = 4 << 10;

/// Who is at the other end of a connection.
#[derive(Debug)]
pub(crate) struct Peer {
    pub principal: Principal,
    pub login: Login,
    /// Its user is named by a certificate, and need not have a password.
    pub has_certificate: bool,
    /// `None` in tests, and for brokers that this gateway connects to.
    pub address: Option<IpAddr>,
    pub is_encrypted: bool,
    /// It has to log in, and has not: its place among those of its address.
    pub place: Option<Box<Permit>>,
    /// It logs in by AUTH packets.
    pub scram: Option<Box<Scram>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Login {
    Unknown,
    Asked,
    /// The password was checked, and the answer waits.
    Right,
    Wrong,
    Refused,
    Known,
}

/// How far a client is that logs in by AUTH packets.
#[derive(Debug)]
pub(crate) struct Scram {
    pub mechanism: Mechanism,
    /// Between the client's two messages.
    pub exchange: Option<Exchange>,
    /// What proves that the gateway knows the password, too.
    pub answer: Vec<u8>,
    /// What the client wants, until it is let in.
    pub connect: Option<Box<Connect>>,
}

impl Peer {
    pub fn new() -> Peer {
        Peer {
            principal: Principal::Anonymous,
            login: Login::Unknown,
            has_certificate: false,
            address: None,
            is_encrypted: false,
            place: None,
            scram: None,
        }
    }

    /// As rules name its address.
    pub fn host(&self) -> String {
        self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
    }

    /// Whether it has to log in, and has not.
    pub fn awaits_login(&self) -> bool {
        self.place.is_some()
    }

    /// Bytes that a client may send before it has logged in, and of a password that it tells.
    /// Both are kept while the password is checked, or until SCRAM is over.
    pub fn bytes_max(&self) -> Option<usize> {
        let is_begun = self.scram.is_some();
        let rest =
            if is_begun { PROOF_BYTES_MAX } else { BEFORE_LOGIN_BYTES_MAX - PROOF_BYTES_MAX };
        self.awaits_login().then_some(rest)
    }

    /// It has proved to be this user.
    pub fn has_proved(&mut self, user: Arc<str>) {
        (self.principal, self.login, self.place) = (Principal::User(user), Login::Known, None);
        self.has_certificate = false;
    }

    /// It has shown a certificate that the TLS library has checked: it is the user whom that names,
    /// whatever its CONNECT says.
    pub fn has_shown(&mut self, user: Arc<str>) {
        self.has_proved(user);
        self.has_certificate = true;
    }

    /// Whether its password is being checked, or the answer waits.
    pub fn is_waiting(&self) -> bool {
        matches!(self.login, Login::Asked | Login::Right | Login::Wrong)
    }

    /// Whether it may stay, as the rights are now.
    pub fn is_let_in(&self, rights: &Rights) -> bool {
        match &self.principal {
            Principal::User(name) if !self.has_certificate => rights.has_user(name),
            // As in [`Hub::wants_logins`](crate::mqtt::hub::Hub::wants_logins).
            principal => rights.lets_in(&Client { principal, host: "" }),
        }
    }
}
