//! Tests that the status names two devices with one client identifier, and no device that merely
//! reconnects.

use super::wire::connect;
use super::world::{Device, World, defaults};
use std::net::IpAddr;

/// The gateway that a device connects to, and the last byte of its address.
type Place = (usize, u8);

fn connected_from(world: &mut World, (gateway, host): Place, is_clean: bool) -> Device {
    let device = world.connection_from(gateway, IpAddr::from([10, 0, 0, host])).unwrap();
    world.request(device, &connect(false, "plug", is_clean));
    device
}

/// Connects from each place in turn. With `hangs_up`, a displaced connection is closed promptly.
fn take_turns(world: &mut World, places: &[Place], seconds: u64, hangs_up: bool, is_clean: bool) {
    let mut previous = None;
    for place in places {
        if let Some(old) = previous.replace(connected_from(world, *place, is_clean)) {
            world.wait("the old connection ends", |world| world.has_ended(old));
            if hangs_up {
                world.close(old);
            }
        }
        world.passes(seconds);
    }
}

fn addresses(world: &mut World) -> Vec<usize> {
    world.status().duplicate_ids.iter().map(|it| it.addresses.len()).collect()
}

#[test]
fn two_devices_with_one_identifier_are_reported_until_they_stop() {
    for (places, seconds, hangs_up, expected) in [
        ([(0, 1); 6].to_vec(), 15, true, 1),
        ([(0, 1), (0, 2)].repeat(3), 10, false, 2),
        ([(0, 1); 11].to_vec(), 1, false, 1),
    ] {
        let mut world = World::new();
        take_turns(&mut world, &places, seconds, hangs_up, true);
        assert_eq!(addresses(&mut world), [expected], "{places:?}");
        assert_eq!(world.status().duplicate_ids[0].client_id, "plug");
        world.passes(35);
        assert!(addresses(&mut world).is_empty(), "{places:?}");
    }
}

#[test]
fn a_device_that_returns_without_having_closed_its_socket_is_not_reported() {
    let new_addresses: Vec<Place> = (1..=12).map(|host| (0, host)).collect();
    for places in [[(0, 1); 12].to_vec(), new_addresses] {
        let mut world = World::new();
        take_turns(&mut world, &places, 10, false, false);
        assert!(addresses(&mut world).is_empty(), "{places:?}");
    }
}

#[test]
fn a_device_that_closes_its_socket_and_returns_at_once_is_not_reported() {
    let mut world = World::new();
    for _ in 0..20 {
        let device = connected_from(&mut world, (0, 1), false);
        world.close_only(device);
    }
    assert!(addresses(&mut world).is_empty());
}

#[test]
fn two_devices_at_different_gateways_are_reported_and_one_that_roams_is_not() {
    for (are_two, is_clean) in [(true, true), (true, false), (false, false)] {
        let mut world = World::site(3, defaults());
        take_turns(&mut world, &[(0, 1), (1, 1)].repeat(3), 6, are_two, is_clean);
        let found: Vec<bool> =
            world.status().duplicate_ids.iter().map(|it| it.other_gateway).collect();
        assert_eq!(found, Vec::from_iter(are_two.then_some(true)), "clean: {is_clean}");
    }
}
