//! Pending reads of the log: fetches, and the code that they share with timestamp searches
//! (`search`).
//!
//! A pending read is re-evaluated whenever data arrives for it: first the footer of the slot that
//! holds its offset, then the data itself. Each result comes from a single read of one slot, of at
//! most [`READ_BYTES_MAX`]; readers fetch again for more. Every frame's checksum is verified before
//! its batch is returned, unless it comes from the tail cache.
//!
//! Why readers of many partitions do not share one scan of a slot: reads use the page cache, and a
//! reader of all partitions reads the same region for each of them before moving on. Reading 204 MB
//! (2,000 commits of 100 x 1 KB) after a restart with an empty page cache took 1.045 device bytes
//! per byte for all 100 partitions, and 11.7 per byte for a single partition. A shared scan would
//! need to buffer data for the other readers; the page cache already does that, and releases the
//! memory under pressure.

use crate::api::{Answer, Batches, Event, FetchError, FetchSpec, IoResult, Ticket};
use crate::store::disk::Purpose;
use crate::store::index::runs::Run;
use crate::store::layout::frame_seed;
use crate::store::layout::group::SlotPosition;
use crate::store::reader::requests::{Found, INDEX, Question, Waiting};
use crate::store::reader::span::Span;
use crate::store::reader::walk::{Hit, Walk};
use crate::store::{Notice, Phase, Store};
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::Header as BatchHeader;
use weir_protocol::limits::UNPACKED_BYTES_MAX;
use weir_protocol::types::{Offset, PartitionNumber};

enum Look {
    Answer(Found),
    Footer(u32),
    Read(Span),
    Unpack(Bytes),
    /// Nothing was found; continue at this offset.
    Onward(Offset),
}

impl Store {
    pub fn fetch(&mut self, spec: FetchSpec) -> Result<Answer<Batches>, FetchError> {
        match self.ask(Question::Fetch(spec))? {
            Answer::Now(found) => Ok(Answer::Now(found.into_batches())),
            Answer::Later(ticket) => Ok(Answer::Later(ticket)),
        }
    }

    pub(super) fn ask(&mut self, mut question: Question) -> Result<Answer<Found>, FetchError> {
        if matches!(self.phase, Phase::Starting(_) | Phase::Refused) {
            return Err(FetchError::UnknownPartition);
        }
        loop {
            let look = self.look(&question)?;
            match look {
                Look::Answer(found) => return Ok(Answer::Now(found)),
                Look::Onward(next) => question.move_on(next),
                Look::Footer(_) | Look::Read(_) | Look::Unpack(_) => {
                    let ticket = self.questions.next_ticket();
                    self.begin(ticket, question, look);
                    return Ok(Answer::Later(ticket));
                }
            }
        }
    }

    /// Queues a read until its data arrives. Only a few searches run concurrently.
    fn begin(&mut self, ticket: Ticket, question: Question, look: Look) {
        if matches!(question, Question::Find { .. }) && !self.questions.searches.begin(ticket) {
            self.questions.open.insert(ticket, Waiting::new(question));
            return;
        }
        self.wait_for(ticket, question, look);
    }

    fn wait_for(&mut self, ticket: Ticket, question: Question, look: Look) {
        let mut job = Waiting::new(question);
        match look {
            Look::Footer(slot) => self.load_footer(slot, ticket),
            Look::Read(span) => {
                let (at, len) = span.bounds();
                let at = self.geometry.place(span.slot, at);
                self.disk.read_parts(Purpose::Data(ticket), at, len, span.parts());
                job.span = Some(span);
            }
            Look::Unpack(batch) => {
                job.unpacking = BatchHeader::parse(&batch).ok();
                self.disk.unpack(Purpose::Unpacked(ticket), batch, UNPACKED_BYTES_MAX);
            }
            Look::Answer(_) | Look::Onward(_) => unreachable!("an answer is not waited for"),
        }
        self.questions.open.insert(ticket, job);
    }

    /// Re-evaluates a pending read after its data has arrived.
    pub(super) fn resume(&mut self, ticket: Ticket) {
        if ticket == INDEX {
            return self.notices.push_back(Notice::Index);
        }
        let Some(Waiting { mut question, .. }) = self.questions.open.remove(&ticket) else {
            return;
        };
        loop {
            match self.look(&question) {
                Ok(Look::Answer(found)) => return self.answer(ticket, question, Ok(found)),
                Ok(Look::Onward(next)) => question.move_on(next),
                Ok(look) => return self.wait_for(ticket, question, look),
                Err(error) => return self.answer(ticket, question, Err(error)),
            }
        }
    }

    pub(super) fn answer_failed(
        &mut self,
        ticket: Ticket,
        error: FetchError,
        unreadable_until: Option<Offset>,
    ) {
        if ticket == INDEX {
            return self.notices.push_back(Notice::Index);
        }
        if let Some(job) = self.questions.open.remove(&ticket) {
            if let (Question::Fetch(spec), FetchError::Device) = (job.question, error) {
                self.suspect(spec.partition, spec.from);
            }
            match job.question {
                Question::Fetch(_) => self.notices.push_back(Notice::Fetched {
                    ticket,
                    result: Err(error),
                    unreadable_until,
                }),
                question => self.answer(ticket, question, Err(error)),
            }
        }
    }

    fn suspect(&mut self, number: PartitionNumber, at: Offset) {
        if let Some(partition) = self.partitions.get_mut(&number) {
            partition.suspect = Some(at);
        }
    }

    pub(super) fn answer(
        &mut self,
        ticket: Ticket,
        question: Question,
        found: Result<Found, FetchError>,
    ) {
        match question {
            Question::Fetch(_) => self.notices.push_back(Notice::Fetched {
                ticket,
                result: found.map(Found::into_batches),
                unreadable_until: None,
            }),
            Question::Find { .. } => {
                let result = found.map(Found::into_hit);
                self.emit(Event::Found { ticket, result });
                self.questions.searches.end(ticket);
            }
        }
    }

    /// Handles the data for a pending read. If `unread` is set, some blocks are missing.
    pub(super) fn data_done(&mut self, ticket: Ticket, result: IoResult, unread: bool) {
        let Some(job) = self.questions.open.get_mut(&ticket) else { return };
        let Some(span) = job.span.take() else { return };
        let mut question = job.question;
        let IoResult::Read(bytes) = result else {
            if let (Question::Fetch(spec), [first, _, ..]) = (&mut question, &span.extents[..]) {
                // The unreadable block may be in a later extent or a gap, so retry the first alone.
                spec.bytes_max = first.bytes as usize;
                self.questions.open.insert(ticket, Waiting::new(question));
                return self.resume(ticket);
            }
            return self.answer_failed(ticket, FetchError::Device, Some(span.end));
        };
        let reused = self.space.slot(span.slot).seg_seq != span.seg_seq;
        if reused || self.bounds(&question).is_err() {
            return self.resume(ticket);
        }
        let (start, _) = span.bounds();
        let chunks: Vec<Option<Bytes>> = span
            .extents
            .iter()
            .map(|extent| {
                let from = (extent.at - start) as usize;
                let range = from..from + extent.bytes as usize;
                (range.end <= bytes.len()).then(|| bytes.slice(range))
            })
            .collect();
        let seed = frame_seed(&self.geometry.store, span.seg_seq);
        match self.judge_chunks(&question, &span, &chunks, Some(seed)) {
            Ok(Look::Answer(found)) => {
                self.questions.open.remove(&ticket);
                self.answer(ticket, question, Ok(found));
            }
            Ok(Look::Onward(next)) => {
                question.move_on(next);
                self.questions.open.insert(ticket, Waiting::new(question));
                self.resume(ticket);
            }
            Ok(look @ Look::Unpack(_)) => self.wait_for(ticket, question, look),
            Ok(_) => unreachable!("chunks are answered, unpacked or passed over"),
            // An unreadable block may be readable next time, so do not report it as damage.
            Err(FetchError::Damaged { until }) if unread => {
                self.answer_failed(ticket, FetchError::Device, Some(until));
            }
            Err(error) => self.answer_failed(ticket, error, None),
        }
    }

    /// The range of offsets in which the result may lie.
    pub(super) fn bounds(&self, question: &Question) -> Result<(Offset, Offset), FetchError> {
        let partition =
            self.partitions.get(&question.partition()).ok_or(FetchError::UnknownPartition)?;
        match question {
            Question::Fetch(spec) => {
                if spec.from < partition.log_start || spec.from > partition.log_end {
                    return Err(FetchError::OutOfRange);
                }
                Ok((spec.from, spec.end.min(partition.durable_end)))
            }
            Question::Find { from, .. } => {
                Ok(((*from).max(partition.log_start), partition.durable_end))
            }
        }
    }

    fn look(&mut self, question: &Question) -> Result<Look, FetchError> {
        let (from, durable_end) = self.bounds(question)?;
        let number = question.partition();
        let partition = &self.partitions[&number];
        let run = match question {
            Question::Fetch(_) => partition.run_at(from),
            Question::Find { timestamp, .. } => (0..partition.runs.len()).find(|&run| {
                partition.run_end(run) > from && partition.runs.at(run).max_timestamp >= *timestamp
            }),
        };
        if let (Question::Fetch(_), Some(until)) = (question, partition.damage_at(from)) {
            return Err(FetchError::Damaged { until });
        }
        let Some(run) = run.filter(|_| from < durable_end) else {
            return Ok(Look::Answer(question.nothing()));
        };
        let run_end = partition.run_end(run);
        let Run { slot, base_offset: base, .. } = partition.runs.at(run);
        let Some(index) = self.index_of(slot) else { return Ok(Look::Footer(slot)) };
        let (seg_seq, flushed_end) = (index.seg_seq, index.flushed_end);
        let part = index.parts.get(&number);
        let chosen = part.ok_or(run_end).and_then(|part| {
            question.choose(part, from.max(base), durable_end.min(run_end), flushed_end)
        });
        let (extents, end) = match chosen {
            Ok(chosen) if from >= base => chosen,
            Ok(_) => return self.pass_over(question, base),
            Err(next) => return self.pass_over(question, next.min(run_end)),
        };
        // Beyond the durable end, the slot index may not reflect a truncation that is being
        // written.
        let end = end.min(run_end).min(durable_end);
        let span = Span { slot, seg_seq, end, extents };
        let cached = span.extents.iter().map_while(|extent| {
            self.tail.get(SlotPosition { slot, at: extent.at }, extent.bytes).map(Some)
        });
        let cached: Vec<Option<Bytes>> = cached.collect();
        if cached.is_empty() {
            return Ok(Look::Read(span));
        }
        self.judge_chunks(question, &span, &cached, None)
    }

    /// See [`crate::store::reader::tail::Tail::forget_old`].
    pub fn forget_old_tail(&mut self) {
        self.tail.forget_old();
    }

    /// Handles records that are missing at the requested offset: a fetch fails, a search skips
    /// them.
    fn pass_over(&mut self, question: &Question, until: Offset) -> Result<Look, FetchError> {
        let (from, _) = self.bounds(question)?;
        match question {
            Question::Fetch(spec) => {
                let partition = self.partitions.get(&spec.partition);
                if partition.is_none_or(|partition| partition.suspect != Some(from)) {
                    log::error!("partition {}: damaged data at offset {from}", spec.partition.0);
                }
                self.suspect(spec.partition, from);
                Err(FetchError::Damaged { until: until.max(from.plus(1)) })
            }
            Question::Find { .. } => Ok(Look::Onward(until.max(from.plus(1)))),
        }
    }

    fn judge_chunks(
        &mut self,
        question: &Question,
        span: &Span,
        chunks: &[Option<Bytes>],
        seed: Option<u32>,
    ) -> Result<Look, FetchError> {
        let (from, end) = self.bounds(question)?;
        // Offsets beyond the span are in another slot or extent.
        let end = end.min(span.end);
        let walk = Walk { partition: question.partition(), from, end, seed };
        match question {
            Question::Fetch(spec) => match walk.batches(spec, span, chunks) {
                Ok((batches, next)) if batches.is_empty() && next > from => Ok(Look::Onward(next)),
                Ok((batches, _)) => Ok(Look::Answer(Found::Batches(batches))),
                Err(until) => self.pass_over(question, until),
            },
            Question::Find { timestamp, .. } => Ok(match walk.hit(*timestamp, chunks) {
                Hit::Record(hit) => Look::Answer(Found::Hit(Some(hit))),
                Hit::Packed(batch) => Look::Unpack(batch),
                // The span ends after the offset that it was chosen for, even after a trim.
                Hit::Nothing => Look::Onward(span.end),
            }),
        }
    }
}
