//! SASL as Kafka enforces it: first on each connection, again before the session expires, and with
//! no other requests in between.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weir_protocol::auth::scram::{Credential, Exchange, ITERATIONS_MIN, Mechanism};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use weir_protocol::wire::{AnyRequest, Frame};

use super::State;
use super::handlers::Reply;
use weir_net::auth::salted;

/// The accepted credentials. If there are none, no login is required.
#[derive(Clone, Debug, Default)]
pub struct Logins {
    /// Passwords by user.
    pub users: BTreeMap<String, String>,
    /// `connections.max.reauth.ms`.
    pub session: Option<Duration>,
}

/// The login of one connection.
#[derive(Debug, Default)]
pub(super) struct Login {
    /// Set from the handshake until the exchange completes.
    mechanism: Option<String>,
    exchange: Option<Exchange>,
    /// The time at which the session expires.
    until: Option<Instant>,
}

/// Extra session time beyond the announced lifetime, because a client on a busy machine is late.
const LATE: Duration = Duration::from_secs(5);

const MECHANISMS: &[&str] = &["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];

impl Login {
    /// Returns the response if the request is part of a login. An error closes the connection.
    pub fn respond(
        &mut self,
        state: &mut State,
        request: &AnyRequest,
        reply: Reply,
    ) -> Result<Option<Frame>, ErrorCode> {
        let logins = state.script.logins.clone();
        match request {
            AnyRequest::ApiVersions(_) if self.mechanism.is_none() => Ok(None),
            AnyRequest::SaslHandshake(request) => Ok(Some(reply.with(&self.handshake(request)))),
            AnyRequest::SaslAuthenticate(request) => {
                let answer = self.authenticate(&logins, request);
                state.logins +=
                    usize::from(!answer.error_code.is_error() && self.exchange.is_none());
                state.logins_rejected += usize::from(answer.error_code.is_error());
                Ok(Some(reply.with(&answer)))
            }
            _ if logins.users.is_empty() => Ok(None),
            _ if self.mechanism.is_none() && self.until > Some(Instant::now()) => Ok(None),
            _ => Err(ErrorCode::ILLEGAL_SASL_STATE),
        }
    }

    fn handshake(&mut self, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let is_known = MECHANISMS.contains(&&*request.mechanism);
        self.mechanism = is_known.then(|| request.mechanism.clone());
        let error_code =
            if is_known { ErrorCode::NONE } else { ErrorCode::UNSUPPORTED_SASL_MECHANISM };
        let mechanisms = MECHANISMS.iter().map(|name| name.to_string()).collect();
        SaslHandshakeResponse { error_code, mechanisms }
    }

    fn authenticate(
        &mut self,
        logins: &Logins,
        request: &SaslAuthenticateRequest,
    ) -> SaslAuthenticateResponse {
        let name = self.mechanism.clone().unwrap_or_default();
        let message = match (Mechanism::named(&name), self.exchange.take()) {
            (Some(mechanism), None) => self.begin(logins, mechanism, &request.auth_bytes),
            (Some(_), Some(exchange)) => {
                exchange.finish(&request.auth_bytes).map(|(_, answer)| answer).ok()
            }
            _ => is_valid(logins, &request.auth_bytes).then(Vec::new),
        };
        let Some(auth_bytes) = message else {
            let message = "Authentication failed: Invalid username or password";
            return SaslAuthenticateResponse {
                error_code: ErrorCode::SASL_AUTHENTICATION_FAILED,
                error_message: Some(message.into()),
                ..Default::default()
            };
        };
        let mut session_lifetime_ms = 0;
        if self.exchange.is_none() {
            let session = logins.session.unwrap_or(Duration::from_secs(3_600));
            session_lifetime_ms = logins.session.map_or(0, |session| session.as_millis() as i64);
            (self.mechanism, self.until) = (None, Some(Instant::now() + session + LATE));
        }
        let auth_bytes = auth_bytes.into();
        SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..Default::default() }
    }

    fn begin(&mut self, logins: &Logins, mechanism: Mechanism, message: &[u8]) -> Option<Vec<u8>> {
        let credential = |user: &str| {
            let (salt, password) = (b"of the test", logins.users.get(user)?);
            let salted = salted(mechanism, password.as_bytes(), salt, ITERATIONS_MIN);
            Some(Credential::new(mechanism, salt, ITERATIONS_MIN, &salted))
        };
        let begun = Exchange::begin(mechanism, message, "centre", b"decoy", credential);
        let (exchange, answer) = begun.ok()?;
        self.exchange = Some(exchange);
        Some(answer)
    }
}

/// Whether a PLAIN message has valid credentials.
fn is_valid(logins: &Logins, message: &[u8]) -> bool {
    let message = String::from_utf8_lossy(message);
    logins.users.iter().any(|(user, password)| message == format!("\0{user}\0{password}"))
}
