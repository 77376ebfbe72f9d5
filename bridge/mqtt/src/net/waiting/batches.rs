//! Builds and commits the records that waiting messages become.

use crate::encoding::{self, Encoder, Form, Header, Verdict, WAITING};
use crate::ingest::{TopicSpec, topics};
use crate::net::context::Context;
use crate::waiting::{Destination, PROGRESS};
use std::collections::BTreeMap;
use std::time::Duration;
use weir_client::headers::LEFT_OUT;
use weir_client::{Client, Error, OwnedRecord, ProduceTimes, ToPartition, Transaction};
use weir_client::{headers, partition_of_key};
use weir_net::runtime;
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;

const PRODUCE_TIMES: ProduceTimes =
    ProduceTimes { repeat_for: Duration::from_secs(5), carry: Duration::from_secs(5) };

/// A batch holds records up to this size, or a single larger one.
const BATCH_BYTES: usize = 256 << 10;

pub(super) struct Batches<'a> {
    context: &'a Context,
    client: &'a Client,
    topics: BTreeMap<String, Shape>,
    batches: BTreeMap<(String, i32), Vec<Builder>>,
    /// The numbers of encoded records and of dead letters, by subject.
    counts: BTreeMap<String, (u64, u64)>,
}

#[derive(Clone, Copy)]
struct Shape {
    partitions: u32,
    batch_bytes_max: usize,
}

impl<'a> Batches<'a> {
    pub fn new(context: &'a Context, client: &'a Client) -> Batches<'a> {
        let (topics, batches, counts) = Default::default();
        Batches { context, client, topics, batches, counts }
    }

    /// Adds a message as its rule would have stored it. Returns false if it must still wait.
    pub async fn add(
        &mut self,
        encoder: &mut Encoder,
        record: &OwnedRecord,
        Destination { topic, subject, .. }: &Destination,
    ) -> Result<bool, Error> {
        // A merge takes its mark in a topic as proof that it has written all earlier records there.
        let kept = record.headers.iter().filter(|it| it.0 != WAITING && it.0 != headers::MERGED);
        let plain: Vec<Header> = kept.map(|(name, value)| (&**name, value.as_deref())).collect();
        let key = record.key.as_deref().unwrap_or_default();
        let payload = record.value.as_deref().unwrap_or_default();
        let bytes = |encoder: &Encoder, form| {
            encoder.with_record(form, (payload, &plain), |value, all| {
                encoding::batch_bytes(key, value, all)
            })
        };
        let shape = self.open(topic).await?;
        if record.value.is_none() && plain.iter().all(|(name, _)| *name != LEFT_OUT) {
            self.push((topic, shape), record, None, &plain);
            return Ok(true);
        }
        let form = Form::Encoded { keeps_original: subject.keeps_original };
        match encoder.encode_with(&encoder.latest(&subject.name), subject, payload) {
            Verdict::Wait(_) | Verdict::Later => return Ok(false),
            Verdict::Fits if bytes(encoder, form) <= shape.batch_bytes_max => {
                encoder.with_record(form, (payload, &plain), |value, all| {
                    self.push((topic, shape), record, Some(value), all);
                });
                self.counts.entry(subject.name.clone()).or_default().0 += 1;
                return Ok(true);
            }
            Verdict::Fits => {
                let bytes = bytes(encoder, form);
                encoder.reject(encoding::too_large(bytes, topic, shape.batch_bytes_max));
            }
            Verdict::Rejected => {}
        }
        let to = (subject.dead_letter.as_str(), self.open(&subject.dead_letter).await?);
        let fits = bytes(encoder, Form::DeadLetter) <= to.1.batch_bytes_max;
        encoder.with_record(Form::DeadLetter, (payload, &plain), |value, all| {
            if fits {
                return self.push(to, record, Some(value), all);
            }
            let size = value.len().to_string();
            let own = all.iter().copied().filter(|(name, _)| headers::is_metadata(name));
            let all: Vec<_> = own.chain([(LEFT_OUT, Some(size.as_bytes()))]).collect();
            self.push(to, record, Some(&[]), &all);
        });
        self.counts.entry(subject.name.clone()).or_default().1 += 1;
        Ok(true)
    }

    /// Writes the records together with the key and the value of the progress.
    pub async fn commit(
        mut self,
        transaction: &mut Transaction,
        (key, value): (&str, &[u8]),
    ) -> Result<(), Error> {
        let mut progress = Builder::new();
        progress.push(runtime::wall_ms(), Some(key.as_bytes()), Some(value), &[]);
        self.batches.insert((PROGRESS.into(), 0), vec![progress]);
        let partitions = self.batches.keys().cloned().collect();
        if let Some(rejected) = transaction.add_without_offsets(partitions).await?.pop() {
            return Err(rejected.error);
        }
        while !self.batches.is_empty() {
            let mut next = Vec::new();
            self.batches.retain(|(topic, partition), builders| {
                let builder = builders.remove(0);
                let stamp = transaction.stamp(topic, *partition, builder.records_count());
                let batch = builder.build(Some(stamp)).into();
                next.push(ToPartition { topic: topic.clone(), partition: *partition, batch });
                !builders.is_empty()
            });
            for (sent, result) in next.iter().zip(transaction.produce(&next, PRODUCE_TIMES).await) {
                if result.as_ref().is_err_and(|it| it.code() == Some(ErrorCode::MESSAGE_TOO_LARGE))
                {
                    // Raises the topic's default limit for the next attempt.
                    let batch_bytes = Some(sent.batch.len());
                    let spec = TopicSpec { batch_bytes, ..self.spec(&sent.topic) };
                    topics::open(self.client, &spec).await?;
                }
                result?;
            }
        }
        transaction.end(true).await?;
        for (subject, (encoded, dead_letters)) in self.counts {
            self.context.peek().counters().subject(&subject, |status| {
                status.encoded += encoded;
                status.dead_letters += dead_letters;
            });
        }
        Ok(())
    }

    async fn open(&mut self, topic: &str) -> Result<Shape, Error> {
        if let Some(shape) = self.topics.get(topic) {
            return Ok(*shape);
        }
        let spec = TopicSpec { needs_size_limit: true, ..self.spec(topic) };
        let found = topics::open(self.client, &spec).await?;
        let shape = Shape {
            partitions: found.partitions.len().max(1) as u32,
            batch_bytes_max: found.batch_bytes_max.unwrap_or(BATCH_BYTES),
        };
        self.topics.insert(topic.into(), shape);
        Ok(shape)
    }

    fn spec(&self, topic: &str) -> TopicSpec {
        self.context.peek().topics().spec_of(topic)
    }

    fn push(
        &mut self,
        (topic, shape): (&str, Shape),
        record: &OwnedRecord,
        value: Option<&[u8]>,
        all: &[Header],
    ) {
        let key = record.key.as_deref().unwrap_or_default();
        let partition = partition_of_key(key, shape.partitions) as i32;
        let bytes = encoding::batch_bytes(key, value.unwrap_or_default(), all);
        let builders = self.batches.entry((topic.into(), partition)).or_default();
        let fits =
            |last: &mut Builder| last.len() + bytes <= shape.batch_bytes_max.min(BATCH_BYTES);
        let mut builder = builders.pop_if(fits).unwrap_or_default();
        builder.push(record.timestamp, record.key.as_deref(), value, all);
        builders.push(builder);
    }
}
