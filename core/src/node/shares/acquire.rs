//! Reads records from the log and assigns them to share group members in request order.

use super::{Call, Read, Target, Wants};
use crate::metadata::group_configs::SHARE_ISOLATION;
use crate::node::Node;
use crate::node::coordinators::SharePlace;
use crate::share::{Span, Want};
use alloc::vec::Vec;
use weir_log::{Answer, Batches, FetchError, FetchSpec, Ticket};
use weir_protocol::auth::Operation;
use weir_protocol::batch::Header;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::MESSAGE_BYTES_MAX;
use weir_protocol::types::{Offset, PartitionNumber, Time};

/// The maximum number of consecutive reads that yield no deliverable record, such as transaction
/// markers, before other work gets a turn.
const EMPTY_READS_MAX: u32 = 16;

/// The outcome of trying to acquire records from one partition.
enum Found {
    Nothing,
    /// Records were acquired, and are stored in the target.
    Records,
    Reading,
}

impl Node {
    /// Acquires the available records for a call, and then responds or keeps it waiting. A call
    /// that is waiting for a state write acquires nothing, or its records would sit in memory
    /// meanwhile.
    pub(super) fn pull_share(&mut self, now: Time, id: u64) {
        if !self.shares.calls.get(&id).is_some_and(Call::is_free) {
            return;
        }
        let Some(mut call) = self.shares.unpark(id) else { return };
        let Some(wants) = call.wants else { return self.shares.park(id, call) };
        let (mut bytes, mut records) = (wants.bytes, wants.want.records);
        let mut is_urgent = wants.deadline <= now;
        for at in 0..call.targets.len() {
            if !call.targets[at].is_wanted || bytes == 0 || records == 0 {
                continue;
            }
            let want = Want { records, ..wants.want };
            let left = Wants { bytes, want, ..wants };
            match self.pull_target(now, id, &mut call, at, left) {
                Ok(Found::Nothing) => call.targets[at].error_code = ErrorCode::NONE,
                Ok(Found::Reading) => {
                    call.reads += 1;
                    bytes = 0;
                }
                Ok(Found::Records) => {
                    let target = &call.targets[at];
                    let taken: usize = target.acquired.iter().map(|run| run.span.len()).sum();
                    records = records.saturating_sub(taken);
                    bytes = bytes.saturating_sub(target.records.iter().map(|it| it.len()).sum());
                    is_urgent = true;
                }
                Err(code) => {
                    call.targets[at].error_code = code;
                    is_urgent |= !is_unknown(code);
                }
            }
        }
        if call.reads == 0 && is_urgent {
            call.wants = None;
        }
        self.shares.park(id, call);
        self.answer_share(id);
    }

    fn pull_target(
        &mut self,
        now: Time,
        id: u64,
        call: &mut Call,
        at: usize,
        wants: Wants,
    ) -> Result<Found, ErrorCode> {
        self.check_share_reader(call, at)?;
        let target = &call.targets[at];
        let number = target.partition?;
        if self.lazy.has(number) {
            self.log.flush_by(now);
        }
        let place = SharePlace { number, group: call.key.0.clone() };
        let epoch = match self.replicas.leader(number) {
            Ok(leader) => leader.epoch(),
            Err(code) => {
                self.fail_share(&place, code);
                return Err(code);
            }
        };
        let led = self.shares.led.get(&place);
        if led.is_none_or(|led| led.leader_epoch != epoch) {
            self.lead_share(now, &place, (target.topic_id, target.index), epoch);
            return Ok(Found::Nothing);
        }
        let is_ready = led.is_some_and(|led| !led.is_read && led.partition.is_some());
        if !is_ready || self.replicas.is_unsettled(number) {
            return Ok(Found::Nothing);
        }
        for _ in 0..EMPTY_READS_MAX {
            let Some((from, end)) = self.next_of_share(&place)? else { return Ok(Found::Nothing) };
            // One batch is returned regardless of its size, so the largest possible batch must fit.
            let Some(bytes_max) = self.fetches.room.share(wants.bytes) else {
                return Ok(Found::Nothing);
            };
            let spec = FetchSpec { partition: number, from, end, bytes_max, at_least_one: true };
            match self.log.fetch(spec) {
                Ok(Answer::Now(batches)) => {
                    if self.acquire_share(now, &place, call, at, (from, batches), wants.want) {
                        return Ok(Found::Records);
                    }
                }
                Ok(Answer::Later(ticket)) => {
                    self.fetches.room.begin_read(bytes_max);
                    let read = Read { call: id, target: at, place: place.clone(), from, bytes_max };
                    self.shares.reads.insert(ticket, read);
                    self.shares.led.entry(place).and_modify(|led| led.is_read = true);
                    return Ok(Found::Reading);
                }
                Err(error) => self.pass_damage(&place, from, error)?,
            }
        }
        // Yield to other work, and check this partition again afterwards.
        self.shares.moved.insert(number);
        Ok(Found::Nothing)
    }

    /// Authorizes a call again, because permissions may have been revoked since it arrived.
    fn check_share_reader(&self, call: &Call, at: usize) -> Result<(), ErrorCode> {
        let asking = self.asking(call.caller);
        if !asking.may_group(Operation::Read, &call.key.0) {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        let topic = call.targets[at].topic_id;
        asking.topic_by_id(&self.image, topic, Operation::Read).map(|_| ())
    }

    /// Returns the range of offsets that a group may read next.
    fn next_of_share(&mut self, place: &SharePlace) -> Result<Option<(Offset, Offset)>, ErrorCode> {
        let view = self.log.partition(place.number).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let high_watermark = self.replicas.high_watermark(place.number);
        let end = match self.reads_committed(&place.group) {
            true => view.last_stable_offset(high_watermark),
            false => high_watermark,
        };
        let log_start = view.log_start;
        let next = self.shares.step(&self.image, place, |partition, limits| {
            partition.trim(log_start);
            partition.next(limits)
        });
        Ok(next.flatten().filter(|from| *from < end).map(|from| (from, end)))
    }

    fn reads_committed(&self, group: &str) -> bool {
        self.image.group_config(group, SHARE_ISOLATION) == "read_committed"
    }

    /// Handles a failed read. A range that is permanently lost is skipped, but one that another
    /// gateway has is not.
    fn pass_damage(
        &mut self,
        place: &SharePlace,
        from: Offset,
        error: FetchError,
    ) -> Result<(), ErrorCode> {
        match error {
            FetchError::Damaged { until }
                if until > from && !self.replicas.may_come_back(place.number, until) =>
            {
                let (number, group) = (place.number.0, &place.group);
                log::warn!(
                    "partition {number}: offsets {from} to {until} are damaged: group {group} \
                     skips them"
                );
                let lost = Span { first: from, last: until.plus(-1) };
                self.shares.step(&self.image, place, |partition, _| partition.skip(lost));
                Ok(())
            }
            FetchError::UnknownPartition => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            _ => {
                self.replicas.met_damage();
                Err(ErrorCode::KAFKA_STORAGE_ERROR)
            }
        }
    }

    /// Acquires the available records of these batches for a member. Returns whether there were
    /// any.
    fn acquire_share(
        &mut self,
        now: Time,
        place: &SharePlace,
        call: &mut Call,
        at: usize,
        (from, batches): (Offset, Batches),
        want: Want,
    ) -> bool {
        let headers: Vec<Header> = batches.iter().filter_map(|it| Header::parse(it).ok()).collect();
        let Some(last) = headers.last().map(Header::last_offset) else { return false };
        let spans = self.readable(place, &headers);
        let read = Span { first: from, last };
        let holder = call.holder;
        let acquired = self.shares.step(&self.image, place, |partition, limits| {
            partition.acquire(now, holder, (read, &spans), want, limits)
        });
        let acquired = acquired.unwrap_or_default();
        let is_needed = |header: &Header| {
            let (first, last) = (header.base_offset, header.last_offset());
            acquired.iter().any(|run| run.span.first <= last && run.span.last >= first)
        };
        let needed = batches.into_iter().zip(&headers).filter(|(_, header)| is_needed(header));
        let target: &mut Target = &mut call.targets[at];
        target.records = needed.map(|(batch, _)| batch).collect();
        target.acquired = acquired;
        !target.acquired.is_empty()
    }

    /// Returns the spans of the deliverable batches: no markers, and no aborted transactions if the
    /// group uses `read_committed`.
    fn readable(&self, place: &SharePlace, headers: &[Header]) -> Vec<Span> {
        let view = self.log.partition(place.number).filter(|_| self.reads_committed(&place.group));
        let is_aborted = |header: &Header| {
            let transactions = view.as_ref().map(|view| view.producers.transactions());
            header.is_transactional()
                && transactions
                    .is_some_and(|it| it.is_aborted(header.producer_id, header.base_offset))
        };
        let readable = headers.iter().filter(|header| !header.is_control() && !is_aborted(header));
        let span = |header: &Header| Span { first: header.base_offset, last: header.last_offset() };
        readable.map(span).collect()
    }

    /// Handles a completed disk read. Returns false if it was not for a share group.
    pub(in crate::node) fn on_share_read(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: &Result<Batches, FetchError>,
    ) -> bool {
        let Some(read) = self.shares.reads.remove(&ticket) else { return false };
        let Read { call: id, target: at, place, from, bytes_max } = read;
        self.fetches.room.end_read(bytes_max);
        if let Some(led) = self.shares.led.get_mut(&place) {
            led.is_read = false;
        }
        if let Some(mut call) = self.shares.unpark(id) {
            call.reads -= 1;
            let may = self.check_share_reader(&call, at).is_ok();
            match result {
                Ok(batches) if may && self.replicas.leader(place.number).is_ok() => {
                    let want = call.wants.map(|wants| wants.want);
                    let want = want.unwrap_or(Want { records: 0, whole_batches: false });
                    let found = (from, batches.clone());
                    self.acquire_share(now, &place, &mut call, at, found, want);
                }
                Ok(_) => {}
                Err(error) => {
                    let passed = self.pass_damage(&place, from, *error);
                    call.targets[at].error_code = passed.err().unwrap_or_default();
                }
            }
            if call.reads == 0 && call.targets.iter().any(Target::is_answered) {
                call.wants = None;
            }
            self.shares.park(id, call);
            self.pull_share(now, id);
            self.answer_share(id);
        }
        self.shares.moved.insert(place.number);
        true
    }

    /// Notes that a partition has new records or another leader.
    pub(in crate::node) fn note_moved_share(&mut self, number: PartitionNumber) {
        if self.shares.is_waiting_for(number) {
            self.shares.moved.insert(number);
        }
    }

    pub(in crate::node) fn serve_moved_shares(&mut self, now: Time) -> bool {
        let moved = core::mem::take(&mut self.shares.moved);
        moved.iter().for_each(|number| self.wake_shares(now, *number));
        !moved.is_empty()
    }
}

/// Whether the error would only recur if the client retried immediately.
fn is_unknown(code: ErrorCode) -> bool {
    use ErrorCode as Code;
    let unknown = [
        Code::UNKNOWN_TOPIC_OR_PARTITION,
        Code::UNKNOWN_TOPIC_ID,
        Code::TOPIC_AUTHORIZATION_FAILED,
    ];
    unknown.contains(&code)
}

/// The size limit of one response, in addition to the client's own limit.
pub(super) const BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX as usize;
