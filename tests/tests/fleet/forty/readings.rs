//! Numbered readings, and the check that each is at the centre once and in order, or covered by a
//! gap marker.

use super::cards::{OVERFLOW_READINGS, OWN, SHARED, SHARED_AT_CENTRE, Site};
use crate::fleet::harness::{LIMIT, centre};
use serde_json::Value;
use std::ops::Range;
use std::time::Duration;
use weir_client::{Acks, OwnedRecord};
use weir_protocol::batch::{Builder, Codec, ProducerStamp, seal};
use weir_protocol::rng::Rng;
use weir_tests::{Gateway, numbered, wait_for, wait_patiently};

const READINGS_PER_BATCH: usize = 10;

/// The numbers of the readings that one card has acknowledged.
pub struct Series(Range<u32>);

impl Series {
    /// Two series without common numbers. The numbers of the first are also its offsets, until
    /// the card is replaced.
    pub fn pair() -> [Series; 2] {
        [Series(0..0), Series(1_000_000..1_000_000)]
    }

    /// Writes `count` more readings as an idempotent producer, so that retries do no harm.
    pub fn write(&mut self, bootstrap: &str, topic: &str, count: u32, padding_bytes: usize) {
        let (client, mut noise) = (numbered::client(bootstrap), Rng::new(self.0.end.into()));
        let numbers = self.0.end..self.0.end + count;
        smol::block_on(async {
            // A mirror without a topic is a problem, and a site writes to only one of its two.
            for topic in [OWN, SHARED] {
                numbered::create(&client, topic, 1).await;
            }
            let producer = client.init_producer_id(None).await.unwrap();
            for first in numbers.clone().step_by(READINGS_PER_BATCH) {
                let mut builder = Builder::new();
                for number in (first..numbers.end).take(READINGS_PER_BATCH) {
                    // Noise, because padding that packs would not fill the log.
                    let mut value = format!("{number}:").into_bytes();
                    value.extend((0..padding_bytes).map(|_| noise.below(128) as u8));
                    let timestamp = numbered::first_timestamp();
                    builder.push(timestamp, Some(b"pump"), Some(&value), &[]);
                }
                let stamp = ProducerStamp {
                    producer_id: producer.producer_id,
                    producer_epoch: producer.producer_epoch,
                    base_sequence: (first - numbers.start) as i32,
                    transactional: false,
                };
                let (header, section) = builder.into_section();
                let batch = seal(header, Codec::None, &section, Some(stamp));
                client.produce(topic, 0, batch.into(), Acks::All).await.unwrap();
            }
        });
        self.0.end = numbers.end;
    }
}

/// Waits until a site's last readings are at the centre, and then checks all of them.
pub fn await_arrival(site: &Site) {
    let mut found = Vec::new();
    let is_complete = wait_patiently(LIMIT, || {
        let records = at_centre(site).concat();
        found = numbers(&records);
        let mut lasts = site.series.iter().filter_map(|series| series.0.clone().next_back());
        if lasts.all(|last| found.contains(&last)) {
            return Some(records);
        }
        std::thread::sleep(Duration::from_millis(300));
        None
    });
    let Some(records) = is_complete else {
        panic!("{} ({:?}) has only delivered {found:?}", site.name, site.fate);
    };
    let key = if site.topic == SHARED { format!("{}/pump", site.name) } else { "pump".into() };
    for record in records.iter().filter(|record| gap(record).is_none()) {
        assert_eq!(record.key.as_deref(), Some(key.as_bytes()), "{}", site.name);
    }
    let gaps: Vec<Range<u32>> =
        records.iter().filter_map(gap).filter(|it| !it.is_empty()).collect();
    let has_overflowed = site.series[0].0.end > OVERFLOW_READINGS;
    assert_eq!(!gaps.is_empty(), has_overflowed, "{} ({:?}): {gaps:?}", site.name, site.fate);
    assert_eq!(check(&site.series, &found, &gaps), Ok(()), "{} ({:?})", site.name, site.fate);
}

/// Each series must be complete and in order, apart from the numbers in `gaps`.
fn check(series: &[Series], found: &[u32], gaps: &[Range<u32>]) -> Result<(), String> {
    if let Some(number) = found.iter().find(|it| !series.iter().any(|one| one.0.contains(it))) {
        return Err(format!("{number} was never written"));
    }
    for Series(numbers) in series {
        let arrived: Vec<u32> = found.iter().copied().filter(|it| numbers.contains(it)).collect();
        let owed = numbers.clone().filter(|it| !gaps.iter().any(|gap| gap.contains(it)));
        if !owed.eq(arrived.iter().copied()) {
            return Err(format!("{numbers:?} has arrived as {arrived:?} with the gaps {gaps:?}"));
        }
    }
    Ok(())
}

/// Waits until the gateway knows that the centre has all of its records.
pub fn await_confirmation(gateway: &Gateway) {
    wait_for("the centre confirms all records", LIMIT, || {
        let status: Value = serde_json::from_str(&gateway.http("/api/v1/mirror")?.1).ok()?;
        status["routes"].as_array()?.iter().all(|route| route["lag"] == 0).then_some(())
    });
}

pub fn assert_one_partition_each(sites: &[Site]) {
    for site in sites {
        let used = at_centre(site).iter().filter(|records| !records.is_empty()).count();
        assert_eq!(used, 1, "{} ({:?})", site.name, site.fate);
    }
}

/// The committed records that carry a site's name, by partition.
fn at_centre(site: &Site) -> Vec<Vec<OwnedRecord>> {
    let topic = match site.topic {
        OWN => format!("{}.{OWN}", site.name),
        _ => SHARED_AT_CENTRE.into(),
    };
    let client = centre().client();
    smol::block_on(async {
        let Ok(found) = client.topic(&topic).await else { return Vec::new() };
        let mut partitions = Vec::new();
        for index in 0..found.partitions.len() as i32 {
            let mut records = numbered::records(&client, &topic, index).await;
            records.retain(|record| header(record, "weir.site") == Some(site.name.as_bytes()));
            partitions.push(records);
        }
        partitions
    })
}

fn numbers(records: &[OwnedRecord]) -> Vec<u32> {
    let readings = records.iter().filter(|record| gap(record).is_none());
    numbered::numbers(&readings.cloned().collect::<Vec<_>>())
}

/// The offsets that a gap marker stands for.
fn gap(record: &OwnedRecord) -> Option<Range<u32>> {
    header(record, "weir.gap")?;
    let marker: Value = serde_json::from_slice(record.value.as_ref().unwrap()).unwrap();
    let offset = |name: &str| marker[name].as_u64().unwrap() as u32;
    Some(offset("from")..offset("to"))
}

fn header<'a>(record: &'a OwnedRecord, name: &str) -> Option<&'a [u8]> {
    record.headers.iter().rev().find(|(it, _)| it == name)?.1.as_deref()
}

#[test]
fn the_check_finds_lost_repeated_and_reordered_readings() {
    let (series, gaps) = ([Series(0..5), Series(10..12)], [1..2, 2..3]);
    assert_eq!(check(&series, &[0, 10, 3, 11, 4], &gaps), Ok(()));
    let wrong: [&[u32]; 5] = [
        &[0, 10, 11, 4],
        &[0, 3, 3, 4, 10, 11],
        &[0, 3, 4, 11, 10],
        &[0, 1, 3, 4, 10, 11],
        &[0, 3, 4, 5, 10, 11],
    ];
    for found in wrong {
        assert!(check(&series, found, &gaps).is_err(), "{found:?}");
    }
}
