//! Logins by AUTH packets.

use super::users::login;
use super::wire::{packet, packets, publish, text};
use super::world::{Device, World, header};
use super::{CONNACK, DISCONNECT};
use std::sync::Arc;
use weir_net::auth::salted;
use weir_protocol::auth::scram::{Credential, ITERATIONS_MIN, Login, Mechanism};
use weir_protocol::auth::{Access, Authorizer, Local};
use weir_protocol::bytes::put_uvarint;

const AUTH: u8 = 0xf0;

/// Requires a login. The passwords of ann and bob are their names.
fn world() -> World {
    let mut access = Access::default();
    for user in ["ann", "bob"] {
        for mechanism in Mechanism::ALL {
            let salted = salted(mechanism, user.as_bytes(), b"salt", ITERATIONS_MIN);
            let credential = Credential::new(mechanism, b"salt", ITERATIONS_MIN, &salted);
            access.set_credential(user, credential);
        }
    }
    let local = Local { anonymous: false, ..Local::default() };
    let world = World::new();
    world.authority.set_rights(Arc::new(Authorizer::new(access.into(), local.into())));
    world
}

/// Method and data, with the length of all properties in front.
fn properties(method: &str, data: &[u8]) -> Vec<u8> {
    let data = [&(data.len() as u16).to_be_bytes(), data].concat();
    let all = [&[21][..], &text(method), &[22], &data].concat();
    let mut with_length = Vec::new();
    put_uvarint(&mut with_length, all.len() as u32);
    with_length.extend(all);
    with_length
}

pub(super) fn connect(method: &str, data: &[u8]) -> Vec<u8> {
    let head = [5, 2, 0, 10];
    packet(0x10, &[&text("MQTT"), &head, &properties(method, data), &text("c")])
}

pub(super) fn auth(reason: u8, method: &str, data: &[u8]) -> Vec<u8> {
    packet(AUTH, &[&[reason], &properties(method, data)])
}

/// Returns the authentication data at the end of an AUTH or CONNACK.
fn data(body: &[u8]) -> &[u8] {
    let at = (0..body.len()).find(|at| {
        let len = body.get(at + 1..at + 3).map(|len| u16::from_be_bytes([len[0], len[1]]));
        body[*at] == 22 && len == Some((body.len() - at - 3) as u16)
    });
    &body[at.unwrap() + 3..]
}

/// Sends the first message and the proof for this password. Returns the last response, and the data
/// that it should contain.
fn proves(
    world: &mut World,
    device: Device,
    (user, password): (&str, &str),
    mechanism: Mechanism,
    begin: impl FnOnce(&[u8]) -> Vec<u8>,
) -> (u8, Vec<u8>, Vec<u8>) {
    let (login, first) = Login::begin(mechanism, user, "nonce");
    let out = packets(&world.send(device, &begin(&first)));
    let (kind, asked) = &out[0];
    assert_eq!((*kind, asked[0]), (AUTH, 0x18));
    let salted = |salt: &[u8], rounds| salted(mechanism, password.as_bytes(), salt, rounds);
    let (proof, expected) = login.answer(data(asked), salted).unwrap();
    let out = world.request(device, &auth(0x18, mechanism.name(), &proof));
    let (kind, body) = packets(&out).remove(0);
    (kind, body, expected)
}

#[test]
fn a_client_logs_in_without_sending_its_password() {
    for mechanism in Mechanism::ALL {
        let mut world = world();
        let device = world.connection_from(0, "10.0.0.9".parse().unwrap()).unwrap();
        let begin = |first: &[u8]| connect(mechanism.name(), first);
        let found = proves(&mut world, device, ("ann", "ann"), mechanism, begin);
        assert_eq!((found.0, found.1[1], data(&found.1)), (CONNACK, 0, &found.2[..]));
        world.send(device, &publish(true, 2, "a", 1, "x"));
        assert_eq!(header(&world.records("sensors")[0], "mqtt.user").as_deref(), Some("ann"));
        // It may re-authenticate later, but only as the same user.
        let begin = |first: &[u8]| auth(0x19, mechanism.name(), first);
        let found = proves(&mut world, device, ("ann", "ann"), mechanism, begin);
        assert_eq!((found.0, found.1[0], data(&found.1)), (AUTH, 0, &found.2[..]));
        let found = proves(&mut world, device, ("bob", "bob"), mechanism, begin);
        assert_eq!((found.0, &found.1[..]), (DISCONNECT, &[0x87][..]));
    }
}

#[test]
fn a_wrong_proof_and_an_unknown_user_are_rejected_alike() {
    for user in ["ann", "nobody"] {
        let mut world = world();
        let device = world.connection();
        let mechanism = Mechanism::Sha256;
        let begin = |first: &[u8]| connect(mechanism.name(), first);
        let found = proves(&mut world, device, (user, "wrong"), mechanism, begin);
        assert_eq!((found.0, found.1[1]), (CONNACK, 0x86));
        assert!(world.has_ended(device));
    }
}

#[test]
fn a_login_by_auth_packets_has_its_order() {
    let first = Login::begin(Mechanism::Sha256, "ann", "nonce").1;
    let begun = connect("SCRAM-SHA-256", &first);
    let check = |sent: &[Vec<u8>], response: (u8, u8)| {
        let mut world = world();
        let device = world.connection();
        world.send_only(device, &sent.concat());
        world.passes(2);
        let out = packets(&world.take(device));
        let (kind, body) = out.last().unwrap();
        let reason = if *kind == CONNACK { body[1] } else { body[0] };
        assert_eq!((*kind, reason), response, "{sent:x?}");
        assert!(world.has_ended(device));
    };
    check(&[connect("GS2-KRB5", b"")], (CONNACK, 0x8c));
    check(&[connect("SCRAM-SHA-256", b"n,,n=ann")], (CONNACK, 0x87));
    check(&[begun.clone(), publish(true, 0, "a", 0, "x")], (CONNACK, 0x82));
    check(&[begun.clone(), auth(0x18, "SCRAM-SHA-512", b"")], (CONNACK, 0x82));
    check(&[begun.clone(), auth(0x19, "SCRAM-SHA-256", b"")], (CONNACK, 0x82));
    check(&[begun, auth(0x18, "SCRAM-SHA-256", b"p=")], (CONNACK, 0x87));
    let plain = login(true, "c", true, Some("ann"), Some(b"ann"));
    check(&[plain, auth(0x19, "SCRAM-SHA-256", b"")], (DISCONNECT, 0x82));
}
