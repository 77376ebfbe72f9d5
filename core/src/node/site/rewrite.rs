//! Reads the metadata of a log that no node has open, and replaces it with one snapshot.

use super::quorum_store::{PARTITIONS, QuorumStore, Replayed};
use super::{Record, configure_partitions, payload, records};
use crate::metadata::Image;
use crate::quorum::{
    Content, Directory, ElectionState, Formation, Persist, Position, Snapshot, Token,
};
use weir_log::inspect::{Perform, open, run_until};
use weir_log::{Event, FetchSpec, Log, OpenError, Policy, ReadOutcome, RetentionClass};
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time};

pub(super) struct Stored {
    log: Log,
    now: Time,
    /// The result of all entries, committed or not.
    image: Image,
    last: Position,
    term: u64,
}

impl Stored {
    pub fn read(
        medium_bytes: u64,
        node: NodeId,
        perform: Perform<'_>,
    ) -> Result<Stored, OpenError> {
        let (mut now, mut log) = (Time::ZERO, open(medium_bytes, perform)?);
        configure_partitions(&mut log, Policy::forever(RetentionClass::Meta));
        let mut found = Replayed::default();
        for partition in PARTITIONS {
            read(&mut log, &mut now, partition, perform, &mut found)?;
        }
        let view = log.partition(PartitionNumber::METADATA);
        let ends = view.map(|view| (view.log_start, view.durable_end)).unwrap_or_default();
        let directory = Directory(log.store());
        let found = found.into_store(directory, ends, Some(Formation::alone(node, directory)));
        let (mut image, mut last) = (Image::new(Default::default()), Position::default());
        if let Some(snapshot) = &found.snapshot {
            last = snapshot.position;
            let position = Position { term: 1, ..last };
            let all = records(position, &snapshot.payload).ok_or(OpenError::Device)?;
            all.iter().for_each(|record| image.apply(record, last.index));
        }
        for (index, entry) in (found.first_index..).zip(&found.entries) {
            if index <= last.index {
                continue;
            }
            last = Position { index, term: entry.term };
            if let Content::Payload(payload) = &entry.content {
                let all = records(last, payload).ok_or(OpenError::Device)?;
                all.iter().for_each(|record| image.apply(record, index));
            }
        }
        let term = found.election_state.map_or(1, |state| state.term).max(last.term).max(1);
        Ok(Stored { log, now, image, last, term })
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn directory(&self) -> Directory {
        Directory(self.log.store())
    }

    /// Makes `records` the whole metadata of the cluster `formation`.
    pub fn replace(
        self,
        records: &[Record],
        formation: Formation,
        perform: Perform<'_>,
    ) -> Result<(), OpenError> {
        let Stored { mut log, mut now, last, term, .. } = self;
        let (members, payload) = (formation.members(), payload(records));
        let mut store = QuorumStore::default();
        let writes = [
            Persist::ElectionState(ElectionState { term, vote: None, formation }),
            Persist::Snapshot {
                snapshot: Snapshot { position: last, members, payload },
                restart: true,
            },
        ];
        for (token, what) in (0..).zip(writes) {
            store.persist(now, &mut log, Token(token), &what).map_err(|_| OpenError::Device)?;
        }
        run_until(&mut log, &mut now, perform, |log, now| {
            store.durable(now, log) == Some(Token(1))
        })?;
        log.checkpoint(now);
        run_until(&mut log, &mut now, perform, |log, _| log.is_idle())
    }
}

/// Reads a partition to its end.
fn read(
    log: &mut Log,
    now: &mut Time,
    partition: PartitionNumber,
    perform: Perform<'_>,
    found: &mut Replayed,
) -> Result<(), OpenError> {
    let Some(view) = log.partition(partition) else { return Ok(()) };
    let (mut from, end) = (view.log_start, view.durable_end);
    while from < end {
        let spec = FetchSpec { partition, from, end, bytes_max: 1 << 20, at_least_one: true };
        let batches = match log.fetch(spec).map_err(|_| OpenError::Device)? {
            ReadOutcome::Now(batches) => batches,
            ReadOutcome::Later(request_id) => {
                let mut answer = None;
                run_until(log, now, perform, |log, _| {
                    while let Some(event) = log.poll_event() {
                        if let Event::Fetched { request_id: of, result } = event
                            && of == request_id
                        {
                            answer = Some(result);
                        }
                    }
                    answer.is_some()
                })?;
                answer.and_then(Result::ok).ok_or(OpenError::Device)?
            }
        };
        let mut next = end;
        for batch in &batches {
            let header =
                weir_protocol::batch::Header::parse(batch).map_err(|_| OpenError::Device)?;
            next = header.last_offset().plus(1);
            found.take(partition, batch);
        }
        from = next.max(Offset(from.0 + 1));
    }
    Ok(())
}
