//! Handles ShareFetch and ShareAcknowledge requests.

use super::acquire::BYTES_MAX;
use super::response::reject;
use super::sessions::{LAST, MemberKey, Partition, SessionUpdate};
use super::{Call, Demand, Shares, Target};
use crate::metadata::group_configs::SHARE_RENEW;
use crate::node::connections::Caller;
use crate::node::coordinators::ShareKey;
use crate::node::read_context::ReadContext;
use crate::node::site::SHARES_LEVEL;
use crate::share::{Acknowledgement, AcquireLimit, Holder, Span};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::SHARE_RECORDS_MAX;
use weir_protocol::types::{Offset, Time};
use weir_protocol::wire::share_fetch::{
    AcknowledgementBatch, ShareAcknowledgeRequest, ShareFetchRequest,
};

/// Acknowledgements by partition.
type Acknowledgements = BTreeMap<Partition, Vec<AcknowledgementBatch>>;

/// The `share_acquire_mode` that returns no more records than requested, even if a batch has more
/// (KIP-1206).
const RECORD_LIMIT: i8 = 1;

/// The common form of ShareFetch and ShareAcknowledge, after the session has been resolved.
struct Request {
    key: MemberKey,
    holder: Holder,
    epoch: i32,
    wanted: Vec<Partition>,
    acks: Acknowledgements,
    may_renew: bool,
    demand: Option<Demand>,
}

impl Shares {
    /// Handles ShareFetch. `quota_bytes` is the most that the client's quota allows now.
    pub(in crate::node) fn on_fetch(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        caller: Caller,
        request: ShareFetchRequest,
        quota_bytes: usize,
    ) {
        let key = member_key(cx, caller, request.group_id, request.member_id);
        let (mut added, mut acks) = (Vec::new(), Acknowledgements::new());
        for topic in request.topics {
            for partition in topic.partitions {
                let topic_partition = (topic.topic_id, partition.partition_index);
                added.push(topic_partition);
                if !partition.acknowledgement_batches.is_empty() {
                    acks.insert(topic_partition, partition.acknowledgement_batches);
                }
            }
        }
        let forgotten = request.forgotten_topics_data.iter();
        let forgotten = forgotten
            .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
        let update = SessionUpdate {
            epoch: request.share_session_epoch,
            conn: caller.conn,
            added,
            forgotten: forgotten.collect(),
            acknowledges: !acks.is_empty(),
        };
        let resolved = key.and_then(|key| {
            if update.epoch == 0 {
                self.end_session(cx, now, &key);
            }
            let (holder, wanted) = self.sessions.fetch(&key, update)?;
            Ok((key, holder, wanted))
        });
        let (key, holder, wanted) = match resolved {
            Ok(resolved) => resolved,
            Err(code) => return reject(cx, caller, code),
        };
        let size = |size: i32| usize::try_from(size).unwrap_or(0);
        let bytes = size(request.max_bytes).min(quota_bytes);
        let demand = Demand {
            bytes: bytes.min(BYTES_MAX),
            want: AcquireLimit {
                records: size(request.max_records),
                whole_batches: request.share_acquire_mode != RECORD_LIMIT,
            },
            deadline: now.plus_timeout(request.max_wait_ms),
        };
        let epoch = request.share_session_epoch;
        let fetches =
            epoch != LAST && !request.is_renew_ack && bytes > 0 && request.max_records > 0;
        let demand = Some(demand).filter(|_| fetches);
        let may_renew = request.is_renew_ack;
        let request = Request { key, holder, epoch, wanted, acks, may_renew, demand };
        self.start_call(cx, now, caller, request);
    }

    pub(in crate::node) fn on_acknowledge(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        caller: Caller,
        request: ShareAcknowledgeRequest,
    ) {
        let epoch = request.share_session_epoch;
        let key = member_key(cx, caller, request.group_id, request.member_id);
        let resolved = key.and_then(|key| Ok((self.sessions.acknowledge(&key, epoch)?, key)));
        let (holder, key) = match resolved {
            Ok(resolved) => resolved,
            Err(code) => return reject(cx, caller, code),
        };
        let mut acks = Acknowledgements::new();
        for topic in request.topics {
            for partition in topic.partitions {
                let topic_partition = (topic.topic_id, partition.partition_index);
                acks.insert(topic_partition, partition.acknowledgement_batches);
            }
        }
        let (wanted, may_renew) = (Vec::new(), request.is_renew_ack);
        let request = Request { key, holder, epoch, wanted, acks, may_renew, demand: None };
        self.start_call(cx, now, caller, request);
    }

    fn start_call(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        caller: Caller,
        request: Request,
    ) {
        let Request { key, holder, epoch, wanted, mut acks, may_renew, demand } = request;
        let may_renew = may_renew && cx.image.group_config(&key.0, SHARE_RENEW) == "true";
        let only_acknowledged = acks.keys().filter(|partition| !wanted.contains(partition));
        let partitions = wanted.iter().map(|partition| (*partition, true));
        let partitions = partitions.chain(only_acknowledged.map(|partition| (*partition, false)));
        let targets = partitions.map(|(partition, is_requested)| {
            resolve_target(cx, caller, partition, is_requested && demand.is_some())
        });
        let call = Call {
            caller,
            key: key.clone(),
            holder,
            targets: targets.collect(),
            pending_writes: 0,
            demand,
            reads: 0,
            is_first: epoch == 0,
        };
        let shares = call.targets.iter().map(|it| ((it.topic_id, it.index), it.partition));
        let shares: Vec<_> = shares.collect();
        self.last_call += 1;
        let id = self.last_call;
        self.park(id, call);
        for (at, (partition, number)) in shares.into_iter().enumerate() {
            let Some(batches) = acks.remove(&partition) else { continue };
            let done = number.and_then(|number| {
                let share = ShareKey { number, group: key.0.clone() };
                self.acknowledge(cx, now, &share, (id, holder), &batches, may_renew)
            });
            if let Some(call) = self.calls.get_mut(&id) {
                call.targets[at].acknowledged = Some(done.err().unwrap_or_default());
            }
        }
        if epoch == LAST {
            self.end_session(cx, now, &key);
        }
        self.pull(cx, now, id);
        self.respond_if_done(cx, id);
    }

    /// Applies a call's acknowledgements to one partition. If they change the state, the call waits
    /// for it to be written.
    fn acknowledge(
        &mut self,
        cx: &mut ReadContext<'_>,
        now: Time,
        share: &ShareKey,
        (id, holder): (u64, Holder),
        batches: &[AcknowledgementBatch],
        may_renew: bool,
    ) -> Result<(), ErrorCode> {
        let acknowledgements = acknowledgements(batches, may_renew)?;
        let epoch = cx.replicas.leader(share.number)?.epoch();
        if self.led.get(share).is_some_and(|led| led.leader_epoch != epoch) {
            self.unload(cx, share, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let result = self.step(cx.image, share, |partition, limits| {
            partition.acknowledge(now, holder, &acknowledgements, limits)
        });
        let is_changed = result.and_then(Result::ok).ok_or(ErrorCode::INVALID_RECORD_STATE)?;
        if is_changed {
            if let Some(call) = self.calls.get_mut(&id) {
                call.pending_writes += 1;
            }
            self.persist(cx, now, share, Some(id));
            self.moved.insert(share.number);
        }
        Ok(())
    }

    /// Ends a session, and releases the records that its member holds.
    pub(super) fn end_session(&mut self, cx: &mut ReadContext<'_>, now: Time, key: &MemberKey) {
        let Some(holder) = self.sessions.end(key) else { return };
        let of_group = self.led.keys().filter(|share| share.group == key.0);
        let shares: Vec<ShareKey> = of_group.cloned().collect();
        for share in shares {
            let released =
                self.step(cx.image, &share, |partition, limits| partition.release(holder, limits));
            if released == Some(true) {
                self.persist(cx, now, &share, None);
                self.moved.insert(share.number);
            }
            self.unload_if_unused(cx, &share);
        }
    }
}

/// Validates and authorizes a request's group and member id.
fn member_key(
    cx: &ReadContext<'_>,
    caller: Caller,
    group: Option<String>,
    member: Option<String>,
) -> Result<MemberKey, ErrorCode> {
    let is_set = |id: &String| !id.is_empty();
    let (Some(group), Some(member)) = (group.filter(is_set), member.filter(is_set)) else {
        return Err(ErrorCode::INVALID_REQUEST);
    };
    if cx.image.level() < SHARES_LEVEL {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    match cx.clients.permissions(caller).may_group(Operation::Read, &group) {
        true => Ok((group, member)),
        false => Err(ErrorCode::GROUP_AUTHORIZATION_FAILED),
    }
}

fn resolve_target(
    cx: &ReadContext<'_>,
    caller: Caller,
    (topic_id, index): Partition,
    is_requested: bool,
) -> Target {
    let topic = cx.clients.permissions(caller).topic_by_id(cx.image, topic_id, Operation::Read);
    let partition =
        topic.and_then(|topic| topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    Target {
        topic_id,
        index,
        partition,
        is_requested,
        acknowledged: None,
        error_code: ErrorCode::NONE,
        records: Vec::new(),
        acquired: Vec::new(),
    }
}

/// Validates acknowledgement batches and converts them to spans. The batches must be in order, with
/// either one type for all records or one per record.
fn acknowledgements(
    batches: &[AcknowledgementBatch],
    may_renew: bool,
) -> Result<Vec<(Span, Acknowledgement)>, ErrorCode> {
    let mut acknowledgements: Vec<(Span, Acknowledgement)> = Vec::new();
    let mut next = 0;
    for batch in batches {
        let span = Span { first: Offset(batch.first_offset), last: Offset(batch.last_offset) };
        let types = &batch.acknowledge_types;
        // No member can hold more records than this.
        let is_long = acknowledgements.len() + types.len() > SHARE_RECORDS_MAX;
        let fits = batch.last_offset < i64::MAX
            && !is_long
            && (types.len() == 1 || types.len() == span.len());
        if batch.first_offset < next || span.is_empty() || !fits {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        next = batch.last_offset + 1;
        for (at, kind) in (0..).zip(types) {
            let acknowledgement = match kind {
                0 | 1 | 3 => Acknowledgement::Done,
                2 => Acknowledgement::Release,
                4 if may_renew => Acknowledgement::Renew,
                _ => return Err(ErrorCode::INVALID_REQUEST),
            };
            let one = span.first.plus(at);
            let span = if types.len() == 1 { span } else { Span { first: one, last: one } };
            match acknowledgements.last_mut() {
                Some((before, same))
                    if *same == acknowledgement && before.last.plus(1) == span.first =>
                {
                    before.last = span.last;
                }
                _ => acknowledgements.push((span, acknowledgement)),
            }
        }
    }
    Ok(acknowledgements)
}
