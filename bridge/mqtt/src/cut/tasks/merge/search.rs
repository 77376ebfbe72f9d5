//! Does the reading by which a merge finds its [duplicates](crate::cut::merge::Duplicates), and
//! announces the publishes that devices may still resend.

use super::site::read_local;
use super::writer::Writer;
use super::{site, turn};
use crate::cut::merge::{Conflicts, Duplicates, is_resent, is_unreleased, topic_of};
use crate::cut::{Correction, Cut, hash};
use crate::delivery::{LOG, header_of, mark_of};
use crate::net::context::Context;
use crate::notices::Unreleased;
use crate::sparkplug;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::time::Duration;
use weir_client::{Error, headers, record_timestamp};
use weir_net::runtime;
use weir_protocol::batch::{Header, Record};
use weir_protocol::local;

/// The site is searched from this long before the cut: a publish may have been stored that much
/// earlier than it was resent.
const MARGIN_MS: i64 = 60_000;

/// The number of unreleased publishes that fit into an announcement.
const ANNOUNCED_MAX: usize = 10_000;

/// Time in which the other gateways read an announcement, and store the resends that they have
/// accepted before it.
const ANNOUNCED_WITHIN: Duration = Duration::from_millis(200);

/// The session ids and sequences of QoS 2 publishes.
type Exchanges = HashSet<(u64, u64)>;

pub(super) struct Search {
    correction: Correction,
    /// The time of the cut's start or of its earliest record.
    first_ms: i64,
    /// The time of the earliest Sparkplug reading in each topic, which its device has chosen.
    first_readings_ms: BTreeMap<String, i64>,
    /// The offsets that have been searched in the partitions of users' topics.
    searched: BTreeMap<(String, i32), Range<i64>>,
    unreleased: Unreleased,
    /// The number of its publishes that were announced.
    announced_count: usize,
    /// A record with an earlier time may have had an entry that the site has trimmed.
    trimmed_ms: i64,
}

impl Search {
    /// The site's log may have entries of the cut from `log_from` on.
    pub fn new(cut: &Cut, correction: Correction, log_from: i64) -> Search {
        let positions = vec![(LOG.into(), 0, log_from)];
        Search {
            correction,
            first_ms: cut.since_ms,
            first_readings_ms: BTreeMap::new(),
            searched: BTreeMap::new(),
            unreleased: Unreleased { cut: cut.id, publishes: Vec::new(), positions },
            announced_count: 0,
            trimmed_ms: i64::MIN,
        }
    }

    pub fn may_be_trimmed(&self, record_ms: i64) -> bool {
        record_ms < self.trimmed_ms
    }

    pub async fn read_records(
        &mut self,
        context: &Context,
        Range { start: mut next, end }: Range<i64>,
        unreleased: &Exchanges,
        records: &mut Duplicates,
    ) -> Result<(), Error> {
        let mut each = |batch: &Header, record: &Record, offset| {
            let first_ms = match header_of(record, sparkplug::headers::TYPE).and(topic_of(record)) {
                Some(topic) => self.first_readings_ms.entry(topic.into()).or_insert(i64::MAX),
                None => &mut self.first_ms,
            };
            *first_ms = record_timestamp(batch, record.timestamp_delta).min(*first_ms);
            records.local(record, offset, unreleased);
        };
        while next < end {
            read_local(context, local::RECORDS, &mut next, end, &mut each).await?;
        }
        Ok(())
    }

    /// Notes a local entry, if its publish is unreleased or was resent here.
    pub fn note_entry(
        &mut self,
        (record, offset): (&Record, i64),
        unreleased: &Exchanges,
        entries: &mut Duplicates,
    ) {
        let Some(identity) = header_of(record, headers::EXCHANGE) else { return };
        let is_open = is_unreleased(record, unreleased);
        if (is_open || is_resent(record))
            && let Some(fingerprint) = entries.local_entry(record, offset)
            && is_open
        {
            self.unreleased.publishes.push((fingerprint, hash(&[identity])));
        }
    }

    /// Opens the topics of the local records, and finds where their search begins.
    pub async fn open_topics(
        &mut self,
        context: &Context,
        records: &Duplicates,
        writer: &mut Writer,
    ) -> Result<(), Error> {
        let mut topics = records.topics().clone();
        topics.insert(writer.default_topic().into());
        let specs: Vec<_> =
            topics.iter().map(|topic| context.peek().topics().spec_of(topic)).collect();
        writer.open(context, &specs).await?;
        let partitions = topics.iter().flat_map(|topic| {
            (0..writer.partitions_count(topic)).map(|index| (topic.clone(), index))
        });
        let new: Vec<_> = partitions.filter(|it| !self.searched.contains_key(it)).collect();
        let firsts = new.iter().map(|(topic, index)| self.first_offset(context, (topic, *index)));
        let firsts = site::concurrently(firsts).await?;
        for ((topic, index), first) in new.into_iter().zip(firsts) {
            self.unreleased.positions.push((topic.clone(), index, first));
            self.searched.insert((topic, index), first..first);
        }
        Ok(())
    }

    async fn first_offset(
        &self,
        context: &Context,
        (topic, index): (&str, i32),
    ) -> Result<i64, Error> {
        // Each gateway gives its records the time of its own clock.
        let spread_ms = context.site().clock_spread_ms;
        let first_ms =
            self.first_readings_ms.get(topic).map_or(self.first_ms, |ms| self.first_ms.min(*ms));
        let from_ms = first_ms + self.correction.by_ms().min(0) - spread_ms - MARGIN_MS;
        let end = context.client().log_end(topic, index).await?;
        let found = context.client().offset_at(topic, index, from_ms.max(0)).await?;
        Ok(if found < 0 { end } else { found })
    }

    /// Announces the unreleased publishes, if there are new ones. Those of later passes are too
    /// recent to have been resent, so only the first announcement is waited for.
    pub async fn announce(&mut self, context: &Context) -> Result<(), Error> {
        let publishes = &mut self.unreleased.publishes;
        let before = self.announced_count;
        if publishes.len() == before {
            return Ok(());
        }
        if publishes.len() > ANNOUNCED_MAX {
            publishes.drain(..publishes.len() - ANNOUNCED_MAX);
            weir_net::incident!(
                repeats,
                weir_protocol::limit_reached!(
                    "mqtt: the merge has over {ANNOUNCED_MAX} QoS 2 publishes without a PUBREL. \
                     The older ones may be stored twice if their devices resend them to another \
                     gateway"
                )
            );
        }
        self.announced_count = publishes.len();
        turn::announce(context, &self.unreleased).await?;
        if before == 0 {
            runtime::sleep(ANNOUNCED_WITHIN).await;
        }
        Ok(())
    }

    pub async fn search_topics(
        &mut self,
        context: &Context,
        records: &mut Duplicates,
    ) -> Result<(), Error> {
        let has_resent = records.take_resent();
        let records = &RefCell::new(records);
        let searches = self.searched.iter_mut().map(|((topic, index), searched)| async move {
            let partition = (topic.as_str(), *index);
            let known_to = searched.end;
            let mut each = |batch: &_, record: &Record, offset| match offset < known_to {
                true => records.borrow_mut().site_again(batch, record),
                false => records.borrow_mut().site(partition, batch, record),
            };
            let mut next = if has_resent { searched.start } else { known_to };
            site::records(context, partition, &mut next, &mut each).await?;
            searched.end = next.max(known_to);
            Ok(())
        });
        site::concurrently(searches).await.map(drop)
    }

    /// Searches the site's log for the originals of resent publishes. `read` is the part of it
    /// that the merge has read; it reads the rest later.
    pub async fn search_log(
        &mut self,
        context: &Context,
        read: Range<i64>,
        entries: &mut Duplicates,
        conflicts: &mut Conflicts,
    ) -> Result<(), Error> {
        let start = context.client().log_start(LOG, 0).await?;
        let mut next = self.first_offset(context, (LOG, 0)).await?;
        let mut first_ms = None;
        let is_trimmed = start > 0 && next <= start;
        let mut each = |batch: &Header, record: &Record, offset| {
            first_ms.get_or_insert(record_timestamp(batch, record.timestamp_delta));
            if offset < read.end
                && mark_of(record).is_none_or(|mark| mark.cut != self.unreleased.cut)
                && let Some(local) = entries.resolve_entry(record, true)
                && read.contains(&offset)
            {
                conflicts.repeated(local, offset);
            }
        };
        site::records(context, (LOG, 0), &mut next, &mut each).await?;
        if is_trimmed {
            let spread_ms = context.site().clock_spread_ms;
            self.trimmed_ms = first_ms.unwrap_or(i64::MAX).saturating_add(spread_ms);
        }
        Ok(())
    }
}
