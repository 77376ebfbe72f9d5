//! The observed history of all gateways, and the checkers for a site's guarantees.

use super::deletions::Deleted;
use super::gateway::Gateway;
use super::net::Way;
use crate::checks::{Verdict, Violation};
use bytes::Bytes;
use std::collections::BTreeMap;
use weir_core::metadata::PartitionState;
use weir_core::node::{ReplicaRole, ReplicaStatus, SiteStatus};
use weir_core::peer::Message;
use weir_core::replica::{Content, Fetch, FetchReply, RangeReply};
use weir_log::{IoResult, flip, pack};
use weir_protocol::batch::{self, Header};
use weir_protocol::types::{NodeId, PartitionNumber, Time};

/// At most one incarnation of one gateway leads a partition in an epoch.
pub struct SingleLeaderPerEpoch;

/// The quorum's leader has every entry that any gateway has applied.
pub struct LeaderCompleteness;

/// Gateways that have applied the same entries have the same metadata.
pub struct MetadataLogMatching;

/// Replicas always exchange the same batch for a given offset and epoch.
pub struct LogMatching;

/// Every in-sync replica has everything below the leader's high watermark on flash.
pub struct StrongIsr;

/// Committed records are in the log of every later leader.
pub struct NoCommittedRecordLostGlobally;

/// A move leaves a partition as many complete copies as it had, or else all that it still has.
pub struct CopiesKept;

/// An out-of-sync replica never reports records that it lacks as durable.
pub struct WholeInSync;

/// A leader's high watermark never decreases in its epoch, nor does the value sent to followers.
pub struct MonotonicHighWatermark;

macro_rules! fails {
    ($($checker:ident),*) => {$(
        impl $checker {
            fn fails(what: String) -> Verdict {
                Err(Violation { checker: stringify!($checker), what })
            }
        }
    )*};
}

fails!(
    SingleLeaderPerEpoch,
    LeaderCompleteness,
    MetadataLogMatching,
    LogMatching,
    StrongIsr,
    NoCommittedRecordLostGlobally,
    CopiesKept,
    WholeInSync,
    MonotonicHighWatermark
);

#[derive(Default)]
pub struct Truth {
    /// The leader of each partition in each epoch, and its highest high watermark.
    led: BTreeMap<(u32, i32), (Incarnation, i64)>,
    /// By partition, base offset and epoch: the batch's checksum, and the previous batch's epoch if
    /// known.
    batches: BTreeMap<(u32, i64, i32), (u32, Option<i32>)>,
    /// The checksum of the metadata image, by last applied entry.
    images: BTreeMap<u64, u32>,
    terms: BTreeMap<u64, Incarnation>,
    /// The last high watermark sent to a follower, by partition and epoch.
    told: BTreeMap<(Way, u32, i32), i64>,
    applied: BTreeMap<NodeId, u64>,
    /// The newest state of each partition, if `checks_moves`.
    states: BTreeMap<u32, PartitionState>,
    pub checks_moves: bool,
    pub deleted: Deleted,
    /// The first offset that each gateway lacked at its last check.
    lacked: BTreeMap<(Incarnation, u32), i64>,
}

/// A gateway and its boot number.
type Incarnation = (NodeId, u32);

impl Truth {
    /// Checks a gateway after an event.
    pub fn look(&mut self, now: Time, gateway: &Gateway) -> Verdict {
        let Some(node) = &gateway.node else { return Ok(()) };
        let who = (gateway.id, gateway.boot);
        let site = node.site_status(now);
        // A sole voter wins before its term is on flash, and does nothing until it is.
        let is_sole = || node.quorum_status(now).is_some_and(|it| it.members.voters.len() == 1);
        if site.controller == Some(gateway.id.0) && (site.leads || !self.checks_moves || !is_sole())
        {
            self.decides(who, &site)?;
        }
        if site.applied > 0 && self.applied.insert(gateway.id, site.applied) != Some(site.applied) {
            let digest = node.metadata_digest();
            let first = *self.images.entry(site.applied).or_insert(digest);
            if first != digest {
                let what =
                    format!("{who:?} knows other things than another up to {}", site.applied);
                return MetadataLogMatching::fails(what);
            }
        }
        for replica in node.replicas_status() {
            match replica.damaged_from.filter(|_| !replica.state.is_in_sync(gateway.id)) {
                Some(from) => self.lacked.insert((who, replica.number), from),
                None => self.lacked.remove(&(who, replica.number)),
            };
            if replica.role == ReplicaRole::Leads {
                self.leads(who, &replica)?;
            }
            if self.checks_moves {
                self.moves(&replica)?;
            }
        }
        Ok(())
    }

    /// Checks a quorum leader from its election on, before it has sent anything. A leader of an
    /// older term may lack entries that a newer one has committed.
    fn decides(&mut self, who: Incarnation, site: &SiteStatus) -> Verdict {
        let term = site.term;
        let is_new = !self.terms.contains_key(&term);
        let first = *self.terms.entry(term).or_insert(who);
        if first != who {
            let what = format!("{first:?} and {who:?} lead the quorum in term {term}");
            return SingleLeaderPerEpoch::fails(what);
        }
        let is_newest = self.terms.last_key_value().is_some_and(|(newest, _)| *newest == term);
        let applied = self.images.last_key_value().map_or(0, |(index, _)| *index);
        // The leader wrote the first entry of its term itself.
        let last = site.last_index - u64::from(is_new);
        if is_newest && last < applied {
            let what = format!("{who:?} leads with {last} entries, applied were {applied}");
            return LeaderCompleteness::fails(what);
        }
        Ok(())
    }

    /// Checks a change of state that drops a replica.
    fn moves(&mut self, ReplicaStatus { number, state, .. }: &ReplicaStatus) -> Verdict {
        let known = self.states.entry(*number).or_insert_with(|| state.clone());
        if state.partition_epoch <= known.partition_epoch {
            return Ok(());
        }
        let before = std::mem::replace(known, state.clone());
        let had = before.isr.iter().filter(|node| !before.adding.contains(node)).count();
        if state.partition_epoch == before.partition_epoch + 1
            && before.replicas.iter().any(|node| !state.is_replica(*node))
            && state.isr.len() < had.min(state.replicas.len())
        {
            return CopiesKept::fails(format!("partition {number}: from {before:?} to {state:?}"));
        }
        Ok(())
    }

    /// The newest epoch in which a partition was led.
    pub fn newest_epoch(&self, number: u32) -> i32 {
        let epochs = self.led.range((number, i32::MIN)..=(number, i32::MAX));
        epochs.last().map_or(-1, |((_, epoch), _)| *epoch)
    }

    fn leads(&mut self, who: Incarnation, replica: &ReplicaStatus) -> Verdict {
        let (number, epoch) = (replica.number, replica.epoch);
        let before = self.led.range((number, i32::MIN)..(number, epoch)).map(|(_, (_, hw))| *hw);
        let committed = before.max().unwrap_or(0);
        let is_new = !self.led.contains_key(&(number, epoch));
        if is_new && replica.log_end < committed {
            let end = replica.log_end;
            let what = format!(
                "{who:?} leads partition {number} in epoch {epoch} up to {end}, committed is \
                 {committed}"
            );
            return NoCommittedRecordLostGlobally::fails(what);
        }
        if is_new {
            self.deleted.check(replica)?;
        }
        let (first, known) = self.led.entry((number, epoch)).or_insert((who, 0));
        if *first != who {
            let what = format!("{first:?} and {who:?} lead partition {number} in epoch {epoch}");
            return SingleLeaderPerEpoch::fails(what);
        }
        let now = replica.high_watermark;
        if now < *known {
            let what = format!("partition {number} in epoch {epoch}: from {known} to {now}");
            return MonotonicHighWatermark::fails(what);
        }
        *known = now;
        Ok(())
    }

    /// Checks the in-sync replicas' logs against their leaders' high watermarks.
    pub fn check_isr(gateways: &[Gateway]) -> Verdict {
        let mut held: BTreeMap<u32, Vec<(NodeId, ReplicaStatus)>> = BTreeMap::new();
        for gateway in gateways.iter().filter(|gateway| gateway.serves) {
            for replica in gateway.node.iter().flat_map(|node| node.replicas_status()) {
                held.entry(replica.number).or_default().push((gateway.id, replica));
            }
        }
        for (number, replicas) in held {
            let newest = replicas.iter().max_by_key(|(_, replica)| replica.state.partition_epoch);
            let Some((_, newest)) = newest else { continue };
            let state = newest.state.clone();
            let leads = |(_, it): &&(NodeId, ReplicaStatus)| {
                it.role == ReplicaRole::Leads && it.epoch == state.leader_epoch
            };
            let Some((leader, leading)) = replicas.iter().find(leads) else { continue };
            let end = leading.high_watermark;
            for (node, replica) in &replicas {
                let knows = replica.state.is_replica(*node);
                if state.is_in_sync(*node) && knows && replica.durable_end < end {
                    let has = replica.durable_end;
                    let what = format!(
                        "{node:?} is in sync and has {has} of partition {number}, {leader:?} has \
                         committed {end}"
                    );
                    return StrongIsr::fails(what);
                }
            }
        }
        Ok(())
    }

    /// Checks a follower's fetch, which may have been built before its damage was known and sent
    /// afterwards.
    pub fn fetched(&self, gateway: &Gateway, message: &Message) -> Verdict {
        let (Message::Fetch(bytes), Some(node)) = (message, &gateway.node) else { return Ok(()) };
        let Ok((number, fetch)) = Fetch::decode(bytes) else {
            return Ok(());
        };
        let who = (gateway.id, gateway.boot);
        let Some(lacked) = self.lacked.get(&(who, number.0)) else { return Ok(()) };
        let is_this = |replica: &ReplicaStatus| replica.number == number.0;
        let replica = node.replicas_status().into_iter().find(is_this);
        let lacks = replica.filter(|it| !it.state.is_in_sync(gateway.id));
        let Some(from) = lacks.and_then(|it| it.damaged_from) else { return Ok(()) };
        if fetch.durable_offset.0 > from.max(*lacked) {
            let says = fetch.durable_offset;
            let what = format!("{who:?} lacks {from} of partition {number:?} and says {says}");
            return WholeInSync::fails(what);
        }
        Ok(())
    }

    /// Checks the batches in a fetch or repair response.
    pub fn sent(&mut self, way: Way, message: &Message) -> Verdict {
        if let Message::Range(head, records) = message {
            let head = postcard::from_bytes::<(PartitionNumber, RangeReply)>(head);
            return head.map_or(Ok(()), |(number, _)| self.batches(number, records));
        }
        let Message::Records(head, records) = message else { return Ok(()) };
        let Ok((number, answer)) = postcard::from_bytes::<(PartitionNumber, FetchReply)>(head)
        else {
            return Ok(());
        };
        if !matches!(answer.content, Content::Batches { .. }) {
            return Ok(());
        }
        let told = (way, number.0, answer.leader_epoch.0);
        let before = self.told.insert(told, answer.high_watermark.0);
        if let Some(before) = before.filter(|before| answer.high_watermark.0 < *before) {
            let now = answer.high_watermark.0;
            let what = format!("{told:?} was told {before}, now {now}");
            return MonotonicHighWatermark::fails(what);
        }
        self.batches(number, records)
    }

    fn batches(&mut self, number: PartitionNumber, records: &[Bytes]) -> Verdict {
        for records in records {
            let mut rest = records.clone();
            let mut before = None;
            while let Some(Ok((header, bytes))) = batch::next_batch(&mut rest) {
                if pack::is_pack(&header) {
                    self.pack(number, &header, &bytes)?;
                } else if header.records_count > 0 || header.producer_id >= 0 {
                    // Otherwise it stands for records that the sender lacks.
                    self.batch(number, &header, crc32c::crc32c(&bytes), before)?;
                }
                before = Some(header.partition_leader_epoch);
            }
        }
        Ok(())
    }

    fn pack(&mut self, number: PartitionNumber, header: &Header, pack: &[u8]) -> Verdict {
        let IoResult::Read(mut rest) = flip::unpack(pack) else {
            return LogMatching::fails(format!("partition {} has a broken pack", number.0));
        };
        let window = header.base_offset..=header.last_offset();
        let all = std::iter::from_fn(|| batch::next_batch(&mut rest)?.ok());
        let current = all.filter(|(batch, _)| window.contains(&batch.last_offset()));
        self.batches(number, &current.map(|(_, batch)| batch).collect::<Vec<Bytes>>())
    }

    fn batch(
        &mut self,
        number: PartitionNumber,
        header: &Header,
        crc: u32,
        before: Option<i32>,
    ) -> Verdict {
        let (base, epoch) = (header.base_offset.0, header.partition_leader_epoch);
        let first = self.batches.entry((number.0, base, epoch)).or_insert((crc, before));
        let same = first.1.is_none() || before.is_none() || first.1 == before;
        if first.0 != crc || !same {
            let what = format!("partition {} has two batches at {base} of {epoch}", number.0);
            return LogMatching::fails(what);
        }
        first.1 = first.1.or(before);
        Ok(())
    }
}
