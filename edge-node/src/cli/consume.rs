//! `weir consume`: prints records, as a member of a group or for oneself.

use super::args::ConsumeArgs;
use super::args::records::Format;
use super::connect::{block_on, run};
use super::output::{print_bytes, tell_folded};
use super::records::{CSV_HEAD, Printed};
use super::{Failure, Outcome};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;
use weir_bridge::client::{
    Client, Consumer, ConsumerSettings, EARLIEST, Error as ClientError, FetchFrom, LATEST,
};
use weir_core::types::is_reserved;

impl ConsumeArgs {
    /// Whether reading ends when everything that is there has been read.
    fn ends(&self) -> bool {
        self.exit || self.until.is_some() || self.since.is_some() && !self.follow
    }

    fn format(&self) -> Format {
        if self.target.json { Format::Json } else { self.format }
    }
}

pub fn command(mut args: ConsumeArgs) -> Outcome {
    if let (Some(since), Some(until)) = (args.since, args.until)
        && until.0 <= since.0
    {
        return Err(Failure::Usage("--until has to be later than --since".into()));
    }
    let client = args.target.client()?;
    if args.topics.is_empty() {
        let topics =
            run(async { all_topics(&client).await.map_err(|error| args.target.failure(error)) });
        args.topics = topics?;
        if args.topics.is_empty() {
            return Err(Failure::Failed("there are no topics yet".into()));
        }
    }
    let mut settings = ConsumerSettings {
        reset_to: if args.from_beginning || args.ends() { EARLIEST } else { LATEST },
        ..ConsumerSettings::default()
    };
    settings.limits.max_wait = Duration::from_millis(500);
    let ends = if args.ends() { run(ends(&client, &args))? } else { BTreeMap::new() };
    if args.format() == Format::Csv {
        print_bytes(CSV_HEAD)?;
    }
    let mut consumer = match &args.group {
        Some(group) => Consumer::in_group(client, group, args.topics.clone(), settings),
        None => {
            let from = run(start(&client, &args))?;
            Consumer::of_partitions(client, from, settings)
        }
    };
    if !args.ends() && std::io::stdout().is_terminal() {
        let hint = match args.from_beginning || args.offset.is_some() || args.since.is_some() {
            true => "",
            false => "; --from-beginning also shows those that exist",
        };
        tell_folded(&format!("waiting for records, until Ctrl-C{hint}\n"));
    }
    let read = read(&mut consumer, &args, &ends);
    let outcome = block_on(read)?.unwrap_or(Ok(()));
    // A member that leaves at once saves the others the wait for its session's end.
    let left = async { consumer.close().await.map_err(|error| args.target.failure(error)) };
    outcome.and(run(left))
}

async fn read(consumer: &mut Consumer, args: &ConsumeArgs, ends: &Offsets) -> Outcome {
    let failure = |error| args.target.failure(error);
    let mut left = args.count.unwrap_or(u64::MAX);
    let (format, safe) = (args.format(), std::io::stdout().is_terminal());
    let mut next = Offsets::new();
    // The first records that were not printed, where `--count` has ended a batch.
    let mut left_over = Offsets::new();
    loop {
        for from in consumer.positions() {
            next.insert((from.topic.clone(), from.partition), from.offset);
        }
        let finished = |(partition, end): (&(String, i32), &i64)| {
            next.get(partition).map_or(*end == 0, |next| next >= end)
        };
        if args.ends() && args.group.is_none() && ends.iter().all(finished) {
            return Ok(());
        }
        let polled = consumer.poll().await.map_err(failure)?;
        let nothing = polled.is_empty();
        let mut out = Vec::new();
        for batch in polled {
            let (topic, partition) = (&*batch.topic, batch.partition);
            // What came since is for the next time.
            let end = match args.until {
                Some(_) => ends.get(&(topic.into(), partition)).copied().unwrap_or_default(),
                None => i64::MAX,
            };
            let mut records = batch.records.iter().filter(|record| record.offset < end);
            for record in records.by_ref().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                Printed { topic, partition, record }.put(&mut out, format, args.key, safe);
                left -= 1;
            }
            if let Some(record) = records.next() {
                left_over.insert((topic.into(), partition), record.offset);
            }
        }
        print_bytes(&out)?;
        if args.group.is_some() && !nothing {
            if !left_over.is_empty() {
                let printed = consumer.positions().iter().map(|at| {
                    let offset = left_over.get(&(at.topic.clone(), at.partition));
                    FetchFrom { offset: offset.copied().unwrap_or(at.offset), ..at.clone() }
                });
                consumer.set_processed(printed.collect());
            }
            consumer.commit().await.map_err(failure)?;
        }
        if left == 0 {
            return Ok(());
        }
        // A member reads its share only; when nothing comes any more, that is read.
        let joined = !consumer.positions().is_empty();
        if args.ends() && args.group.is_some() && nothing && joined {
            let behind = consumer.positions().iter().any(|from| {
                let end = ends.get(&(from.topic.clone(), from.partition));
                end.is_some_and(|end| from.offset < *end)
            });
            if !behind {
                return Ok(());
            }
        }
    }
}

pub type Offsets = BTreeMap<(String, i32), i64>;

/// The topics that somebody may want to read who names none.
pub async fn all_topics(client: &Client) -> Result<Vec<String>, ClientError> {
    let topics = client.cluster(None).await?.topics.into_iter().map(|topic| topic.name);
    Ok(topics.filter(|name| !is_reserved(name)).collect())
}

/// The partitions of topics, or only one of each.
pub async fn partitions_of(
    client: &Client,
    topics: &[String],
    only: Option<i32>,
) -> Result<Vec<(String, i32)>, ClientError> {
    let mut partitions = Vec::new();
    for name in topics {
        let topic = client.topic(name).await?;
        let wanted = topic.partitions.iter().map(|partition| partition.index);
        let wanted = wanted.filter(|index| only.is_none_or(|only| only == *index));
        partitions.extend(wanted.map(|index| (name.clone(), index)));
    }
    Ok(partitions)
}

/// The first offsets at or after a time, [`EARLIEST`] or [`LATEST`]; the end where nothing is that
/// new.
pub async fn at_time(
    client: &Client,
    partitions: &[(String, i32)],
    time: i64,
) -> Result<Offsets, ClientError> {
    let ask = async |time| {
        let wanted: Vec<_> = partitions.iter().map(|(t, p)| (t.clone(), *p, time)).collect();
        let found = client.list_offsets(&wanted).await?.into_iter();
        Ok::<Offsets, ClientError>(found.map(|f| ((f.topic, f.partition), f.offset)).collect())
    };
    let mut found = ask(time).await?;
    if found.values().any(|offset| *offset < 0) {
        let ends = ask(LATEST).await?;
        for (partition, offset) in found.iter_mut().filter(|(_, offset)| **offset < 0) {
            *offset = ends.get(partition).copied().unwrap_or_default();
        }
    }
    Ok(found)
}

/// The partitions that were asked for.
async fn partitions(client: &Client, args: &ConsumeArgs) -> Result<Vec<(String, i32)>, Failure> {
    let partitions = partitions_of(client, &args.topics, args.partition).await;
    let partitions = partitions.map_err(|error| args.target.failure(error))?;
    if partitions.is_empty() {
        return Err(Failure::Failed("there is no such partition".into()));
    }
    Ok(partitions)
}

/// Where reading ends: what is there now, or what came before `--until`.
async fn ends(client: &Client, args: &ConsumeArgs) -> Result<Offsets, Failure> {
    let partitions = partitions(client, args).await?;
    let time = args.until.map_or(LATEST, |until| until.0);
    at_time(client, &partitions, time).await.map_err(|error| args.target.failure(error))
}

/// Where a reader without a group starts.
async fn start(client: &Client, args: &ConsumeArgs) -> Result<Vec<FetchFrom>, Failure> {
    let partitions = partitions(client, args).await?;
    let from = |((topic, partition), offset)| FetchFrom { topic, partition, offset };
    if let Some(offset) = args.offset.filter(|offset| *offset >= 0) {
        return Ok(partitions.into_iter().map(|partition| from((partition, offset))).collect());
    }
    let at = async |time| {
        let found = at_time(client, &partitions, time).await;
        found.map_err(|error| args.target.failure(error))
    };
    let Some(back) = args.offset else {
        let time = match args.since {
            Some(since) => since.0,
            None if args.from_beginning || args.ends() => EARLIEST,
            None => LATEST,
        };
        return Ok(at(time).await?.into_iter().map(from).collect());
    };
    // So many before the end, as far as they are there.
    let (mut starts, ends) = (at(EARLIEST).await?, at(LATEST).await?);
    for (partition, start) in &mut starts {
        let end = ends.get(partition).copied().unwrap_or(*start);
        *start = end.saturating_add(back).max(*start);
    }
    Ok(starts.into_iter().map(from).collect())
}
