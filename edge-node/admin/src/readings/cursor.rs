//! Tracks which offsets of a partition have been read.
//!
//! ```text
//! log_start   floor        window       oldest          next     end
//!     |  too old  |  unread  [ ----> ... )|      read      |  new  |
//! ```

use std::ops::Range;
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
    pub floor: i64,
    pub oldest: i64,
    pub next: i64,
    pub end: i64,
    /// The window below `oldest`, if a part of it has been read.
    window: Option<Window>,
    /// The length of the next window.
    window_offsets: i64,
}

#[derive(Clone, Copy)]
struct Window {
    start: i64,
    next: i64,
    bytes: i64,
}

impl Followed {
    /// Whether the records that were read are still the topic's. It may have been recreated, or a
    /// new leader may have replaced the end of a partition.
    pub fn is_current(&self, topic: &Topic) -> bool {
        let is_same = |(cursor, partition): (&Cursor, &Partition)| {
            partition.leader < 0
                || cursor.leader_epoch.is_none_or(|it| it == partition.leader_epoch)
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
        let offset_at = async |time: i64| {
            let found = client.list_offsets(&[(topic.into(), partition.index, time)]).await?;
            weir_client::Result::Ok(found.first().map_or(-1, |found| found.offset))
        };
        let end = offset_at(LATEST).await?.max(0);
        let floor = match since {
            Some(time) => offset_at(time).await?,
            None => 0,
        };
        Ok(Cursor {
            leader_epoch: Some(partition.leader_epoch),
            is_available: true,
            // The first fetch reports it.
            log_start: 0,
            floor: if floor < 0 { end } else { floor },
            oldest: end,
            next: end,
            end,
            window: None,
            window_offsets: WINDOW_OFFSETS_MIN,
        })
    }

    /// The first offset that is to be read.
    pub fn first(&self) -> i64 {
        self.log_start.max(self.floor)
    }

    /// The offset to fetch older records from, and the offsets to accept from the response.
    pub fn next_window(&self) -> (i64, Range<i64>) {
        let from = self.current_window().next;
        // A new window grows to the start of its first batch, which is then unpacked only once.
        (from, if self.window.is_some() { from } else { self.first() }..self.oldest)
    }

    /// Notes the offsets and bytes that the fetch for [`Cursor::next_window`] has covered.
    pub fn advance_window(&mut self, read: &Range<i64>, bytes: i64) {
        let window = self.current_window();
        let (start, bytes) = (window.start.min(read.start), window.bytes + bytes);
        if read.end > window.next && read.end < self.oldest {
            self.window = Some(Window { start, next: read.end, bytes });
            return;
        }
        let offsets = (self.oldest - start).max(0);
        let fitting = offsets.saturating_mul(WINDOW_BYTES) / bytes.max(1);
        self.window_offsets = fitting.min(offsets.saturating_mul(8)).max(WINDOW_OFFSETS_MIN);
        (self.oldest, self.window) = (self.oldest - offsets, None);
    }

    fn current_window(&self) -> Window {
        let start = self.oldest - self.window_offsets;
        let Window { start, next, bytes } =
            self.window.unwrap_or(Window { start, next: start, bytes: 0 });
        Window { start: start.max(self.first()), next: next.max(self.first()), bytes }
    }
}
