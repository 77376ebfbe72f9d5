//! Joins a site's records at the target into runs, between which the source has unsent records.

use std::ops::Range;

use weir_client::{Client, Result};

use crate::origin::Origin;
use crate::progress::RANGES_MAX;
use crate::resume::decide::Finding;
use crate::resume::headerless::{Fingerprint, next_batch, position_after};

/// Something that a scan finds at the target.
pub(super) enum Seen {
    /// A record or a marker of the source partition, with the position after it, and the end of
    /// the source offsets that it stands for.
    Own(Finding, i64),
    /// The marker after which the offsets of a recreated topic begin, with the position before it.
    Recreation(Finding),
    /// A batch without such records.
    Other(Fingerprint),
}

pub(super) struct Runs {
    /// The source offsets that are sought.
    offsets: Range<i64>,
    runs: Vec<Finding>,
    /// The source offset at which the last run goes on.
    next: i64,
    /// The batches since the last record that has headers.
    others: Vec<Fingerprint>,
    is_topic_over: bool,
}

impl Runs {
    pub fn new(offsets: Range<i64>) -> Runs {
        let next = offsets.start;
        Runs { offsets, runs: Vec::new(), next, others: Vec::new(), is_topic_over: false }
    }

    pub fn is_complete(&self) -> bool {
        self.is_topic_over || self.next >= self.offsets.end || self.runs.len() > RANGES_MAX
    }

    pub async fn add(&mut self, source: &Client, origin: &Origin, seen: Seen) -> Result<()> {
        match seen {
            _ if self.is_complete() => {}
            Seen::Other(batch) => self.others.push(batch),
            Seen::Own(mut record, end) if end > self.next => {
                if record.start > self.next {
                    self.add_headerless(source, origin).await?;
                    // Transaction markers and compaction leave holes in the source itself.
                    let batch = next_batch(source, origin, self.next).await?;
                    if batch.is_some_and(|it| it.header().base_offset.0 >= record.start) {
                        record.start = self.next;
                    }
                }
                self.extend(record, end);
            }
            Seen::Own(..) => self.others.clear(),
            // The records before the marker are this topic's only if they begin where it stood.
            Seen::Recreation(_) => match self.runs.first() {
                Some(first) if first.start <= self.offsets.start => self.is_topic_over = true,
                _ => *self = Runs::new(self.offsets.clone()),
            },
        }
        Ok(())
    }

    pub async fn finish(mut self, source: &Client, origin: &Origin) -> Result<Vec<Finding>> {
        self.add_headerless(source, origin).await?;
        Ok(self.runs)
    }

    async fn add_headerless(&mut self, source: &Client, origin: &Origin) -> Result<()> {
        if let Some(found) = position_after(source, origin, self.next, &self.others).await? {
            self.extend(Finding { start: self.next, ..found }, found.offset);
        }
        Ok(())
    }

    fn extend(&mut self, record: Finding, end: i64) {
        let joined = self.runs.pop_if(|_| record.start <= self.next);
        self.runs.push(Finding { start: joined.unwrap_or(record).start, ..record });
        self.next = end;
        self.others.clear();
    }
}
