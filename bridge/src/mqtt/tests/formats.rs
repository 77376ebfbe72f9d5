//! Sessions as each format has stored them: they are read for ever.

use super::subscribing::message;
use super::wire::{connect, packets};
use super::world::{World, defaults};
use crate::mqtt::session::SessionRecord;

/// A session of a week that holds nothing; one with a will; and one that is subscribed to
/// `plant/+/temp` with QoS 1 and was sent offset 0 of `sensors`, which it has not acknowledged.
/// The fourth is the first as that of user `ann`, and the last is the third with the retained
/// messages of its filter still to be sent.
pub(super) const STORED: [&str; 5] = [
    "01ce87a0c1bbb8982480f524000000",
    "02ce87a0c1bbb8982480f52400000007300500016178790005",
    "03ce87a0c1bbb8982480f52400000000010c706c616e742f2b2f74656d7001000000010773656e736f7273000201\
     0101000773656e736f7273000000",
    "0403616e6e0001ce87a0c1bbb8982480f524000000",
    "05ce87a0c1bbb8982480f52400000000010c706c616e742f2b2f74656d7001000000010773656e736f7273000201\
     0101000773656e736f7273000000010c706c616e742f2b2f74656d7000",
];

pub(super) fn bytes(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn sessions_of_every_format_are_read_and_written_as_they_were() {
    for stored in STORED {
        let session = SessionRecord::decode(&bytes(stored)).unwrap();
        assert_eq!((session.id, session.expiry), (0x0048_61c3_b828_03ce, 604_800));
        assert_eq!(session.encode(), bytes(stored));
    }
    let headers = [("mqtt.topic", "plant/a/temp"), ("mqtt.client_id", "pump"), ("mqtt.qos", "1")];
    let mut world = World::without_mqtt(1, defaults());
    world.store("__mqtt_sessions-1", "d", &bytes(STORED[2]), &[]);
    world.store("sensors", "plant/a/temp", b"21", &headers);
    world.start_mqtt();
    let device = world.connection();
    let out = packets(&world.send(device, &connect(false, "d", false)));
    assert_eq!(message(&out[1]), (10, "plant/a/temp".into(), 1, "21".into()));
}
