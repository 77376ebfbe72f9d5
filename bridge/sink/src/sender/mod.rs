//! Delivers the batches of one sink, one request at a time.
//!
//! | outcome of a request | action |
//! |---|---|
//! | accepted | advance the positions |
//! | failed | repeat the same request after a pause; later, look for the cause (`blame`) |
//! | refused, and the response names lines | rename their fields or reject them; send the rest |
//! | refused, several records | send the first half |
//! | refused, one record | move it to `NAME.rejected`, if the server accepts other requests |
//!
//! A wrong URL can also cause status 400, for every record. So only a limited number of records in
//! a row are rejected without evidence that the server works. The evidence is an accepted empty
//! request in line protocol, or else the acceptance of a later record.

mod blame;
mod outcomes;
mod window;

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future;

use super::batch::{Batcher, CHECK_INTERVAL, Item, Text};
use super::endpoint::{Endpoint, Failure, Outcome};
use super::positions::{Partition, Position};
use super::rejected::{self, Rejection};
use super::{Context, Sink};
use blame::{Blame, Suspects};
use weir_client::Client;
use weir_net::{Backoff, runtime};
use window::Window;

/// The delays after consecutive failed requests.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(20));

/// The rejections in a row that need no evidence, before and after the first accepted request.
const REJECTIONS_AT_START: u64 = 10;
const REJECTIONS_IN_A_ROW: u64 = 100;

/// After this many refusals in a row, a sensor's records are tried before the rest of their batch,
/// which then needs only one request.
const AHEAD_AFTER: u32 = 3;
/// A replay reports its progress after this time, and gives up instead of a longer pause.
const REPLAY_TIME: Duration = Duration::from_secs(10);
/// The time for which a request may at first keep borrowed memory that another task waits for.
const BORROWING_TIME: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Sender<'a> {
    sink: &'a Sink,
    context: &'a Context,
    client: &'a Client,
    batcher: Batcher<'a>,
    endpoint: Endpoint<'a>,
    items: VecDeque<Item>,
    /// Rejections that are not written yet, and the positions that wait for them.
    rejections: Vec<Rejection>,
    reached: Vec<(Rc<Partition>, Position)>,
    window: Window,
    blame: Blame,
    suspects: Suspects,
    /// The accepted probes that need not be sent again, each with the offset after it.
    ahead: Vec<(Rc<Partition>, i64)>,
    /// Selects the partition and the offset of a probe.
    probe_turn: usize,
    /// The number of further records that may be rejected without evidence.
    allowance: u64,
    has_delivered: bool,
    /// Whether the last request was accepted soon enough for the next one to borrow memory.
    is_prompt: bool,
    /// Doubles with each cancelled request, so that a large record gets through a slow link.
    borrowing_time: Duration,
    backoff: Backoff,
    rejection_logged_at: Option<Instant>,
}

impl<'a> Sender<'a> {
    /// Starts at the first records that are not delivered.
    pub fn new(sink: &'a Sink, context: &'a Context, client: &'a Client) -> Sender<'a> {
        for partition in sink.positions.partitions() {
            partition.read.set(partition.done.get());
        }
        let settings = &sink.settings;
        Sender {
            sink,
            context,
            client,
            batcher: Batcher::new(sink, context, client),
            endpoint: Endpoint::new(settings),
            items: VecDeque::new(),
            rejections: Vec::new(),
            reached: Vec::new(),
            window: Window::new(settings),
            blame: Blame::default(),
            suspects: Suspects::default(),
            ahead: Vec::new(),
            probe_turn: 0,
            allowance: REJECTIONS_AT_START,
            has_delivered: false,
            is_prompt: false,
            borrowing_time: BORROWING_TIME,
            backoff: BACKOFF.with_jitter(runtime::wall_ms() as u64),
            rejection_logged_at: None,
        }
    }

    /// Runs until the gateway stops, a replay has done its part, or the future is dropped.
    pub async fn run(&mut self) {
        let started = runtime::now();
        while !self.context.is_stopping.get() && !self.has_replayed(started) {
            match self.batcher.fill(&mut self.items, self.is_prompt).await {
                Err(message) if self.items.is_empty() => self.pause(message.into()).await,
                _ if self.items.is_empty() => {
                    self.items.shrink_to_fit();
                    self.endpoint.trim();
                    self.recovered();
                }
                _ => self.deliver().await,
            }
        }
    }

    fn has_replayed(&self, started: Instant) -> bool {
        let Some(replay) = &self.sink.replay else { return false };
        let done = replay.partition.done.get().offset;
        let is_blocked = self.sink.positions.failing_for() >= REPLAY_TIME;
        let may_end = done > replay.offsets.start && self.ahead.is_empty();
        done >= replay.offsets.end
            || is_blocked
            || may_end && runtime::elapsed(started) >= REPLAY_TIME
    }

    /// Handles the collected items. A record that overflows a full request joins the next batch.
    async fn deliver(&mut self) {
        self.complete();
        while !self.items.is_empty() && !self.context.is_stopping.get() {
            let request = self.next_request();
            self.sink.is_busy.set(true);
            let sent = self.send(request.clone()).await;
            self.complete();
            if sent.is_err() || self.rejections.is_empty() || self.items.len() <= 1 {
                self.flush_rejections().await;
            }
            self.sink.is_busy.set(!self.reached.is_empty());
            match sent {
                Ok(bytes) => self.pace(bytes).await,
                Err(failure) => self.pause(failure).await,
            }
            // One record is left when it has overflowed a full request.
            if self.items.len() == 1 && request.len() > 1 && self.window.is_steady() {
                break;
            }
        }
        self.sink.is_busy.set(true);
        self.flush_rejections().await;
        self.sink.is_busy.set(false);
        future::yield_now().await;
    }

    /// Returns the items for the next request. A record that is likely to be refused goes alone.
    fn next_request(&self) -> Range<usize> {
        if self.blame.is_on_trial() || !self.ahead.is_empty() {
            return 0..1;
        }
        let (mut records, mut bytes) = (0, 1);
        for (at, item) in self.items.iter().enumerate() {
            let Some(text) = item.sendable() else { continue };
            bytes += text.len() + 1;
            if records >= self.window.records() || records > 0 && bytes > self.window.bytes() {
                return 0..at;
            }
            if !self.suspects.is_empty()
                && let Some(refusals) = self.suspects.refusals(item.entry.sensor())
            {
                let goes_ahead = refusals >= AHEAD_AFTER && self.allowance > REJECTIONS_AT_START;
                return if at == 0 || goes_ahead { at..at + 1 } else { 0..at };
            }
            records += 1;
        }
        0..self.items.len()
    }

    /// Sends one request, and meanwhile gives up memory that other tasks are waiting for.
    async fn post(&mut self, body: String, key: &str) -> Outcome {
        self.rejections.iter_mut().for_each(|rejection| rejection.entry.detach());
        let started = runtime::now();
        let sent = async { Some(self.endpoint.send(body, Some(key)).await) };
        let cancelled = async {
            self.batcher.recalled(&mut self.items, started + self.borrowing_time).await;
            None
        };
        let outcome = future::or(sent, cancelled).await;
        let elapsed = runtime::elapsed(started);
        self.is_prompt = matches!(outcome, Some(Outcome::Accepted(_))) && elapsed < BORROWING_TIME;
        self.borrowing_time = match outcome {
            Some(Outcome::Failed(_)) => BORROWING_TIME,
            _ => BORROWING_TIME.max(2 * elapsed),
        };
        outcome.unwrap_or_else(|| {
            let message = "the server is slow, and the gateway needs the request's memory";
            Outcome::Failed(message.to_string().into())
        })
    }

    /// Removes the items before the first one that still has to be sent.
    fn complete(&mut self) {
        while let Some(Item { entry, text }) = self.items.pop_front() {
            let is_it = |(partition, next): &(Rc<Partition>, i64)| {
                Rc::ptr_eq(partition, &entry.partition) && *next == entry.next.offset
            };
            let probe = self.ahead.iter().position(is_it).map(|at| self.ahead.remove(at));
            if probe.is_none() && matches!(text, Text::Ready(_)) {
                return self.items.push_front(Item { entry, text });
            }
            match self.reached.last_mut() {
                Some((last, next)) if Rc::ptr_eq(last, &entry.partition) => *next = entry.next,
                _ => self.reached.push((entry.partition.clone(), entry.next)),
            }
            match text {
                Text::None => {}
                Text::Ready(text) => {
                    (self.allowance, self.has_delivered) = (REJECTIONS_IN_A_ROW, true);
                    self.suspects.remove(entry.sensor());
                    self.sink.update(|status| {
                        status.records_sent += 1;
                        status.bytes_sent += text.len() as u64;
                    });
                }
                Text::Ignored => self.sink.update(|status| status.records_ignored += 1),
                Text::Rejected(reason, rejected) => {
                    self.rejections.push(Rejection { entry, reason, rejected });
                }
            }
        }
    }

    /// Writes the rejections, and then advances the positions.
    async fn flush_rejections(&mut self) {
        let (name, topic) = (&self.sink.settings.name, self.sink.settings.rejected_topic());
        while let Some(first) = self.rejections.first() {
            let rights = self.context.authority.rights();
            let write = Box::pin(rejected::write(self.client, &rights, &topic, &self.rejections));
            if let Err(error) = write.await {
                // A full or failed card can keep the rejections waiting for days.
                if self.batcher.is_borrowing() || self.context.is_stopping.get() {
                    self.rewind();
                }
                self.pause(format!("writing to {topic}: {error}").into()).await;
                continue;
            }
            if self.rejection_logged_at.is_none_or(|at| runtime::elapsed(at) >= LOG_INTERVAL) {
                self.rejection_logged_at = Some(runtime::now());
                let Partition { topic: source, index, .. } = first.entry.origin().0;
                log::warn!(
                    "sink {name}: offset {} of {source}-{index} was moved to {topic}: {}. Further \
                     rejections are not logged for a minute",
                    first.offset(),
                    first.reason
                );
            }
            let count: u64 =
                std::mem::take(&mut self.rejections).iter().map(Rejection::records_count).sum();
            self.sink.update(|status| status.records_rejected += count);
            self.recovered();
        }
        for (partition, next) in self.reached.drain(..) {
            partition.done.set(next);
        }
        self.batcher.trim(&self.items);
        self.sink.report_lag();
    }

    /// Drops all records, and returns to the first ones that are not known to be handled.
    fn rewind(&mut self) {
        self.rejections.clear();
        self.batcher.drop_all(&mut self.items);
        for (partition, _) in self.reached.drain(..) {
            partition.read.set(partition.done.get());
        }
        self.is_prompt = false;
    }

    async fn pace(&mut self, bytes: usize) {
        let delay = self.sink.settings.pause_after(bytes);
        if delay.is_zero() {
            // A backlog must not keep the other sinks from running.
            return future::yield_now().await;
        }
        self.sink.rest_for(delay);
        self.rest(delay).await;
    }

    async fn pause(&mut self, failure: Failure) {
        self.sink.report_failure(failure.message);
        self.endpoint.trim();
        // The items stay if they can, so that the request keeps its `Idempotency-Key`.
        if self.rejections.is_empty() && self.batcher.is_large() {
            self.batcher.drop_all(&mut self.items);
        }
        self.drop_batches();
        let delay = self.backoff.next_delay().max(failure.retry_after);
        let is_hopeless = failure.retry_after > REPLAY_TIME
            || self.blame.has_found_nothing(failure.cause, self.backoff.failures());
        if self.sink.replay.is_some() && is_hopeless {
            return self.context.is_stopping.set(true);
        }
        self.rest(delay).await;
    }

    /// Sleeps, and gives up the sink's memory if another task needs it meanwhile.
    async fn rest(&mut self, delay: Duration) {
        let deadline = runtime::now() + delay;
        let budget = self.client.budget();
        while !budget.is_contended() && runtime::now() < deadline {
            runtime::sleep_until(deadline.min(runtime::now() + CHECK_INTERVAL)).await;
        }
        if runtime::now() < deadline {
            match self.rejections.is_empty() {
                true => self.batcher.drop_all(&mut self.items),
                false => self.drop_batches(),
            }
            runtime::sleep_until(deadline).await;
        }
    }

    fn drop_batches(&mut self) {
        self.batcher.drop_batches(&mut self.items);
        self.rejections.iter_mut().for_each(|rejection| rejection.entry.detach());
    }

    fn recovered(&mut self) {
        self.backoff.reset();
        self.sink.report_success();
    }
}
