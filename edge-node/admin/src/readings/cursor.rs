//! Tracks which offsets of a partition have been read.
//!
//! ```text
//! log_start   floor        window       oldest          next     end
//!     |  too old  |  unread  [ ----> ... )|      read      |  new  |
//! ```

use crate::backward::BackwardCursor;
use crate::index::Catalog;
use std::ops::Range;
use std::time::Instant;
use weir_client::{Client, LATEST, Partition, Topic};
use weir_protocol::types::TopicId;

/// A window starts small, so that every partition gets an early turn, and grows to this size.
const WINDOW_BYTES: i64 = 1 << 20;
const WINDOW_OFFSETS_MIN: i64 = 64;

/// A topic that is being read, with a cursor for each partition.
pub(super) struct Followed {
    pub id: TopicId,
    pub cursors: Vec<Cursor>,
}

#[derive(Default)]
pub(super) struct Cursor {
    /// `None` until the partition's offsets are known.
    pub leader_epoch: Option<i32>,
    pub is_available: bool,
    pub log_start: i64,
    /// Its floor is never below `log_start`.
    pub older: BackwardCursor,
    pub next: i64,
    pub end: i64,
    /// The last time at which no new records were waiting.
    pub caught_up: Option<Instant>,
    pub indexed: Indexed,
    /// The bytes read in the current window.
    window_bytes: i64,
    /// The length of the next window.
    window_offsets: i64,
}

/// The part that the index has in reading older records: see [`recall`](super::follow).
#[derive(Default)]
pub(super) enum Indexed {
    #[default]
    Unasked,
    Absent,
    Below(i64),
    /// With the offsets of the records that the table still needs, in ascending order.
    Fetching {
        catalog: Catalog,
        offsets: Vec<i64>,
    },
}

impl Followed {
    /// Whether the records that were read are still the topic's. It may have been recreated, or a
    /// new leader may have replaced the end of a partition. One that is half read is given up as
    /// soon as it has no leader, because it cannot be finished.
    pub fn is_current(&self, topic: &Topic) -> bool {
        let is_same = |(cursor, partition): (&Cursor, &Partition)| {
            if partition.leader < 0 {
                return cursor.older.is_finished();
            }
            cursor.leader_epoch.is_none_or(|it| it == partition.leader_epoch)
        };
        self.id == topic.id && self.cursors.iter().zip(&topic.partitions).all(is_same)
    }
}

impl Cursor {
    /// Starts at the end of a partition.
    pub async fn start(
        client: &Client,
        topic: &str,
        partition: &Partition,
        since: Option<i64>,
    ) -> weir_client::Result<Cursor> {
        let end = client.offset_at(topic, partition.index, LATEST).await?.max(0);
        let mut older = BackwardCursor::new(end);
        if let Some(time) = since {
            let found = client.offset_at(topic, partition.index, time).await?;
            older.raise_floor(if found < 0 { end } else { found });
        }
        Ok(Cursor {
            leader_epoch: Some(partition.leader_epoch),
            is_available: true,
            // The first fetch reports it.
            log_start: 0,
            older,
            next: end,
            end,
            caught_up: Some(Instant::now()),
            indexed: Indexed::Unasked,
            window_bytes: 0,
            window_offsets: WINDOW_OFFSETS_MIN,
        })
    }

    /// The offset to fetch older records from, and the offsets to accept from the response.
    pub fn next_window(&self) -> (i64, Range<i64>) {
        let mut planned = self.older;
        planned.open_window(self.window_length());
        let Range { start: from, end } = planned.unread();
        // A new window grows to the start of its first batch, which is then unpacked only once.
        (from, if self.older.has_window() { from } else { self.older.floor() }..end)
    }

    fn window_length(&self) -> i64 {
        match self.indexed {
            Indexed::Below(end) => self.window_offsets.min(self.older.oldest() - end).max(1),
            _ => self.window_offsets,
        }
    }

    /// Counts all older records as read, and returns the catalog that stands for them.
    pub fn finish_recall(&mut self) -> Option<Catalog> {
        let Indexed::Fetching { catalog, .. } = std::mem::take(&mut self.indexed) else {
            return None;
        };
        let floor = self.older.floor();
        (self.indexed, self.older) =
            (Indexed::Below(catalog.offsets.end), BackwardCursor::new(floor));
        self.older.set_floor(floor);
        Some(catalog)
    }

    /// Notes the offsets and bytes that the fetch for [`Cursor::next_window`] has covered.
    pub fn advance_window(&mut self, read: &Range<i64>, bytes: i64) {
        self.older.open_window(self.window_length());
        self.older.extend_window(read.start);
        self.window_bytes += bytes;
        let unread = self.older.unread();
        if read.end > unread.start && read.end < unread.end {
            self.older.advance(read.end);
            return;
        }
        let (offsets, bytes) = (self.older.close_window(), std::mem::take(&mut self.window_bytes));
        let fitting = offsets.saturating_mul(WINDOW_BYTES) / bytes.max(1);
        self.window_offsets = fitting.min(offsets.saturating_mul(8)).max(WINDOW_OFFSETS_MIN);
    }
}
