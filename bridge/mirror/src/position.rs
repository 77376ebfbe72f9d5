//! A route's position in one partition, as it is committed at the target.
//!
//! ```text
//! format 2   offset     the target's offset after the route's last record and its commit marker
//!            metadata   w2:<base64url of `Packed`, encoded with postcard>
//!
//! format 1   offset     the source position
//!            metadata   weir1 <source topic id, 32 hex digits> <pair>,… [<token> [e<epoch>]]
//!            pair       <first source offset>-<last source offset>@<target offset>+<records>
//!            token      16 hex digits
//! ```
//!
//! The offset is the target's because lag monitors subtract it from the target's log end. Commit
//! markers use up offsets there, so a source position would lag further with every transaction. An
//! earlier release would read that offset as a source position and skip records, so format 2 is
//! written only when no earlier release can run any more ([`super::feature_level`]).
//!
//! Each process that runs a route generates a token and saves it at its site before committing
//! anything with it ([`super::store`]). A token on the target that the site does not know belongs
//! to another gateway with the same identity: a copied card, or this gateway before it was
//! restored.

pub(crate) mod group;
pub(super) mod shared;

use std::collections::BTreeMap;

use base64ct::{Base64UrlUnpadded, Encoding};
use serde::{Deserialize, Serialize};
use weir_client::CommittedOffset;
use weir_protocol::types::TopicId;

use crate::placement::SitePartition;
use crate::progress::Progress;

const MAGIC_1: &str = "weir1";
const MAGIC_2: &str = "w2:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    One,
    Two,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The source topic's id. A recreated topic starts from its beginning.
    pub topic_id: TopicId,
    pub progress: Progress,
    /// The target's offset after the last record of the live lane; -1 before the first one.
    pub target_next: i64,
    /// The token of the process that committed it.
    pub token: Option<u64>,
    /// The position is valid only if the source's log has this leader epoch up to there.
    pub epoch: Option<i32>,
    /// The partition that `target_next` refers to, if the topic is shared.
    pub shared: Option<SitePartition>,
}

/// Positions by target topic and source partition.
pub(super) type Positions = BTreeMap<(String, i32), Position>;

#[derive(Serialize, Deserialize)]
struct Packed {
    topic_id: [u8; 16],
    progress: Progress,
    /// The committed offset minus `target_next`.
    ahead: u8,
    token: Option<[u8; 8]>,
    epoch: Option<i32>,
}

impl Position {
    pub fn new(topic_id: TopicId, progress: Progress) -> Position {
        Position { topic_id, progress, target_next: -1, token: None, epoch: None, shared: None }
    }

    /// Returns the offset and the metadata to commit. Only format 2 can hold a backlog.
    pub fn encode(&self, format: Format, is_transactional: bool) -> (i64, String) {
        if format == Format::One && self.progress.backlog.is_empty() {
            return (self.progress.position, self.metadata_1());
        }
        let ahead = u8::from(is_transactional || self.target_next < 0);
        let packed = Packed {
            topic_id: self.topic_id.0,
            progress: self.progress.clone(),
            ahead,
            token: self.token.map(u64::to_be_bytes),
            epoch: self.epoch,
        };
        let bytes = postcard::to_allocvec(&packed).expect("a position has a size");
        let metadata = format!("{MAGIC_2}{}", Base64UrlUnpadded::encode_string(&bytes));
        (self.target_next + i64::from(ahead), metadata)
    }

    /// An offset without Weir's metadata was set by hand, and is treated as a source position.
    pub(crate) fn decode(committed: &CommittedOffset) -> Position {
        let (offset, text) = (committed.offset, committed.metadata.as_str());
        let ours = Position::decode_2(offset, text).or_else(|| Position::decode_1(offset, text));
        ours.unwrap_or_else(|| Position::new(TopicId::NONE, Progress::at(offset)))
    }

    fn decode_2(offset: i64, text: &str) -> Option<Position> {
        let bytes = Base64UrlUnpadded::decode_vec(text.strip_prefix(MAGIC_2)?).ok()?;
        let Packed { topic_id, progress, ahead, token, epoch } =
            postcard::from_bytes(&bytes).ok()?;
        progress.is_ordered().then(|| Position {
            target_next: offset - i64::from(ahead),
            token: token.map(u64::from_be_bytes),
            epoch,
            ..Position::new(TopicId(topic_id), progress)
        })
    }

    /// Earlier releases use only the end of the last pair.
    fn metadata_1(&self) -> String {
        let mut text = format!("{MAGIC_1} {:032x} ", u128::from_be_bytes(self.topic_id.0));
        if self.target_next > 0 {
            let last = (self.progress.position - 1).max(0);
            text += &format!("{last}-{last}@{}+1", self.target_next - 1);
        }
        match (self.token, self.epoch) {
            (Some(token), Some(epoch)) => format!("{text} {token:016x} e{epoch}"),
            (Some(token), None) => format!("{text} {token:016x}"),
            (None, _) => text,
        }
    }

    fn decode_1(offset: i64, text: &str) -> Option<Position> {
        let mut words = text.split(' ');
        words.next().filter(|magic| *magic == MAGIC_1)?;
        let id = u128::from_str_radix(words.next().filter(|id| id.len() == 32)?, 16).ok()?;
        let target_next = match words.next()?.rsplit_once('@') {
            Some((_, last)) => {
                let (base, records) = last.split_once('+')?;
                base.parse::<i64>().ok()?.checked_add(records.parse().ok()?)?
            }
            None => -1,
        };
        let token = words.next().and_then(|token| u64::from_str_radix(token, 16).ok());
        let epoch = words.next().and_then(|epoch| epoch.strip_prefix('e')?.parse().ok());
        let position = Position::new(TopicId(id.to_be_bytes()), Progress::at(offset));
        Some(Position { target_next, token, epoch, ..position })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TopicId = TopicId([0xab; 16]);

    fn decode((offset, metadata): (i64, impl Into<String>)) -> Position {
        let (topic, metadata) = ("t".into(), metadata.into());
        Position::decode(&CommittedOffset {
            topic,
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata,
        })
    }

    #[test]
    fn a_position_survives_both_formats() {
        for target_next in [-1, 5_000] {
            let (token, epoch) = (Some(7), Some(31_000_000));
            let position =
                Position { target_next, token, epoch, ..Position::new(ID, Progress::at(90)) };
            for format in [Format::One, Format::Two] {
                assert_eq!(decode(position.encode(format, true)), position);
                assert_eq!(decode(position.encode(format, false)), position);
            }
            assert_eq!(position.encode(Format::One, true).0, 90);
            assert_eq!(position.encode(Format::Two, true).0, target_next + 1);
        }
    }

    /// Kafka's `offset.metadata.max.bytes` is 4,096, but Event Hubs allows only 1,024.
    #[test]
    fn the_largest_backlog_fits_the_metadata() {
        let mut position = Position::new(ID, Progress::at(1 << 50));
        while position.progress.overtake(position.progress.position + (1 << 40)) {
            position.progress.position += 1;
        }
        let committed = position.encode(Format::One, true);
        assert!(committed.1.len() < 1_000, "{}", committed.1.len());
        assert_eq!(decode(committed), position);
    }

    #[test]
    fn stored_positions_are_understood() {
        let first = decode((100, "weir1 abababababababababababababababab 0-19@7+20,20-99@29+70"));
        assert_eq!(first, Position { target_next: 99, ..Position::new(ID, Progress::at(100)) });
        let second = decode((100, "w2:q6urq6urq6urq6urq6urq8gBAhQoPFABAQAAAAAAAAAHAQY"));
        let progress = Progress { position: 100, backlog: vec![10..20, 30..40] };
        let (token, epoch) = (Some(7), Some(3));
        assert_eq!(
            second,
            Position { target_next: 99, token, epoch, ..Position::new(ID, progress) }
        );
    }

    #[test]
    fn an_offset_that_was_set_by_hand_is_a_source_position() {
        for text in ["", "weir1", "weir1 xyz ", "hello", "weir1 00 1-2@3", "weir2 00 ", "w2:AAAA"] {
            assert_eq!(
                decode((5, text)),
                Position::new(TopicId::NONE, Progress::at(5)),
                "{text:?}"
            );
        }
    }
}
