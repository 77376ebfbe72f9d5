//! Merges the three parts of a cut's messages: their records, their retained copies, and their
//! entries in the delivery log.

use super::commands::Commands;
use super::search::Search;
use super::site::{self, read_local};
use super::writer::Writer;
use crate::cut::merge::{Conflicts, Duplicates, is_resent, topic_of};
use crate::cut::tasks::alarms::is_from_alarm;
use crate::cut::tasks::{current_cut, update_cut, with_alone};
use crate::cut::{Correction, Cut, Mark, Offsets, hash};
use crate::delivery::{
    LOG, Message, Newest, RETAINED, Retained, Safeguard, SiteLog, each_record, entry, header_of,
    mark_of,
};
use crate::encoding::Header;
use crate::ingest::Record as NewRecord;
use crate::net::context::Context;
use crate::session::{WILL, parse_exchange};
use futures_lite::future;
use std::collections::HashMap;
use std::time::Duration;
use weir_client::headers::{LOCAL_CLOCK, LOCAL_GROUPS, LOCAL_TO};
use weir_client::{Dating, Error, headers, record_timestamp};
use weir_packet::slab::Key;
use weir_protocol::batch::{self, Record};
use weir_protocol::local;
use weir_protocol::small::SmallSet;

pub(super) struct Messages {
    cut: Cut,
    correction: Correction,
    writer: Writer,
    /// The local offsets that the next pass continues at.
    next: Offsets,
    /// The duplicates among the records, and among the entries.
    records: Duplicates,
    entries: Duplicates,
    conflicts: Conflicts,
    newest: Newest,
    search: Search,
    commands: Commands,
    /// The site's log and retained messages, as far as they were read.
    site: SiteLog,
    /// The times of the site's retained messages since the cut began, by their keys' hashes.
    retained_ms: HashMap<u64, i64>,
}

impl Messages {
    pub async fn new(
        context: &Context,
        producer: (i64, i16),
        correction: Correction,
    ) -> Result<Messages, Error> {
        let cut = current_cut(context)?;
        let (log_from, retained_from) = future::try_zip(
            site::common_end(context, LOG, cut.starts.log, cut.epochs[0]),
            site::common_end(context, RETAINED, cut.starts.retained, cut.epochs[1]),
        )
        .await?;
        // The entries in doubt come first.
        let mut entries = Duplicates::new(&cut, cut.log_merged_to);
        let mut next = cut.starts.log;
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            let fetched = context.store().read(local::LOG, next, Duration::ZERO).await?;
            next = each_record(&fetched, next, |_, record, offset| {
                has_more = header_of(record, LOCAL_TO).is_some();
                if has_more {
                    entries.note_doubt(record, offset);
                }
            });
        }
        Ok(Messages {
            correction,
            writer: Writer::new(context, producer).await?,
            next: cut.starts,
            records: Duplicates::new(&cut, cut.records_merged_to),
            entries,
            conflicts: Conflicts::default(),
            newest: Newest::default(),
            search: Search::new(&cut, correction, log_from),
            commands: Commands::new(context, log_from),
            site: SiteLog {
                unread: log_from..log_from,
                retained: Retained::default(),
                retained_from,
            },
            retained_ms: HashMap::new(),
            cut,
        })
    }

    /// Merges all that is durable in the local store. `moved` are the subscribers that continue at
    /// another gateway. Returns the number of local records that it has read.
    pub async fn pass(&mut self, context: &Context, moved: &SmallSet<Key>) -> Result<i64, Error> {
        let ends = context.peek().indexed_ends();
        let before = self.next;
        self.commands.set_moved(moved);
        self.find_duplicates(context, ends).await?;
        self.commands.announce(context).await?;
        self.merge_records(context, ends.records).await?;
        self.merge_retained(context, ends.retained).await?;
        self.merge_entries(context, ends.log, moved).await?;
        context.hub().update_merge(|merge| merge.blocked = None);
        Ok(self.next.records - before.records)
    }

    pub fn has_merged(&self, ends: &Offsets) -> bool {
        let Offsets { log, retained, records, .. } = self.next;
        log >= ends.log && retained >= ends.retained && records >= ends.records
    }

    pub fn records_count(&self) -> i64 {
        self.next.records - self.cut.starts.records
    }

    pub fn finish(self, context: &Context) -> (SiteLog, Conflicts) {
        self.commands.finish(context);
        (self.site, self.conflicts)
    }

    /// Finds the duplicates among the local records and entries below `ends`.
    async fn find_duplicates(&mut self, context: &Context, ends: Offsets) -> Result<(), Error> {
        let Messages { search, records, entries, conflicts, writer, site, next, .. } = self;
        let unreleased = context.peek().unreleased();
        if next.records < ends.records {
            search.read_records(context, next.records..ends.records, &unreleased, records).await?;
            search.open_topics(context, records, writer).await?;
        }
        let mut each = |batch: &_, record: &Record, offset| {
            self.commands.note(context, (batch, record, offset), self.correction);
            search.note_entry((record, offset), &unreleased, entries);
        };
        let mut from = next.log;
        while from < ends.log {
            read_local(context, local::LOG, &mut from, ends.log, &mut each).await?;
        }
        search.announce(context).await?;
        if next.records < ends.records {
            search.search_topics(context, records).await?;
        }
        if entries.take_resent() {
            search.search_log(context, site.unread.clone(), entries, conflicts).await?;
        }
        Ok(())
    }

    async fn merge_records(&mut self, context: &Context, end: i64) -> Result<(), Error> {
        self.next.records = self.next.records.max(self.cut.records_merged_to);
        while self.next.records < end {
            let from = self.next.records;
            let mut found = 0;
            let mut count = 0;
            let mut each = |batch: &batch::Header, record: &Record, offset| {
                found += 1;
                let Some(topic) = topic_of(record).filter(|_| !self.records.contains(offset))
                else {
                    return;
                };
                let mark = Mark::text(self.cut.id, offset);
                let clears = record.value.is_some_and(<[u8]>::is_empty)
                    && header_of(record, headers::RETAIN).is_some();
                let timestamp = record_timestamp(batch, record.timestamp_delta);
                let record = NewRecord {
                    timestamp: self.correction.redate(timestamp, Dating::of(record)),
                    key: record.key.unwrap_or_default(),
                    // A gateway that has started alone did not know whether the topic is compacted.
                    value: record.value.filter(|_| !clears || !self.writer.is_compacted(topic)),
                    headers: &marked(record, &mark),
                };
                self.writer.push(context, topic, &record);
                count += 1;
            };
            read_local(context, local::RECORDS, &mut self.next.records, end, &mut each).await?;
            self.writer.flush(context).await?;
            let next = self.next.records;
            update_cut(context, |cut| cut.records_merged_to = next).await?;
            self.records.forget_below(next);
            context.peek().counters().lock().merged += count;
            if let lost @ 1.. = next - from - found {
                context.peek().counters().lock().unstored += lost as u64;
                log::error!(
                    "mqtt: {lost} records from the cut are lost, because the log was full or is \
                     damaged. Raise flash.bytes if the gateway must outlast longer cuts"
                );
            }
        }
        Ok(())
    }

    /// Writes the newest local message of each topic, unless the site has a newer one.
    async fn merge_retained(&mut self, context: &Context, end: i64) -> Result<(), Error> {
        loop {
            self.read_retained(context).await?;
            if self.next.retained >= end {
                return Ok(());
            }
            let mut each = |batch: &batch::Header, record: &Record, offset| {
                let key = record.key.unwrap_or_default();
                let newest =
                    context.peek().delivery().retained().offset_of(&String::from_utf8_lossy(key));
                let timestamp =
                    self.correction.apply(record_timestamp(batch, record.timestamp_delta));
                let is_older =
                    self.retained_ms.get(&hash(&[key])).is_some_and(|it| *it > timestamp);
                if newest == record.value.map(|_| offset)
                    && !is_from_alarm(record)
                    && !(is_older && Safeguard::Conflicts.holds())
                {
                    let mark = Mark::text(self.cut.id, offset);
                    let headers = &marked(record, &mark);
                    let record = NewRecord { timestamp, key, value: record.value, headers };
                    self.writer.push(context, RETAINED, &record);
                }
            };
            read_local(context, local::RETAINED, &mut self.next.retained, end, &mut each).await?;
            self.writer.flush(context).await?;
        }
    }

    async fn read_retained(&mut self, context: &Context) -> Result<(), Error> {
        let (SiteLog { retained, retained_from, .. }, cut) = (&mut self.site, self.cut.id);
        let mut next = retained.end();
        let mut each = |fetched: &_, from: i64| {
            retained.read(fetched);
            each_record(fetched, from.max(*retained_from), |batch, record, _| {
                let key = hash(&[record.key.unwrap_or_default()]);
                let time_ms = record_timestamp(batch, record.timestamp_delta);
                match mark_of(record).is_some_and(|mark| mark.cut == cut) {
                    true => self.retained_ms.remove(&key),
                    false => self.retained_ms.insert(key, time_ms),
                };
            });
            retained.end().max(from)
        };
        site::responses(context, (RETAINED, 0), &mut next, &mut each).await
    }

    async fn merge_entries(
        &mut self,
        context: &Context,
        end: i64,
        moved: &SmallSet<Key>,
    ) -> Result<(), Error> {
        loop {
            self.read_log(context).await?;
            if self.next.log >= end {
                return Ok(());
            }
            let mut next = self.next.log;
            let mut each =
                |_: &_, record: &Record, offset| self.merge_entry(context, record, offset, moved);
            read_local(context, local::LOG, &mut next, end, &mut each).await?;
            self.writer.flush(context).await?;
            update_cut(context, |cut| cut.log_merged_to = cut.log_merged_to.max(next)).await?;
            self.entries.forget_below(next.max(self.cut.log_merged_to));
            self.next.log = next;
        }
    }

    fn merge_entry(
        &mut self,
        context: &Context,
        record: &Record,
        offset: i64,
        moved: &SmallSet<Key>,
    ) {
        let Some(message) = record.value.and_then(entry::decode) else { return };
        if is_from_alarm(record) {
            // Its receivers get no older command from the site.
            let time = self.correction.redate(message.time, Dating::of(record));
            self.conflicts.local(&Message { time, ..message }, offset, None, false);
            return;
        }
        let message = Message { time: self.correction.apply(message.time), ..message };
        let exchange = header_of(record, headers::EXCHANGE).and_then(parse_exchange);
        let twin = self.records.twin_of(record);
        let is_will = matches!(exchange, Some((.., WILL)));
        let identity = twin.map(|twin| twin.identity);
        let is_superseded = self.conflicts.local(&message, offset, identity, is_will);
        // The gateway that has had the resend is responsible for the entry.
        let is_logged =
            twin.is_some_and(|twin| !is_resent(record) || self.search.may_be_trimmed(twin.time_ms));
        if offset < self.cut.log_merged_to || is_logged || self.entries.contains(offset) {
            return;
        }
        if is_superseded {
            context.peek().counters().lock().superseded += 1;
            return;
        }
        let mut mark = Mark::text(self.cut.id, offset);
        let groups = header_of(record, LOCAL_GROUPS).unwrap_or_default();
        mark.push_str(&String::from_utf8_lossy(groups));
        context.peek().delivery().add_receivers((message.topic, offset), moved, &mut mark);
        let read_to = self.site.unread.end.to_string();
        let headers = &mut marked(record, &mark);
        headers.push((headers::MERGE_READ_TO, Some(read_to.as_bytes())));
        let timestamp = context.site_ms() + self.correction.by_ms();
        let value = Some(&entry::encode(&message)[..]);
        self.writer.push(context, LOG, &NewRecord { timestamp, key: b"", value, headers });
    }

    async fn read_log(&mut self, context: &Context) -> Result<(), Error> {
        let twins = self.records.twins();
        let diverged_at = self.site.unread.start;
        let mut each = |batch: &batch::Header, record: &Record, offset| {
            context.peek().mode().note_entry(record, offset);
            let message = record.value.and_then(entry::decode);
            let mut is_overtaken = |it| self.newest.is_overtaken((batch, record, offset), &it);
            if let Some(local) = self.entries.resolve_doubt((LOG, 0), batch, record) {
                self.conflicts.repeated(local, offset);
            } else if let Some(mark) = mark_of(record).filter(|mark| mark.cut == self.cut.id) {
                self.entries.site((LOG, 0), batch, record);
                if mark.offset >= self.cut.log_merged_to && message.is_some_and(is_overtaken) {
                    context.peek().counters().lock().superseded += 1;
                }
            } else if let Some(message) = message {
                let earlier = with_alone(context, |it| it.offset_before_cut(&message)).flatten();
                let earlier = earlier.filter(|earlier| *earlier >= diverged_at);
                if let Some(earlier) = earlier.or_else(|| self.entries.resolve_entry(record, false))
                {
                    self.conflicts.repeated(earlier, offset);
                }
                if is_overtaken(message) {
                    self.conflicts.overtaken(offset);
                }
                let identity = header_of(record, headers::EXCHANGE).map(|it| hash(&[it]));
                self.conflicts.site(&message, offset, identity.filter(|it| twins.contains(it)));
            }
        };
        site::records(context, (LOG, 0), &mut self.site.unread.end, &mut each).await
    }
}

/// The headers with which a local record enters the site.
fn marked<'a>(record: &Record<'a>, mark: &'a str) -> Vec<Header<'a>> {
    let is_local = |name: &str| matches!(name, LOCAL_TO | LOCAL_GROUPS | LOCAL_CLOCK);
    let kept = record.headers.iter().filter(|(name, _)| !is_local(name));
    kept.chain([(headers::MERGED, Some(mark.as_bytes()))]).collect()
}
