//! Reads this gateway's own replicas and its [local store](weir_protocol::local), which needs no
//! site.
//!
//! A replica may be behind. The node serves it as it is, so [`Replica`] finds out by itself which
//! transactions were committed.

use std::sync::Arc;
use std::time::Duration;

use weir_protocol::batch::Header;
use weir_protocol::local::CLIENT_ID;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::fetch::{AbortedTransaction, FetchPartition, FetchRequest, FetchTopic};
use weir_protocol::wire::{Request, decode_response, encode_request};

use crate::{Batch, Batches, Error, ErrorKind, FetchFrom, Fetched, LocalNode, OwnedRecord};
use crate::{RecordCursor, Result, without_size};

const READ_BYTES: i32 = 256 << 10;

/// The committed records that this gateway's replica of a partition had when it was opened.
pub struct Replica {
    node: Arc<dyn LocalNode>,
    from: FetchFrom,
    transactions: Transactions,
}

/// The outcomes of a partition's transactions, as its markers show them.
#[derive(Default)]
struct Transactions {
    /// The first offset of each producer's open transaction.
    open: SmallMap<i64, i64>,
    /// Each with the offset of its marker.
    aborted: Vec<(AbortedTransaction, i64)>,
    end: i64,
}

impl Replica {
    /// Opens a replica from an offset on. It is empty if the gateway has none, and an error if the
    /// gateway does not know the partition.
    pub async fn open(node: &Arc<dyn LocalNode>, from: FetchFrom) -> Result<Replica> {
        let mut transactions = Transactions { end: from.offset, ..Transactions::default() };
        let partition = (from.topic.as_str(), from.partition);
        loop {
            let offset = transactions.end;
            let fetched = fetch_own(&**node, partition, offset, Duration::ZERO, READ_BYTES).await?;
            fetched.headers().for_each(|header| transactions.note(&header));
            if transactions.end == offset || transactions.end >= fetched.high_watermark {
                return Ok(Replica { node: node.clone(), from, transactions });
            }
        }
    }

    /// Fetches as from a leader. The response's high watermark is the end of the committed records.
    pub async fn fetch(&self, offset: i64) -> Result<Fetched> {
        let partition = (self.from.topic.as_str(), self.from.partition);
        let fetched = fetch_own(&*self.node, partition, offset, Duration::ZERO, READ_BYTES).await?;
        Ok(self.transactions.committed(fetched, offset))
    }

    /// Passes on all records, and returns the offset after them.
    pub async fn read(&self, apply: &mut dyn FnMut(OwnedRecord)) -> Result<i64> {
        let mut offset = self.from.offset;
        loop {
            let next = RecordCursor::new(self.fetch(offset).await?, offset).replay(apply);
            if next <= offset {
                return Ok(offset);
            }
            offset = next;
        }
    }
}

impl Transactions {
    fn note(&mut self, header: &Header) {
        let (producer_id, offset) = (header.producer_id, header.base_offset.0);
        self.end = self.end.max(header.last_offset().0 + 1);
        if header.is_control() {
            let first = self.open.remove(&producer_id);
            if let Some(first_offset) =
                first.filter(|_| header.marker.is_some_and(|it| !it.committed))
            {
                let aborted = AbortedTransaction { producer_id, first_offset };
                self.aborted.push((aborted, offset));
            }
        } else if header.is_transactional() && header.records_count > 0 {
            // Compaction can leave an empty batch without its marker.
            self.open.entry(producer_id).or_insert(offset);
        }
    }

    /// Cuts a response off at the first open transaction, and lists the aborted ones.
    fn committed(&self, mut fetched: Fetched, offset: i64) -> Fetched {
        let stable = self.open.values().copied().fold(self.end, i64::min);
        let readable = fetched.headers().take_while(|batch| batch.last_offset().0 < stable);
        let bytes = readable.map(|batch| batch.batch_bytes as usize).sum();
        fetched.records.truncate(bytes);
        let end = if bytes == 0 { offset } else { stable };
        let aborted = self.aborted.iter().filter(|(_, marker)| *marker >= offset);
        let aborted_transactions = aborted.map(|(it, _)| it.clone()).collect();
        Fetched { high_watermark: end, last_stable_offset: end, aborted_transactions, ..fetched }
    }
}

impl Fetched {
    /// The headers of its complete batches.
    pub fn headers(&self) -> impl Iterator<Item = Header> + use<> {
        Batches::new(self).map_while(|batch| match batch.ok()? {
            Batch::Data(header, _) | Batch::Skipped(header) => Some(header),
        })
    }
}

/// Fetches all that is durable here, committed or not. Unless `wait` is zero, it waits for a record
/// without a time limit.
pub async fn fetch_own(
    node: &dyn LocalNode,
    (topic, partition): (&str, i32),
    fetch_offset: i64,
    wait: Duration,
    max_bytes: i32,
) -> Result<Fetched> {
    let partitions = vec![FetchPartition { partition, fetch_offset, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
    let max_wait_ms = wait.as_millis() as i32;
    let request = FetchRequest { max_wait_ms, max_bytes, topics, ..Default::default() };
    let response = request_own(node, &request, 12).await?;
    let found = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    Ok(Fetched::new(topic.into(), found.unwrap_or_default()))
}

/// Each request has a connection of its own, so that none waits behind another.
pub async fn request_own<R: Request>(
    node: &dyn LocalNode,
    request: &R,
    version: i16,
) -> Result<R::Response> {
    let failed = || Error::new(ErrorKind::Network, "the local store is not available");
    let connection = node.connect();
    let frame = without_size(encode_request(request, version, 0, Some(CLIENT_ID)));
    connection.requests.send(frame).await.map_err(|_| failed())?;
    let frame = without_size(connection.replies.recv().await.map_err(|_| failed())?);
    Ok(decode_response::<R>(&frame, version).map_err(|_| failed())?.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_protocol::batch::{Builder, Marker, ProducerStamp, marker_batch, stamp};
    use weir_protocol::types::Offset;

    /// Returns the offsets that are read from `from` on. In `log`, `d` is a record of a
    /// transaction, `p` a plain one, `c` a commit and `a` an abort.
    fn check(log: &str, from: i64) -> Vec<i64> {
        let producer = ProducerStamp { producer_id: 7, transactional: true, ..Default::default() };
        let batch = |(offset, kind): (i64, char)| {
            let mut records = Builder::new();
            records.push(0, None, Some(b"x"), &[]);
            let marker = Marker { committed: kind == 'c', coordinator_epoch: 0 };
            let mut bytes = match kind {
                'd' | 'p' => records.build((kind == 'd').then_some(producer)),
                _ => marker_batch(producer, marker, 0),
            };
            stamp(&mut bytes, Offset(offset), 0);
            bytes
        };
        let response = |from: i64| {
            let records = (0..).zip(log.chars()).skip(from as usize).flat_map(batch).collect();
            Fetched { records, ..Fetched::new("t".into(), Default::default()) }
        };
        let mut transactions = Transactions::default();
        response(0).headers().for_each(|header| transactions.note(&header));
        let mut offsets = Vec::new();
        let mut cursor = RecordCursor::new(transactions.committed(response(from), from), from);
        cursor.replay(&mut |record| offsets.push(record.offset));
        offsets
    }

    #[test]
    fn a_replica_yields_only_what_its_markers_show_as_committed() {
        assert_eq!(check("ddcdpadc", 0), [0, 1, 4, 6]);
        assert_eq!(check("ddadc", 1), [3]);
        assert_eq!(check("ddadc", 3), [3]);
        assert_eq!(check("dcdp", 0), [0]);
    }
}
