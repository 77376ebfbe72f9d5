//! Copies a partition as it is stored, so that a copy never costs history.
//!
//! | the follower | gets |
//! |---|---|
//! | is behind the leader's packs | the packs, and the ages of their records |
//! | has reached ordinary batches again | the producers' sequences, which packs do not show |
//! | has smaller slots than a pack needs, or an older release | the batches of the packs |
//! | ends among records that the leader has evicted | empty batches, so that it keeps its own |

use super::super::Node;
use super::super::site::HISTORY_LEVEL;
use super::leading::FollowerFetch;
use super::log_state;
use crate::replica::{Content, Copying, Fetch, FetchReply, trailing};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use weir_log::pack::starts_with_pack;
use weir_log::{Age, Batches, HistoryLoss, Log};
use weir_protocol::batch::{self, Header};
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time};

/// A follower keeps its records across a gap if it has one for so many of the leader's.
const KEPT_ONE_IN: i64 = 16;

/// The fields that a response adds for a follower that has sent [`Copying`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Extras {
    /// See [`LogState::deleted`](crate::replica::LogState::deleted).
    pub deleted: Offset,
    /// Each is an end offset and an age in milliseconds.
    ages: Vec<(Offset, i64)>,
    /// The size of the sequences that precede the batches, if the response answers that question.
    sequences_bytes: Option<u32>,
    /// Whether the batch stands for records that the leader has evicted.
    is_gap: bool,
    /// See [`super::hurry`].
    pub hurried_by: Option<String>,
}

/// A leader's response, as the follower receives it.
#[derive(Debug)]
pub(in crate::node) struct Response {
    pub(super) number: PartitionNumber,
    pub(super) answer: FetchReply,
    pub(super) extras: Option<Extras>,
    sequences: Bytes,
    pub(super) records: Bytes,
}

impl Response {
    pub fn decode(head: &[u8], mut records: Bytes) -> postcard::Result<Response> {
        let ((number, answer), rest) = postcard::take_from_bytes(head)?;
        let extras: Option<Extras> = trailing(rest)?.0;
        let bytes = extras.as_ref().and_then(|it| it.sequences_bytes).unwrap_or(0) as usize;
        if bytes > records.len() {
            return Err(postcard::Error::DeserializeUnexpectedEnd);
        }
        Ok(Response { number, answer, extras, sequences: records.split_to(bytes), records })
    }
}

/// The form in which a follower asks for records.
#[derive(Debug)]
pub(super) struct Wishes {
    takes_packs: bool,
    lacks_sequences: bool,
}

impl Wishes {
    pub fn new(log: &Log, number: PartitionNumber) -> Wishes {
        let lacks_sequences =
            log.partition(number).is_some_and(|view| !view.producers.has_sequences());
        Wishes { takes_packs: true, lacks_sequences }
    }

    pub fn complete(&self, fetch: Fetch, level: u16) -> Fetch {
        let Wishes { takes_packs, lacks_sequences } = *self;
        let copying = fetch.copying.filter(|_| level >= HISTORY_LEVEL);
        Fetch { copying: copying.map(|it| Copying { takes_packs, lacks_sequences, ..it }), ..fetch }
    }

    /// Asks for batches instead, after the log has rejected `records`. Returns whether that helps.
    pub fn refuse_packs(&mut self, records: &[u8]) -> bool {
        starts_with_pack(records) && core::mem::take(&mut self.takes_packs)
    }
}

impl Node {
    /// Whether a follower whose log ends below this one's start is better off with a gap than with
    /// a new copy. It is not if another replica may have what the gap would hide.
    pub(super) fn keeps_gap(&self, (number, node, fetch): FollowerFetch) -> bool {
        let Some(log) = log_state(&self.log, number) else { return false };
        if !(log.deleted..log.start).contains(&fetch.fetch_offset) || fetch.copying.is_none() {
            return false;
        }
        let start = fetch.starts.map_or(fetch.fetch_offset, |it| it.own.max(log.deleted));
        let kept = fetch.fetch_offset.0.saturating_sub(start.0);
        let rank = |node: NodeId| self.image.shortness(number, node);
        let is_better = |other: &NodeId| *other != node && rank(*other) < rank(self.settings.node);
        kept.saturating_mul(KEPT_ONE_IN) > log.end.0 - log.start.0
            && fetch.last_epoch.is_some()
            && self.image.topic_of(number).is_some_and(|topic| topic.is_history())
            && self.image.state(number).is_some_and(|it| !it.replicas.iter().any(is_better))
    }

    /// Responds to a follower whose log ends below this one's start.
    pub(super) fn serve_gap(&mut self, request: FollowerFetch, log_start: Offset) {
        let (number, _, Fetch { fetch_offset: from, last_epoch, .. }) = request;
        let epoch = self.log.epoch_at(number, from).or(last_epoch);
        match epoch.and_then(|it| self.log.epoch_end(number, it)) {
            Some((epoch, end)) if end > from && self.keeps_gap(request) => {
                let (_, gap) = batch::empty(from, end.min(log_start), epoch);
                self.serve_batches(request, [gap.into()].into());
            }
            _ => self.respond_to_follower(request, Content::OutOfRange, Batches::new()),
        }
    }

    /// Returns the extras of a response, and puts the sequences in front of its batches.
    pub(super) fn extras(
        &self,
        (number, _, fetch): FollowerFetch,
        content: Content,
        batches: &mut Batches,
    ) -> Option<Extras> {
        let copying = fetch.copying.filter(|_| self.settings.release.level >= HISTORY_LEVEL)?;
        let view = self.log.partition(number)?;
        let mut extras = Extras { deleted: view.deleted, ..Extras::default() };
        let Content::Batches { from, .. } = content else { return Some(extras) };
        let last = batches.last().and_then(|it| Header::parse(it).ok());
        if let Some(last) = last {
            let ages = self.log.ages(number, from..last.last_offset().plus(1));
            extras.ages = ages.into_iter().map(|Age { end, ms }| (end, ms)).collect();
        }
        let has_packs = batches.first().is_some_and(|it| starts_with_pack(it));
        let is_empty = !has_packs && last.is_some_and(|it| it.records_count == 0);
        extras.is_gap = is_empty && from < view.log_start;
        if !has_packs && (extras.is_gap || copying.lacks_sequences) {
            let sequences = view.producers.sequences_below(from.max(view.log_start));
            extras.sequences_bytes = Some(sequences.len() as u32);
            batches.insert(0, sequences.into());
        }
        Some(extras)
    }

    /// Reports a history that is about to be discarded although the leader has `evicted` it, unless
    /// it is too short to have been kept across a gap.
    pub(super) fn note_discarded(&mut self, response: &Response, evicted: Range<Offset>) {
        let Response { number: partition, answer, .. } = *response;
        let Some(log) = log_state(&self.log, partition) else { return };
        let records = log.end.min(evicted.end).0 - log.start.max(evicted.start).0;
        let is_history = self.image.topic_of(partition).is_some_and(|topic| topic.is_history());
        let kept = (answer.high_watermark.0 - evicted.end.0).max(0);
        if is_history && records.saturating_mul(KEPT_ONE_IN) > kept {
            let loss = HistoryLoss { partition, records: records as u64, cause: partition };
            self.counts.shrinking.note(&self.image, loss);
        }
    }

    /// Prepares the log for a response that continues it. Returns false if it must fetch again.
    pub(super) fn before_copy(&mut self, now: Time, response: &Response) -> bool {
        let Response { number, extras: Some(extras), sequences, records, .. } = response else {
            return true;
        };
        let Some(view) = self.log.partition(*number) else { return false };
        let stable = view.last_stable_offset(view.log_end);
        if extras.is_gap && stable < view.log_end {
            // The gap may hold the markers of open transactions.
            if view.producers.transactions().to_read().is_none() {
                self.log.truncate(now, *number, stable);
            }
            return false;
        }
        let is_answered = extras.sequences_bytes.is_some();
        if is_answered && (extras.is_gap || !view.producers.has_sequences()) {
            self.log.adopt_sequences(now, *number, sequences.clone());
        }
        if let Some(following) = self.replicas.following(*number) {
            let lacks = &mut following.copy.lacks_sequences;
            *lacks = *lacks && !is_answered || starts_with_pack(records);
        }
        true
    }

    pub(super) fn after_copy(&mut self, now: Time, response: &Response) {
        let ages = response.extras.iter().flat_map(|extras| &extras.ages);
        let ages: Vec<Age> = ages.map(|&(end, ms)| Age { end, ms }).collect();
        if !ages.is_empty() {
            self.log.learn_ages(now, response.number, &ages);
        }
    }
}
