//! Counts the site's sensors and finds the silent ones, by following its topics.
//!
//! Sensors are named as in `weir last`. A name counts as a sensor from its third reading on, which
//! leaves out settings, commands and wills that are published once. It is silent after three times
//! its longest recent pause. `fleet.sensor_timeout` sets a fixed time instead, and then one reading
//! that is not retained is enough.

use crate::gateway::observer::Observer;
use smol::Timer;
use std::cell::RefCell;
use std::collections::HashMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::Duration;
use weir_admin::readings::{name_of, sensor_topics};
use weir_admin::records::{Offsets, offsets_at, partitions_of};
use weir_admin::text::moment::Moment;
use weir_client::{Client, FetchFrom, LATEST, OwnedRecord};
use weir_mirror::HEADER_CLUSTER;
use weir_mirror::fleet::Settings;
use weir_mirror::fleet::record::SILENT_NAMES_MAX;

/// With both limits reached, the table takes 3 MB.
const SENSORS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 200;

const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// A pass reads at most this many of the newest records, shared among the partitions.
const PASS_RECORDS_MAX: i64 = 100_000;

/// A sensor is forgotten after this long.
const WINDOW_MS: i64 = 86_400_000;
const READINGS_MIN: u8 = 3;
/// Records that are closer together are one reading.
const PAUSE_MS_MIN: i64 = 1_000;
const SILENT_PAUSES: i64 = 3;
const SILENT_MS_MIN: i64 = 10 * 60_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// False until the topics have been read.
    pub is_known: bool,
    pub all: u32,
    pub silent: u32,
    /// The first few in alphabetical order.
    pub silent_names: Vec<String>,
}

#[derive(Default)]
pub struct Sensors {
    timeout_ms: Option<i64>,
    /// The next offset of each partition; empty before the first pass.
    positions: Offsets,
    found: HashMap<String, Sensor>,
    /// When a pass last skipped records. They may have come from any sensor that was not silent.
    skipped_ms: i64,
}

struct Sensor {
    last_ms: i64,
    /// The longest pause between two readings. It fades, so that an outage is forgotten.
    pause_ms: i64,
    readings: u8,
    is_retained: bool,
    is_silent: bool,
}

impl Sensors {
    /// Keeps `counts` up to date while it is `Some`.
    pub async fn watch(
        client: Client,
        settings: &Settings,
        observer: &Observer,
        counts: &RefCell<Option<Counts>>,
    ) -> Infallible {
        let timeout_ms = settings.sensor_timeout.map(|timeout| timeout.as_millis() as i64);
        let new = || Sensors { timeout_ms, ..Sensors::default() };
        let mut sensors = new();
        loop {
            if counts.borrow().is_none() {
                sensors = new();
                Timer::after(Duration::from_millis(500)).await;
                continue;
            }
            let now_ms = Moment::now().0;
            match sensors.read(&client, observer, now_ms).await {
                Ok(()) => {
                    let found = sensors.count(now_ms);
                    counts.borrow_mut().iter_mut().for_each(|counts| counts.clone_from(&found));
                }
                Err(error) => log::debug!("fleet: cannot read the sensors' records: {error}"),
            }
            Timer::after(PASS_INTERVAL.min(settings.interval)).await;
        }
    }

    async fn read(
        &mut self,
        client: &Client,
        observer: &Observer,
        now: i64,
    ) -> weir_admin::Result<()> {
        let queries = observer.bridge().queries().status();
        let mut topics = sensor_topics(client).await?;
        topics.retain(|it| !it.ends_with(".rejected") && queries.iter().all(|q| q.output != *it));
        let partitions = partitions_of(client, &topics, None).await?;
        let ends = offsets_at(client, &partitions, LATEST).await?;
        // A position beyond the end belongs to a topic that has been recreated.
        self.positions.retain(|partition, at| ends.get(partition).is_some_and(|end| *at <= *end));
        let new = partitions.into_iter().filter(|it| !self.positions.contains_key(it));
        let new: Vec<_> = new.collect();
        let starts = offsets_at(client, &new, now - self.window_ms()).await?;
        let start = |partition| self.positions.get(partition).or(starts.get(partition)).copied();
        let waiting = ends.iter().filter_map(|(it, end)| Some((it, start(it)?, *end)));
        let waiting: Vec<_> = waiting.collect();
        let share = fair_share(waiting.iter().map(|(_, start, end)| end - start).collect());
        for (key, start, end) in waiting {
            if end - start > share && self.positions.contains_key(key) {
                self.skipped_ms = now;
            }
            let offset = start.max(end - share);
            let mut at = [FetchFrom { topic: key.0.clone(), partition: key.1, offset }];
            while at[0].offset < end {
                let before = at[0].offset;
                let visit = |topic: &str, record: &OwnedRecord| {
                    self.add(topic, record, now);
                    ControlFlow::Continue(())
                };
                // A damaged batch must not hide the records after it in every later pass.
                if client.scan(&mut at, visit).await.is_err() {
                    (at[0].offset, self.skipped_ms) = (end, now);
                }
                // The rest is in an open transaction, or has no leader.
                if at[0].offset == before {
                    break;
                }
            }
            self.positions.insert(key.clone(), at[0].offset);
        }
        Ok(())
    }

    fn add(&mut self, topic: &str, record: &OwnedRecord, now_ms: i64) {
        let has = |header: &str| record.headers.iter().any(|(name, _)| name == header);
        let name = name_of(record).unwrap_or_else(|| topic.into());
        // A mirrored record is a command from the centre, or a reading of another site.
        if record.value.is_none() || has(HEADER_CLUSTER) || name.len() > NAME_BYTES_MAX {
            return;
        }
        let (last_ms, is_retained) = (record.timestamp.clamp(0, now_ms.max(0)), has("mqtt.retain"));
        if let Some(sensor) = self.found.get_mut(&name) {
            let pause_ms = last_ms - sensor.last_ms;
            if pause_ms >= PAUSE_MS_MIN {
                sensor.pause_ms = pause_ms.max(sensor.pause_ms - sensor.pause_ms / 16);
                sensor.readings = sensor.readings.saturating_add(1);
                (sensor.last_ms, sensor.is_silent) = (last_ms, false);
            }
        } else if self.found.len() < SENSORS_MAX {
            let first = Sensor { last_ms, pause_ms: 0, readings: 1, is_retained, is_silent: false };
            self.found.insert(name, first);
        }
    }

    fn count(&mut self, now_ms: i64) -> Counts {
        let (oldest_ms, is_full) = (now_ms - self.window_ms(), self.found.len() >= SENSORS_MAX);
        // Keys that never repeat must not keep sensors out of a full table.
        self.found.retain(|_, it| it.last_ms >= oldest_ms && !(is_full && it.readings == 1));
        let mut counts = Counts { is_known: true, ..Counts::default() };
        self.skipped_ms = self.skipped_ms.min(now_ms);
        for (name, sensor) in &mut self.found {
            // The clock may have been set back.
            sensor.last_ms = sensor.last_ms.min(now_ms);
            if sensor.readings < READINGS_MIN && (self.timeout_ms.is_none() || sensor.is_retained) {
                continue;
            }
            let learned_ms = sensor.pause_ms.saturating_mul(SILENT_PAUSES).max(SILENT_MS_MIN);
            let quiet_ms = now_ms - sensor.last_ms.max(self.skipped_ms);
            sensor.is_silent |= quiet_ms > self.timeout_ms.unwrap_or(learned_ms);
            counts.all += 1;
            if sensor.is_silent {
                counts.silent += 1;
                let names = &mut counts.silent_names;
                names.insert(names.partition_point(|it| it < name), name.clone());
                names.truncate(SILENT_NAMES_MAX);
            }
        }
        counts
    }

    fn window_ms(&self) -> i64 {
        WINDOW_MS.max(self.timeout_ms.unwrap_or(0) * 2)
    }
}

/// The most records that one partition may contribute to a pass, given how many wait in each.
fn fair_share(waiting: Vec<i64>) -> i64 {
    let total = |share: i64| waiting.iter().map(|records| share.min(*records)).sum::<i64>();
    let mut share = PASS_RECORDS_MAX;
    while share > 1 && total(share) > PASS_RECORDS_MAX {
        share /= 2;
    }
    share
}
