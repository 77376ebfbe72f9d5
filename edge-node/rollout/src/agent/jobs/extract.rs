//! Reads the records of a pull into parcels, one partition after another.
//!
//! Timestamps can be out of order, so each partition is read from the first record of the range to
//! its end. The index skips most of that.

use super::Job;
use super::uplink::Setback;
use crate::answer::Position;
use crate::question::Extract;
use std::ops::ControlFlow;
use std::time::Duration;
use weir_admin::records::{Decoder, Filter, Loss, Output, Reader, Record, Span, offsets_at};
use weir_client::{Client, Topic};
use weir_mirror::fleet::parcel::{Parcel, Pulled};
use weir_net::runtime::{elapsed, now};

const DELETED: &str = "deleted at the source before it was pulled";
const DAMAGED: &str = "lost at the source to damage";

/// A parcel that fills slowly is sent after this much work, which a restart would otherwise repeat.
const FILL_TIME: Duration = Duration::from_secs(30);

pub struct Extractor<'a> {
    job: &'a Job,
    extract: &'a Extract,
    client: Client,
    topic: Topic,
    reader: Reader,
    /// The rest of the current partition.
    span: Option<Span>,
}

impl<'a> Extractor<'a> {
    pub async fn open(job: &'a Job, extract: &'a Extract) -> Result<Extractor<'a>, Setback> {
        let Extract { topic, since_ms, until_ms, sensors } = extract;
        if !job.readable.matches(topic) {
            return Err(Setback::Final(format!("the site's fleet.readable does not list {topic}")));
        }
        if let Some(reason) = job.host.port().safe_mode().message() {
            return Err(Setback::Final(format!("reading is {reason}")));
        }
        let client = job.client();
        let found = client.find_topic(topic).await.map_err(weir_admin::Error::from)?;
        let topic = found.ok_or(Setback::Final(format!("the site has no topic {topic}")))?;
        let (since, until, sensors) = (Some(*since_ms), Some(*until_ms), sensors.clone());
        let reader =
            Reader::new(Filter { since, until, sensors, ..Filter::default() }, Decoder::default());
        let reader = reader.with_index(job.host.index()).with_output(Output::Stored);
        Ok(Extractor { job, extract, client, topic, reader, span: None })
    }

    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Fills a parcel and advances the position, which ends with the last partition or at a limit.
    pub async fn fill(&mut self, parcel: &mut Parcel, at: &mut Position) -> weir_admin::Result<()> {
        let (limits, start) = (self.job.asked.question.limits, now());
        let work = limits.work().saturating_sub(Duration::from_millis(at.work_ms));
        let mut is_full = false;
        while !is_full && !at.has_ended && elapsed(start) < FILL_TIME {
            let mut span = match self.span.take() {
                Some(span) => span,
                None if at.partition as usize >= self.topic.partitions.len() => {
                    at.has_ended = true;
                    break;
                }
                None => self.enter(parcel, at).await?,
            };
            let mut visit = |Record { stored: it, .. }: &Record<'_>| {
                let (partition, offset, timestamp) = (it.partition, it.offset, it.timestamp);
                let (key, value, headers) = (it.key, it.value, it.headers);
                if at.records + parcel.records() >= limits.rows {
                    at.end_early(limits.rows_met());
                } else if parcel.push(&Pulled { partition, offset, timestamp, key, value, headers })
                {
                    return ControlFlow::Continue(());
                }
                ControlFlow::Break(())
            };
            if !span.is_empty() {
                is_full = self.reader.fetch(&self.client, &mut span, &mut visit).await?.is_break();
                for (offsets, loss) in self.reader.missing() {
                    let reason = if matches!(loss, Loss::Deleted) { DELETED } else { DAMAGED };
                    parcel.mark(at.partition, offsets.clone(), reason);
                }
            }
            if span.is_empty() {
                (at.partition, at.offset) = (at.partition + 1, None);
                continue;
            }
            (at.offset, self.span) = (Some(span.offset), Some(span));
            if elapsed(start) >= work {
                at.end_early(limits.work_met());
            }
        }
        at.work_ms += elapsed(start).as_millis() as u64;
        (at.records, at.gaps) = (at.records + parcel.records(), at.gaps + parcel.gaps());
        Ok(())
    }

    /// Finds the offsets to read in a partition. If the range starts before its oldest record, the
    /// deleted ones may have been part of it.
    async fn enter(&self, parcel: &mut Parcel, at: &Position) -> weir_admin::Result<Span> {
        let (topic, partition) = (&self.topic.name, at.partition);
        let log = self.client.log_range(topic, partition).await?;
        let offset = match at.offset {
            Some(offset) => offset,
            None => {
                let place = [(topic.clone(), partition)];
                let found = offsets_at(&self.client, &place, self.extract.since_ms.max(0)).await?;
                let first = found.into_values().next().unwrap_or(log.start);
                let oldest = offsets_at(&self.client, &place, 0).await?.into_values().next();
                if log.start > 0 && Some(first) <= oldest {
                    parcel.mark(partition, 0..log.start, DELETED);
                }
                first
            }
        };
        Ok(Span::new(topic, partition, offset..log.end))
    }
}
