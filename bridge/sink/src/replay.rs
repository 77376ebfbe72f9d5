//! Sends the records that `NAME.rejected` lists to the sink's server again.
//!
//! A replay is a second sender, which reads that topic. Clients may be able to write there, so an
//! entry only says where to look: the record itself is read from a topic of the sink. If it was
//! deleted, the copy stands in for it as a Kafka client's record, provided that everyone who may
//! write the copy may also write to the record's topic.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weir_client::{Client, FetchFrom, FetchLimits, OwnedRecord, RecordCursor, Topic, headers};
use weir_net::runtime::lock;
use weir_protocol::auth::Operation;

use super::positions::{Partition, Position, Positions};
use super::reader::{Content, Entry, headers_max};
use super::sender::Sender;
use super::{Context, Settings, Sink, Sinks, rejected, supervisor};

/// A record up to this size is copied out of its batch, so that a request holds few batches.
const DETACH_BYTES_MAX: usize = 64 << 10;

/// The result of one part of a replay.
pub struct Resent {
    /// The first offset of `NAME.rejected` that was not handled.
    pub next: i64,
    pub delivered: u64,
    /// Records that have a new entry in `NAME.rejected`.
    pub rejected: u64,
    /// Entries without a record to send.
    pub skipped: u64,
    /// The reason why the replay cannot continue.
    pub error: Option<String>,
}

pub(super) struct Replay {
    pub offsets: Range<i64>,
    pub partition: Rc<Partition>,
    /// The topics that the sink reads.
    topics: Vec<Topic>,
}

impl Sinks {
    /// Replays some offsets of a partition of `NAME.rejected`, or as many as it can in a few
    /// seconds. The calling thread needs [`weir_schema::STACK_BYTES`].
    pub async fn resend(
        &self,
        settings: &Settings,
        index: i32,
        offsets: Range<i64>,
    ) -> Result<Resent, String> {
        let context = self.context(lock(&self.reports).len() + 1);
        let client = supervisor::connect(&context);
        let cluster = client.cluster(None).await.map_err(|error| error.to_string())?;
        context.cluster_id.replace(cluster.cluster_id.unwrap_or_default());
        let (mut topics, name) = (cluster.topics, settings.rejected_topic());
        let topic = topics.iter().find(|it| it.name == name).ok_or("the topic was deleted")?;
        let partition = Partition::new(topic, index, Position::at(offsets.start));
        let (filter, template) = (settings.filter()?, settings.template()?);
        topics.retain(|topic| settings.reads(&filter, &topic.name));
        let settings = Settings { linger: Duration::ZERO, ..settings.clone() };
        let mut sink = Sink::new((settings, filter, template, Arc::default()));
        sink.positions = Positions::of(partition.clone());
        sink.replay = Some(Replay { offsets, partition: partition.clone(), topics });
        Box::pin(Sender::new(&sink, &context, &client).run()).await;
        let status = lock(&sink.report).status.clone();
        Ok(Resent {
            next: partition.done.get().offset,
            delivered: status.records_sent,
            rejected: status.records_rejected,
            skipped: status.records_ignored,
            error: status.error.filter(|_| context.is_stopping.get()),
        })
    }
}

impl Replay {
    /// Replaces the contents of an entry of `NAME.rejected` with the record that it names.
    pub async fn restore(
        &self,
        entry: &mut Entry,
        (sink, context): (&Sink, &Context),
        client: &Client,
    ) -> weir_client::Result<()> {
        if matches!(entry.content, Content::Nothing) {
            return Ok(());
        }
        let Content::Record(copy) = std::mem::replace(&mut entry.content, Content::Lost) else {
            return Ok(());
        };
        let Some((source, offset)) = self.source_of(&copy) else { return Ok(()) };
        let timestamp = header(&copy, "timestamp").and_then(|it| it.parse::<i64>().ok());
        // A recreated topic and a restore reuse offsets.
        let original = read(client, &source, offset).await?.filter(|(content, _)| match content {
            Content::Record(record) if timestamp.is_some() => {
                Some(record.timestamp) == timestamp && record.value == copy.value
            }
            _ => true,
        });
        let (content, epoch) = match (original, timestamp) {
            (Some(original), _) => original,
            (None, None) => return Ok(()),
            (None, Some(timestamp)) => {
                let record = from_copy(OwnedRecord { offset, timestamp, ..copy });
                let (rights, topics) =
                    (context.authority.rights(), (&*source.topic, &*self.partition.topic));
                let content = if rejected::is_more_open(&rights, Operation::Write, topics) {
                    Content::Untrusted(record, "more clients may write the copy than its topic")
                } else if sink.settings.body.as_ref().is_some_and(|it| it.contains("{mqtt.")) {
                    Content::Untrusted(record, "a copy has no {mqtt.*}; use {header.mqtt.*}")
                } else {
                    Content::Record(record)
                };
                (content, -1)
            }
        };
        entry.content = content;
        source.done.set(Position { offset: offset + 1, epoch });
        entry.source = Some(source);
        if entry.record_bytes() <= DETACH_BYTES_MAX {
            entry.detach();
        }
        Ok(())
    }

    fn source_of(&self, copy: &OwnedRecord) -> Option<(Rc<Partition>, i64)> {
        let topic = self.topics.iter().find(|it| Some(&*it.name) == header(copy, "topic"))?;
        let index = header(copy, "partition")?.parse().ok()?;
        let offset =
            header(copy, "offset")?.parse().ok().filter(|it| (0..i64::MAX).contains(it))?;
        let exists = topic.partitions.iter().any(|partition| partition.index == index);
        exists.then(|| (Partition::new(topic, index, Position::at(offset)), offset))
    }
}

/// Returns the committed record at an offset, and its leader epoch.
async fn read(
    client: &Client,
    partition: &Partition,
    offset: i64,
) -> weir_client::Result<Option<(Content, i32)>> {
    let from = FetchFrom::new(&partition.topic, partition.index, offset);
    let mut cursor =
        RecordCursor::fetch_with_retries(client, from, FetchLimits::immediate(1)).await?;
    let Some(batch) = cursor.next().transpose()? else { return Ok(None) };
    let Some(open) = batch.open_if_readable()? else { return Ok(None) };
    let record = open.records().map_while(Result::ok).find(|record| record.offset == offset);
    let content = record.map(|record| match record.data.headers.len() > headers_max(client) {
        true => Content::TooLarge,
        false => Content::Record(open.owned(&record)),
    });
    Ok(content.map(|content| (content, batch.header().partition_leader_epoch)))
}

fn from_copy(mut copy: OwnedRecord) -> OwnedRecord {
    copy.headers.retain(|(name, _)| !name.starts_with(rejected::HEADER_PREFIX));
    for (name, _) in &mut copy.headers {
        if let Some((_, own)) = name.split_once('.').filter(|it| headers::of_copy(it.1) == **name) {
            *name = own.into();
        }
    }
    OwnedRecord { is_external: true, ..copy }
}

fn header<'a>(copy: &'a OwnedRecord, name: &str) -> Option<&'a str> {
    let is_it = |found: &str| found.strip_prefix(rejected::HEADER_PREFIX) == Some(name);
    str::from_utf8(copy.headers.iter().rfind(|(found, _)| is_it(found))?.1.as_ref()?).ok()
}
