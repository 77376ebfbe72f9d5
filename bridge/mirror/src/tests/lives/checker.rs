//! UpstreamExactlyOnce: compares the centre's records with those that the site has.

use std::collections::{BTreeMap, BTreeSet};

use weir_client::{Client, OwnedRecord};

use crate::gap::{GAP, Gap, is_marker_key};
use crate::origin::HEADER_PARTITION;
use crate::progress::Lane;
use crate::tests::world::block_on;

/// A partition of the source. Each record has a number that no other one has, in any history.
#[derive(Clone, Default)]
pub(super) struct Partition {
    /// By offset.
    pub numbers: Vec<u64>,
    pub start: usize,
    /// The offsets at which the manual's promises let a record be deleted without a gap marker.
    pub unmarked: std::ops::Range<usize>,
}

pub(super) fn value(partition: usize, number: u64, padding: &[u8]) -> Vec<u8> {
    [format!("{partition}:{number}:").as_bytes(), padding].concat()
}

/// The committed records of a target topic and its backfill topic, by their partitions.
#[derive(Clone, Default)]
pub(super) struct Arrived(pub Vec<Vec<OwnedRecord>>);

/// The records of the backfill topics that the centre has deleted.
#[derive(Default)]
pub(super) struct Deleted {
    pub records: Arrived,
    /// The records that went to a backfill topic after a backup that was then restored.
    pub forgotten: BTreeSet<u64>,
}

impl Arrived {
    pub fn read(centre: &Client, target: &str) -> Arrived {
        let mut partitions = Vec::new();
        for name in [Lane::Live, Lane::Backfill].map(|lane| lane.topic(target)) {
            let topic = block_on(centre.find_topic(&name)).unwrap();
            for partition in topic.into_iter().flat_map(|topic| topic.partitions) {
                let mut records = Vec::new();
                let read = centre.read_to_end(&name, partition.index, None, |it| records.push(it));
                block_on(read).unwrap();
                partitions.push(records);
            }
        }
        Arrived(partitions)
    }

    /// Fails if a record has arrived twice, or before an earlier one of its source partition.
    pub fn check_once_and_in_order(&self) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for records in &self.0 {
            let mut last = BTreeMap::new();
            for (partition, number) in records.iter().filter_map(parse) {
                if !seen.insert(number) {
                    return Err(format!("record {number} of partition {partition} has come twice"));
                }
                if let Some(later) = last.insert(partition, number).filter(|it| *it > number) {
                    return Err(format!("record {number} has come after record {later}"));
                }
            }
        }
        Ok(())
    }

    /// Fails if a record is missing, unless the source has deleted it and a marker says so, or it
    /// or its marker was among the records that the centre has `deleted`.
    pub fn check_complete(&self, source: &[Partition], deleted: &Deleted) -> Result<(), String> {
        let Deleted { records: deleted, forgotten } = deleted;
        let [arrived, had_arrived] = [self, deleted].map(Arrived::numbers);
        let gaps: Vec<_> = self.0.iter().chain(&deleted.0).flatten().filter_map(gap).collect();
        for (index, partition) in source.iter().enumerate() {
            let is_marked = |offset: usize| {
                let covers = |gap: &Gap| (gap.from..gap.to).contains(&(offset as i64));
                gaps.iter().any(|it| it.0 == index && covers(&it.1))
            };
            for (offset, number) in partition.numbers.iter().enumerate() {
                let is_gone = offset < partition.start;
                if !(arrived.contains(number)
                    || had_arrived.contains(number) && (is_gone || forgotten.contains(number))
                    || is_gone && (is_marked(offset) || partition.unmarked.contains(&offset)))
                {
                    return Err(format!("record {number} at {index}:{offset} is missing"));
                }
            }
        }
        Ok(())
    }

    pub fn numbers(&self) -> BTreeSet<u64> {
        self.0.iter().flatten().filter_map(parse).map(|(_, number)| number).collect()
    }

    /// Lists the records and markers of each partition, for a failure's message.
    pub fn describe(&self) -> String {
        let word = |record: &OwnedRecord| match (parse(record), gap(record)) {
            (Some((partition, number)), _) => format!("{partition}:{number}"),
            (_, gap) => format!("{gap:?}"),
        };
        let line = |records: &Vec<_>| records.iter().map(word).collect::<Vec<_>>().join(" ");
        self.0.iter().filter(|it| !it.is_empty()).map(line).collect::<Vec<_>>().join("\n")
    }
}

/// The source partition and the number of a record. `None` for a marker.
fn parse(record: &OwnedRecord) -> Option<(usize, u64)> {
    let words = record.value.as_deref()?.splitn(3, |byte| *byte == b':');
    let mut words = words.take(2).flat_map(std::str::from_utf8);
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

fn gap(record: &OwnedRecord) -> Option<(usize, Gap)> {
    let header = |name| record.headers.iter().find(|it| it.0 == name)?.1.as_deref();
    header(GAP).filter(|_| is_marker_key(record.key.as_deref()))?;
    let partition = std::str::from_utf8(header(HEADER_PARTITION)?).ok()?.parse().ok()?;
    Some((partition, serde_json::from_slice(record.value.as_deref()?).ok()?))
}
