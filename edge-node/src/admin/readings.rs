//! The newest value of every sensor, found by reading the topics from some time on. For `weir last`
//! and the console.

use crate::cli::consume::{at_time, partitions_of};
use crate::text::lossy;
use bytes::Bytes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Instant;
use weir_bridge::client::{Client, Error, FetchFrom, LATEST, OwnedRecord};
use weir_core::auth::matches;

#[derive(Serialize)]
pub struct Reading {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub value: Option<String>,
}

/// Bounds the memory of [`Readings`].
#[derive(Clone, Copy)]
pub struct Limits {
    pub sensors: usize,
    /// Bytes of all sensor names together. A Kafka key can be as large as a record.
    pub names_bytes: usize,
    /// Characters that are kept of each value.
    pub value_chars: usize,
}

pub struct Readings {
    client: Client,
    positions: Vec<FetchFrom>,
    filters: Vec<String>,
    limits: Limits,
    names_bytes: usize,
    pub found: BTreeMap<String, Reading>,
    pub records: u64,
    /// Whether sensors were left out because of the limits.
    pub is_full: bool,
}

impl Readings {
    /// Reads nothing yet. `filters`: MQTT topic filters; without any, all sensors.
    pub async fn since(
        client: &Client,
        topics: &[String],
        time: i64,
        filters: Vec<String>,
        limits: Limits,
    ) -> Result<Readings, Error> {
        let partitions = partitions_of(client, topics, None).await?;
        let starts = at_time(client, &partitions, time).await?;
        let from = |((topic, partition), offset)| FetchFrom { topic, partition, offset };
        Ok(Readings {
            client: client.clone(),
            positions: starts.into_iter().map(from).collect(),
            filters,
            limits,
            names_bytes: 0,
            found: BTreeMap::new(),
            records: 0,
            is_full: false,
        })
    }

    /// Takes up topics that were made since, and lets go of those that are gone.
    pub async fn follow(&mut self, topics: &[String]) -> Result<(), Error> {
        let known = &self.positions;
        let partitions = partitions_of(&self.client, topics, None).await?;
        let offset = |topic: &str, partition: i32| {
            let at = known.iter().find(|at| at.topic == topic && at.partition == partition);
            at.map_or(0, |at| at.offset)
        };
        let from = |(topic, partition): (String, i32)| FetchFrom {
            offset: offset(&topic, partition),
            topic,
            partition,
        };
        self.positions = partitions.into_iter().map(from).collect();
        Ok(())
    }

    /// Reads on to where the topics end now, or until some time; says whether it came to the end.
    /// `progress` is told how many records were read so far.
    pub async fn read(
        &mut self,
        until: Option<Instant>,
        mut progress: impl FnMut(u64),
    ) -> Result<bool, Error> {
        let started = Instant::now();
        let positions = self.positions.iter();
        let partitions: Vec<_> = positions.map(|at| (at.topic.clone(), at.partition)).collect();
        let ends = at_time(&self.client, &partitions, LATEST).await?;
        let is_behind = |at: &FetchFrom| {
            ends.get(&(at.topic.clone(), at.partition)).is_some_and(|end| at.offset < *end)
        };
        let client = self.client.clone();
        // The time spent listing the offsets of many partitions must not use up the time to read.
        let until = until.map(|until| until + started.elapsed());
        while self.positions.iter().any(is_behind) {
            if until.is_some_and(|until| Instant::now() >= until) {
                return Ok(false);
            }
            let mut positions = self.positions.clone();
            let visit = |at: &FetchFrom, record: &OwnedRecord| {
                self.records += 1;
                self.take(&at.topic, at.partition, record);
                ControlFlow::Continue(())
            };
            _ = client.scan(&mut positions, visit).await?;
            self.positions = positions;
            progress(self.records);
        }
        Ok(true)
    }

    fn take(&mut self, topic: &str, partition: i32, record: &OwnedRecord) {
        let name = name_of(record).unwrap_or_else(|| topic.into());
        if !self.filters.is_empty() && !self.filters.iter().any(|filter| matches(filter, &name)) {
            return;
        }
        match self.found.get(&name) {
            Some(known) if known.timestamp > record.timestamp => return,
            Some(_) => {}
            None if self.found.len() >= self.limits.sensors
                || name.len() > self.limits.names_bytes - self.names_bytes =>
            {
                self.is_full = true;
                return;
            }
            None => self.names_bytes += name.len(),
        }
        let reading = Reading {
            topic: topic.into(),
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            value: record.value.as_deref().map(|value| excerpt(value, self.limits.value_chars)),
        };
        self.found.insert(name, reading);
    }
}

/// The first characters of a value as text, without converting the rest.
pub fn excerpt(value: &[u8], chars: usize) -> String {
    let head = &value[..value.len().min(chars.saturating_mul(4))];
    let mut text: String = String::from_utf8_lossy(head).chars().take(chars).collect();
    text.shrink_to_fit();
    text
}

/// The MQTT topic, or the key of a record that came by Kafka. Where it has none, the Kafka topic is
/// the sensor.
fn name_of(record: &OwnedRecord) -> Option<String> {
    let header = record.headers.iter().find(|(name, _)| name == "mqtt.topic");
    let name: &Option<Bytes> = header.map_or(&record.key, |(_, value)| value);
    name.as_deref().map(lossy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_ends_between_characters() {
        assert_eq!(excerpt("🌡🌡🌡".as_bytes(), 2), "🌡🌡");
        assert_eq!(excerpt("a🌡🌡🌡".as_bytes(), 2), "a🌡");
        assert_eq!(excerpt(b"a\xffb", usize::MAX), "a\u{fffd}b");
    }
}
