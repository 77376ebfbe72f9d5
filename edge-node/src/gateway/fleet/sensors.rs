//! Counts the site's sensors and finds the silent ones, by following its topics.
//!
//! Sensors are named as in `weir last`. A name counts as a sensor from its third reading on, which
//! leaves out settings, commands and wills that are published once. It is silent after three times
//! its longest recent pause. `fleet.sensor_timeout` sets a fixed time instead, and then one reading
//! that is not retained is enough. Discovery, status and command topics never count.

use crate::gateway::observer::Observer;
use crate::status::{Kind, Status, health};
use smol::Timer;
use std::cell::RefCell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use weir_admin::fleet::sensors::{Reading, Table};
use weir_admin::readings::{Topics, name_of};
use weir_admin::records::{Offsets, offsets_at, partitions_of};
use weir_admin::text::moment::Moment;
use weir_client::{Client, FetchFrom, LATEST, OwnedRecord, TopicFilter};
use weir_mirror::HEADER_CLUSTER;
use weir_mirror::fleet::{Saved, Sensors, Settings};

const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// A pass reads at most this many of the newest records, shared among the partitions.
const PASS_RECORDS_MAX: i64 = 100_000;

/// After a burst of saves, there is one in each interval, so that flapping sensors spare the card.
const SAVE_BURST: u32 = 10;
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// `None` until the topics have been read.
    pub sensors: Option<Sensors>,
    /// The first few in alphabetical order.
    pub silent_names: Vec<String>,
    /// The silence that an operator has acknowledged.
    acknowledged: Option<u32>,
}

impl Counts {
    /// Notes whether the silence in a status was acknowledged, and returns the counts to report.
    pub fn reconcile(&mut self, status: &Status) -> Counts {
        let shown = status.fleet.as_ref().and_then(|it| it.sensors).filter(|it| it.silent > 0);
        if shown.is_some() && health::problems(status).iter().all(|it| it.kind != Kind::Sensor) {
            self.acknowledged = shown.map(|it| it.silence_id);
        }
        match self.sensors.filter(|it| Some(it.silence_id) == self.acknowledged) {
            Some(Sensors { all, silent, .. }) => {
                let sensors = Sensors { all: all - silent, ..Sensors::default() };
                Counts { sensors: Some(sensors), ..Counts::default() }
            }
            None => self.clone(),
        }
    }
}

pub struct Watcher {
    client: Client,
    /// The topics that are mirrored to the centre of the reports, which knows their sensors.
    public: Vec<TopicFilter>,
    /// `None` until the saved sensors have been read.
    table: Option<Table>,
    /// The next offset of each partition; empty before the first pass.
    positions: Offsets,
    /// The time at which a full burst of saves is allowed again.
    rested: Instant,
}

impl Watcher {
    pub fn new(client: Client, public: Vec<TopicFilter>) -> Watcher {
        let (table, positions) = Default::default();
        Watcher { client: client.budgeted(), public, table, positions, rested: Instant::now() }
    }

    /// Keeps `counts` up to date while it is `Some`.
    pub async fn run(
        &mut self,
        settings: &Settings,
        observer: &Observer,
        counts: &RefCell<Option<Counts>>,
    ) -> Infallible {
        loop {
            if counts.borrow().is_none() {
                (self.table, self.positions) = Default::default();
                Timer::after(Duration::from_millis(500)).await;
                continue;
            }
            self.retire(counts);
            if let Err(error) = self.pass(settings, observer, counts).await {
                log::debug!("fleet: cannot read the sensors' records: {error}");
            }
            if self.rested < Instant::now() + SAVE_INTERVAL * SAVE_BURST {
                self.save().await;
            }
            Timer::after(PASS_INTERVAL.min(settings.interval)).await;
        }
    }

    /// Saves the last changes.
    pub async fn close(&mut self, counts: &RefCell<Option<Counts>>) {
        self.retire(counts);
        self.save().await;
    }

    async fn pass(
        &mut self,
        settings: &Settings,
        observer: &Observer,
        counts: &RefCell<Option<Counts>>,
    ) -> weir_admin::Result<()> {
        if self.table.is_none() {
            let mut table = Table::new(settings.sensor_timeout.map(|it| it.as_millis() as i64));
            let mut saved = Saved::sensors(self.client.clone());
            saved.read(&mut |name, sensor| table.restore(name, sensor)).await?;
            // The first pass may be slow, and the site is not ok in the meantime.
            if self.table.insert(table).count().silent > 0 {
                self.publish(observer, counts);
            }
        }
        self.read(observer, Moment::now().0).await?;
        self.publish(observer, counts);
        Ok(())
    }

    fn publish(&self, observer: &Observer, counts: &RefCell<Option<Counts>>) {
        if let (Some(table), Some(counts)) = (&self.table, &mut *counts.borrow_mut()) {
            let is_public = |topic: &str| self.public.iter().any(|it| it.matches(topic));
            counts.silent_names = table.silent_names(&is_public);
            counts.sensors = Some(table.count());
            observer.fleet().set_sensors(counts.sensors);
        }
    }

    fn retire(&mut self, counts: &RefCell<Option<Counts>>) {
        let acknowledged = counts.borrow().as_ref().and_then(|it| it.acknowledged);
        if let Some((table, id)) = self.table.as_mut().zip(acknowledged) {
            table.retire(id);
        }
    }

    async fn save(&mut self) {
        let Some(table) = self.table.as_mut().filter(|it| !it.unsaved().is_empty()) else { return };
        self.rested = self.rested.max(Instant::now()) + SAVE_INTERVAL;
        let written = Saved::sensors(self.client.clone()).write(&table.unsaved()).await;
        match written {
            Ok(()) => table.saved(),
            Err(error) => {
                log::debug!("fleet: cannot save the sensors: {error}");
                table.not_saved();
            }
        }
    }

    /// Adds the new readings to the table, and advances it to `now`.
    async fn read(&mut self, observer: &Observer, now: i64) -> weir_admin::Result<()> {
        let (client, Some(table)) = (&self.client, &mut self.table) else { return Ok(()) };
        let queries = observer.bridge().queries().status().into_iter();
        let outputs: Vec<String> = queries.map(|query| query.output).collect();
        let mut topics = weir_admin::topics::names(client).await?;
        topics.retain(|topic| Topics::Except(&outputs).contains(topic));
        let partitions = partitions_of(client, &topics, None).await?;
        let ends = offsets_at(client, &partitions, LATEST).await?;
        // A position beyond the end belongs to a topic that has been recreated.
        self.positions.retain(|partition, at| ends.get(partition).is_some_and(|end| *at <= *end));
        let new = partitions.into_iter().filter(|it| !self.positions.contains_key(it));
        let new: Vec<_> = new.collect();
        let starts = offsets_at(client, &new, now - table.window_ms()).await?;
        let start = |partition| self.positions.get(partition).or(starts.get(partition)).copied();
        let waiting = ends.iter().filter_map(|(it, end)| Some((it, start(it)?, *end)));
        let waiting: Vec<_> = waiting.collect();
        let share = fair_share(waiting.iter().map(|(_, start, end)| end - start).collect());
        for (key, start, end) in waiting {
            let mut has_skipped = end - start > share;
            let offset = start.max(end - share);
            let mut at = [FetchFrom { topic: key.0.clone(), partition: key.1, offset }];
            while at[0].offset < end {
                let before = at[0].offset;
                let visit = |topic: &str, record: &OwnedRecord| {
                    let at_ms = record.timestamp.clamp(0, now.max(0));
                    if std::mem::take(&mut has_skipped) {
                        table.skip_until(at_ms);
                    }
                    reading(topic, record, at_ms).into_iter().for_each(|it| table.add(it));
                    ControlFlow::Continue(())
                };
                match client.scan(&mut at, visit).await {
                    Ok(_) => {}
                    Err(error) if error.is_memory() => return Err(error.into()),
                    // A damaged batch must not hide the records after it in every later pass.
                    Err(_) => {
                        at[0].offset = end;
                        table.skip_until(now);
                    }
                }
                // The rest is in an open transaction, or has no leader.
                if at[0].offset == before {
                    break;
                }
            }
            self.positions.insert(key.clone(), at[0].offset);
        }
        table.advance(now);
        Ok(())
    }
}

fn reading<'a>(topic: &'a str, record: &'a OwnedRecord, at_ms: i64) -> Option<Reading<'a>> {
    let has = |header: &str| record.headers.iter().any(|(name, _)| name == header);
    // A mirrored record is a command from the centre, or a reading of another site.
    record.value.as_deref().filter(|_| !has(HEADER_CLUSTER)).map(|value| {
        let name = name_of(record).unwrap_or_else(|| topic.into());
        Reading { name, topic, value, at_ms, is_retained: has("mqtt.retain") }
    })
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
