//! Serves fetches and timestamp searches from [packs](crate::pack), one pack at a time.

use crate::api::{Batches, FetchError, FetchSpec, IoResult, ReadOutcome, RequestId};
use crate::store::Store;
use crate::store::reader::packs::Reached;
use crate::store::reader::requests::{NextStep, Only, ReadRequest, ReadResult};
use crate::store::reader::walk::{Hit, Walk};
use bytes::Bytes;
use core::ops::Range;
use weir_protocol::batch::{self, Header as BatchHeader};
use weir_protocol::types::{LeaderEpoch, Offset};

/// The offsets after which a fetch of a sensor reports that it has found nothing so far.
const SKIPPED_MAX: i64 = 100_000;

impl Store {
    pub fn fetch_sensor(
        &mut self,
        spec: FetchSpec,
        sensor: u32,
    ) -> Result<ReadOutcome<Batches>, FetchError> {
        let stop_at = spec.end.min(spec.from.plus(SKIPPED_MAX));
        self.submit_fetch(ReadRequest::Sensor(spec, Only { sensor, stop_at }))
    }

    /// Continues a read in a batch that the driver must unpack first, unless it is a cached pack.
    pub(super) fn enter(
        &mut self,
        request: &ReadRequest,
        body: Bytes,
    ) -> Result<NextStep, FetchError> {
        let cached = |it: Reached| Some((it, self.packs.take((request.partition(), it.contents))?));
        match Reached::of(&body).filter(|_| request.sensor().is_none()).and_then(cached) {
            Some((pack, batches)) => self.read_in(request, pack, batches),
            None => Ok(NextStep::Unpack(body)),
        }
    }

    /// Continues a read once the driver has unpacked its pack, or has failed to.
    pub(super) fn pack_done(
        &mut self,
        (request_id, request): (RequestId, ReadRequest),
        pack: Reached,
        result: IoResult,
    ) {
        let step = match result {
            IoResult::Read(batches) => self.read_in(&request, pack, batches),
            // The pack may be intact, so it is not suspected.
            IoResult::NoMemory => Err(FetchError::Device),
            IoResult::Done | IoResult::Failed => self.handle_missing(&request, pack.end),
        };
        match step {
            Ok(step) => self.follow(request_id, request, step),
            Err(error) => self.complete_read(request_id, request, Err(error)),
        }
    }

    fn read_in(
        &mut self,
        request: &ReadRequest,
        pack: Reached,
        batches: Bytes,
    ) -> Result<NextStep, FetchError> {
        let (from, end) = self.bounds(request)?;
        // The read may have passed holes that supersede the pack's first batches.
        let from = from.max(pack.start);
        let walk =
            Walk { partition: request.partition(), from, end: end.min(pack.end), seed: None };
        let mut wanted = split(&batches)
            .skip_while(|(header, _)| header.last_offset() < from)
            .take_while(|(header, _)| header.last_offset() < walk.end)
            .map(|(_, batch)| batch)
            .peekable();
        let step = match request {
            _ if wanted.peek().is_none() => None,
            ReadRequest::Fetch(spec) | ReadRequest::Stored(spec) | ReadRequest::Sensor(spec, _) => {
                Some(NextStep::Done(ReadResult::Batches(fitting(spec, &mut wanted))))
            }
            ReadRequest::Find { timestamp, .. } => {
                wanted.find_map(|batch| match walk.hit_in(batch, *timestamp) {
                    Hit::Record(hit) => Some(NextStep::Done(ReadResult::Hit(Some(hit)))),
                    Hit::Packed(batch) => Some(NextStep::Unpack(batch)),
                    Hit::Nothing => None,
                })
            }
        };
        if wanted.peek().is_some() && request.sensor().is_none() {
            self.packs.put((request.partition(), pack.contents), batches.clone());
        }
        Ok(match step {
            Some(NextStep::Done(ReadResult::Batches(mut found))) if wanted.peek().is_none() => {
                // The sensor's reader need not come back for the rest of the pack.
                let last = found.last().and_then(|batch| BatchHeader::parse(batch).ok());
                let next = last.map(|it| it.last_offset().plus(1)).filter(|it| *it < walk.end);
                found.extend(request.sensor().and(next).map(|next| empty(next..walk.end)));
                NextStep::Done(ReadResult::Batches(found))
            }
            Some(step) => step,
            None => skip(request, from..walk.end.max(from)),
        })
    }
}

/// Continues a read after offsets that have nothing for it.
pub(super) fn skip(request: &ReadRequest, offsets: Range<Offset>) -> NextStep {
    match request {
        ReadRequest::Sensor(_, only) if offsets.end >= only.stop_at && !offsets.is_empty() => {
            NextStep::Done(ReadResult::Batches([empty(offsets)].into()))
        }
        _ => NextStep::SkipTo(offsets.end),
    }
}

fn empty(offsets: Range<Offset>) -> Bytes {
    batch::empty(offsets.start, offsets.end, LeaderEpoch(-1)).1.into()
}

fn split(batches: &Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    let mut rest = batches.clone();
    core::iter::from_fn(move || {
        let header = BatchHeader::parse(&rest).ok()?;
        Some((header, rest.split_to(header.batch_bytes as usize)))
    })
}

/// Takes the batches that fit into a fetch.
fn fitting(
    spec: &FetchSpec,
    all: &mut core::iter::Peekable<impl Iterator<Item = Bytes>>,
) -> Batches {
    let (mut batches, mut total) = (Batches::new(), 0);
    while let Some(batch) =
        all.next_if(|it| total + it.len() <= spec.bytes_max || total == 0 && spec.at_least_one)
    {
        total += batch.len();
        batches.push(batch);
    }
    batches
}
