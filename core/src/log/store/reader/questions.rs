//! Fetches and timestamp searches that are waiting for the disk.

use crate::batch::Header as BatchHeader;
use crate::limits::SEARCHES_READING_MAX;
use crate::log::api::{Batches, FetchSpec, Ticket, TimestampHit};
use crate::log::store::layout::extent::Extent;
use crate::log::store::layout::footer::Part;
use crate::log::store::reader::span::Span;
use crate::types::{Offset, PartitionNumber};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The most that one read gets, but for a single larger batch.
pub const READ_BYTES_MAX: u32 = 1 << 20;

/// The ticket of [`Store::load_index`](crate::log::store::Store::load_index), in place of a
/// question's.
pub const INDEX: Ticket = Ticket(0);

#[derive(Clone, Copy, Debug)]
pub enum Question {
    Fetch(FetchSpec),
    /// `from` moves on when an extent turns out not to have it.
    Find {
        partition: PartitionNumber,
        timestamp: i64,
        from: Offset,
    },
}

impl Question {
    pub fn partition(&self) -> PartitionNumber {
        match self {
            Question::Fetch(spec) => spec.partition,
            Question::Find { partition, .. } => *partition,
        }
    }

    pub fn nothing(&self) -> Found {
        match self {
            Question::Fetch(_) => Found::Batches(Vec::new()),
            Question::Find { .. } => Found::Hit(None),
        }
    }

    pub fn move_on(&mut self, next: Offset) {
        match self {
            Question::Fetch(spec) => spec.from = next,
            Question::Find { from, .. } => *from = next,
        }
    }

    /// The extents to read from `from` on, and up to where they count; else where to go on.
    pub fn choose(
        &self,
        part: &Part,
        from: Offset,
        end: Offset,
        flushed_end: u32,
    ) -> Result<(Vec<Extent>, Offset), Offset> {
        let behind = |offset| part.next_base(offset).unwrap_or(end).min(end);
        match self {
            Question::Fetch(spec) => {
                let found = part.extent_at(from, flushed_end);
                let (first, mut until) = found.ok_or_else(|| behind(from))?;
                let begin = part.extents.at(first);
                let mut chosen = alloc::vec![begin];
                let mut bytes = begin.bytes as usize;
                for number in first + 1..part.extents.len() {
                    let extent = part.extents.at(number);
                    let fits = bytes < spec.bytes_max
                        && extent.base_offset == until
                        && until < end
                        && chosen.last().is_some_and(|last| extent.at >= last.end())
                        && extent.end() - begin.at <= READ_BYTES_MAX;
                    let found = part.extent_at(until, flushed_end).filter(|_| fits);
                    let Some((_, next)) = found.filter(|&(at, _)| at == number) else { break };
                    bytes += extent.bytes as usize;
                    chosen.push(extent);
                    until = next;
                }
                Ok((chosen, until))
            }
            Question::Find { timestamp, .. } => {
                let mut at = from;
                while at < end {
                    let found = part.extent_at(at, flushed_end);
                    let until = found.map_or_else(|| behind(at), |(_, until)| until);
                    let extent = found.map(|(found, _)| part.extents.at(found));
                    if let Some(extent) = extent.filter(|e| e.max_timestamp >= *timestamp) {
                        // The extent may have what does not count before there.
                        let chosen = (alloc::vec![extent], until);
                        return if at > from { Err(at) } else { Ok(chosen) };
                    }
                    at = until;
                }
                Err(end)
            }
        }
    }
}

#[derive(Debug)]
pub struct Waiting {
    pub question: Question,
    pub span: Option<Span>,
    pub unpacking: Option<BatchHeader>,
}

impl Waiting {
    pub fn new(question: Question) -> Waiting {
        Waiting { question, span: None, unpacking: None }
    }
}

#[derive(Debug, Default)]
pub struct Questions {
    last: u64,
    /// Fetches and searches that wait for something.
    pub open: BTreeMap<Ticket, Waiting>,
    pub searches: Searches,
}

impl Questions {
    pub fn next_ticket(&mut self) -> Ticket {
        self.last += 1;
        Ticket(self.last)
    }

    /// What is being read of a partition at `from` or behind does not count any more: its questions
    /// are looked at again.
    pub fn truncated(&mut self, number: PartitionNumber, from: Offset) {
        for job in self.open.values_mut().filter(|job| job.question.partition() == number) {
            if let Some(span) = &mut job.span {
                // As if the slot were in another use by now.
                span.seg_seq = u64::MAX;
            }
            job.unpacking = None;
            if let Question::Find { from: next, .. } = &mut job.question {
                *next = from.min(*next);
            }
        }
    }
}

#[derive(Debug)]
pub enum Found {
    Batches(Batches),
    Hit(Option<TimestampHit>),
}

impl Found {
    pub fn into_batches(self) -> Batches {
        match self {
            Found::Batches(batches) => batches,
            Found::Hit(_) => unreachable!("a fetch is answered with batches"),
        }
    }

    pub fn into_hit(self) -> Option<TimestampHit> {
        match self {
            Found::Hit(hit) => hit,
            Found::Batches(_) => unreachable!("a search is answered with a hit"),
        }
    }
}

/// Whose turn it is to hold what was read.
#[derive(Debug, Default)]
pub struct Searches {
    reading: BTreeSet<Ticket>,
    waiting: VecDeque<Ticket>,
}

impl Searches {
    /// Whether the search may begin; otherwise [`Searches::end`] lets it.
    pub fn begin(&mut self, ticket: Ticket) -> bool {
        let begins = self.reading.len() < SEARCHES_READING_MAX;
        match begins {
            true => drop(self.reading.insert(ticket)),
            false => self.waiting.push_back(ticket),
        }
        begins
    }

    pub fn end(&mut self, ticket: Ticket) {
        self.reading.remove(&ticket);
    }

    pub fn next(&mut self) -> Option<Ticket> {
        if self.reading.len() >= SEARCHES_READING_MAX {
            return None;
        }
        let next = self.waiting.pop_front()?;
        self.reading.insert(next);
        Some(next)
    }
}
