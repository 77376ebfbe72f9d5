//! Carries answers and pulled records to the centre, through the route that the site reports on.
//!
//! | topic | partition | content |
//! |---|---|---|
//! | `SITE.answers` | [`PARTS`] | the parts of answers |
//! | `SITE.answers` | [`POSITIONS`] | the position of a pull, after each of its batches |
//! | `SITE.TOPIC.pulled` | 0 | pulled records |
//!
//! A batch and its position are one transaction, so a pull resumes as a mirror does: it fences the
//! previous producer, and reads the position back. Why the position is a record and not a group's
//! offset: Kafka forgets those after a week, and a ship can be away for longer.

use std::time::Duration;

use weir_client::{
    Client, Error, ErrorKind, Handling, Meter, NewTopic, ProduceTimes, RequestKind, Result,
    ToPartition, Transaction, TransactionalId,
};
use weir_net::runtime;
use weir_protocol::batch::{Builder, Codec, seal};
use weir_protocol::error::ErrorCode;

use super::orders::{answers_topic, pull_id};
use super::parcel::{Packed, Parcel, Rules, Untimed};
use crate::origin::Origin;
use crate::send::link::Link;
use crate::send::rejection::{concerns_codec, concerns_size};
use crate::send::retention::RETENTION;
use crate::settings::{Partitioning, Route};
use crate::target;

pub const PARTS: i32 = 0;
pub const POSITIONS: i32 = 1;

/// 90 days, by the centre's clock: the longest outage after which a pull can resume.
const ANSWERS_CONFIGS: [(&str, &str); 2] =
    [(RETENTION, "7776000000"), ("message.timestamp.type", "LogAppendTime")];
/// Kafka counts retention from a record's timestamp, so any limit would delete old readings.
const PULLED_CONFIGS: [(&str, &str); 1] = [(RETENTION, "-1")];

/// The size of a parcel before compression. A larger one packs less than 2% better.
const PARCEL_BYTES_MAX: usize = 512 << 10;
/// The assumed compression ratio, until a parcel has been packed.
const RATIO_FIRST: usize = 4;

pub struct Courier {
    route: Route,
    site: String,
    client: Client,
    link: Link,
    transaction: Option<Transaction>,
    rules: Rules,
    ratio: usize,
}

impl Courier {
    /// With the route's own meter, it shares that route's rate limit and budget.
    pub fn new(route: &Route, site: &str, meter: Meter) -> Courier {
        Courier {
            site: site.into(),
            client: target::client(route, meter),
            // Its topics are the site's own, even if the route's are shared.
            link: Link::new(&Route { partition: Partitioning::Source, ..route.clone() }),
            transaction: None,
            rules: Rules::new(route.send_original),
            ratio: RATIO_FIRST,
            route: route.clone(),
        }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates `SITE.answers` if it is missing.
    pub async fn open_answers(&self) -> Result<()> {
        self.ensure(&answers_topic(&self.site), POSITIONS + 1, &ANSWERS_CONFIGS).await
    }

    /// Creates a topic for pulled records if it is missing. Returns the age at which it deletes
    /// them, if there is one.
    pub async fn open_pulled(&self, topic: &str) -> Result<Option<Duration>> {
        self.ensure(topic, 1, &PULLED_CONFIGS).await?;
        let retention = self.client.topic_config(topic, RETENTION).await.ok().flatten();
        Ok(retention.and_then(|ms| ms.parse().ok()).map(Duration::from_millis))
    }

    /// Ends the transaction of any earlier pull. Call this first, and after every error.
    pub async fn fence(&mut self) -> Result<()> {
        self.transaction = None;
        if self.route.transactional {
            let id = TransactionalId {
                id: pull_id(&self.site),
                timeout: self.link.transaction_timeout(),
            };
            self.transaction = Some(Transaction::start(self.client.clone(), &id).await?);
        }
        Ok(())
    }

    /// Starts a parcel of a size that suits the link. `cluster` is the header `weir.cluster`.
    pub fn parcel(&self, pull: u64, cluster: &str, topic: &str) -> Parcel {
        let site = Some(self.site.as_str().into());
        let origin =
            Origin { cluster: cluster.into(), topic: topic.into(), site, ..Origin::default() };
        let bytes_max = self.link.batch_bytes(topic).saturating_mul(self.ratio);
        Parcel::new(pull, origin, self.rules.clone(), bytes_max.min(PARCEL_BYTES_MAX))
    }

    pub fn pack(&self, batch: Builder) -> Packed {
        Packed::new(batch, self.codec())
    }

    pub fn pack_parcel(&mut self, parcel: Parcel) -> Packed {
        let (bytes, packed) = (parcel.bytes(), parcel.pack(self.codec()));
        if packed.count() > 1 {
            self.ratio = (bytes / packed.bytes()).max(1);
        }
        packed
    }

    /// Appends a part of an answer, and returns its offset. A retry may append it twice.
    pub async fn send_part(&mut self, part: &Packed) -> Result<i64> {
        let sent = self.produce(&answers_topic(&self.site), PARTS, part).await;
        sent.inspect_err(|error| self.learn(part, error))
    }

    /// Commits records together with the position after them. After an error, the next parcel
    /// avoids whatever the centre has rejected.
    pub async fn commit(
        &mut self,
        records: Option<(&str, &Packed)>,
        position: Builder,
    ) -> Result<()> {
        let (answers, position) = (answers_topic(&self.site), Packed::new(position, Codec::None));
        if let Some(transaction) = &self.transaction {
            let pulled = records.map(|(topic, _)| (topic.to_string(), 0));
            let all = pulled.into_iter().chain([(answers.clone(), POSITIONS)]).collect();
            if let Some(rejected) = transaction.add_without_offsets(all).await?.pop() {
                return Err(rejected.error);
            }
        }
        if let Some((topic, packed)) = records {
            let sent = self.produce(topic, 0, packed).await;
            sent.inspect_err(|error| self.learn(packed, error))?;
            self.rules.records_max = self.rules.records_max.saturating_mul(2);
        }
        self.produce(&answers, POSITIONS, &position).await?;
        match &self.transaction {
            Some(transaction) => transaction.end(true).await,
            None => Ok(()),
        }
    }

    async fn ensure(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<()> {
        let mut topic = NewTopic::new(name, partitions, configs);
        topic.replication_factor = self.route.replication_factor;
        let optional: Vec<&str> = configs.iter().map(|(name, _)| *name).collect();
        let found = self.client.find_or_create_topic(&topic, &optional).await?;
        let context = format!("{name} needs {partitions} partitions");
        match found.partitions.len() < partitions as usize {
            true => Err(Error::new(ErrorKind::Code(ErrorCode::INVALID_PARTITIONS), context)),
            false => Ok(()),
        }
    }

    fn codec(&self) -> Codec {
        let unsupported = self.link.unsupported_codecs();
        let known = [Codec::Zstd, Codec::Gzip].into_iter().find(|it| !unsupported.contains(it));
        known.unwrap_or(Codec::None)
    }

    async fn produce(&mut self, topic: &str, partition: i32, packed: &Packed) -> Result<i64> {
        let bytes = packed.bytes();
        if bytes > self.link.batch_bytes_max() {
            let context = format!("{bytes} bytes for {topic} exceed a request");
            return Err(Error::new(ErrorKind::Code(ErrorCode::MESSAGE_TOO_LARGE), context));
        }
        let stamp = self.transaction.as_mut().map(|it| it.stamp(topic, partition, packed.count()));
        let batch = seal(packed.header, packed.codec, &packed.section, stamp).into();
        let request = [ToPartition { topic: topic.into(), partition, batch }];
        let repeat_for = self.client.settings().retry_for;
        let (times, start) =
            (ProduceTimes { repeat_for, carry: self.link.allowance(bytes) }, runtime::now());
        let mut results = match &self.transaction {
            Some(transaction) => transaction.produce(&request, times).await,
            None => self.client.produce_many(None, &request, times).await,
        };
        let result = results.pop().expect("each batch has a result");
        match &result {
            Ok(_) => self.link.request_succeeded(bytes, runtime::elapsed(start)),
            // A link that breaks often carries only short requests.
            Err(error) if error.code().is_none() => {
                self.link.timed_out(bytes, runtime::elapsed(start));
            }
            Err(_) => {}
        }
        Ok(result?.base_offset)
    }

    /// Halves a rejected batch until the record that the centre will not take is found.
    fn learn(&mut self, packed: &Packed, error: &Error) {
        let rules = &mut self.rules;
        if concerns_codec(error) {
            self.link.disable_codec(packed.codec);
        } else if error.code() == Some(ErrorCode::INVALID_TIMESTAMP) && rules.untimed < Untimed::All
        {
            let is_first = rules.untimed == Untimed::None;
            rules.untimed = if is_first { Untimed::Future } else { Untimed::All };
        } else if concerns_size(error)
            || error.handling(Some(RequestKind::Produce)) == Handling::Records
        {
            match packed.count() {
                1 => rules.rejected = packed.last.map(|at| (at, error.to_string())),
                count => rules.records_max = count / 2,
            }
        }
    }
}
