//! Looks for orders at the centre, and enters them in the ledger.
//!
//! A new connection costs as much as fifteen requests. So the inbox asks for the end of its
//! partition on the reporter's connection, and opens its own only if there is news. Any
//! replica can answer that. If the reporter's broker has none, every look takes a connection.
//!
//! A metered site waits after a look that has found nothing, until its allowance has paid for it.
//! One question tends to lead to the next, so every site looks more often after one.

use super::context::{Context, Visit};
use super::intake::Intake;
use super::ledger::{OrderLedger, Position};
use super::notes::Notes;
use crate::keys::{Keys, LIST_KEY};
use crate::order::{STANDING_KEY, partition};
use crate::{Result, topic};
use std::time::{Duration, Instant};
use weir_client::reserved::{FLEET_ORDERS, FLEET_STATUS};
use weir_client::{Broker, Error, FetchFrom, LATEST, OwnedRecord};
use weir_mirror::fleet::record::SiteKey;
use weir_mirror::fleet::{State, budget_left};
use weir_mirror::{LinkKind, Route, Status};
use weir_net::runtime::now;
use weir_protocol::checksum::crc32c;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

const UNMETERED_PAUSE: Duration = Duration::from_secs(60);
/// The allowance of a metered site in each period: 0.7 MB a month, which leaves the rest of 2 MB to
/// the longer reports. A site that has spent its budget sends none, and uses 1.8 MB.
const PERIOD: Duration = Duration::from_secs(300);
const ALLOWANCE_BYTES: u32 = 80;
const ALLOWANCE_OVER_BUDGET_BYTES: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// The cost of a look on the reporter's connection, with TLS and all headers.
const PEEK_BYTES: u32 = 400;
/// Connections that are not charged to the allowance, so that a brief outage of the reporter's link
/// does not delay orders by hours.
const FRUITLESS_MAX: u32 = 2;
/// One look in this many also checks that the topic has not been replaced.
const PEEKS_PER_CHECK: u32 = 16;
/// Keeps a flood of records from holding up a round, or from filling the journal.
const FETCHES_MAX: u32 = 16;
const LOGGED_MAX: u32 = 10;
/// Looks that may fail on a bad link before the status says so.
const FAILURES_MAX: u32 = 3;

/// The pause after a question, and the time for which it applies. On a metered link the pause grows
/// to an eighth of the time since the question, which costs 12 KB in all.
const ATTENTIVE_PAUSE: Duration = Duration::from_secs(5);
const ATTENTIVE_FOR: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Inbox {
    /// The last time at which a question has arrived or ended, and those that were waiting then.
    asked: Option<(Instant, Vec<u64>)>,
    /// The time of the last look, and its cost.
    last: Option<(Instant, u32)>,
    peeks: u32,
    /// The connections in a row that have found nothing.
    fruitless: u32,
    failures: u32,
    fault: Option<String>,
    notes: Notes,
}

impl Inbox {
    pub fn fault(&self) -> Option<String> {
        self.fault.clone()
    }

    /// Returns the new ledger, if a look was due and may have found something.
    pub async fn look(
        &mut self,
        context: &Context<'_>,
        ledger: &OrderLedger,
    ) -> Option<OrderLedger> {
        let state = context.host.fleet().state();
        if state == State::Reporting {
            self.notes.write(context, ledger).await;
        }
        let waiting: Vec<u64> = ledger.questions.waiting().iter().map(|it| it.serial).collect();
        if self.asked.as_ref().map_or(&[][..], |(_, before)| before) != waiting {
            self.asked = Some((now(), waiting));
        }
        let pause = |bytes| {
            let usual = pause(context, state, bytes);
            self.attentive_pause(context, bytes).map_or(usual, |it| it.min(usual))
        };
        // The first report opens the connection, and tells the time.
        if matches!(state, State::Starting | State::Standby)
            || self.last.is_some_and(|(at, bytes)| now() - at < pause(bytes))
        {
            return None;
        }
        self.last = Some((now(), PEEK_BYTES));
        let keys = Keys::read(&context.policy.keys);
        let keys = keys.map_err(|why| self.fault = Some(why)).ok()?;
        if self.is_unchanged(context, &ledger.position).await == Some(true) {
            (self.fruitless, self.failures, self.fault) = (0, 0, None);
            return None;
        }
        let site_key = context.site_key().await.map_err(|why| self.fault = Some(why)).ok()?;
        let visit = Visit::new(context.host, context.route);
        let mut next = ledger.clone();
        let read = read(context, &visit, (&keys, &site_key), &mut next).await;
        let has_order = next.pending() != ledger.pending()
            || (&next.commands, &next.questions) != (&ledger.commands, &ledger.questions);
        if has_order || next.position != ledger.position && state != State::OverBudget {
            self.fruitless = 0;
        } else if !read.as_ref().is_err_and(is_of_link) {
            self.fruitless += 1;
        }
        let bytes = u32::try_from(visit.bytes()).unwrap_or(u32::MAX);
        let bytes = if self.fruitless > FRUITLESS_MAX { bytes } else { 0 };
        self.last = Some((now(), bytes.saturating_add(PEEK_BYTES)));
        self.failures = if read.is_ok() || state == State::Failing { 0 } else { self.failures + 1 };
        let error = read.err().filter(|it| !is_of_link(it) || self.failures > FAILURES_MAX);
        self.fault = error.map(|error| explain(&error));
        Some(next)
    }

    /// A pull that is running can be cancelled, however long it takes.
    fn attentive_pause(&self, context: &Context<'_>, bytes: u32) -> Option<Duration> {
        let (at, waiting) = self.asked.as_ref()?;
        let (route, passed) = (context.route, now() - *at);
        let reserve = budget_left(route, &Status::default()) / 10;
        if passed > ATTENTIVE_FOR && waiting.is_empty()
            || budget_left(route, &context.host.mirrors().snapshot()) <= reserve
        {
            return None;
        }
        let slowing = ATTENTIVE_PAUSE.max(passed.min(ATTENTIVE_FOR) / 8);
        Some(match is_metered(route) || passed > ATTENTIVE_FOR {
            true => slowing * bytes.div_ceil(PEEK_BYTES),
            false => ATTENTIVE_PAUSE,
        })
    }

    /// Returns `None` if the reporter's connection cannot tell.
    async fn is_unchanged(&mut self, context: &Context<'_>, at: &Position) -> Option<bool> {
        /// Kafka's replica id for a client that may ask a follower.
        const DEBUGGING: i32 = -2;
        let link = context.host.fleet().open_link();
        let is_same = at.site == context.site.name && at.labels == Some(labels(context));
        let link = link.filter(|_| is_same && !at.is_behind)?;
        self.peeks = (self.peeks + 1) % PEEKS_PER_CHECK;
        if self.peeks == 1 && link.topic_id(FLEET_ORDERS).await.ok()? != at.topic {
            self.peeks = 0;
            return Some(false);
        }
        let partition_index = partition(&at.site);
        let own = ListOffsetsPartition { partition_index, timestamp: LATEST, ..Default::default() };
        let topics = vec![ListOffsetsTopic { name: FLEET_ORDERS.into(), partitions: vec![own] }];
        let request = ListOffsetsRequest { replica_id: DEBUGGING, topics, ..Default::default() };
        let response = link.request(Broker::Leader(FLEET_STATUS, 0), &request).await.ok()?;
        let end = response.topics.first()?.partitions.first()?;
        (end.error_code == ErrorCode::NONE).then_some(end.offset == at.offset)
    }
}

/// Adds the remedy to an error at one of the centre's topics for orders.
pub fn explain(error: &Error) -> String {
    let remedy = match error.code() {
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => ": run weir fleet init",
        Some(
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
            | ErrorCode::GROUP_AUTHORIZATION_FAILED
            | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ) => ": see weir fleet acls",
        _ => "",
    };
    format!("{error}{remedy}")
}

pub fn is_of_link(error: &Error) -> bool {
    error.code().is_none() && error.is_retriable()
}

fn is_metered(route: &Route) -> bool {
    route.bytes_per_month > 0 || route.uplink.bytes_per_month > 0 || route.link == LinkKind::Metered
}

fn pause(context: &Context, state: State, bytes: u32) -> Duration {
    let interval = context.site.interval;
    let allowance = match state {
        State::OverBudget => ALLOWANCE_OVER_BUDGET_BYTES,
        _ if is_metered(context.route) => ALLOWANCE_BYTES,
        _ if bytes > PEEK_BYTES => return interval.min(PERIOD),
        _ => return interval.min(UNMETERED_PAUSE),
    };
    (interval.min(PERIOD) * bytes / allowance).min(PAUSE_MAX)
}

async fn read(
    context: &Context<'_>,
    visit: &Visit,
    (keys, site_key): (&Keys, &SiteKey),
    ledger: &mut OrderLedger,
) -> Result<(), Error> {
    let site = context.site.name.clone();
    let topic = visit.client().topic(FLEET_ORDERS).await?.id;
    let mut from = FetchFrom::new(FLEET_ORDERS, partition(&site), 0);
    let (labels, mut reread_to) = (Some(labels(context)), None);
    if (&site, topic) == (&ledger.position.site, ledger.position.topic) {
        (from.offset, reread_to) = (ledger.position.offset, ledger.position.reread_to);
    }
    let start = visit.client().log_start(FLEET_ORDERS, from.partition).await?;
    if from.offset.max(reread_to.unwrap_or(0)) < start {
        ledger.miss();
    }
    if ledger.position.labels != labels {
        (from.offset, reread_to) = (start, reread_to.max(Some(from.offset)));
    }
    let is_new_card = ledger.is_on_new_card();
    let intake = Intake { context, keys, site_key, is_new_card };
    if is_new_card && visit.client().offset_at(FLEET_ORDERS, from.partition, LATEST).await? > 0 {
        Notes::read(context, visit).await?.into_iter().for_each(|it| ledger.add_failure(it));
    }
    let mut rejected = 0;
    for _ in 0..FETCHES_MAX {
        let mut visit_record = |record: Result<OwnedRecord, i64>| {
            let (offset, taken) = match record {
                Ok(it) if Some(it.offset) < reread_to && !is_standing(&it) => return,
                Err(offset) if Some(offset) < reread_to => return,
                Ok(record) => (record.offset, intake.take(&record, ledger)),
                Err(offset) => (offset, Err("its batch is malformed or too large".into())),
            };
            let Err(why) = taken else { return };
            rejected += 1;
            if rejected <= LOGGED_MAX {
                log::warn!(
                    "orders: rejected the record at offset {offset} of {FLEET_ORDERS}: {why}"
                );
            }
            ledger.reject(offset, why);
        };
        let start = from.offset;
        let read = topic::read(visit.client(), &mut from, &mut visit_record).await;
        if read.is_ok() || from.offset != start {
            let is_behind = read != Ok(true);
            let (site, offset) = (site.clone(), from.offset);
            let reread_to = reread_to.filter(|end| is_behind && offset < *end);
            ledger.position = Position { site, topic, offset, is_behind, labels, reread_to };
        }
        if read? {
            break;
        }
    }
    Ok(())
}

fn labels(context: &Context) -> u32 {
    crc32c(&serde_json::to_vec(&context.site.labels).expect("labels are plain data"))
}

fn is_standing(record: &OwnedRecord) -> bool {
    [STANDING_KEY, LIST_KEY].iter().any(|key| record.key.as_deref() == Some(key.as_bytes()))
}
