//! Sessions as each format has stored them: they are read for ever.

use super::subscribing::message;
use super::world::{Logs, World, connect, packets};
use crate::client::OwnedRecord;
use crate::mqtt::session::{SessionRecord, topic};
use bytes::Bytes;
use weir_core::types::NodeId;

/// A session of a week that holds nothing; one with a will; and one that is subscribed to
/// `plant/+/temp` with QoS 1 and was sent offset 0 of `sensors`, which it has not acknowledged.
/// The last one is the first as that of user `ann`.
const STORED: [&str; 4] = [
    "01ce87a0c1bbb8982480f524000000",
    "02ce87a0c1bbb8982480f52400000007300500016178790005",
    "03ce87a0c1bbb8982480f52400000000010c706c616e742f2b2f74656d7001000000010773656e736f7273000201\
     0101000773656e736f7273000000",
    "0403616e6e0001ce87a0c1bbb8982480f524000000",
];

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn record(key: &str, value: Vec<u8>, headers: &[(&str, &str)]) -> OwnedRecord {
    let owned = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    OwnedRecord {
        offset: 0,
        is_external: false,
        timestamp: 0,
        key: Some(owned(key)),
        value: Some(value.into()),
        headers: headers.iter().map(|(name, value)| ((*name).into(), Some(owned(value)))).collect(),
    }
}

#[test]
fn sessions_of_every_format_are_read_and_written_as_they_were() {
    for stored in STORED {
        let session = SessionRecord::decode(&bytes(stored)).unwrap();
        assert_eq!((session.id, session.expiry), (0x0048_61c3_b828_03ce, 604_800));
        assert_eq!(session.encode(), bytes(stored));
    }
    let headers = [("mqtt.topic", "plant/a/temp"), ("mqtt.client_id", "pump"), ("mqtt.qos", "1")];
    let logs = Logs::from([
        ((topic(NodeId(1)), 0), vec![record("d", bytes(STORED[2]), &[])]),
        (("sensors".into(), 0), vec![record("plant/a/temp", b"21".to_vec(), &headers)]),
    ]);
    let mut world = World::new(logs);
    let mut device = world.connection();
    let out = packets(&world.send(&mut device, &connect(false, "d", false)));
    assert_eq!(message(&out[1]), (10, "plant/a/temp".into(), 1, "21".into()));
}
