//! Tests the cost of offline sessions.

use super::subscribing::{SUBACK, subscribe};
use super::wire::{connect, packets};
use super::world::World;

const SESSIONS: usize = 1_000;

fn world() -> World {
    let mut world = World::new();
    for hundred in 0..SESSIONS / 100 {
        let devices: Vec<_> = (0..100).map(|_| world.connection()).collect();
        for (number, device) in devices.iter().enumerate() {
            let connect = connect(false, &format!("device-{hundred}-{number}"), false);
            world.send_only(*device, &[connect, subscribe(false, 1, "plant/+/temp", 1)].concat());
        }
        world.settle();
        for device in devices {
            assert_eq!(packets(&world.take(device)).last(), Some(&(SUBACK, vec![0, 1, 1])));
            world.close_only(device);
        }
    }
    world.passes(30);
    assert_eq!(world.status().sessions, SESSIONS as u64);
    world
}

#[test]
fn nothing_is_written_for_an_hour() {
    let mut world = world();
    let before = world.machine().writes_count;
    for _ in 0..60 {
        world.skips(60);
    }
    assert_eq!(world.machine().writes_count, before);
}
