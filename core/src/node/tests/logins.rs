//! Tests of client logins when anonymous access is disabled.

use super::*;
use weir_protocol::auth::Local;
use weir_protocol::auth::scram::{Login, Mechanism};
use weir_protocol::auth::testing::{credential, salted};
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_protocol::wire::metadata::MetadataRequest;
use weir_protocol::wire::sasl::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

const CLIENT: ConnId = ConnId(7);
const HOST: &str = "10.0.0.9";

/// Starts a gateway on which ann has a password, and anonymous access is disabled.
pub(super) fn closed(settings: &mut Settings) {
    let credentials = Mechanism::ALL.map(|mechanism| credential(mechanism, "right"));
    settings.local_access = Arc::new(Local {
        anonymous: false,
        users: BTreeMap::from([("ann".into(), credentials.into())]),
        names: BTreeSet::from(["ann".into()]),
        ..Local::default()
    });
}

impl World {
    pub fn open(&mut self, conn: ConnId, host: &str, encrypted: bool) {
        let principal = Principal::Anonymous;
        self.input(Input::Opened {
            conn,
            host: host.into(),
            encrypted,
            principal,
            dialed_host: None,
        });
    }

    pub fn shake(&mut self, conn: ConnId, mechanism: &str) -> SaslHandshakeResponse {
        self.send(conn, 1, &SaslHandshakeRequest { mechanism: mechanism.into() });
        self.response::<SaslHandshakeRequest>(conn, 1)
    }

    fn say(&mut self, conn: ConnId, token: &[u8]) -> SaslAuthenticateResponse {
        self.send(conn, 2, &SaslAuthenticateRequest { auth_bytes: token.to_vec().into() });
        self.response::<SaslAuthenticateRequest>(conn, 2)
    }

    /// Logs in with SCRAM, and returns the last response.
    pub fn log_in(
        &mut self,
        conn: ConnId,
        mechanism: Mechanism,
        user: &str,
        password: &str,
    ) -> SaslAuthenticateResponse {
        assert_eq!(self.shake(conn, mechanism.name()).error_code, ErrorCode::NONE);
        let (login, first) = Login::begin(mechanism, user, "of-the-client");
        let second = self.say(conn, &first);
        assert_eq!(second.error_code, ErrorCode::NONE);
        let salted = |salt: &[u8], iterations| salted(mechanism, password, salt, iterations);
        let (third, expected) = login.answer(&second.auth_bytes, salted).unwrap();
        let fourth = self.say(conn, &third);
        assert!(fourth.error_code.is_error() || fourth.auth_bytes == expected);
        fourth
    }

    pub fn is_closed(&mut self, conn: ConnId) -> bool {
        matches!(self.received.get_mut(&conn).and_then(VecDeque::pop_front), Some(Received::Closed))
    }
}

#[test]
fn a_user_logs_in_by_scram_and_is_served() {
    for mechanism in Mechanism::ALL {
        let mut world = World::with(closed);
        world.open(CLIENT, HOST, false);
        assert!(world.node.awaits_login(CLIENT));
        let answer = world.log_in(CLIENT, mechanism, "ann", "right");
        assert_eq!((answer.error_code, answer.session_lifetime_ms), (ErrorCode::NONE, 0));
        assert!(!world.node.awaits_login(CLIENT));
        world.send(CLIENT, 12, &MetadataRequest::default());
        assert_eq!(world.response::<MetadataRequest>(CLIENT, 12).brokers.len(), 1);
    }
}

#[test]
fn a_wrong_password_and_an_unknown_user_close_the_connection_with_the_same_message() {
    let mut world = World::with(closed);
    let mut said = BTreeSet::new();
    for (conn, user) in [(ConnId(7), "ann"), (ConnId(8), "nobody")] {
        world.open(conn, HOST, false);
        let answer = world.log_in(conn, Mechanism::Sha512, user, "wrong");
        assert_eq!(answer.error_code, ErrorCode::SASL_AUTHENTICATION_FAILED);
        said.insert(answer.error_message.unwrap());
        assert!(world.is_closed(conn));
    }
    let expected = "Authentication failed during authentication due to invalid credentials with \
        SASL mechanism SCRAM-SHA-512";
    assert_eq!(said, BTreeSet::from([expected.into()]));
}

#[test]
fn only_login_requests_are_served_before_login() {
    let mut world = World::with(closed);
    world.open(CLIENT, HOST, false);
    world.send(CLIENT, 4, &ApiVersionsRequest::default());
    world.response::<ApiVersionsRequest>(CLIENT, 4);
    world.send(CLIENT, 12, &MetadataRequest::default());
    assert!(world.is_closed(CLIENT));
    // The same holds in the middle of a login, even if anonymous access is allowed.
    let mut world = World::new();
    world.open(CLIENT, HOST, false);
    world.shake(CLIENT, "SCRAM-SHA-256");
    world.send(CLIENT, 12, &MetadataRequest::default());
    assert!(world.is_closed(CLIENT));
    // Large requests are not even read.
    let mut world = World::with(closed);
    world.open(CLIENT, HOST, false);
    let auth_bytes = vec![0; 20_000].into();
    world.shake(CLIENT, "SCRAM-SHA-256");
    world.send(CLIENT, 2, &SaslAuthenticateRequest { auth_bytes });
    assert!(world.is_closed(CLIENT));
}

#[test]
fn plain_is_offered_only_on_encrypted_or_local_connections() {
    for (host, encrypted, offered) in
        [(HOST, false, false), (HOST, true, true), ("127.0.0.1", false, true)]
    {
        let mut world = World::with(closed);
        world.open(CLIENT, host, encrypted);
        let answer = world.shake(CLIENT, "PLAIN");
        assert_eq!(answer.mechanisms.contains(&"PLAIN".into()), offered);
        assert!(answer.mechanisms.contains(&"SCRAM-SHA-512".into()));
        if !offered {
            assert_eq!(answer.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
            assert!(world.is_closed(CLIENT));
            continue;
        }
        let auth_bytes = b"\0ann\0secret".to_vec().into();
        world.send(CLIENT, 2, &SaslAuthenticateRequest { auth_bytes });
        assert!(!world.has_output(CLIENT), "the password is being checked");
        let check = world.checks.pop_front().unwrap();
        assert_eq!(check, (CLIENT, "ann".into(), b"secret".to_vec()));
        world.input(Input::PasswordChecked { conn: CLIENT, is_right: true });
        let answer = world.response::<SaslAuthenticateRequest>(CLIENT, 2);
        assert_eq!(answer.error_code, ErrorCode::NONE);
        assert!(!world.node.awaits_login(CLIENT));
    }
}

#[test]
fn plain_messages_are_validated_as_in_kafka() {
    for (message, why) in [
        ("ann", "Invalid SASL/PLAIN response: expected 3 tokens, got 1"),
        ("\0\0x", "Authentication failed: username not specified"),
        ("\0ann\0", "Authentication failed: password not specified"),
        (
            "bob\0ann\0x",
            "Authentication failed: Client requested an authorization id that is different from \
             username",
        ),
    ] {
        let mut world = World::with(closed);
        world.open(CLIENT, HOST, true);
        world.shake(CLIENT, "PLAIN");
        let answer = world.say(CLIENT, message.as_bytes());
        assert_eq!(answer.error_message.as_deref(), Some(why));
        assert!(world.is_closed(CLIENT));
    }
}

#[test]
fn each_failure_delays_the_next_login_even_a_correct_one() {
    let mut world = World::with(closed);
    let mut took = Vec::new();
    for (at, password) in ["right", "wrong", "wrong", "wrong", "right"].into_iter().enumerate() {
        let (conn, begun) = (ConnId(10 + at as u64), world.now);
        world.open(conn, HOST, false);
        let answer = world.log_in(conn, Mechanism::Sha256, "ann", password);
        assert_eq!(answer.error_code.is_error(), password == "wrong");
        took.push(world.now.since(begun).0 / 1_000_000);
    }
    assert_eq!(took, [0, 100, 200, 400, 400]);
    // From another address only the user name counts, and the delay expires after a while.
    let begun = world.now;
    world.open(ConnId(20), "10.0.0.8", false);
    world.log_in(ConnId(20), Mechanism::Sha256, "ann", "right");
    assert_eq!(world.now.since(begun).0 / 1_000_000, 400);
    world.pass_ms(300_000);
    let begun = world.now;
    world.open(ConnId(21), HOST, false);
    world.log_in(ConnId(21), Mechanism::Sha256, "ann", "right");
    assert_eq!(world.now, begun);
}

#[test]
fn reauthentication_requires_the_same_user_and_mechanism() {
    let mut world = World::with(closed);
    world.open(CLIENT, HOST, false);
    for _ in 0..2 {
        let answer = world.log_in(CLIENT, Mechanism::Sha256, "ann", "right");
        assert_eq!(answer.error_code, ErrorCode::NONE);
    }
    world.shake(CLIENT, "SCRAM-SHA-512");
    let answer = world.say(CLIENT, b"n,,n=ann,r=x");
    let why = "SASL mechanism 'SCRAM-SHA-512' requested by client is not supported for \
        re-authentication of mechanism 'SCRAM-SHA-256'";
    assert_eq!(answer.error_message.as_deref(), Some(why));
    assert!(world.is_closed(CLIENT));
}
