//! The metadata that is committed with a source position.
//!
//! ```text
//! weir1 <source topic id, 32 hex digits> <pair>,<pair>,… [<token> [e<epoch>]]
//! pair: <first source offset>-<last source offset>@<base offset on the target>+<records>
//! token: of the process that committed it, 16 hex digits; releases before it leave it out and
//!        ignore it
//! epoch: the leader epoch of the last source batch before the position; likewise optional
//! ```
//!
//! Each process that runs a route generates a token and saves it at its site before committing
//! anything with it ([`super::store`]). A token on the target that the site does not know belongs
//! to another gateway with the same identity: a copied card, or this gateway before it was
//! restored.
//!
//! Why the pairs are stored here: those of the newest transaction are exact, cost only their bytes,
//! and cannot disagree with the position, since they are in the same record. Older pairs can be
//! derived from the records, because every repacked record carries `weir.offset`. A separate topic,
//! as in MirrorMaker 2, would add a partition to every transaction for data that is rarely needed.

use weir_core::types::TopicId;

/// Kafka's `offset.metadata.max.bytes` is 4,096; others are stricter.
const METADATA_BYTES_MAX: usize = 1_000;

const MAGIC: &str = "weir1";

/// Where a run of source offsets stands on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub first: i64,
    pub last: i64,
    pub target: i64,
    /// Fewer than the source offsets when those have holes.
    pub records: i32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Metadata {
    /// The topic that the position is of: another one of the same name starts over.
    pub topic_id: TopicId,
    /// Of the newest transaction that carried records, the oldest first.
    pub pairs: Vec<Pair>,
    /// Of the process that committed it.
    pub token: Option<u64>,
    /// The position is valid only if the source's log has this leader epoch up to there.
    pub epoch: Option<i32>,
}

impl Metadata {
    /// As many of the newest pairs as fit.
    pub fn encode(&self) -> String {
        let mut text = format!("{MAGIC} {:?} ", self.topic_id);
        let mut kept: Vec<String> = Vec::new();
        let token = match (self.token, self.epoch) {
            (Some(token), Some(epoch)) => format!(" {token:016x} e{epoch}"),
            (Some(token), None) => format!(" {token:016x}"),
            (None, _) => String::new(),
        };
        let mut bytes = text.len() + token.len();
        for pair in self.pairs.iter().rev() {
            let pair = format!("{}-{}@{}+{}", pair.first, pair.last, pair.target, pair.records);
            bytes += pair.len() + 1;
            if bytes > METADATA_BYTES_MAX {
                break;
            }
            kept.push(pair);
        }
        kept.reverse();
        text.push_str(&kept.join(","));
        text + &token
    }

    /// `None` when it is not ours: somebody set the offset by hand.
    pub fn decode(text: &str) -> Option<Metadata> {
        let mut words = text.split(' ');
        if words.next()? != MAGIC {
            return None;
        }
        let id = words.next()?;
        if id.len() != 32 || !id.is_ascii() {
            return None;
        }
        let id = u128::from_str_radix(id, 16).ok()?;
        let pairs = words.next()?.split(',').filter(|pair| !pair.is_empty()).map(Pair::decode);
        let pairs = pairs.collect::<Option<_>>()?;
        let token = words.next().and_then(|token| u64::from_str_radix(token, 16).ok());
        let epoch = words.next().and_then(|epoch| epoch.strip_prefix('e')?.parse().ok());
        Some(Metadata { topic_id: TopicId(id.to_be_bytes()), pairs, token, epoch })
    }

    /// The offset on the target after the last record.
    pub fn target_next(&self) -> i64 {
        self.pairs.last().map_or(-1, |pair| pair.target + i64::from(pair.records))
    }
}

impl Pair {
    fn decode(text: &str) -> Option<Pair> {
        let (source, target) = text.split_once('@')?;
        let (first, last) = source.split_once('-')?;
        let (target, records) = target.split_once('+')?;
        Some(Pair {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            target: target.parse().ok()?,
            records: records.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn metadata_comes_back_and_keeps_the_newest_pairs() {
        let pair = |n: i64| {
            let first = n * 1_000_000;
            Pair { first, last: first + 19, target: n, records: 10 }
        };
        let mut metadata = Metadata {
            topic_id: TopicId([0xab; 16]),
            pairs: (0..3).map(pair).collect(),
            token: Some(7),
            epoch: Some(31_000_000),
        };
        assert_eq!(Metadata::decode(&metadata.encode()), Some(metadata.clone()));
        assert_eq!(metadata.target_next(), 12);
        metadata.pairs = (0..500).map(pair).collect();
        let text = metadata.encode();
        assert!(text.len() <= METADATA_BYTES_MAX);
        let kept = Metadata::decode(&text).unwrap().pairs;
        assert_eq!(kept[..], metadata.pairs[500 - kept.len()..]);
        let empty = Metadata { token: Some(u64::MAX), ..Metadata::default() };
        assert_eq!(Metadata::decode(&empty.encode()), Some(empty));
    }

    #[test]
    fn what_the_first_release_committed_is_understood() {
        let text = "weir1 abababababababababababababababab 0-19@7+20,20-99@29+70";
        let metadata = Metadata::decode(text).unwrap();
        assert_eq!((metadata.topic_id, metadata.token), (TopicId([0xab; 16]), None));
        assert_eq!(metadata.target_next(), 99);
        assert_eq!(metadata.encode(), text);
    }

    #[test]
    fn metadata_of_others_is_not_ours() {
        for text in ["", "weir1", "weir1 xyz ", "hello", "weir1 00 1-2@3", "weir2 00 "] {
            assert_eq!(Metadata::decode(text), None, "{text:?}");
        }
    }
}
