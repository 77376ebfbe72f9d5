//! Looks into the records of a topic, a bounded piece at a time: each look goes on where the one
//! before it ended.

use super::State;
use super::request::Query;
use crate::cli::consume::{Offsets, at_time, partitions_of};
use crate::cli::records::Printed;
use crate::text::moment::Moment;
use smol::Timer;
use smol::lock::MutexGuard;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use weir_bridge::client::{Client, EARLIEST, Error, FetchFrom, LATEST, OwnedRecord};
use weir_core::limit_reached;

/// One look finds at most so many records and bytes, and takes so long.
pub const RECORDS_MAX: usize = 500;
const BYTES_MAX: usize = 1 << 20;
pub const PATIENCE: Duration = Duration::from_secs(1);

/// Bytes of responses that clients have not read yet, above which no more records are read.
const UNREAD_BYTES_MAX: usize = 8 << 20;
/// The longest wait for clients to read their responses.
const UNREAD_WAIT: Duration = Duration::from_secs(5);

/// Permission to read records. Requests take turns, because each may hold several times the
/// largest record until its response is sent.
pub struct Turn<'a> {
    client: &'a Client,
    _guard: MutexGuard<'a, ()>,
}

impl Turn<'_> {
    /// The error message for a request that gets no turn.
    pub const BUSY: &'static str = "other clients do not read their answers: try again\n";

    /// Waits for earlier requests, and for their clients to read the responses. Returns `None` if
    /// they do not.
    pub async fn wait(state: &State) -> Option<Turn<'_>> {
        let guard = state.readings.turn().await;
        let until = Instant::now() + UNREAD_WAIT;
        while state.unread_bytes.get() >= UNREAD_BYTES_MAX {
            if Instant::now() >= until {
                limit_reached!(
                    "HTTP clients have left {} MiB of responses unread: requests for records are \
                     rejected until they read them or time out",
                    UNREAD_BYTES_MAX >> 20
                );
                return None;
            }
            Timer::after(Duration::from_millis(10)).await;
        }
        Some(Turn { client: &state.client, _guard: guard })
    }
}

/// Which records of a topic are looked for.
pub struct Look {
    topic: String,
    partition: Option<i32>,
    begin: Begin,
    search: Option<String>,
    records_max: usize,
}

enum Begin {
    /// So many before the end of each partition.
    Last(i64),
    Since(i64),
    /// Where an earlier look ended.
    At(Vec<(i32, i64)>),
}

pub struct Found {
    /// Where the next look begins, as `at` takes it.
    pub at: String,
    /// Whether it came to the end.
    pub is_complete: bool,
    pub read: u64,
}

impl Look {
    /// `since`, `last`, `at`, `partition` and `search`. An error is a sentence.
    pub fn read(topic: &str, query: &Query) -> Result<Look, String> {
        let number = |name| query.get(name).map(str::parse::<i64>).transpose();
        let number = |name| number(name).map_err(|_| format!("{name} is a number"));
        let begin = match (query.get("at"), query.get("since")) {
            (Some(at), _) => {
                let pair = |text: &str| {
                    let (partition, offset) = text.split_once(':')?;
                    Some((partition.parse().ok()?, offset.parse().ok()?))
                };
                let pairs = at.split(',').map(pair).collect::<Option<_>>();
                Begin::At(pairs.ok_or("at is PARTITION:OFFSET,...")?)
            }
            (None, Some("earliest")) => Begin::Since(EARLIEST),
            (None, Some(since)) => Begin::Since(Moment::parse(since)?.0),
            (None, None) => Begin::Last(number("last")?.unwrap_or(50).clamp(0, 500)),
        };
        Ok(Look {
            topic: topic.into(),
            partition: number("partition")?.map(|partition| partition as i32),
            begin,
            search: query.get("search").map(str::to_lowercase),
            records_max: RECORDS_MAX,
        })
    }

    /// For a program, which reads on until there is no more.
    pub fn of_file(self) -> Look {
        Look { records_max: 50_000, ..self }
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    async fn begin(&self, client: &Client, ends: &Offsets) -> Result<Offsets, Error> {
        let partitions: Vec<(String, i32)> = ends.keys().cloned().collect();
        Ok(match &self.begin {
            Begin::Since(time) => at_time(client, &partitions, *time).await?,
            Begin::At(known) => {
                let begin = |(partition, end): (&(String, i32), &i64)| {
                    let at = known.iter().find(|(index, _)| *index == partition.1);
                    (partition.clone(), at.map_or(*end, |(_, offset)| *offset))
                };
                ends.iter().map(begin).collect()
            }
            Begin::Last(count) => {
                let mut starts = at_time(client, &partitions, EARLIEST).await?;
                for (partition, start) in &mut starts {
                    *start = (ends[partition] - count).max(*start);
                }
                starts
            }
        })
    }

    fn finds(&self, record: &OwnedRecord) -> bool {
        let Some(wanted) = &self.search else { return true };
        let headers = record.headers.iter().filter_map(|(_, value)| value.as_ref());
        let mut texts = record.key.iter().chain(&record.value).chain(headers);
        texts.any(|bytes| String::from_utf8_lossy(bytes).to_lowercase().contains(wanted))
    }

    /// Passes the records that it finds to `take`.
    pub async fn go_on(
        &mut self,
        turn: &Turn<'_>,
        mut take: impl FnMut(Printed<'_>),
    ) -> Result<Found, Error> {
        let client = turn.client;
        let until = Instant::now() + PATIENCE;
        let partitions = partitions_of(client, std::slice::from_ref(&self.topic), self.partition);
        let ends = at_time(client, &partitions.await?, LATEST).await?;
        let mut next = self.begin(client, &ends).await?;
        let from = |((topic, partition), offset): (&(String, i32), &i64)| FetchFrom {
            topic: topic.clone(),
            partition: *partition,
            offset: *offset,
        };
        let behind = next.iter().filter(|(partition, offset)| **offset < ends[*partition]);
        let mut positions: Vec<FetchFrom> = behind.map(from).collect();
        let (mut found, mut bytes, mut read) = (0, 0, 0);
        let is_behind = |next: &Offsets| next.iter().any(|(it, offset)| *offset < ends[it]);
        let mut visit = |at: &FetchFrom, record: &OwnedRecord| {
            if found >= self.records_max || bytes >= BYTES_MAX {
                return ControlFlow::Break(());
            }
            read += 1;
            if self.finds(record) {
                found += 1;
                bytes += size_of_record(record);
                take(Printed { topic: &at.topic, partition: at.partition, record });
            }
            ControlFlow::Continue(())
        };
        // At least one fetch, so that a caller that loops makes progress on a slow gateway.
        while is_behind(&next) {
            let flow = client.scan(&mut positions, &mut visit).await?;
            for at in &positions {
                next.insert((at.topic.clone(), at.partition), at.offset);
            }
            if flow.is_break() || Instant::now() >= until {
                break;
            }
        }
        let text = |((_, index), offset): (&(String, i32), &i64)| format!("{index}:{offset}");
        let at = next.iter().map(text).collect::<Vec<_>>().join(",");
        let is_complete = !is_behind(&next);
        self.begin = Begin::At(next.into_iter().map(|((_, index), at)| (index, at)).collect());
        Ok(Found { at, is_complete, read })
    }
}

/// Roughly the bytes of a record when it is printed.
fn size_of_record(record: &OwnedRecord) -> usize {
    let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + len(value) + 8);
    len(&record.key) + len(&record.value) + headers.sum::<usize>() + 100
}
