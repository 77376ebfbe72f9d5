//! Tests of requests sent before login, on a gateway that requires authentication.

use super::logins::closed;
use super::*;
use weir_protocol::auth::scram::{Login, Mechanism};
use weir_protocol::limits::BEFORE_LOGIN_BYTES_MAX;
use weir_protocol::rng::{Rng, seeds};
use weir_protocol::wire::api_versions::ApiVersionsRequest;
use weir_protocol::wire::sasl::{SaslAuthenticateRequest, SaslHandshakeRequest};

fn frame<R: Request>(version: i16, request: &R) -> Vec<u8> {
    let frame = wire::encode_request(request, version, 1, Some("test"));
    frame.0.iter().flatten().copied().skip(4).collect()
}

fn samples() -> Vec<Vec<u8>> {
    let say = |token: &[u8]| SaslAuthenticateRequest { auth_bytes: token.to_vec().into() };
    let shake = |name: &str| SaslHandshakeRequest { mechanism: name.into() };
    let (_, first) = Login::begin(Mechanism::Sha256, "ann", "nonce");
    vec![
        frame(4, &ApiVersionsRequest::default()),
        frame(1, &shake("SCRAM-SHA-256")),
        frame(1, &shake("PLAIN")),
        frame(2, &say(&first)),
        frame(2, &say(b"c=biws,r=nonce,p=AAAA")),
        frame(2, &say(b"\0ann\0wrong")),
        frame(12, &fetch_request("sensors", 0)),
    ]
}

#[test]
fn no_request_before_login_is_served_or_costs_much() {
    let (samples, mut conn) = (samples(), 100);
    let mut world = World::with(closed);
    for seed in seeds() {
        let mut rng = Rng::new(seed);
        for _ in 0..250 {
            conn += 1;
            let conn = ConnId(conn);
            world.open(conn, "10.0.0.9", true);
            for _ in 0..4 {
                let mut bytes = samples[rng.below(samples.len() as u64) as usize].clone();
                if rng.percent(80) {
                    rng.mutate(&mut bytes);
                }
                world.input(Input::Request { conn, frame: bytes.into() });
                for (conn, _, password) in core::mem::take(&mut world.checks) {
                    assert!(password.len() <= BEFORE_LOGIN_BYTES_MAX);
                    world.input(Input::PasswordChecked { conn, is_right: false });
                }
                assert!(world.node.awaits_login(conn));
            }
            world.input(Input::Closed { conn });
            let said =
                world.received.remove(&conn).into_iter().flatten().map(|received| match received {
                    Received::Reply(frame) => frame.len(),
                    _ => 0,
                });
            assert!(said.sum::<usize>() <= BEFORE_LOGIN_BYTES_MAX);
        }
    }
}
