//! Adapts request size, transaction size and timeouts to the measured speed of the link.
//!
//! ```text
//! event                                   adjustment
//! a request succeeded                     the next may take a quarter of the timeout at this rate
//! a request timed out                     a quarter of the size; the rate was at most half of this
//! a transaction timed out at the target   half the transaction size, and twice the timeout
//! a transaction was committed             a slightly larger transaction size
//! a batch was too large for its topic     smaller batches for that topic
//! the target closed the connection        half the size, and a ceiling that rises slowly
//! a codec was rejected                    another codec
//! ```
//!
//! A route keeps this state across sessions. A fixed timeout is not enough: a batch that takes
//! longer would be retried forever, and nothing would arrive.
//!
//! In a shared topic, an open transaction blocks the consumers of other sites' records. There the
//! timeout is short, and a transaction is sized to a quarter of it. The timeout grows only if
//! smaller transactions time out too, and shrinks again when the link has recovered.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weir_net::runtime::lock;
use weir_protocol::batch::Codec;

use crate::settings::Route;
use crate::usage;

/// Size of the first request. It is small because the link's speed is still unknown.
const REQUEST_BYTES_FIRST: usize = 64 << 10;

/// Below this size, headers and round trips outweigh a request's payload.
const REQUEST_BYTES_MIN: usize = 4 << 10;

/// A smaller request fits one packet, which says nothing about the speed of the link.
const MEASURED_BYTES_MIN: usize = 1_500;

/// Kafka's default limit for a batch, less the header and the worst-case compression overhead.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// Space reserved in a request for its header, the transactional id and the topic names.
const REQUEST_OVERHEAD: usize = 1 << 10;

/// Target time for transferring one transaction's records. It bounds the work that a disconnect
/// loses, and the time that the target's consumers wait for the commit.
const TRANSACTION_TIME: Duration = Duration::from_secs(10);

/// The target's consumers are blocked for this long after a gateway has died. A gateway that
/// returns aborts its open transaction immediately.
const TRANSACTION_TIMEOUT_MIN: Duration = Duration::from_secs(60);

/// Kafka checks for expired transactions every 10 seconds
/// (`transaction.abort.timed.out.transaction.cleanup.interval.ms`), so consumers wait 10 to 20
/// seconds. A shorter timeout would gain little, and abort transactions at every hiccup of a link.
const SHARED_TIMEOUT: Duration = Duration::from_secs(10);
const SHARED_TRANSACTION_TIME: Duration = Duration::from_millis(2_500);
const SHARED_REQUEST_BYTES_FIRST: usize = 16 << 10;

/// Number of consecutive fast transactions after which the timeout is lowered.
const QUICK_COMMITS: u32 = 3;

/// Replaces [`QUICK_COMMITS`] while a large record that needs the long timeout is still unsent.
const QUICK_COMMITS_WAITING: u32 = 64;

/// Kafka's default for `transaction.max.timeout.ms`.
const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(900);

/// Upper limit of the extra time that a request gets on a slow link.
const ALLOWANCE_MAX: Duration = Duration::from_secs(600);

/// The measured speed and the limits of a route's link, used by its reader and its writer. Clones
/// share their state.
#[derive(Clone, Debug)]
pub(crate) struct Link(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    request_timeout: Duration,
    request_bytes: usize,
    /// Requests stay below this size, since the target closed the connection on a larger one.
    request_ceiling: usize,
    /// The largest batch that fits a request, as configured or as detected.
    batch_bytes_max: usize,
    /// Batch size limit that lets the route use nearly all of its monthly budget.
    batch_bytes_budget: usize,
    /// Bytes per second, once a request was large enough to measure that.
    rate: Option<f64>,
    transaction_timeout: Duration,
    /// Transaction size limit, lowered when a larger transaction times out.
    transaction_bytes: usize,
    /// Batch size limits of the target topics that have rejected a batch as too large.
    batch_bytes: HashMap<String, usize>,
    unsupported_codecs: Vec<Codec>,
    /// Whether the route writes to shared topics.
    is_shared: bool,
    /// Whether the last transaction timed out.
    has_timed_out: bool,
    /// The size of an indivisible transaction that timed out, until one like it arrives.
    indivisible_bytes: usize,
    /// The current streak of transactions well within the timeout: their count and longest
    /// duration.
    quick: (u32, Duration),
}

impl Link {
    pub fn new(route: &Route) -> Link {
        let request_timeout = Duration::from_millis(route.request_timeout_ms);
        let longest = request_timeout.saturating_mul(3);
        let is_shared = route.shared_site().is_some();
        let (transaction_timeout, first) = match is_shared {
            true => (SHARED_TIMEOUT, SHARED_REQUEST_BYTES_FIRST),
            false => (
                longest.clamp(TRANSACTION_TIMEOUT_MIN, TRANSACTION_TIMEOUT_MAX),
                REQUEST_BYTES_FIRST,
            ),
        };
        let limit = usize::try_from(route.bytes_per_second).ok().filter(|rate| *rate > 0);
        let first = limit.unwrap_or(usize::MAX).clamp(REQUEST_BYTES_MIN, first);
        let batch_bytes_max = route.request_bytes_max.checked_sub(REQUEST_OVERHEAD);
        Link(Arc::new(Mutex::new(State {
            request_timeout,
            request_bytes: first,
            request_ceiling: BATCH_BYTES_MAX,
            batch_bytes_max: batch_bytes_max.unwrap_or(usize::MAX),
            batch_bytes_budget: usage::batch_bytes(route),
            transaction_timeout,
            transaction_bytes: usize::MAX,
            is_shared,
            ..State::default()
        })))
    }

    /// Size limit of a request. A single batch may exceed it.
    pub fn request_bytes(&self) -> usize {
        lock(&self.0).request_bytes()
    }

    /// Size above which a batch is rejected without being sent.
    pub fn batch_bytes_max(&self) -> usize {
        lock(&self.0).batch_bytes_max
    }

    /// Lowers [`Link::batch_bytes_max`] to `bytes`.
    pub fn lower_batch_bytes_max(&self, bytes: usize) {
        let mut state = lock(&self.0);
        state.batch_bytes_max = state.batch_bytes_max.min(bytes);
    }

    /// Shrinks requests after the target closed the connection on one of `bytes`, although it is
    /// still reachable.
    pub fn closed(&self, bytes: usize) {
        let mut state = lock(&self.0);
        state.request_ceiling = (bytes / 2).clamp(REQUEST_BYTES_MIN, state.request_ceiling);
    }

    /// Size limit of a batch for a target topic.
    pub fn batch_bytes(&self, target_topic: &str) -> usize {
        let state = lock(&self.0);
        let topic = state.batch_bytes.get(target_topic).copied().unwrap_or(BATCH_BYTES_MAX);
        topic.min(state.request_bytes()).min(state.transaction_bytes).min(state.batch_bytes_budget)
    }

    /// Size limit of a transaction.
    pub fn transaction_bytes(&self) -> usize {
        let state = lock(&self.0);
        let time = if state.is_shared { SHARED_TRANSACTION_TIME } else { TRANSACTION_TIME };
        let transferable = state.rate.unwrap_or(0.0) * time.as_secs_f64();
        (transferable as usize).max(state.request_bytes).min(state.transaction_bytes)
    }

    /// Whether a transaction that has been open for `open_for` should commit now. Its size limit
    /// does not account for round trips, or for a link that has just become slower.
    pub fn is_overdue(&self, open_for: Duration) -> bool {
        lock(&self.0).is_shared && open_for >= SHARED_TRANSACTION_TIME
    }

    /// The transaction timeout to request from the target.
    pub fn transaction_timeout(&self) -> Duration {
        lock(&self.0).transaction_timeout
    }

    /// The transfer time to allow for `bytes`, in addition to the request timeout.
    pub fn allowance(&self, bytes: usize) -> Duration {
        let rate = lock(&self.0).rate.unwrap_or(f64::INFINITY);
        let takes = Duration::try_from_secs_f64(2.0 * bytes as f64 / rate);
        takes.unwrap_or(ALLOWANCE_MAX).min(ALLOWANCE_MAX)
    }

    pub fn request_succeeded(&self, bytes: usize, took: Duration) {
        let mut state = lock(&self.0);
        let rate = bytes as f64 / took.as_secs_f64().max(0.001);
        let longest = if state.is_shared { SHARED_TRANSACTION_TIME } else { Duration::MAX };
        let wanted = (rate * (state.request_timeout / 4).min(longest).as_secs_f64()) as usize;
        // A small request mostly measures latency, so the link is at least this fast. Batches are
        // closed by their size before compression, and a backlog of JSON has no larger requests.
        if bytes * 2 < state.request_bytes() {
            if bytes >= MEASURED_BYTES_MIN {
                let next = wanted.clamp(state.request_bytes, state.request_bytes * 2);
                state.request_bytes = next.min(BATCH_BYTES_MAX);
            }
            return;
        }
        state.request_ceiling =
            (state.request_ceiling + state.request_ceiling / 64).min(BATCH_BYTES_MAX);
        state.rate = Some(rate);
        let next = wanted.clamp(state.request_bytes / 2, state.request_bytes * 2);
        state.request_bytes = next.clamp(REQUEST_BYTES_MIN, BATCH_BYTES_MAX);
    }

    pub fn timed_out(&self, bytes: usize, took: Duration) {
        let mut state = lock(&self.0);
        let rate = bytes as f64 / took.as_secs_f64().max(0.001) / 2.0;
        state.rate = Some(state.rate.map_or(rate, |before| before.min(rate)));
        let next = bytes.min(state.request_bytes) / 4;
        state.request_bytes = next.max(REQUEST_BYTES_MIN);
    }

    pub fn transaction_arrived(&self, bytes: usize, took: Duration) {
        let mut state = lock(&self.0);
        state.transaction_bytes =
            state.transaction_bytes.saturating_add(state.transaction_bytes / 16);
        state.has_timed_out = false;
        state.quick = match state.is_shared && took * 8 <= state.transaction_timeout {
            true => (state.quick.0 + 1, state.quick.1.max(took)),
            false => (0, Duration::ZERO),
        };
        if bytes >= state.indivisible_bytes / 2 {
            state.indivisible_bytes = 0;
        }
        let needed =
            if state.indivisible_bytes > 0 { QUICK_COMMITS_WAITING } else { QUICK_COMMITS };
        if state.quick.0 >= needed {
            state.indivisible_bytes = 0;
            let (_, longest) = std::mem::take(&mut state.quick);
            state.transaction_timeout = SHARED_TIMEOUT.max(longest * 4);
        }
    }

    pub fn transaction_timed_out(&self, bytes: usize) {
        let mut state = lock(&self.0);
        let is_indivisible = bytes > state.transaction_bytes;
        if is_indivisible {
            state.indivisible_bytes = bytes;
        }
        let share = if state.is_shared { 4 } else { 2 };
        state.transaction_bytes = (bytes / share).clamp(REQUEST_BYTES_MIN, state.transaction_bytes);
        if std::mem::replace(&mut state.has_timed_out, true) || is_indivisible || !state.is_shared {
            state.transaction_timeout =
                (state.transaction_timeout * 2).min(TRANSACTION_TIMEOUT_MAX);
        }
        state.quick = (0, Duration::ZERO);
    }

    /// Limits the batches for a target topic to a little under `bytes`. The margin is needed
    /// because a batch is closed by an estimate of its next record's size.
    pub fn limit_batches(&self, target_topic: &str, bytes: usize) {
        lock(&self.0).batch_bytes.insert(target_topic.to_string(), bytes - bytes / 16);
    }

    /// Codecs that the target does not support.
    pub fn unsupported_codecs(&self) -> Vec<Codec> {
        lock(&self.0).unsupported_codecs.clone()
    }

    pub fn disable_codec(&self, codec: Codec) {
        let codecs = &mut lock(&self.0).unsupported_codecs;
        if !codecs.contains(&codec) {
            codecs.push(codec);
        }
    }
}

impl State {
    /// Stays well below a known limit, because each partition adds overhead to a request.
    fn request_bytes(&self) -> usize {
        self.request_bytes.min(self.request_ceiling).min(self.batch_bytes_max / 4 * 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Partitioning;

    #[test]
    fn batches_that_compress_well_grow_as_far_as_the_link_has_proved_itself() {
        let limit_after_backlog = |latency_ms: u64, bytes_per_ms: usize| {
            let link = Link::new(&Route::default());
            for _ in 0..40 {
                let bytes = link.batch_bytes("readings") / 10;
                let took = Duration::from_millis(latency_ms + (bytes / bytes_per_ms) as u64);
                link.request_succeeded(bytes, took);
            }
            link.batch_bytes("readings")
        };
        assert_eq!(limit_after_backlog(100, 1_000), BATCH_BYTES_MAX);
        assert_eq!(limit_after_backlog(100, 5), REQUEST_BYTES_FIRST);
        assert_eq!(limit_after_backlog(5_000, 1_000), REQUEST_BYTES_FIRST);
    }

    #[test]
    fn a_shared_topic_s_timeout_grows_only_while_the_link_needs_it() {
        let (site, partition) = (Some("pump".into()), Partitioning::Site);
        let link = Link::new(&Route { site, partition, ..Route::default() });
        let timeout = || link.transaction_timeout().as_secs();
        link.transaction_timed_out(16 << 10);
        assert_eq!((timeout(), link.transaction_bytes()), (10, REQUEST_BYTES_MIN));
        (0..3).for_each(|_| link.transaction_timed_out(REQUEST_BYTES_MIN));
        assert_eq!(timeout(), 80);
        for (took, expected) in [(45, 80), (5, 20), (1, 10), (0, 10)] {
            (0..QUICK_COMMITS).for_each(|_| link.transaction_arrived(9, Duration::from_secs(took)));
            assert_eq!(timeout(), expected);
        }
        // Small transactions of other partitions do not keep a large record from getting its time.
        for expected in [20, 40] {
            link.transaction_timed_out(900_000);
            (0..QUICK_COMMITS).for_each(|_| link.transaction_arrived(9, Duration::ZERO));
            assert_eq!(timeout(), expected);
        }
    }
}
