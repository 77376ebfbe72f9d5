//! Sends nearly valid MQTT packets before login to a gateway that requires authentication.
//!
//! `SIM_FROM` and `SIM_RUNS` select the runs, of 1,000 packets each; a long test run sends 10^8.

use super::scram;
use super::seeds::seeds;
use super::users::{Permissions, login};
use super::wire::{packet, publish, text};
use super::world::World;
use std::net::{IpAddr, Ipv4Addr};
use weir_net::listen::Admitted;
use weir_net::tls::MaybeTls;
use weir_protocol::auth::scram::{Login, Mechanism};
use weir_protocol::limits::BEFORE_LOGIN_BYTES_MAX;
use weir_protocol::rng::Rng;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));

fn samples() -> Vec<Vec<u8>> {
    let (name, first) = ("SCRAM-SHA-256", Login::begin(Mechanism::Sha256, "ann", "nonce").1);
    let will = [&text("w")[..], &text("plant/a"), &text("gone"), &text("ann"), &text("ann")];
    vec![
        login(false, "c", true, Some("ann"), Some(b"ann")),
        login(true, "c", false, Some("ann"), Some(&[b'x'; 5_000])),
        packet(0x10, &[&text("MQTT"), &[4, 0b1100_0110, 0, 10], &will.concat()]),
        packet(0x10, &[&text("MQIsdp"), &[3, 0xc2, 0, 10], &text("c")]),
        scram::connect(name, &first),
        scram::auth(0x18, name, b"c=biws,r=nonce,p=AAAA"),
        publish(true, 2, "plant/a", 1, &"x".repeat(3_000)),
        // CVE-2026-21888 (NanoMQ): a length of five bytes.
        vec![0x10, 0xff, 0xff, 0xff, 0xff, 0x7f],
    ]
}

/// Returns the peak memory that a client occupies while it sends `bytes`, read as its socket would
/// be.
fn cost(world: &World, bytes: &[u8]) -> usize {
    let hub = &mut *world.gateway(0).hub();
    let key = hub.accepted().unwrap();
    let place = Some(world.authority.pending().enter(ADDRESS).unwrap());
    hub.arrived(key, ADDRESS, Admitted { tls: MaybeTls::default(), place });
    let (mut kept, mut rest, mut begun, mut most) = (Vec::new(), bytes, 0, 0);
    while !rest.is_empty() {
        let room = hub.read_bytes_max(key, kept.len()).min(rest.len());
        kept.extend_from_slice(&rest[..room]);
        rest = &rest[room..];
        let used = hub.bytes(key, &kept);
        kept.drain(..used);
        let asked = hub.logins().next_check();
        asked.iter().for_each(|ask| hub.logins().checked(ask, false));
        let connection = hub.connections().get_mut(key).unwrap();
        if connection.has_ended() || !connection.peer().awaits_login() {
            assert!(connection.has_ended(), "let in by {bytes:x?}");
            break;
        }
        // The state of a SCRAM exchange counts too.
        begun += if connection.peer().scram.is_some() { used } else { 0 };
        let asked = asked.map_or(0, |ask| ask.password.0.len());
        most = most.max(kept.len() + begun + asked + connection.socket().output_len());
        connection.socket_mut().discard_output();
        if connection.blocked().is_some() {
            break;
        }
    }
    hub.closed(key);
    most
}

/// CVE-2026-58210 (NATS): a CONNECT that never ends.
#[test]
fn a_client_holds_16_kib_before_login() {
    let samples = samples();
    let mut world = World::new();
    world.set_permissions(&Permissions { users: &["ann"], ..Permissions::default() });
    let runs = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 100_000 } else { 20 };
    for seed in seeds(runs) {
        println!("SIM_SEED={seed}");
        let mut rng = Rng::new(seed);
        for _ in 0..500 {
            let mut sent = Vec::new();
            for _ in 0..2 {
                let mut bytes = samples[rng.below(samples.len() as u64) as usize].clone();
                rng.mutate(&mut bytes);
                sent.extend(bytes);
            }
            let cost = cost(&world, &sent);
            assert!(cost <= BEFORE_LOGIN_BYTES_MAX, "{cost} bytes");
        }
        let status = world.status();
        assert_eq!((status.connections, status.sessions), (0, 0));
    }
}
