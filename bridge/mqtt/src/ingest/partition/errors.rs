//! Decides how a partition continues after the node has rejected its oldest batch.

use super::{BACKOFF, Batch, FollowUp, Partition, RetryState};
use crate::ingest::AckToken;
use crate::ingest::rebuild::{rebuilt, untimed, without_value};
use std::time::{Duration, Instant};
use weir_protocol::error::ErrorCode;

/// Number of times a batch is resent after its timestamps are rejected, since the gateways of a
/// site set their clocks at different times. The retries take three seconds.
const TIMESTAMPS_TRIED_MAX: u32 = 6;

/// Maximum backoff before a leader lookup. It is short, because the lookup is local and clients are
/// waiting.
const LOOKUP_PAUSE_MAX: Duration = Duration::from_millis(200);

impl Partition {
    /// Handles the error of the oldest batch, once no batch is in flight.
    pub(super) fn handle_error(&mut self, now: Instant, follow_up: &mut FollowUp) {
        let Some(retry) = &self.retry else { return };
        let error = retry.error;
        match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => follow_up.reopen = true,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => {
                self.shrink(follow_up)
            }
            // The leader's clock disagrees with the timestamps, which are eventually dropped.
            ErrorCode::INVALID_TIMESTAMP if self.timestamps_tried < TIMESTAMPS_TRIED_MAX => {
                self.timestamps_tried += 1;
            }
            ErrorCode::INVALID_TIMESTAMP => {
                self.queue[0].bytes = untimed(&self.queue[0].bytes);
                self.bump_epoch();
            }
            // The node expects another sequence.
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
            | ErrorCode::UNKNOWN_PRODUCER_ID
            | ErrorCode::INVALID_PRODUCER_EPOCH => self.bump_epoch(),
            ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::UNKNOWN_LEADER_EPOCH
            | ErrorCode::NETWORK_EXCEPTION => follow_up.find_leader = true,
            _ if error.is_retriable() => {}
            _ => follow_up.rejected = true,
        }
        let pause = BACKOFF.delay_after(self.failures);
        self.failures = self.failures.saturating_add(1);
        let pause = if follow_up.find_leader { pause.min(LOOKUP_PAUSE_MAX) } else { pause };
        let waits = follow_up.reopen || follow_up.rejected || follow_up.larger.is_some();
        let until = (!waits).then_some(now + pause);
        self.retry = Some(RetryState { error, failed: 0, until });
    }

    /// Handles an oldest batch that exceeds the topic's size limit.
    fn shrink(&mut self, follow_up: &mut FollowUp) {
        let batch = &mut self.queue[0];
        let bytes = batch.bytes.len();
        if batch.tokens.len() > 1 {
            self.split();
        } else if matches!(batch.tokens[0], AckToken::Session { .. } | AckToken::Source { .. }) {
            follow_up.rejected = true;
            return;
        } else if self.requested_bytes < bytes {
            self.requested_bytes = bytes;
            follow_up.larger = Some(bytes);
            return;
        } else {
            match without_value(&batch.bytes) {
                Some((less, left_out)) => {
                    batch.bytes = less;
                    follow_up.left_out = Some(left_out);
                }
                None => follow_up.rejected = true,
            }
        }
        self.bump_epoch();
    }

    fn split(&mut self) {
        let mut batch = self.queue.pop_front().expect("the failed batch is in the queue");
        let half = batch.tokens.len() / 2;
        let tail = batch.tokens.split_off(half);
        let (first, second) =
            (rebuilt(&batch.bytes, 0..half), rebuilt(&batch.bytes, half..half + tail.len()));
        let since = batch.since;
        self.queue.push_front(Batch { bytes: second, tokens: tail, since });
        self.queue.push_front(Batch { bytes: first, ..batch });
    }
}
