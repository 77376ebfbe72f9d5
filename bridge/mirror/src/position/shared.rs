//! The committed form of a route's positions in a shared topic.
//!
//! Kafka accepts offsets only for partitions that exist, and a source topic may have more of them
//! than the shared topic. So all positions of a topic are encoded together, and the text is spread
//! over the metadata of as many partitions as it needs, from partition 0 on:
//!
//! ```text
//! metadata   ws1:<part of the text><, if another part follows>
//! text       base64url of: murmur2 of the rest (4 bytes), then `Packed`, encoded with postcard
//! offset     the first unsent offset of the source partition with this number, or 0
//! ```
//!
//! While partition 0 has such metadata, the group's other offsets for the topic are ignored: they
//! date from before `partition = "site"`. The checksum detects parts from different commits, which
//! only a route without transactions can leave behind.
//!
//! The offset is a source position because an earlier release interprets any offset with unknown
//! metadata as one, and so skips no record after a downgrade. No offset could satisfy a lag
//! monitor, since other sites write to the same partition.

use base64ct::{Base64UrlUnpadded, Encoding};
use serde::{Deserialize, Serialize};
use weir_client::{CommittedOffset, murmur2};
use weir_protocol::types::TopicId;

use super::Position;
use crate::placement::SitePartition;
use crate::progress::Progress;

/// Common to all versions, so that a later one is never mistaken for an offset that was set by
/// hand.
const FAMILY: &str = "ws";
const MAGIC: &str = "ws1:";
const CONTINUED: char = ',';

/// Event Hubs allows 1,024 characters of metadata, and Kafka 4,096 (`offset.metadata.max.bytes`).
/// Parts are small while the topic has enough partitions for them.
const PART_CHARS: usize = 1_000;
const PART_CHARS_MAX: usize = 4_080;

/// Upper bounds of the encoded sizes, for offsets below 2^48.
const TOPIC_BYTES: usize = 128;
const PARTITION_BYTES: usize = 26;
const RANGE_BYTES: usize = 14;

/// Maximum source partitions per partition of the shared topic. Leaves space for 23 backlog ranges.
pub(crate) const SOURCE_PARTITIONS_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
struct Packed {
    shared: SitePartition,
    entries: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    partition: i32,
    /// `None` if it is that of the previous entry.
    author: Option<Author>,
    progress: Progress,
    target_next: i64,
    epoch: Option<i32>,
}

/// The source topic's id, and the token of the process that committed the position.
type Author = ([u8; 16], Option<[u8; 8]>);

/// Whether the positions of `partitions` source partitions with `ranges` backlog ranges fit the
/// commit metadata.
pub(crate) fn fits(partitions: usize, ranges: usize, target_partitions: usize) -> bool {
    let bytes = TOPIC_BYTES + partitions * PARTITION_BYTES + ranges * RANGE_BYTES;
    bytes <= target_partitions * (PART_CHARS_MAX / 4 * 3)
}

pub(super) fn is_packed(committed: &CommittedOffset) -> bool {
    committed.metadata.starts_with(FAMILY)
}

/// Encodes a topic's positions, given by source partition.
pub(crate) fn encode(
    (topic, target_partitions): (&str, usize),
    shared: SitePartition,
    positions: &[(i32, &Position)],
) -> Vec<CommittedOffset> {
    let mut previous = None;
    let entry = |&(partition, position): &(i32, &Position)| {
        let author = (position.topic_id.0, position.token.map(u64::to_be_bytes));
        Entry {
            partition,
            author: (previous.replace(author) != Some(author)).then_some(author),
            progress: position.progress.clone(),
            target_next: position.target_next,
            epoch: position.epoch,
        }
    };
    let packed = Packed { shared, entries: positions.iter().map(entry).collect() };
    let bytes = postcard::to_allocvec(&packed).expect("positions have a size");
    let bytes = [&murmur2(&bytes).to_be_bytes()[..], &bytes].concat();
    let text = Base64UrlUnpadded::encode_string(&bytes);
    let chars = PART_CHARS.max(text.len().div_ceil(target_partitions.max(1)));
    let part = |(start, partition): (usize, i32)| {
        let end = text.len().min(start + chars);
        let mut metadata = format!("{MAGIC}{}", &text[start..end]);
        metadata.extend((end < text.len()).then_some(CONTINUED));
        let own = positions.iter().find(|(index, _)| *index == partition);
        let offset = own.map_or(0, |(_, position)| position.progress.oldest_unsent());
        CommittedOffset::new(topic, partition, offset, metadata)
    };
    (0..text.len()).step_by(chars).zip(0..).map(part).collect()
}

/// Decodes a topic's positions. `None` if they are incomplete or from a later release.
pub(super) fn decode(topic: &str, committed: &[CommittedOffset]) -> Option<Vec<(i32, Position)>> {
    let mut text = String::new();
    for partition in 0.. {
        let found = committed.iter().find(|it| it.partition == partition && it.topic == topic)?;
        let part = found.metadata.strip_prefix(MAGIC)?;
        text += part.trim_end_matches(CONTINUED);
        if !part.ends_with(CONTINUED) {
            break;
        }
    }
    let bytes = Base64UrlUnpadded::decode_vec(&text).ok()?;
    let bytes =
        bytes.split_first_chunk().filter(|(sum, rest)| **sum == murmur2(rest).to_be_bytes());
    let Packed { shared, entries } = postcard::from_bytes(bytes?.1).ok()?;
    let mut previous = None;
    let position = |Entry { partition, author, progress, target_next, epoch }| {
        previous = author.or(previous);
        let (topic_id, token): Author = previous?;
        let (topic_id, token) = (TopicId(topic_id), token.map(u64::from_be_bytes));
        let is_valid = partition >= 0 && shared.index >= 0 && progress.is_ordered();
        let shared = Some(shared);
        let position = Position { topic_id, progress, target_next, token, epoch, shared };
        is_valid.then_some((partition, position))
    };
    entries.into_iter().map(position).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::group::decode_all;

    const SHARED: SitePartition = SitePartition { site_hash: 7, index: 2 };

    fn position(offset: i64) -> Position {
        Position {
            target_next: offset,
            token: Some(9),
            epoch: Some(i32::MAX),
            shared: Some(SHARED),
            ..Position::new(TopicId([0xab; 16]), Progress::at(offset))
        }
    }

    fn round_trip(positions: &[Position], target_partitions: usize) -> Vec<CommittedOffset> {
        let entries: Vec<_> = (0..).zip(positions).collect();
        let committed = encode(("t", target_partitions), SHARED, &entries);
        assert!(committed.len() <= target_partitions);
        assert!(committed.iter().all(|it| it.metadata.len() <= 4_096));
        assert!(decode_all(&committed).values().eq(positions));
        committed
    }

    #[test]
    fn the_most_partitions_and_ranges_fit_the_metadata() {
        for target_partitions in [1, 3] {
            let count = SOURCE_PARTITIONS_MAX * target_partitions;
            let (mut positions, mut ranges) = (vec![position(1 << 47); count], 0);
            while fits(count, ranges + 1, target_partitions) {
                let progress = &mut positions[ranges].progress;
                progress.overtake(progress.position + 5);
                ranges += 1;
            }
            assert!(ranges >= 23);
            round_trip(&positions, target_partitions);
        }
        let committed = round_trip(&vec![position(1 << 47); 100], 32);
        assert!(committed.iter().all(|it| it.metadata.len() <= 1_024));
    }

    #[test]
    fn parts_of_different_commits_are_no_positions() {
        let mut committed = round_trip(&vec![position(5); 200], 8);
        committed[1] = round_trip(&vec![position(6); 200], 8).remove(1);
        assert!(decode_all(&committed).is_empty());
        committed.truncate(1);
        assert!(decode_all(&committed).is_empty());
        committed[0].metadata = "ws2:later".into();
        assert!(decode_all(&committed).is_empty());
    }

    #[test]
    fn stored_positions_are_understood() {
        let committed = round_trip(&[position(5), position(300)], 1);
        let stored =
            "ws1:8ujYogcEAgABq6urq6urq6urq6urq6urqwEAAAAAAAAACQoACgH-____DwIA2AQA2AQB_v___w8";
        assert_eq!((committed[0].offset, &*committed[0].metadata), (5, stored));
    }
}
