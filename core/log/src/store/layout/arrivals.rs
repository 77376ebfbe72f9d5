//! The body of a frame that records arrival times: see `index/arrivals`.
//!
//! ```text
//! varlong milliseconds for which the log had been open
//! varlong wall clock time at the start, varlong latest wall clock time; -1: unknown
//! up to the end, for each partition: uvarint partition, uvarint marks minus one,
//!   varlong milliseconds from the newest mark to now, varlong its offset;
//!   for each older one: varlong milliseconds and varlong offsets from it to the next
//! ```
//!
//! Each frame can be decoded on its own, and adds to the earlier frames.

use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::bytes::{Malformed, Reader, Result, put_uvarint, put_varlong};
use weir_protocol::types::{Offset, PartitionNumber, WallTime};

/// States that all records below `end` had arrived when the retention clock showed `open_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub open_ms: i64,
    pub end: Offset,
}

/// The persistent state of the retention clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredClock {
    /// The total time for which the log has been open, in milliseconds.
    pub open_ms: i64,
    /// The wall-clock time at which `open_ms` was 0, extrapolated from the first reading.
    pub origin: Option<WallTime>,
    /// The latest reading of the wall clock.
    pub wall: Option<WallTime>,
}

/// Encodes arrival marks into as many frame bodies as they need.
#[derive(Debug)]
pub struct Frames {
    open_ms: i64,
    head: Vec<u8>,
    bytes_max: usize,
    body: Vec<u8>,
    full: Vec<Bytes>,
}

impl Frames {
    pub fn new(clock: &StoredClock, bytes_max: usize) -> Frames {
        let mut head = Vec::new();
        put_varlong(&mut head, clock.open_ms);
        for wall in [clock.origin, clock.wall] {
            put_varlong(&mut head, wall.map_or(-1, |WallTime(wall)| wall));
        }
        let body = head.clone();
        Frames { open_ms: clock.open_ms, head, bytes_max, body, full: Vec::new() }
    }

    /// Adds a partition's marks, which must be ascending and not empty.
    pub fn put(
        &mut self,
        number: PartitionNumber,
        marks: impl DoubleEndedIterator<Item = Mark> + Clone,
    ) {
        if self.body.len() >= self.bytes_max {
            self.full.push(core::mem::replace(&mut self.body, self.head.clone()).into());
        }
        put_uvarint(&mut self.body, number.0);
        put_uvarint(&mut self.body, marks.clone().count() as u32 - 1);
        let mut next = Mark { open_ms: self.open_ms, end: Offset::ZERO };
        for mark in marks.rev() {
            put_varlong(&mut self.body, next.open_ms - mark.open_ms);
            put_varlong(&mut self.body, next.end.0.abs_diff(mark.end.0) as i64);
            next = mark;
        }
    }

    pub fn finish(mut self) -> Vec<Bytes> {
        self.full.push(self.body.into());
        self.full
    }
}

type Marks = Vec<(PartitionNumber, Vec<Mark>)>;

pub fn parse(body: Bytes) -> Result<(StoredClock, Marks)> {
    let input = &mut Reader::new(body);
    let open_ms = input.varlong()?;
    let mut wall = || Ok(Some(input.varlong()?).filter(|wall| *wall >= 0).map(WallTime));
    let clock = StoredClock { open_ms, origin: wall()?, wall: wall()? };
    let mut partitions = Vec::new();
    while input.remaining() > 0 {
        let number = PartitionNumber(input.uvarint()?);
        let older = input.uvarint()?;
        let mut mark = Mark {
            open_ms: open_ms.checked_sub(input.varlong()?).ok_or(Malformed)?,
            end: Offset(input.varlong()?),
        };
        let mut marks = Vec::from([mark]);
        for _ in 0..older {
            let (ms, offsets) = (input.varlong()?, input.varlong()?);
            mark.open_ms = mark.open_ms.checked_sub(ms).ok_or(Malformed)?;
            mark.end = Offset(mark.end.0.checked_sub(offsets).ok_or(Malformed)?);
            marks.push(mark);
        }
        marks.reverse();
        partitions.push((number, marks));
    }
    Ok((clock, partitions))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn arrival_marks_survive_encoding_and_a_truncated_frame_is_rejected() {
        let clock = StoredClock { open_ms: 90_000, origin: Some(WallTime(7)), wall: None };
        let mark = |open_ms, end| Mark { open_ms, end: Offset(end) };
        let all = [
            (PartitionNumber(3), Vec::from([mark(5, 10), mark(60_000, 11), mark(90_000, 1 << 40)])),
            (PartitionNumber(900), Vec::from([mark(0, 1)])),
        ];
        let mut frames = Frames::new(&clock, 1_000);
        all.iter().for_each(|(number, marks)| frames.put(*number, marks.iter().copied()));
        let bodies = frames.finish();
        assert_eq!(bodies.len(), 1, "one frame is enough");
        let body = &bodies[0];
        let (found, partitions) = parse(body.clone()).unwrap();
        assert_eq!((found, &partitions[..]), (clock, &all[..]));
        let whole = |len: &usize| parse(body.slice(..*len)).is_ok();
        assert_eq!((0..body.len()).filter(whole).count(), 2, "only between partitions");
    }
}
