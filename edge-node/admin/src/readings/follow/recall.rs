//! Takes the sensors of a partition's older records from the index.
//!
//! | state | event | next |
//! |---|---|---|
//! | unasked | the index has no catalog | absent: all records are read |
//! | unasked | it has one | below its end |
//! | below | the newer records have been read | fetching |
//! | fetching | the table has each sensor's latest record | below, with nothing left to read |

use super::{PartitionId, Readings, is_among};
use crate::Result;
use crate::index::Catalog;
use crate::readings::cursor::Indexed;

/// A partition with fewer unread offsets is not worth asking about.
const OFFSETS_MIN: i64 = 2_000;
/// The records before the end of an outage that show whether other gateways were running.
const WITNESSES: i64 = 8;

impl Readings {
    /// Returns whether the index has taken this turn of the partition.
    pub(super) async fn recall(&mut self, id: PartitionId) -> Result<bool> {
        let topic = self.table.sources[id.0].name.clone();
        let (index, client) = (self.index.clone(), self.client.clone());
        let catalog = async |whole| index.catalog(&client, (&topic, id.1 as i32), whole).await;
        // The index does not tell the publishers of a topic apart.
        let is_for_device = self.device.is_some();
        let Some(cursor) = self.cursor(id) else { return Ok(false) };
        if let Indexed::Unasked = cursor.indexed {
            let is_long = cursor.older.offsets_below_window() > OFFSETS_MIN && !is_for_device;
            let found = if is_long { catalog(false).await } else { None };
            cursor.indexed = found.map_or(Indexed::Absent, |it| Indexed::Below(it.offsets.end));
        }
        match cursor.indexed {
            Indexed::Below(end) if cursor.older.oldest() <= end => {
                // An index that is being rebuilt may no longer reach the records that were read.
                let fetching = match catalog(true).await.filter(|it| it.offsets.end >= end) {
                    Some(catalog) => self.plan_fetches(id, catalog).await?,
                    None => Indexed::Absent,
                };
                if let Some(cursor) = self.cursor(id) {
                    cursor.indexed = fetching;
                }
            }
            Indexed::Fetching { .. } => self.fetch_latest(id).await?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn plan_fetches(&mut self, id: PartitionId, mut catalog: Catalog) -> Result<Indexed> {
        let (source, partition, indexed) = (id.0 as u32, id.1 as i32, catalog.offsets.clone());
        let since = self.since.unwrap_or(i64::MIN);
        catalog.digests.retain(|it| {
            is_among(&self.filters, it.name())
                && (it.timestamp() >= since || self.table.find(source, it.name()).is_some())
        });
        let missing = catalog.digests.iter().filter_map(|it| {
            it.missing_offset(self.table.find(source, it.name()), (partition, indexed.start))
        });
        let mut offsets: Vec<i64> = missing.collect();
        let ends: Vec<i64> = self.table.judge.outage_ends().filter(|it| *it >= since).collect();
        for time in ends.into_iter().filter(|_| !catalog.digests.is_empty()) {
            let after =
                self.client.offset_at(&self.table.sources[id.0].name, partition, time).await?;
            offsets.extend((after - WITNESSES..after).filter(|it| indexed.contains(it)));
        }
        offsets.sort_unstable();
        Ok(Indexed::Fetching { catalog, offsets })
    }

    async fn fetch_latest(&mut self, id: PartitionId) -> Result<()> {
        let Some(Indexed::Fetching { offsets, .. }) = self.cursor(id).map(|it| &it.indexed) else {
            return Ok(());
        };
        let offsets = offsets.clone();
        if !offsets.is_empty() {
            let end = self.read_offsets(id, &offsets).await?;
            if let Some(Indexed::Fetching { offsets, .. }) =
                self.cursor(id).map(|it| &mut it.indexed)
            {
                offsets.retain(|offset| *offset >= end);
            }
            return Ok(());
        }
        let Some(cursor) = self.cursor(id) else { return Ok(()) };
        let unread = cursor.older.oldest() - cursor.older.floor();
        if let Some(Catalog { digests, .. }) = cursor.finish_recall() {
            self.table.sources[id.0].indexed_records += unread.max(0) as u64;
            digests.iter().for_each(|digest| self.table.teach(id.0 as u32, digest));
        }
        Ok(())
    }
}
