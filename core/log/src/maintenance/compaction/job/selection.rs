//! Selects the records of a batch that are kept: by key, by the age of tombstones, and by
//! transaction.

use super::{CurrentBatch, Job};
use crate::policy::Rank;
use crate::store::index::partition::Partition;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::{self, Header};

pub(super) struct Selection {
    pub keeps: Vec<bool>,
    pub kept: i32,
    pub horizon: Option<i64>,
}

/// The delete horizon of a tombstone or transaction marker.
struct Horizon {
    /// The horizon stored in the batch, and the one that a batch without a horizon would get now.
    set: Option<i64>,
    latest: Option<i64>,
    is_expired: bool,
}

/// Whether a batch must stay even without records: it is its producer's last, or the last before
/// an open transaction. A `read_committed` consumer only reaches the last stable offset by reading
/// a batch that ends there.
pub(super) fn is_pinned(header: &Header, partition: &Partition) -> bool {
    let end = header.last_offset().plus(1);
    partition.producers.is_last(header) || end == partition.stable_end() && end < partition.log_end
}

impl Job {
    fn horizon_of(&self, header: &Header) -> Horizon {
        // Ignore a horizon that lies further ahead: another gateway's clock set it.
        let latest = self.clock.map(|c| c.saturating_add(self.settings.delete_retention_ms));
        let set = header.delete_horizon().filter(|horizon| latest.is_none_or(|l| *horizon <= l));
        let past = |horizon: i64| self.clock.is_some_and(|clock| clock >= horizon);
        let old = header.last_offset() < self.young_tombstone;
        Horizon { set, latest, is_expired: set.is_some_and(past) && old && !self.keeps_tombstones }
    }

    pub(super) fn select(
        &self,
        header: &Header,
        plain: &Bytes,
        partition: &Partition,
    ) -> Selection {
        let section = plain.get(batch::HEADER_BYTES..).unwrap_or_default();
        let Horizon { set, latest, is_expired } = self.horizon_of(header);
        // If an unsent tombstone were removed, the centre would keep its key for good.
        let is_expired = is_expired && partition.rank_at(header.last_offset()) == Rank::Unheld;
        let mut selection = Selection { keeps: Vec::new(), kept: 0, horizon: None };
        let mut tombstones = false;
        for record in batch::records(section, header.records_count).flatten() {
            let offset = header.base_offset.plus(record.offset_delta.into());
            let newest = |key: &[u8]| self.map.get(key).is_none_or(|newest| newest <= offset);
            let tombstone = record.value.is_none();
            let above = offset >= self.end;
            let keep = above || (record.key.is_some_and(newest) && !(tombstone && is_expired));
            selection.keeps.push(keep);
            selection.kept += i32::from(keep);
            tombstones |= keep && tombstone;
        }
        if tombstones && set.is_none() {
            selection.horizon = latest;
        }
        selection
    }

    /// A marker is kept while there are records of its transaction, or while it is pinned.
    pub(super) fn rewrite_marker(&mut self, current: CurrentBatch, partition: &Partition) {
        let header = current.header;
        let has_records = self.in_transaction.remove(&header.producer_id);
        if has_records || self.keeps_tombstones || is_pinned(&header, partition) {
            return self.keep(current);
        }
        let Horizon { set, latest, is_expired } = self.horizon_of(&header);
        match (is_expired, set, latest) {
            (true, ..) => self.remove(&header, partition),
            (false, None, Some(_)) => {
                match batch::rewrite(&header, &current.stored, latest, |_| true) {
                    Ok(Some(marked)) => self.replace(&current, Bytes::from(marked), partition),
                    _ => self.keep(current),
                }
            }
            _ => self.keep(current),
        }
    }
}
