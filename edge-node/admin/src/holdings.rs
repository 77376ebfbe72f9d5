//! Predicts what a new mirror or sink sends first: on an old gateway, last year's readings.
//!
//! The JSON of these types is part of `/api/v1/holdings` and of a site's inventory.

use crate::Result;
use crate::records::{Output, Reader, Record, Span};
use crate::text::counted;
use crate::text::moment::format_time;
use crate::text::units::format_bytes;
use serde::{Deserialize, Serialize};
use std::ops::{ControlFlow, Range};
use weir_client::compress::compress;
use weir_client::reserved::is_reserved;
use weir_client::{Client, EARLIEST, LATEST, StartAt, Topic, TopicFilter};
use weir_mirror::{Direction, HEADER_OFFSET, Order, Route};
use weir_protocol::batch::{Builder, Codec};
use weir_protocol::small::OrderBy;

/// The largest topics, which are the ones that matter.
const TOPICS_MAX: usize = 30;
/// The newest records of a topic, from which the size of all is estimated.
const SAMPLE_RECORDS: i64 = 1_000;
const SAMPLE_BYTES: usize = 256 << 10;
/// The field names and the time that a sink adds to a record.
const SINK_RECORD_BYTES: u64 = 60;
/// Packet headers, acknowledgements and TLS add one part in this many.
const OVERHEAD_PARTS: u64 = 12;

/// A gateway's stored records, and the mirrors and sinks that already send them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holdings {
    pub topics: Vec<Holding>,
    pub outlets: Vec<Outlet>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holding {
    pub topic: String,
    pub records: u64,
    pub oldest_ms: Option<i64>,
    /// The mean size of a key with its value, and of a record in a mirror's compressed batch.
    pub plain_bytes: u64,
    pub compressed_bytes: u64,
}

/// An upward mirror or a sink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outlet {
    pub is_sink: bool,
    pub name: String,
    pub topics: Vec<String>,
    /// These two are a mirror's destination.
    pub bootstrap: Vec<String>,
    pub prefix: String,
    pub starts_at_latest: bool,
    pub is_live_first: bool,
    pub has_gzip: bool,
}

/// Counts the records of the largest topics, without reading any.
pub async fn count(client: &Client) -> Result<Vec<Holding>> {
    let mut all = Vec::new();
    for topic in client.cluster(None).await?.topics.iter().filter(|it| !is_reserved(&it.name)) {
        let ranges = ranges(client, topic).await?;
        let records = ranges.iter().map(|(_, it)| (it.end - it.start).max(0) as u64).sum();
        all.push(Holding { topic: topic.name.clone(), records, ..Holding::default() });
    }
    all.retain(|it| it.records > 0);
    all.order_by(|a, b| (b.records, &a.topic).cmp(&(a.records, &b.topic)));
    all.truncate(TOPICS_MAX);
    Ok(all)
}

/// Adds the ages and the sizes to the result of [`count`].
pub async fn measure(client: &Client, topics: &mut [Holding]) -> Result<()> {
    for holding in topics {
        let ranges = ranges(client, &client.topic(&holding.topic).await?).await?;
        let firsts: Vec<_> = ranges.iter().map(|it| (holding.topic.clone(), it.0, 0)).collect();
        let times = client.list_offsets(&firsts).await?.into_iter().map(|it| it.timestamp);
        holding.oldest_ms = times.filter(|ms| *ms > 0).min();
        let Some((partition, log)) = ranges.into_iter().max_by_key(|it| it.1.end - it.1.start)
        else {
            continue;
        };
        let newest = log.start.max(log.end - SAMPLE_RECORDS)..log.end;
        holding.sample(client, Span::new(&holding.topic, partition, newest)).await?;
    }
    Ok(())
}

async fn ranges(client: &Client, topic: &Topic) -> Result<Vec<(i32, Range<i64>)>> {
    let at = |time| {
        Vec::from_iter(topic.partitions.iter().map(|it| (topic.name.clone(), it.index, time)))
    };
    let (starts, ends) =
        (client.list_offsets(&at(EARLIEST)).await?, client.list_offsets(&at(LATEST)).await?);
    Ok(starts
        .iter()
        .zip(ends)
        .map(|(start, end)| (end.partition, start.offset..end.offset))
        .collect())
}

impl Holding {
    async fn sample(&mut self, client: &Client, mut span: Span) -> Result<()> {
        let (mut reader, mut batch, mut plain) =
            (Reader::default().with_output(Output::Stored), Builder::new(), 0);
        let mut visit = |Record { stored: it, .. }: &Record<'_>| {
            let offset = it.offset.to_string();
            let origin = [(HEADER_OFFSET, Some(offset.as_bytes()))];
            batch.push_with(it.timestamp, it.key, it.value, it.headers, &origin);
            plain += [it.key, it.value].iter().flatten().map(|it| it.len() as u64).sum::<u64>();
            if batch.len() < SAMPLE_BYTES {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        while !span.is_empty() && reader.fetch(client, &mut span, &mut visit).await?.is_continue() {
        }
        let (count, (_, section)) = (batch.records_count().max(1) as u64, batch.into_section());
        let compressed = compress(Codec::Zstd, &section).map_or(section.len(), |it| it.len());
        (self.plain_bytes, self.compressed_bytes) =
            (plain.div_ceil(count), (compressed as u64).div_ceil(count));
        Ok(())
    }
}

impl Holdings {
    /// Describes each of the wanted mirrors and sinks that would start on stored records.
    pub fn forecast(&self, wanted: &[Outlet]) -> Vec<String> {
        let describe = |outlet: &Outlet| {
            let earlier: Vec<_> = self
                .outlets
                .iter()
                .filter(|it| it.continues_as(outlet))
                .map(Outlet::filter)
                .collect();
            let own = outlet.filter();
            let is_new = |it: &&Holding| {
                own.matches(&it.topic) && !earlier.iter().any(|filter| filter.matches(&it.topic))
            };
            let topics: Vec<&Holding> = self.topics.iter().filter(is_new).collect();
            (!topics.is_empty()).then(|| outlet.describe(&topics))
        };
        wanted.iter().filter_map(describe).collect()
    }

    /// Whether these counts differ enough from earlier ones to change a forecast.
    pub fn differs_from(&self, earlier: &Holdings) -> bool {
        let records = |all: &Holdings, topic: &str| {
            all.topics.iter().find(|it| it.topic == topic).map_or(0, |it| it.records)
        };
        let differs = |it: &Holding| {
            let (now, before) = (records(self, &it.topic), records(earlier, &it.topic));
            now.abs_diff(before) > (before / 4).max(SAMPLE_RECORDS as u64)
        };
        self.outlets != earlier.outlets || self.topics.iter().chain(&earlier.topics).any(differs)
    }
}

impl Outlet {
    pub fn all(mirrors: &[Route], sinks: &[weir_sink::Settings]) -> Vec<Outlet> {
        let mirrors = mirrors.iter().filter(|it| it.direction == Direction::Up).map(|it| Outlet {
            name: it.name.clone(),
            topics: it.topics.clone(),
            bootstrap: it.bootstrap.clone(),
            prefix: it.prefix.clone(),
            starts_at_latest: it.start == StartAt::Latest,
            is_live_first: it.order == Order::LiveFirst,
            ..Outlet::default()
        });
        let sinks = sinks.iter().map(|it| Outlet {
            is_sink: true,
            name: it.name.clone(),
            topics: it.topics.clone(),
            starts_at_latest: it.start == StartAt::Latest,
            has_gzip: it.gzip,
            ..Outlet::default()
        });
        mirrors.chain(sinks).collect()
    }

    fn filter(&self) -> TopicFilter {
        TopicFilter::new(&self.topics).unwrap_or_default()
    }

    /// A sink's position goes with its name, and a mirror's with its destination.
    fn continues_as(&self, next: &Outlet) -> bool {
        let is_same_centre = self.bootstrap.iter().any(|it| next.bootstrap.contains(it));
        match (self.is_sink, next.is_sink) {
            (true, true) => self.name == next.name,
            (false, false) => is_same_centre && self.prefix == next.prefix,
            _ => false,
        }
    }

    fn describe(&self, topics: &[&Holding]) -> String {
        let names =
            crate::text::abridged(&Vec::from_iter(topics.iter().map(|it| it.topic.clone())));
        let name = format!("{} {}", if self.is_sink { "sink" } else { "mirror" }, self.name);
        let sum = |of: &dyn Fn(&Holding) -> u64| {
            topics.iter().map(|it| it.records.saturating_mul(of(it))).fold(0, u64::saturating_add)
        };
        let records = counted(sum(&|_| 1) as usize, "stored record");
        if self.starts_at_latest {
            return format!(
                "{name} starts with new records, and leaves out about {records} of {names}"
            );
        }
        let bytes = sum(&|it| match self.is_sink && !self.has_gzip {
            true => it.plain_bytes.saturating_add(SINK_RECORD_BYTES),
            false => it.compressed_bytes,
        });
        let cost = format_bytes(bytes.saturating_add(bytes / OVERHEAD_PARTS));
        let oldest =
            topics.iter().filter_map(|it| u64::try_from(it.oldest_ms?).ok()).min().map(format_time);
        let oldest = oldest.map(|time| {
            format!(", the oldest from {}", time.split('T').next().unwrap_or_default())
        });
        let verb = if self.is_live_first { "sends new records, and then" } else { "first sends" };
        let advice = match (self.is_live_first, self.is_sink) {
            (true, _) => "start = \"latest\" leaves them out",
            (_, true) => "New ones wait unless you set start = \"latest\"",
            _ => "New ones wait unless you set start = \"latest\" or order = \"live-first\"",
        };
        let first = format!("about {records} of {names}{}", oldest.unwrap_or_default());
        format!("{name} {verb} {first}, which costs about {cost} on the link. {advice}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_without_a_position_at_its_destination_is_forecast() {
        let holding = |topic: &str| Holding {
            topic: topic.into(),
            records: 1_000_000,
            oldest_ms: Some(1_767_323_045_000),
            plain_bytes: 40,
            compressed_bytes: 12,
        };
        let mirror = |name: &str, prefix: &str, topics: &str| Outlet {
            name: name.into(),
            topics: vec![topics.into()],
            bootstrap: vec!["centre:9092".into()],
            prefix: prefix.into(),
            ..Outlet::default()
        };
        let old = mirror("old", "p.", "a");
        let all = Holdings { topics: vec![holding("a"), holding("b")], outlets: vec![old.clone()] };
        for (outlet, expected) in [
            (mirror("renamed", "p.", "a"), ""),
            (
                mirror("old", "p.", "a|b"),
                "1,000,000 stored records of b, the oldest from 2026-01-02",
            ),
            (
                mirror("old", "q.", ".*"),
                "of a, b, the oldest from 2026-01-02, which costs about 24.8 MiB",
            ),
            (Outlet { is_sink: true, ..old.clone() }, "costs about 103 MiB"),
            (Outlet { is_sink: true, starts_at_latest: true, ..old }, "leaves out about 1,000,000"),
        ] {
            let text = all.forecast(&[outlet]).concat();
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
    }
}
