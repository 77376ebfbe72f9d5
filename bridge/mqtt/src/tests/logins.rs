//! Tests which clients are accepted, and as which user.

use super::permissions::world;
use super::users::{Permissions, login};
use super::wire::{connect, packet, packets, publish, text};
use super::world::{Device, World, header};
use super::{CONNACK, DISCONNECT};
use weir_net::runtime;

const OUTSIDE: &str = "10.0.0.9";

/// Connects from an address. Returns `None` if the gateway rejects the socket.
fn arrives(world: &mut World, address: &str) -> Option<Device> {
    world.connection_from(0, address.parse().unwrap())
}

/// The reason code that a client gets in the end, and the user that its records then name.
fn response(world: &mut World, v5: bool, bytes: &[u8]) -> (u8, Option<String>) {
    let device = arrives(world, OUTSIDE).unwrap();
    let (first, body) = &packets(&world.request(device, bytes))[0];
    assert_eq!(*first, CONNACK);
    let stored = world.records("sensors").len();
    world.send(device, &publish(v5, 2, "a", 1, "x"));
    world.close(device);
    let records = world.records("sensors");
    assert_eq!(records.len() - stored, usize::from(body[1] == 0));
    (body[1], records.get(stored).and_then(|record| header(record, "mqtt.user")))
}

#[test]
fn a_user_name_with_its_password_is_accepted() {
    let (users, ann) = (&["ann"][..], Some("ann".to_string()));
    for (v5, wrong, nobody) in [(false, 4, 5), (true, 0x86, 0x87)] {
        for anonymous in [false, true] {
            let mut world = world(&Permissions { anonymous, users, ..Permissions::default() });
            let mut check = |user: Option<&str>, password: Option<&[u8]>, reason, stored_as| {
                let expected = (reason, stored_as);
                let bytes = login(v5, "c", true, user, password);
                assert_eq!(response(&mut world, v5, &bytes), expected, "{v5} {anonymous} {user:?}");
            };
            check(Some("ann"), Some(b"ann"), 0, ann.clone());
            check(Some("ann"), Some(b"bob"), wrong, None);
            check(Some("ann"), Some(b"\xff\x00"), wrong, None);
            check(Some("ann"), Some(b""), wrong, None);
            check(Some("ann"), None, wrong, None);
            // If anonymous clients are allowed, so is any name that is not a user's.
            let (unknown, nameless) = if anonymous { (0, 0) } else { (wrong, nobody) };
            check(Some("bob"), Some(b"bob"), unknown, None);
            check(None, None, nameless, None);
            check(Some(""), Some(b"ann"), nameless, None);
        }
    }
}

#[test]
fn an_mqtt_3_1_client_may_omit_a_flagged_user_name() {
    let site = Permissions { anonymous: true, ..Permissions::default() };
    let connect = packet(0x10, &[&text("MQIsdp"), &[3, 0xc2, 0, 10], &text("c")]);
    assert_eq!(response(&mut world(&site), false, &connect), (0, None));
}

#[test]
fn wrong_passwords_delay_further_responses_to_that_address() {
    let mut world = world(&Permissions { users: &["ann"], ..Permissions::default() });
    let mut tenths = Vec::new();
    let passwords = std::iter::repeat_n(b"x", 7).map(|wrong| (&wrong[..], 4));
    for (password, reason) in passwords.chain([(&b"ann"[..], 0)]) {
        let device = arrives(&mut world, OUTSIDE).unwrap();
        let start = runtime::now();
        let out = world.request(device, &login(false, "c", true, Some("ann"), Some(password)));
        tenths.push(runtime::elapsed(start).as_millis() / 100);
        assert_eq!(packets(&out)[0], (CONNACK, vec![0, reason]));
        world.close(device);
    }
    // The gateway checks its timers once a second at most.
    for (waited, least) in tenths.iter().zip([1, 2, 4, 8, 16, 32, 32, 32]) {
        assert!((least..=least + 10).contains(waited), "{tenths:?}");
    }
}

#[test]
fn connections_are_few_small_and_short_before_login() {
    let mut world = world(&Permissions { users: &["ann"], ..Permissions::default() });
    let all: Vec<Device> = (0..20).map(|_| arrives(&mut world, OUTSIDE).unwrap()).collect();
    assert!(arrives(&mut world, OUTSIDE).is_none(), "the 21st");
    assert!(arrives(&mut world, "10.0.0.10").is_some(), "others can connect");
    (0..50).for_each(|_| _ = arrives(&mut world, "127.0.0.1").unwrap());
    // A successful login frees its permit.
    let connect = login(false, "c", true, Some("ann"), Some(b"ann"));
    world.send(all[0], &connect);
    let late = arrives(&mut world, OUTSIDE).unwrap();
    assert!(arrives(&mut world, OUTSIDE).is_none());
    // An incomplete packet is rejected as soon as its length exceeds the limit.
    world.send(all[1], &[0x10, 0x81, 0x60]);
    assert!(world.has_ended(all[1]));
    // Trickling bytes does not extend the timeout.
    for byte in login(false, "c", true, Some("ann"), Some(b"ann")).into_iter().take(9) {
        world.send(late, &[byte]);
        world.passes(1);
    }
    assert!(!world.has_ended(late));
    world.passes(2);
    assert!(world.has_ended(late));
}

#[test]
fn the_password_of_a_client_that_has_given_up_is_not_checked() {
    let world = world(&Permissions { users: &["ann"], ..Permissions::default() });
    let connect = login(false, "c", true, Some("ann"), Some(b"ann"));
    let hub = &mut *world.gateway(0).hub();
    let keys: Vec<_> = (0..9).map(|_| hub.accepted().unwrap()).collect();
    keys.iter().for_each(|key| _ = hub.bytes(*key, &connect));
    keys[..8].iter().for_each(|key| hub.closed(*key));
    assert_eq!(hub.logins().next_check().unwrap().connection, keys[8]);
    assert!(hub.logins().next_check().is_none());
}

#[test]
fn a_deleted_user_is_disconnected() {
    let (site, connect_ann) = (
        Permissions { anonymous: true, users: &["ann", "bob"], ..Permissions::default() },
        login(true, "a", true, Some("ann"), Some(b"ann")),
    );
    let mut world = world(&site);
    let (ann, other) = (world.connection(), world.connection());
    world.send(ann, &connect_ann);
    world.send(other, &connect(true, "other", true));
    let mut now = |site: &Permissions| {
        world.set_permissions(site);
        world.passes(1);
        [ann, other].map(|device| packets(&world.run(device)))
    };
    assert_eq!(now(&Permissions { users: &["ann"], ..site.clone() }), [vec![], vec![]]);
    let gone = vec![(DISCONNECT, vec![0x87])];
    assert_eq!(now(&Permissions { users: &["bob"], ..site.clone() }), [gone.clone(), vec![]]);
    assert_eq!(now(&Permissions { anonymous: false, ..site }), [vec![], gone]);
}
