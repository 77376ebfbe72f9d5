//! Encodes and decodes the records of a route, whose layout [`super`] describes.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{RouteRecord, TopicRecord};
use crate::placement::Placement;

const VERSION: u8 = 1;

pub(super) fn encode(record: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(record, vec![VERSION]).expect("a record has a size")
}

pub(super) fn encode_topic(topic: &TopicRecord) -> Vec<u8> {
    let TopicRecord { history, backfills, placement, carrier, superseded, backfilled, .. } = topic;
    let last = (&topic.predecessors, &placement.former);
    encode(&(topic, history, backfills, placement, carrier, superseded, backfilled, last))
}

pub(super) fn decode_route(value: &[u8]) -> Option<RouteRecord> {
    let (record, mut rest) = decode(value)?;
    let (history, floor, site) = (part(&mut rest), part(&mut rest), part(&mut rest));
    Some(RouteRecord { history, floor, site, ..record })
}

pub(super) fn decode_topic(value: &[u8]) -> Option<TopicRecord> {
    let (record, mut rest) = decode(value)?;
    let (history, backfills, placement) = (part(&mut rest), part(&mut rest), part(&mut rest));
    let (carrier, superseded, backfilled) = (part(&mut rest), part(&mut rest), part(&mut rest));
    let record = TopicRecord { predecessors: part(&mut rest), ..record };
    let placement = Placement { former: part(&mut rest), ..placement };
    Some(TopicRecord { history, backfills, placement, carrier, superseded, backfilled, ..record })
}

/// Decodes a record, and returns the bytes after it. `None` for the format of a later release.
fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(value.strip_prefix(&[VERSION])?).ok()
}

/// Decodes the next optional part, which the records of an earlier release may lack.
fn part<T: DeserializeOwned + Default>(bytes: &mut &[u8]) -> T {
    let (part, rest) = postcard::take_from_bytes(bytes).unwrap_or_default();
    *bytes = rest;
    part
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The new parts follow the bytes that earlier releases write and read.
    #[test]
    fn records_of_this_and_earlier_releases_are_understood() {
        let earlier = [&b"\x01\x00\x01\x07\x01\x01t"[..], &[0; 21]].concat();
        let route = decode_route(&earlier).unwrap();
        assert_eq!((route.identity("c", "r"), &*route.tokens), ("weir.c.r".into(), &[7][..]));
        let named = encode(&(&route, &route.history, &route.floor, Some("pump")));
        assert_eq!(named, [&earlier[..], b"\x01\x04pump"].concat());
        assert_eq!(decode_route(&named).unwrap().identity("c", "r"), "weir.site.pump.c.r");

        let earlier = [&[1][..], &[3; 32], b"\x00\x01\x0a\x00\x0c\x00\x00\x00\x00"].concat();
        let topic = decode_topic(&earlier).unwrap();
        assert_eq!((topic.partitions[0].position, topic.placement), (5, Placement::default()));
        let shared = [&earlier[..], b"\x01t\x01\x09\x04\x01\x06\x02\x08\x00\x00"].concat();
        let placement = decode_topic(&shared).unwrap().placement;
        assert_eq!((&*placement.topic, placement.partition(0), placement.since(0)), ("t", 2, 3));
        assert_eq!(placement.unconfirmed, [1..4, 0..0]);

        let more = b"\x01c\x01r\x01g\x01o\x01\x00\x0a\x00";
        let stored = [&shared[..], more, &[4; 16], b"\x01\x00\x01\x02\x06\x00\x00"].concat();
        let stored = [&stored[..], b"\x01\x00\x04\x0e"].concat();
        let topic = decode_topic(&stored).unwrap();
        assert_eq!((&*topic.carrier.group, topic.superseded[&0].position), ("g", 5));
        assert_eq!(topic.backfilled.partitions[&0].all.first(), Some(&(1..3)));
        assert_eq!((topic.predecessors[&0].position, topic.predecessors[&0].target_end), (2, 7));

        let stored = [&stored[..], b"\x01\x00\x01\x02\x08\x06"].concat();
        let topic = decode_topic(&stored).unwrap();
        let former = topic.placement.former[&0][0];
        assert_eq!((former.partition, former.target_next, former.position), (1, 4, 3));
        assert_eq!(encode_topic(&topic), stored);
    }
}
