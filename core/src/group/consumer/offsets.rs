//! Decides which members of a consumer group may commit and fetch offsets.

use super::{ConsumerGroup, Partition};
use crate::group::Topics;
use crate::group::offsets::find;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::offsets::{OffsetCommitRequest, OffsetFetchRequestGroup};

/// OffsetCommit from this version on has member epochs.
const MEMBER_EPOCH_FROM: i16 = 9;

/// The kind of request that commits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::group) enum Commit {
    /// OffsetCommit, with its version.
    Plain(i16),
    /// TxnOffsetCommit, which has topic names and no member epochs.
    Transactional,
}

impl ConsumerGroup {
    /// Validates a commit's member and epoch. An earlier epoch is accepted for partitions that the
    /// member has owned since then, because no other member has read them.
    pub fn check_commit(
        &self,
        how: Commit,
        request: &OffsetCommitRequest,
        topics: &impl Topics,
    ) -> Result<(), ErrorCode> {
        let epoch = request.generation_id_or_member_epoch;
        let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
        let is_outside = how == Commit::Transactional && is_anonymous;
        if epoch < 0 && (self.members.is_empty() || is_outside) {
            return Ok(());
        }
        let member = self.members.get(&request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let is_classic = member.subscription.classic.is_some();
        if !is_classic && matches!(how, Commit::Plain(..MEMBER_EPOCH_FROM)) {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        let current = &member.current;
        let had_it = |partition: &Partition| {
            let partition = &self.as_assigned(*partition, topics);
            let since = current.assigned.get(partition).or_else(|| current.revoking.get(partition));
            since.is_some_and(|since| *since <= epoch)
        };
        if epoch == current.epoch
            || (epoch < current.epoch && partitions(how, request, topics).iter().all(had_it))
        {
            return Ok(());
        }
        Err(match how {
            Commit::Plain(_) if !is_classic => ErrorCode::STALE_MEMBER_EPOCH,
            _ => ErrorCode::ILLEGAL_GENERATION,
        })
    }

    /// Validates an offset fetch. A member must use its current epoch, because a partition from an
    /// earlier one may have another owner.
    pub fn check_fetch(&self, request: &OffsetFetchRequestGroup) -> Result<(), ErrorCode> {
        let epoch = request.member_epoch;
        if request.member_id.is_none() && epoch < 0 {
            return Ok(());
        }
        let id = request.member_id.as_deref().unwrap_or_default();
        let member = self.members.get(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        match epoch == member.current.epoch {
            true => Ok(()),
            false if member.subscription.classic.is_some() => Err(ErrorCode::ILLEGAL_GENERATION),
            false => Err(ErrorCode::STALE_MEMBER_EPOCH),
        }
    }
}

/// The partitions of a commit whose topics exist.
fn partitions(how: Commit, request: &OffsetCommitRequest, topics: &impl Topics) -> Vec<Partition> {
    let api_version = match how {
        Commit::Plain(version) => version,
        Commit::Transactional => 0,
    };
    let mut all = Vec::new();
    for topic in &request.topics {
        let Some(known) = find(topics, api_version, &topic.name, topic.topic_id) else { continue };
        all.extend(topic.partitions.iter().map(|it| (known.id, it.partition_index)));
    }
    all
}
