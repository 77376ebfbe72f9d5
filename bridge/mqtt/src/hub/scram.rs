//! MQTT 5 enhanced authentication (section 4.12): SCRAM in AUTH packets, so that a client can log
//! in with its usual password without sending it.
//!
//! | client | gateway |
//! |---|---|
//! | CONNECT with the method, and the first message as data | AUTH 0x18 with the second |
//! | AUTH 0x18 with the third | CONNACK with the last, or a refusal |
//! | AUTH 0x19 at any time later, to log in again | the same, but AUTH 0x00 is the end |
//!
//! The method names follow RFC 7677: `SCRAM-SHA-256` and `SCRAM-SHA-512`. The user name and
//! password of such a CONNECT are ignored. If the last AUTH packet must wait for its session, it is
//! processed again later, like a CONNECT.

use super::login::WRONG;
use super::{Hub, Step};
use crate::connection::Blocked;
use crate::connection::login::{Login, Scram};
use crate::packet::{Auth, Connect, Refusal, auth, reason};
use crate::slab::Key;
use std::time::Instant;
use weir_protocol::auth::Principal;
use weir_protocol::auth::scram::{Failed, Mechanism};

const MALFORMED: Refusal =
    Refusal::new(reason::NOT_AUTHORIZED, "its authentication data is not a valid SCRAM message");

impl Hub {
    /// Handles a CONNECT with an authentication method.
    pub(crate) fn begins_scram(
        &mut self,
        key: Key,
        mut connect: Connect,
        asked: &Auth,
    ) -> Result<Step, Refusal> {
        let mechanism = asked.method.as_deref().and_then(Mechanism::named);
        let why = "its authentication method is not SCRAM-SHA-256 or SCRAM-SHA-512";
        let mechanism = mechanism.ok_or(Refusal::new(reason::BAD_AUTHENTICATION_METHOD, why))?;
        (connect.user, connect.password) = (None, None);
        let (answer, connect) = (Vec::new(), Some(Box::new(connect)));
        let scram = Scram { mechanism, exchange: None, answer, connect };
        if let Some(connection) = self.connections.get_mut(key) {
            connection.peer_mut().scram = Some(Box::new(scram));
        }
        self.asks_for_proof(key, &asked.data)
    }

    fn asks_for_proof(&mut self, key: Key, message: &[u8]) -> Result<Step, Refusal> {
        let authority = self.auth.authority();
        let scram = self.connections.get_mut(key).and_then(|one| one.peer_mut().scram.as_mut());
        let Some(scram) = scram else { return Ok(Step::Taken) };
        let begun = authority.begin_scram(scram.mechanism, message).map_err(|_| MALFORMED)?;
        let (mechanism, answer) = (scram.mechanism, begun.1);
        scram.exchange = Some(begun.0);
        auth(reason::CONTINUE_AUTHENTICATION, mechanism.name(), &answer, self.output(key));
        Ok(Step::Taken)
    }

    /// Handles an AUTH packet.
    pub(crate) fn authenticates(
        &mut self,
        key: Key,
        said: &Auth,
        now: Instant,
    ) -> Result<Step, Refusal> {
        let Some(connection) = self.connections.get_mut(key) else { return Ok(Step::Taken) };
        let is_new = connection.is_new();
        let peer = connection.peer_mut();
        let Some(scram) = &mut peer.scram else {
            return Err(Refusal::protocol("an AUTH packet has no authentication method"));
        };
        if said.method.as_deref() != Some(scram.mechanism.name()) {
            return Err(Refusal::protocol(
                "an AUTH packet uses a different method than the CONNECT",
            ));
        }
        let exchange = match (said.reason, scram.exchange.take()) {
            (reason::CONTINUE_AUTHENTICATION, Some(exchange)) => exchange,
            (reason::RE_AUTHENTICATE, _) if !is_new => return self.asks_for_proof(key, &said.data),
            // The packet was blocked earlier, and is being handled again.
            (_, None) if peer.login == Login::Refused => return Err(WRONG),
            (_, None) if is_new => return self.connects(key, now),
            _ => return Err(Refusal::protocol("an unexpected AUTH packet")),
        };
        let (user, mechanism) = (exchange.user().to_string(), scram.mechanism);
        match exchange.finish(&said.data) {
            Ok((_, answer)) if is_new => {
                scram.answer = answer;
                match self.judged(key, &user, true, now) {
                    true => self.connects(key, now),
                    false => Ok(Step::Wait(Blocked::Login)),
                }
            }
            Ok((user, answer)) if peer.principal == Principal::User((*user).into()) => {
                auth(reason::SUCCESS, mechanism.name(), &answer, self.output(key));
                Ok(Step::Taken)
            }
            Err(Failed::Wrong) if is_new => {
                self.judged(key, &user, false, now);
                Ok(Step::Wait(Blocked::Login))
            }
            Err(Failed::Malformed) => Err(MALFORMED),
            _ => Err(Refusal::new(reason::NOT_AUTHORIZED, "re-authentication failed")),
        }
    }

    /// Continues with the CONNECT of a client that has authenticated.
    fn connects(&mut self, key: Key, now: Instant) -> Result<Step, Refusal> {
        let scram = |hub: &mut Hub| {
            let connection = hub.connections.get_mut(key)?;
            connection.peer_mut().scram.as_mut()?.connect.take()
        };
        let Some(connect) = scram(self) else { return Ok(Step::Taken) };
        let step = self.connect(key, (*connect).clone(), now)?;
        if let (Step::Wait(_), Some(connection)) = (step, self.connections.get_mut(key))
            && let Some(scram) = &mut connection.peer_mut().scram
        {
            scram.connect = Some(connect);
        }
        Ok(step)
    }
}
