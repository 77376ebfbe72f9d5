//! Tests which clients are blocked by a partition whose gateways are offline, and the memory of
//! connections' buffers.

use super::site::{FAILOVER_SECONDS, GATEWAYS, connected_at};
use super::wire::{packet, packets, publish, text};
use super::world::{Device, World, defaults};
use super::{PUBACK, acks_in};
use crate::rules::settings::Mqtt;
use weir_client::Broker;
use weir_client::partition_of_key;
use weir_protocol::limits::Memory;
use weir_protocol::wire::topics::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};

const PAYLOAD_BYTES: usize = 900_000;

/// A QoS 0 PUBLISH whose payload ends with its number.
fn large(topic: &str, number: usize) -> Vec<u8> {
    publish(false, 0, topic, 0, &format!("{}{number:0>10}", "0".repeat(PAYLOAD_BYTES - 10)))
}

/// A device with a will.
fn with_will(world: &mut World, name: &str, topic: &str) -> Device {
    let device = world.connection();
    let will = [text(name), text(topic), text(name)].concat();
    world.request(device, &packet(0x10, &[&text("MQTT"), &[4, 0x0e, 0, 0], &will]));
    device
}

/// A site whose default topic has one partition on each gateway, without other replicas.
fn site() -> World {
    let mut world = World::without_mqtt(GATEWAYS, Mqtt { memory: Memory::SMALLEST, ..defaults() });
    let on =
        |index| CreatableReplicaAssignment { partition_index: index, broker_ids: vec![index + 1] };
    let topic = CreatableTopic {
        name: "sensors".into(),
        num_partitions: -1,
        replication_factor: -1,
        assignments: (0..GATEWAYS as i32).map(on).collect(),
        configs: Vec::new(),
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 5_000, validate_only: false };
    let client = world.client();
    world.block_on(client.request(Broker::Controller, &request)).unwrap();
    world.start_mqtt();
    world
}

fn topic_in(partition: u32) -> String {
    let mut topics = (0..).map(|number| format!("t{number}"));
    topics.find(|it| partition_of_key(it.as_bytes(), GATEWAYS as u32) == partition).unwrap()
}

#[test]
fn packets_that_wait_for_a_partition_count_against_the_memory_for_input() {
    // Pictures that need a reservation, and pictures that arrive in a single read.
    for (cameras, payload_bytes) in [(30, PAYLOAD_BYTES), (280, 60_000)] {
        let mut world = site();
        let cameras: Vec<_> =
            (0..cameras).map(|it| connected_at(&mut world, 0, &format!("camera {it}"))).collect();
        world.cut_power(2);
        world.passes(FAILOVER_SECONDS);
        let picture = publish(false, 0, &topic_in(2), 0, &"0".repeat(payload_bytes));
        cameras.iter().for_each(|camera| world.send_only(*camera, &picture));
        world.passes(1);
        let sensor = connected_at(&mut world, 0, "sensor");
        let out = world.send(sensor, &publish(false, 2, &topic_in(0), 1, "x"));
        assert_eq!(acks_in(&out), [(PUBACK, 1)], "small packets do not wait");
        let mut kept = 0;
        for (_, connection) in world.gateway(0).hub().connections().iter_mut() {
            let bytes = connection.take_input();
            kept += bytes.len();
            connection.buffer_input(bytes);
        }
        assert!(kept <= Memory::SMALLEST.mqtt_input_bytes() + cameras.len() * 4096, "{kept}");
        world.start(2);
        world.wait("all pictures", |world| world.read("sensors", 2, 0).len() == cameras.len());
    }
}

#[test]
fn slow_senders_of_smaller_packets_do_not_starve_a_larger_one() {
    let mut world = World::with(Mqtt { memory: Memory::SMALLEST, ..defaults() });
    let [video, thumbnail, cameras @ ..]: [Device; 10] =
        std::array::from_fn(|it| connected_at(&mut world, 0, &format!("device {it}")));
    let message = |bytes| publish(false, 2, "t", 1, &"0".repeat(bytes));
    let picture = message(PAYLOAD_BYTES);
    let (head, tail) = picture.split_at(100);
    cameras.iter().for_each(|camera| assert_eq!(world.send(*camera, head), b""));
    assert_eq!(world.send(video, &message(3_900_000)), b"", "it does not fit yet");
    let out = world.request(thumbnail, &message(300_000));
    assert_eq!(acks_in(&out), [(PUBACK, 1)], "a packet that fits may overtake it");
    // Each camera begins its next picture as soon as it has finished one.
    for camera in cameras {
        assert_eq!(acks_in(&world.request(camera, &[tail, head].concat())), [(PUBACK, 1)]);
    }
    assert_eq!(acks_in(&world.request(video, &[])), [(PUBACK, 1)]);
    for camera in cameras {
        assert_eq!(acks_in(&world.request(camera, tail)), [(PUBACK, 1)]);
    }
}

#[test]
fn a_partition_without_a_leader_does_not_block_other_partitions() {
    let mut world = site();
    let (away, elsewhere) = (topic_in(2), topic_in(0));
    let first = connected_at(&mut world, 0, "first");
    let left = [("will 1", &away), ("will 2", &elsewhere)];
    let left = left.map(|(name, topic)| with_will(&mut world, name, topic));
    world.cut_power(2);
    world.passes(FAILOVER_SECONDS);
    (0..20).for_each(|number| world.send_only(first, &large(&away, number)));
    assert_eq!(world.send(first, &[0xc0, 0]), b"", "its packets are taken in order");
    assert!(world.unsent_bytes(first) > 0, "the gateway has stopped reading");
    left.into_iter().for_each(|device| world.close(device));
    let second = connected_at(&mut world, 0, "second");
    for id in 1..100 {
        let out = world.send(second, &publish(false, 2, &elsewhere, id, "x"));
        assert_eq!(acks_in(&out), [(PUBACK, id)]);
    }
    let is_will = |record: &&weir_client::OwnedRecord| record.value.as_deref() == Some(b"will 2");
    assert_eq!(world.read("sensors", 0, 0).iter().filter(is_will).count(), 1);
    assert!(world.unsent_bytes(first) > 0);
    world.start(2);
    assert_eq!(packets(&world.request(first, &[])), [(0xd0, vec![])]);
    world.passes(3);
    let mut values: Vec<_> =
        world.read("sensors", 2, 0).into_iter().flat_map(|it| it.value).collect();
    assert_eq!(values.len(), 21);
    values.retain(|value| value != "will 1");
    for (number, value) in values.iter().enumerate() {
        assert!(
            value.len() == PAYLOAD_BYTES && value.ends_with(format!("{number:0>10}").as_bytes())
        );
    }
}

#[test]
fn subscribers_keep_no_more_buffer_than_their_share() {
    let mut world = World::with(Mqtt { memory: Memory::SMALLEST, ..defaults() });
    let subscribe = packet(0x82, &[&[0, 1], &text("picture"), &[0]]);
    let panels: Vec<_> =
        (0..200).map(|it| connected_at(&mut world, 0, &format!("panel {it}"))).collect();
    panels.iter().for_each(|panel| drop(world.request(*panel, &subscribe)));
    let camera = connected_at(&mut world, 0, "camera");
    world.send(camera, &publish(false, 0, "picture", 0, &"0".repeat(60_000)));
    for panel in panels {
        assert!(world.run(panel).len() > 60_000);
    }
    let mut hub = world.gateway(0).hub();
    let buffers: usize =
        hub.connections().iter().map(|(_, it)| it.socket().output_capacity()).sum();
    assert!(buffers <= Memory::SMALLEST.mqtt_output_bytes(), "{buffers}");
}
