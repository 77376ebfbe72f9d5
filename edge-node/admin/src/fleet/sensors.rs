//! The site's sensors, and which of them are silent. Reads no clock.
//!
//! | state | event | next |
//! |---|---|---|
//! | candidate | enough readings | live |
//! | candidate | no reading for a day | forgotten |
//! | live | no reading for its timeout | silent |
//! | silent | a reading | live |
//! | silent | an operator acknowledges it | retired |
//! | retired | a reading | candidate |
//! | retired | its readings are too old to be read again | forgotten |
//!
//! A sensor is saved whenever it changes its state, so that it can be missed after a restart, when
//! retention has long deleted its readings. Candidates are not saved.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use weir_mirror::fleet::Sensors;
use weir_mirror::fleet::record::SILENT_NAMES_MAX;
use weir_protocol::limit_reached;
use weir_value::sensor::{is_control_topic, is_reading};

/// With both limits reached, the table takes 4 MB.
const SENSORS_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 200;

/// The period from which sensors are learned.
const WINDOW_MS: i64 = 86_400_000;
const READINGS_MIN: u8 = 3;
/// Records that are closer together are one reading.
const PAUSE_MS_MIN: i64 = 1_000;
const SILENT_PAUSES: i64 = 3;
const SILENT_MS_MIN: i64 = 10 * 60_000;

/// The number of newly silent sensors that one pass names in the log.
const LOGGED_MAX: usize = 20;

#[derive(Default)]
pub struct Table {
    timeout_ms: Option<i64>,
    sensors: HashMap<String, Sensor>,
    /// The names whose saved record is out of date.
    unsaved: BTreeSet<String>,
    /// Records up to this time were skipped. They may be from any sensor that was not silent.
    skipped_ms: i64,
    is_full: bool,
}

/// The JSON keys are a stored format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sensor {
    /// The Kafka topic of its first reading.
    topic: String,
    state: State,
    last_ms: i64,
    /// The longest pause between two readings. It fades, so that an outage is forgotten.
    pause_ms: i64,
    readings: u8,
    is_retained: bool,
    /// The `fleet.sensor_timeout` under which it was found silent.
    timeout_ms: Option<i64>,
    /// Whether `last_ms` is the saved one, which later readings may have followed unseen.
    #[serde(skip)]
    is_restored: bool,
    #[serde(skip)]
    is_saved: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    #[default]
    Candidate,
    Live,
    Silent,
    Retired,
}

pub struct Reading<'a> {
    pub name: String,
    pub topic: &'a str,
    pub value: &'a [u8],
    pub at_ms: i64,
    pub is_retained: bool,
}

impl Table {
    /// `timeout_ms` is `fleet.sensor_timeout`.
    pub fn new(timeout_ms: Option<i64>) -> Table {
        Table { timeout_ms, ..Table::default() }
    }

    /// Applies a saved record. Call it before any reading is added.
    pub fn restore(&mut self, name: &str, sensor: Option<Sensor>) {
        self.sensors.remove(name);
        self.unsaved.remove(name);
        let Some(mut sensor) = sensor else { return };
        // Versions before 0.4 took these for sensors.
        if is_control_topic(name) {
            self.unsaved.insert(name.into());
            return;
        }
        if sensor.state == State::Silent && sensor.timeout_ms != self.timeout_ms {
            sensor.state = State::Live;
        }
        self.sensors.insert(name.into(), Sensor { is_restored: true, is_saved: true, ..sensor });
    }

    pub fn add(&mut self, Reading { name, topic, value, at_ms, is_retained }: Reading<'_>) {
        let first = || Sensor {
            topic: topic.into(),
            last_ms: at_ms,
            readings: 1,
            is_retained,
            ..Sensor::default()
        };
        let window_ms = self.window_ms();
        let Some(sensor) = self.sensors.get_mut(&name) else {
            let fits = self.sensors.len() < SENSORS_MAX && name.len() <= NAME_BYTES_MAX;
            if fits && is_reading(Some(value), is_retained) && !is_control_topic(&name) {
                self.sensors.insert(name, first());
            }
            return;
        };
        let (pause_ms, before) = (at_ms.saturating_sub(sensor.last_ms), sensor.state);
        if pause_ms < PAUSE_MS_MIN {
            return;
        }
        if before == State::Retired {
            *sensor = Sensor { is_saved: sensor.is_saved, ..first() };
        } else {
            if !std::mem::take(&mut sensor.is_restored) && pause_ms <= window_ms {
                sensor.pause_ms = pause_ms.max(sensor.pause_ms - sensor.pause_ms / 16);
            }
            (sensor.last_ms, sensor.readings) = (at_ms, sensor.readings.saturating_add(1));
        }
        if before == State::Silent {
            sensor.state = State::Live;
        }
        if sensor.state != before {
            self.unsaved.insert(name);
        }
    }

    /// Notes that records up to a time were not read.
    pub fn skip_until(&mut self, ms: i64) {
        self.skipped_ms = self.skipped_ms.max(ms);
    }

    /// Moves the sensors to the states that they have at this time.
    pub fn advance(&mut self, now_ms: i64) {
        let (oldest_ms, is_full) = (now_ms - self.window_ms(), self.sensors.len() >= SENSORS_MAX);
        self.skipped_ms = self.skipped_ms.min(now_ms);
        let mut logged = 0;
        self.sensors.retain(|name, sensor| {
            // The clock may have been set back.
            sensor.last_ms = sensor.last_ms.min(now_ms);
            let before = sensor.state;
            sensor.advance(self.timeout_ms, now_ms - sensor.last_ms.max(self.skipped_ms));
            // Keys that never repeat must not keep sensors out of a full table.
            let is_stale = sensor.last_ms < oldest_ms || is_full && sensor.readings == 1;
            let is_kept = !is_stale || matches!(sensor.state, State::Live | State::Silent);
            if sensor.state != before || !is_kept && sensor.is_saved {
                self.unsaved.insert(name.clone());
            }
            let is_new =
                sensor.state == State::Silent && (before != State::Silent || sensor.is_restored);
            if is_new && logged < LOGGED_MAX {
                log::warn!("fleet: sensor {name:?} in topic {} is silent", sensor.topic);
                logged += 1;
            }
            sensor.is_restored &= !is_new;
            is_kept
        });
        let is_full = self.sensors.len() >= SENSORS_MAX;
        if !std::mem::replace(&mut self.is_full, is_full) && is_full {
            limit_reached!(
                "fleet: the site has {SENSORS_MAX} sensors, so further ones are not watched. \
                 Acknowledge the silent ones to forget them"
            );
        }
    }

    /// Retires the silent sensors, if they are still those that were acknowledged.
    pub fn retire(&mut self, silence_id: u32) {
        if self.count().silence_id != silence_id {
            return;
        }
        for (name, sensor) in self.sensors.iter_mut().filter(|(_, it)| it.state == State::Silent) {
            sensor.state = State::Retired;
            self.unsaved.insert(name.clone());
        }
    }

    pub fn count(&self) -> Sensors {
        let mut count = Sensors::default();
        for (name, sensor) in &self.sensors {
            count.all += u32::from(matches!(sensor.state, State::Live | State::Silent));
            if sensor.state == State::Silent {
                let mix = |id: u32, byte: u8| id.wrapping_mul(16_777_619) ^ u32::from(byte);
                let id = name.bytes().fold(sensor.last_ms as u32, mix);
                count.silence_id = count.silence_id.wrapping_add(id);
                count.silent += 1;
            }
        }
        count
    }

    /// The first few silent sensors in alphabetical order. A name is part of a record, so a sensor
    /// whose topic is not `is_public` is described by that topic instead.
    pub fn silent_names(&self, is_public: &dyn Fn(&str) -> bool) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for (name, sensor) in self.sensors.iter().filter(|(_, it)| it.state == State::Silent) {
            let topic = &sensor.topic;
            let name = if is_public(topic) { name.clone() } else { format!("in topic {topic}") };
            if let Err(at) = names.binary_search(&name) {
                names.insert(at, name);
                names.truncate(SILENT_NAMES_MAX);
            }
        }
        names
    }

    /// The records to be saved; `None` deletes one. Call [`Table::saved`] once they are written.
    pub fn unsaved(&self) -> Vec<(&str, Option<&Sensor>)> {
        let stored = |name| self.sensors.get(name).filter(|it| it.state != State::Candidate);
        self.unsaved.iter().map(|name| (name.as_str(), stored(name))).collect()
    }

    pub fn saved(&mut self) {
        for name in std::mem::take(&mut self.unsaved) {
            if let Some(sensor) = self.sensors.get_mut(&name) {
                sensor.is_saved = sensor.state != State::Candidate;
            }
        }
    }

    /// Drops the changes that concern nothing stored, which would pile up while saving fails.
    pub fn not_saved(&mut self) {
        if self.unsaved.len() > 2 * SENSORS_MAX {
            self.unsaved.retain(|name| self.sensors.contains_key(name));
        }
    }

    pub fn window_ms(&self) -> i64 {
        WINDOW_MS.max(self.timeout_ms.unwrap_or(0) * 2)
    }
}

impl Sensor {
    fn advance(&mut self, timeout_ms: Option<i64>, quiet_ms: i64) {
        if matches!(self.state, State::Silent | State::Retired) {
            return;
        }
        let is_sensor = self.readings >= READINGS_MIN || timeout_ms.is_some() && !self.is_retained;
        let learned_ms = self.pause_ms.saturating_mul(SILENT_PAUSES).max(SILENT_MS_MIN);
        self.timeout_ms = timeout_ms;
        self.state = match quiet_ms > timeout_ms.unwrap_or(learned_ms) {
            _ if !is_sensor => State::Candidate,
            true => State::Silent,
            false => State::Live,
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const MINUTE_MS: i64 = 60_000;
    const MONTH: i64 = 31 * 24 * 60;

    /// A table and the records that it has saved.
    #[derive(Default)]
    struct Site(Table, HashMap<String, String>);

    impl Site {
        /// Adds readings, and returns the number of sensors and of silent ones at a later minute.
        fn check(&mut self, readings: &[i64], minute: i64) -> (u32, u32) {
            for at in readings {
                let (name, at_ms) = ("level".into(), at * MINUTE_MS);
                self.0.add(Reading {
                    name,
                    topic: "tanks",
                    value: b"1",
                    at_ms,
                    is_retained: false,
                });
            }
            self.0.advance(minute * MINUTE_MS);
            for (name, sensor) in self.0.unsaved() {
                self.1.remove(name);
                self.1.extend(sensor.map(|it| (name.into(), serde_json::to_string(it).unwrap())));
            }
            self.0.saved();
            (self.0.count().all, self.0.count().silent)
        }

        fn restart(&mut self) {
            self.0 = Table::default();
            for (name, json) in &self.1 {
                self.0.restore(name, serde_json::from_str(json).ok());
            }
        }
    }

    #[test]
    fn a_sensor_stays_silent_across_restarts_until_it_returns() {
        let mut site = Site::default();
        assert_eq!(site.check(&[1, 2, 3], 4), (1, 0));
        site.restart();
        assert_eq!(site.check(&[], MONTH), (1, 1));
        let id = site.0.count().silence_id;
        site.restart();
        assert_eq!((site.check(&[], MONTH), site.0.count().silence_id), ((1, 1), id));
        assert_eq!(site.check(&[], 2), (1, 1), "the clock was set back");
        assert_eq!(site.check(&[MONTH], MONTH), (1, 0));
        assert_eq!(site.check(&[], MONTH + 11), (1, 1), "the outage is not a usual pause");
        assert_ne!(site.0.count().silence_id, id);
    }

    #[test]
    fn an_acknowledged_sensor_is_not_learned_again_from_its_old_readings() {
        let mut site = Site::default();
        assert_eq!(site.check(&[1, 2, 3], 60), (1, 1));
        site.0.retire(site.0.count().silence_id ^ 1);
        assert_eq!(site.check(&[], 60), (1, 1));
        site.0.retire(site.0.count().silence_id);
        assert_eq!(site.check(&[], 60), (0, 0));
        site.restart();
        assert_eq!(site.check(&[1, 2, 3], 70), (0, 0));
        assert_eq!((site.check(&[], MONTH), site.1.len()), ((0, 0), 0));
    }

    #[test]
    fn discovery_topics_and_wills_are_no_sensors_even_if_they_were_saved_as_such() {
        let (mut site, discovery) = (Site::default(), "homeassistant/sensor/tank/config");
        site.1.insert(discovery.into(), r#"{"state":"silent","readings":3}"#.into());
        site.restart();
        for (name, value) in [(discovery, "{}"), ("tank/status", "online")] {
            for at_ms in [MINUTE_MS, 2 * MINUTE_MS, 3 * MINUTE_MS] {
                let (name, value) = (name.into(), value.as_bytes());
                site.0.add(Reading { name, topic: "tanks", value, at_ms, is_retained: true });
            }
        }
        assert_eq!((site.check(&[], 60), site.1.len()), ((0, 0), 0));
    }

    #[test]
    fn only_sensors_of_public_topics_are_named_and_the_saved_form_is_kept() {
        let mut site = Site::default();
        site.check(&[1, 2, 3], 60);
        assert_eq!(site.0.silent_names(&|_| true), ["level"]);
        assert_eq!(site.0.silent_names(&|_| false), ["in topic tanks"]);
        let json = concat!(
            r#"{"topic":"tanks","state":"silent","last_ms":180000,"pause_ms":60000,"#,
            r#""readings":3,"is_retained":false,"timeout_ms":null}"#
        );
        assert_eq!(site.1["level"], json);
    }
}
