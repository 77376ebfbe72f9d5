//! Tests of frame decoding, and of every reason for rejecting a handshake.

use super::handshake::{Handshake, Hello, Purpose, Step};
use super::{BadFrame, HANDSHAKE_BYTES_MAX, Kind, Message, VERSION, frame, frame_len, open};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::rng::{Rng, seeds};
use weir_protocol::types::NodeId;
use weir_protocol::wire::Frame;

const SECRET: &[u8] = b"thirty-two bytes of good secret!";

fn whole(frame: &Frame) -> Bytes {
    frame.0.iter().flat_map(|piece| piece.iter().copied()).collect::<Vec<u8>>().into()
}

/// Kind and payload, as the other side reads them.
fn received(sent: &Frame) -> (Kind, Bytes) {
    let bytes = whole(sent);
    let size = bytes[..4].try_into().unwrap();
    assert_eq!(frame_len(size, HANDSHAKE_BYTES_MAX), Ok(bytes.len() - 4));
    open(bytes.slice(4..)).unwrap()
}

fn hello(node: i32) -> Hello {
    let mut hello = Hello::new(NodeId(node), [node as u8; 16], [7; 16], [node as u8 + 100; 32]);
    hello.voters = Vec::from([(NodeId(1), "gw1:9093".into()), (NodeId(2), "gw2:9093".into())]);
    hello
}

/// The last step of the dialer and of the listener, over one encrypted connection.
fn shake(secrets: [&[u8]; 2], dialer: Hello, listener: Hello) -> (Step, Step) {
    shake_over([Some([5; 32]); 2], Purpose::Peers, secrets, dialer, listener)
}

/// Like `shake`, with each side's TLS exporter value, or `None` for plaintext.
fn shake_over(
    channels: [Option<[u8; 32]>; 2],
    purpose: Purpose,
    secrets: [&[u8]; 2],
    dialer: Hello,
    listener: Hello,
) -> (Step, Step) {
    let expected = Some(NodeId(2));
    let (mut dialer, first) = Handshake::dial(secrets[0], dialer, purpose, expected);
    let mut listener = Handshake::listen(secrets[1], listener);
    for (side, channel) in [&mut dialer, &mut listener].into_iter().zip(channels) {
        channel.into_iter().for_each(|channel| side.bind(channel));
    }
    let mut sent = first;
    loop {
        let (kind, payload) = received(&sent);
        let heard = match listener.on_frame(kind, &payload) {
            Step::Send(answer) => answer,
            end => return (finish(&mut dialer, &end), end),
        };
        let (kind, payload) = received(&heard);
        sent = match dialer.on_frame(kind, &payload) {
            Step::Send(next) => next,
            end => {
                let other = finish(&mut listener, &end);
                return (end, other);
            }
        };
    }
}

/// Gateway 1 dials.
fn dial() -> (Handshake, Frame) {
    let (mut dialer, first) = Handshake::dial(SECRET, hello(1), Purpose::Peers, Some(NodeId(2)));
    dialer.bind([5; 32]);
    (dialer, first)
}

fn listen(me: Hello) -> Handshake {
    let mut listener = Handshake::listen(SECRET, me);
    listener.bind([5; 32]);
    listener
}

fn finish(other: &mut Handshake, end: &Step) -> Step {
    match end {
        Step::Done { send: Some(last), .. } | Step::Refused { send: Some(last), .. } => {
            let (kind, payload) = received(last);
            other.on_frame(kind, &payload)
        }
        _ => panic!("the end of one side is told to the other: {end:?}"),
    }
}

fn refusals(dialer: Hello, listener: Hello) -> (String, String) {
    match shake([SECRET, SECRET], dialer, listener) {
        (Step::Refused { why: dialer, .. }, Step::Refused { why: listener, .. }) => {
            (dialer, listener)
        }
        other => panic!("they took each other: {other:?}"),
    }
}

fn both_say(dialer: Hello, listener: Hello, sentence: &str) {
    let (at_dialer, at_listener) = refusals(dialer, listener);
    assert!(at_dialer.contains(sentence), "{at_dialer}");
    assert!(at_listener.contains(sentence), "{at_listener}");
}

#[test]
fn two_gateways_with_one_secret_know_each_other() {
    let (dialer, listener) = shake([SECRET, SECRET], hello(1), hello(2));
    assert_eq!(dialer, Step::Done { send: None, peer: hello(2), purpose: Purpose::Peers });
    let Step::Done { peer, .. } = listener else { panic!("{listener:?}") };
    assert_eq!(peer, hello(1));
}

#[test]
fn another_secret_is_refused_on_both_sides() {
    let (dialer, listener) = shake([SECRET, b"another secret of a neighbour"], hello(1), hello(2));
    for side in [dialer, listener] {
        let Step::Refused { why, .. } = side else { panic!("{side:?}") };
        assert!(why.contains("different secrets"), "{why}");
    }
}

#[test]
fn a_gateway_in_the_middle_is_refused_though_both_sides_know_the_secret() {
    // The interceptor has a TLS connection to each side, and relays their frames.
    let channels = [Some([5; 32]), Some([6; 32])];
    let ends = shake_over(channels, Purpose::Peers, [SECRET; 2], hello(1), hello(2));
    for side in [ends.0, ends.1] {
        let Step::Refused { why, .. } = side else { panic!("{side:?}") };
        assert!(why.contains("the connection is being intercepted"), "{why}");
    }
}

#[test]
fn only_an_older_release_is_accepted_without_tls() {
    let plain = |version: u16| {
        let other = Hello { version, ..hello(2) };
        shake_over([None; 2], Purpose::Peers, [SECRET; 2], hello(1), other)
    };
    assert!(matches!(plain(3), (Step::Done { .. }, Step::Done { .. })));
    let (Step::Refused { why: dialer, .. }, Step::Refused { why: listener, .. }) = plain(4) else {
        panic!("they took each other");
    };
    for why in [dialer, listener] {
        assert!(why.contains("both support TLS but connected without it"), "{why}");
    }
}

#[test]
fn both_sides_know_the_purpose_of_a_connection() {
    let channels = [Some([5; 32]); 2];
    let ends = shake_over(channels, Purpose::Kafka, [SECRET; 2], hello(1), hello(2));
    for side in [ends.0, ends.1] {
        assert!(matches!(side, Step::Done { purpose: Purpose::Kafka, .. }), "{side:?}");
    }
}

#[test]
fn a_foreign_gateway_is_rejected_with_a_reason_on_both_sides() {
    both_say(hello(2), hello(2), "two gateways have node.id 2");
    both_say(hello(1), hello(3), "found gateway 3 at the address that cluster.voters");
    let newer = Hello { version: VERSION + 2, version_min: VERSION + 1, ..hello(2) };
    let speaks = alloc::format!("speaks versions {} to {}", VERSION + 1, VERSION + 2);
    both_say(hello(1), newer, &speaks);
    let older = Hello { version: 1, ..hello(1) };
    let raised = Hello { version_min: 2, ..hello(2) };
    let both =
        alloc::format!("2 to {VERSION} of the peer protocol, but gateway 1 speaks 1 to 1: upgrade");
    both_say(older, raised, &both);
    let formed = |node, cluster| Hello { cluster: Some(cluster), ..hello(node) };
    both_say(formed(1, [1; 16]), formed(2, [2; 16]), "belongs to cluster");
    let alone = Hello { voters: Vec::from([(NodeId(2), "gw2:9093".into())]), ..hello(2) };
    both_say(hello(1), alone.clone(), "gateway 2 has 2@gw2:9093");
    let at = |node, clock_ms| Hello { clock_ms: Some(clock_ms), ..hello(node) };
    both_say(at(1, 0), at(2, 40 * 365 * 86_400_000), "are 14600 days apart");

    // Voter lists may differ once the cluster has formed, since its log then defines the voters.
    let joined = Hello { cluster: Some([1; 16]), ..alone };
    let (dialer, _) = shake([SECRET, SECRET], hello(1), joined);
    assert!(matches!(dialer, Step::Done { .. }), "{dialer:?}");
}

#[test]
fn the_second_of_two_gateways_with_one_id_is_rejected() {
    let greet = |connected: [u8; 16]| {
        let (mut dialer, first) = dial();
        let listener = listen(hello(2));
        let mut listener = listener.with_connected(Vec::from([(NodeId(1), connected)]));
        let (kind, payload) = received(&first);
        let Step::Send(answer) = listener.on_frame(kind, &payload) else { panic!() };
        let (kind, payload) = received(&answer);
        let Step::Send(proof) = dialer.on_frame(kind, &payload) else { panic!() };
        let (kind, payload) = received(&proof);
        let end = listener.on_frame(kind, &payload);
        (finish(&mut dialer, &end), end)
    };
    // The same gateway, whose old connection has not ended yet.
    assert!(matches!(greet([1; 16]), (Step::Done { .. }, Step::Done { .. })));
    let (Step::Refused { why: dialer, .. }, Step::Refused { why: listener, .. }) = greet([9; 16])
    else {
        panic!("they took each other");
    };
    for why in [dialer, listener] {
        assert!(
            why.contains("two gateways have node.id 1: one is already connected to gateway 2"),
            "{why}"
        );
    }
}

#[test]
fn a_replayed_proof_is_rejected() {
    let (mut dialer, first) = dial();
    let mut listener = listen(hello(2));
    let (kind, payload) = received(&first);
    let Step::Send(answer) = listener.on_frame(kind, &payload) else { panic!() };
    let (kind, payload) = received(&answer);
    let Step::Send(proof) = dialer.on_frame(kind, &payload) else { panic!() };

    // An eavesdropper replays both frames to a listener with a fresh nonce.
    let mut fresh = listen(Hello { nonce: [9; 32], ..hello(2) });
    let (kind, payload) = received(&first);
    assert!(matches!(fresh.on_frame(kind, &payload), Step::Send(_)));
    let (kind, payload) = received(&proof);
    assert!(matches!(fresh.on_frame(kind, &payload), Step::Refused { .. }));
    // It also reflects the listener's own proof.
    let mut turned = listen(hello(2));
    let (kind, payload) = received(&first);
    let Step::Send(answer) = turned.on_frame(kind, &payload) else { panic!() };
    let (_, payload) = received(&answer);
    let own_proof = payload.slice(payload.len() - 32..);
    assert!(matches!(turned.on_frame(Kind::Proof, &own_proof), Step::Refused { .. }));
}

#[test]
fn steps_out_of_order_and_noise_end_the_handshake() {
    for kind in [Kind::Proof, Kind::Welcome, Kind::Answer, Kind::Quorum] {
        let mut listener = listen(hello(2));
        let step = listener.on_frame(kind, &Bytes::from_static(&[0xff; 40]));
        assert!(matches!(step, Step::Refused { .. }), "{kind:?}: {step:?}");
    }
    let mut listener = listen(hello(2));
    let step = listener.on_frame(Kind::Hello, &Bytes::from_static(&[0xff; 400]));
    assert!(matches!(step, Step::Refused { send: Some(_), .. }), "{step:?}");
}

#[test]
fn a_refusal_before_login_is_one_short_line() {
    let (mut dialer, _) = dial();
    let said = "a\nline\x1b[31m".to_string() + &"x".repeat(5_000);
    let payload = Bytes::from(postcard::to_allocvec(&said).unwrap());
    let Step::Refused { why, send: None } = dialer.on_frame(Kind::Refusal, &payload) else {
        panic!()
    };
    assert!(why.len() < 500 && !why.chars().any(char::is_control), "{why}");
}

#[test]
fn messages_come_back_as_they_were_sent() {
    let bytes = Bytes::from_static(b"some bytes");
    for message in [
        Message::Ping,
        Message::Quorum(bytes.clone()),
        Message::Request(bytes.clone()),
        Message::Response(bytes.clone()),
        Message::Ask(bytes.clone()),
        Message::Told(bytes.clone()),
        Message::Fetch(bytes.clone()),
        Message::Records(bytes.clone(), Vec::new()),
        Message::Records(bytes.clone(), Vec::from([bytes.clone()])),
        Message::RangeFetch(bytes.clone()),
        Message::Range(bytes.clone(), Vec::new()),
        Message::Range(bytes.clone(), Vec::from([bytes.clone()])),
        Message::ClientRequest(bytes.clone(), Vec::from([bytes.clone()])),
    ] {
        let (kind, payload) = received(&message.clone().encode());
        assert_eq!(Message::decode(kind, payload), Ok(message));
    }
    let pieces = Vec::from([Bytes::from_static(b"res"), Bytes::from_static(b"ult")]);
    let (kind, payload) = received(&Message::Records(bytes.clone(), pieces).encode());
    let whole = Vec::from([Bytes::from_static(b"result")]);
    assert_eq!(Message::decode(kind, payload), Ok(Message::Records(bytes, whole)));
}

#[test]
fn bytes_that_are_no_frame_are_named() {
    assert_eq!(frame_len(*b"GET ", HANDSHAKE_BYTES_MAX), Err(BadFrame::Size(0x4745_5420)));
    assert_eq!(frame_len([0, 0, 0, 4], 100), Err(BadFrame::Size(4)));
    let ping = whole(&frame(Kind::Ping, b"x", &[])).slice(4..);
    let mut torn = ping.to_vec();
    torn[5] ^= 1;
    assert_eq!(open(torn.into()), Err(BadFrame::Checksum));
    assert_eq!(open(ping.slice(..3)), Err(BadFrame::Size(3)));
    let crc = crc32c::crc32c(&[200]).to_be_bytes();
    let unknown = Bytes::from([&crc[..], &[200]].concat());
    assert_eq!(open(unknown), Err(BadFrame::Kind(200)));
    for claims_more in [&[][..], &[1], &[0, 9, 1]] {
        assert!(Message::decode(Kind::Records, Bytes::copy_from_slice(claims_more)).is_err());
    }
}

/// CVE-2026-58213 (NATS): client frames and damaged frames must not advance the peer protocol.
#[test]
fn no_frame_before_login_gets_past_the_handshake() {
    let samples = [received(&dial().1), (Kind::Proof, Bytes::from(Vec::from([7; 32])))];
    for seed in seeds() {
        let mut rng = Rng::new(seed);
        let mut listener = listen(hello(2));
        for _ in 0..1_000 {
            let (kind, payload) = &samples[rng.below(2) as usize];
            let mut payload = payload.to_vec();
            rng.mutate(&mut payload);
            let mut bytes = whole(&frame(*kind, &payload, &[])).to_vec();
            if rng.percent(30) {
                rng.mutate(&mut bytes);
            }
            let Some((size, rest)) = bytes.split_first_chunk() else { continue };
            let Ok(len) = frame_len(*size, HANDSHAKE_BYTES_MAX) else { continue };
            assert!(len <= HANDSHAKE_BYTES_MAX);
            let Some(rest) = rest.get(..len) else { continue };
            let Ok((kind, payload)) = open(Bytes::copy_from_slice(rest)) else { continue };
            match listener.on_frame(kind, &payload) {
                Step::Send(answer) => assert!(answer.len() < 1_000),
                Step::Refused { .. } => listener = listen(hello(2)),
                Step::Done { .. } => panic!("it was let in without the secret"),
            }
        }
    }
}

#[test]
fn a_hello_that_would_decode_too_large_is_rejected() {
    let mut large = hello(1);
    large.voters = (0..2_100).map(|node| (NodeId(node % 64), String::new())).collect();
    let (_, first) = Handshake::dial(SECRET, large, Purpose::Peers, None);
    let (kind, payload) = received(&first);
    assert!(matches!(listen(hello(2)).on_frame(kind, &payload), Step::Refused { .. }));
}
