//! `weir consume`: prints records, either as a member of a consumer group or standalone.

use super::args::records::Format;
use super::args::{ConsumeArgs, HttpTarget};
use super::connect::block_on;
use super::output::{print_bytes, print_notice_folded};
use super::{Failure, Outcome};
use rustix::fs::{FileType, fstat};
use std::io::IsTerminal;
use std::time::Duration;
use weir_admin::records::{
    Encoder, Export, ExportFormat, Fields, Filter, Offsets, Reader, Record, Span, incomplete,
    offsets_at, offsets_before, partitions_of,
};
use weir_admin::text::lossy;
use weir_admin::topics;
use weir_client::{Client, Consumer, ConsumerSettings, EARLIEST, FetchFrom, LATEST, MqttTopic};
use weir_net::text::{Replacement, replace_controls};

/// The memory for putting the records of all partitions in time order.
const EXPORT_BYTES_MAX: usize = 16 << 20;
/// The columns for records that are yet to come are taken from this many recent ones per partition.
const SAMPLE_RECORDS: i64 = 1_000;

/// Filters and prints the records that a consumer polls.
struct Printer {
    reader: Reader,
    /// `None` prints the raw values.
    encoder: Option<Encoder>,
    /// The number of records that `--count` still allows.
    left: u64,
}

impl ConsumeArgs {
    /// Whether the command exits once it has read the existing records.
    fn ends(&self) -> bool {
        self.exit || self.until.is_some() || self.since.is_some() && !self.follow
    }

    /// Returns `None` if only the raw values are printed.
    fn export_format(&self) -> Option<ExportFormat> {
        match self.format {
            _ if self.target.json => Some(ExportFormat::Json),
            Format::Json => Some(ExportFormat::Json),
            Format::Csv => Some(ExportFormat::Csv),
            Format::Value => None,
        }
    }
}

fn reject_mqtt_topic(name: &str) -> Outcome {
    let Some(topic) = MqttTopic::recognize(name) else { return Ok(()) };
    let command = format!("weir consume sensors --where \"{}\"", topic.condition());
    Err(Failure::Failed(format!("{name} is {}. Try: {command}", MqttTopic::EXPLANATION)))
}

pub fn command(args: &mut ConsumeArgs) -> Outcome {
    args.topics.iter().try_for_each(|name| reject_mqtt_topic(name))?;
    let filter = filter(args)?;
    let fields = args.fields.as_deref().map(Fields::parse).transpose().map_err(Failure::Usage)?;
    let client = args.target.client()?;
    if args.topics.is_empty() {
        args.topics = args.target.run(topics::names(&client))?;
        if args.topics.is_empty() {
            return Err(Failure::Failed("there are no topics yet".into()));
        }
    }
    let mut settings = ConsumerSettings {
        reset_to: if args.from_beginning || args.ends() { EARLIEST } else { LATEST },
        ..ConsumerSettings::default()
    };
    settings.limits.max_wait = Duration::from_millis(500);
    let is_narrow = args.export_format().is_some() && !filter.selection().is_all();
    let index = is_narrow.then(|| args.target.http()).flatten().map(HttpTarget::index);
    let reader = Reader::new(filter, args.decoding.decoder(&client, &args.target));
    let reader = reader.with_index(index.unwrap_or_default());
    let mut printer = Printer { reader, encoder: None, left: args.count.unwrap_or(u64::MAX) };
    let mut starts = match args.group {
        Some(_) => Offsets::new(),
        None => args.target.run(start(&client, args))?,
    };
    let ends = if args.ends() { args.target.run(ends(&client, args))? } else { Offsets::new() };
    if let Some(format) = args.export_format() {
        let export = export(&client, args, (printer, Encoder::new(format, fields)), &mut starts);
        let Some(exported) = block_on(export)? else { return Ok(()) };
        printer = exported?;
        if printer.left == 0 || args.ends() && args.group.is_none() {
            return Ok(());
        }
    }
    let from = |((topic, partition), offset)| FetchFrom { topic, partition, offset };
    let mut consumer = match &args.group {
        Some(group) => Consumer::in_group(client, group, args.topics.clone(), settings),
        None => Consumer::of_partitions(client, starts.into_iter().map(from).collect(), settings),
    };
    if !args.ends() && std::io::stdout().is_terminal() {
        let hint = match args.from_beginning || args.offset.is_some() || args.since.is_some() {
            true => "",
            false => ". Use --from-beginning to include existing records",
        };
        print_notice_folded(&format!("waiting for records; press Ctrl-C to stop{hint}\n"));
    }
    let outcome = block_on(read(&mut consumer, &mut printer, args, &ends))?.unwrap_or(Ok(()));
    // Leaving the group spares the other members the wait for this one's session timeout.
    outcome.and(args.target.run(async { Ok(consumer.close().await?) }))
}

/// Checks the options that select and format records.
fn filter(args: &ConsumeArgs) -> Result<Filter, Failure> {
    let (since, until) = (args.since.map(|it| it.0), args.until.map(|it| it.0));
    if since.zip(until).is_some_and(|(since, until)| until <= since) {
        return Err(Failure::Usage("--until must be later than --since".into()));
    }
    let is_csv = args.export_format() == Some(ExportFormat::Csv);
    if !is_csv && (args.fields.is_some() || args.bom.is_some()) {
        return Err(Failure::Usage("--fields and --bom need --format csv".into()));
    }
    let filter = match args.export_format().is_some() && args.ends() {
        true => Filter { since, until, ..Filter::default() },
        false => Filter::default(),
    };
    let topic = args.topics.first().map_or("", String::as_str);
    let filter = filter.with_condition(topic, args.condition.as_deref());
    filter.map_err(|error| Failure::Usage(format!("--where: {error}")))
}

/// Prints the header, and then the existing records from `starts` in time order. Advances `starts`
/// past them.
async fn export(
    client: &Client,
    args: &ConsumeArgs,
    (printer, encoder): (Printer, Encoder),
    starts: &mut Offsets,
) -> Result<Printer, Failure> {
    // A file is probably meant for a spreadsheet, whereas scripts would trip over the mark.
    let is_new_file = fstat(std::io::stdout())
        .is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file() && it.st_size == 0);
    let mut out = Vec::from(if args.bom.unwrap_or(is_new_file) { encoder.mark() } else { b"" });
    let prepare = async {
        let places: Vec<_> = starts.keys().cloned().collect();
        let ends = offsets_at(client, &places, LATEST).await?;
        let spans = Span::between(starts.clone(), &ends);
        for span in &spans {
            starts.insert((span.topic.clone(), span.partition), span.offset.max(span.end));
        }
        let mut export = Export::new(printer.reader, encoder, spans, EXPORT_BYTES_MAX);
        if export.discovers_fields() && (args.group.is_some() || !args.ends()) {
            let ends = offsets_at(client, &partitions(client, args).await?, LATEST).await?;
            let starts = offsets_before(client, &ends, SAMPLE_RECORDS).await?;
            export.add_sample(Span::between(starts, &ends));
        }
        weir_admin::Result::Ok(export.with_limit(printer.left))
    };
    let failure = |error| args.target.failure(error);
    let mut export = prepare.await.map_err(failure)?;
    loop {
        let is_complete = export.next_chunk(client, &mut out).await;
        print_bytes(&out)?;
        out.clear();
        if is_complete.map_err(failure)? {
            if export.damaged_count() > 0 {
                print_notice_folded(&format!("warning: {}\n", incomplete(export.damaged_count())));
            }
            let (reader, encoder, left) = export.finish();
            return Ok(Printer { reader, encoder: Some(encoder), left });
        }
    }
}

async fn read(
    consumer: &mut Consumer,
    printer: &mut Printer,
    args: &ConsumeArgs,
    ends: &Offsets,
) -> Outcome {
    let failure = |error: weir_client::Error| args.target.failure(error.into());
    let Printer { reader, encoder, left } = printer;
    let is_terminal = std::io::stdout().is_terminal();
    let mut next = Offsets::new();
    // The first records that were not printed, if `--count` stopped in the middle of a batch.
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
        let mut put = |record: &Record<'_>| match encoder {
            Some(encoder) => encoder.put(&mut out, record),
            None => put_value(&mut out, record, args, is_terminal),
        };
        for batch in polled {
            let (topic, partition) = (&*batch.topic, batch.partition);
            // Records after `--until` are not printed.
            let end = match args.until {
                Some(_) => ends.get(&(topic.into(), partition)).copied().unwrap_or_default(),
                None => i64::MAX,
            };
            for record in batch.records.iter().filter(|record| record.offset < end) {
                if *left == 0 {
                    left_over.entry((topic.into(), partition)).or_insert(record.offset);
                    break;
                }
                *left -= u64::from(reader.polled((topic, partition), record, &mut put).await?);
            }
        }
        print_bytes(&out)?;
        if args.group.is_some() && !nothing {
            commit(consumer, &left_over).await.map_err(failure)?;
        }
        if *left == 0 {
            return Ok(());
        }
        // A member reads only its assigned partitions, so it checks only their ends.
        let joined = args.group.is_some() && !consumer.positions().is_empty();
        let is_at_end = |from: &FetchFrom| {
            ends.get(&(from.topic.clone(), from.partition)).is_none_or(|end| from.offset >= *end)
        };
        if args.ends() && nothing && joined && consumer.positions().iter().all(is_at_end) {
            return Ok(());
        }
    }
}

/// Commits the consumer's positions, except where records were left over.
async fn commit(consumer: &mut Consumer, left_over: &Offsets) -> weir_client::Result<()> {
    if !left_over.is_empty() {
        let printed = consumer.positions().iter().map(|at| {
            let offset = left_over.get(&(at.topic.clone(), at.partition));
            FetchFrom { offset: offset.copied().unwrap_or(at.offset), ..at.clone() }
        });
        consumer.set_processed(printed.collect());
    }
    consumer.commit().await
}

fn put_value(out: &mut Vec<u8>, record: &Record<'_>, args: &ConsumeArgs, is_terminal: bool) {
    if args.key {
        put_raw(out, record.key().unwrap_or_default(), is_terminal);
        out.push(b'\t');
    }
    put_raw(out, record.value().unwrap_or_default(), is_terminal);
    out.push(b'\n');
}

/// Appends bytes unchanged, except that a terminal gets no control characters.
fn put_raw(out: &mut Vec<u8>, bytes: &[u8], is_terminal: bool) {
    if !is_terminal {
        return out.extend_from_slice(bytes);
    }
    let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    out.extend_from_slice(
        replace_controls(&lossy(bytes), is_control, Replacement::MARK).as_bytes(),
    );
}

/// Returns the partitions to read.
async fn partitions(client: &Client, args: &ConsumeArgs) -> weir_admin::Result<Vec<(String, i32)>> {
    let partitions = partitions_of(client, &args.topics, args.partition).await?;
    if partitions.is_empty() {
        return Err(weir_admin::Error::Failed("there is no such partition".into()));
    }
    Ok(partitions)
}

/// Returns the offsets at which to stop: the current ends, or the first records after `--until`.
async fn ends(client: &Client, args: &ConsumeArgs) -> weir_admin::Result<Offsets> {
    let time = args.until.map_or(LATEST, |until| until.0);
    offsets_at(client, &partitions(client, args).await?, time).await
}

/// Returns the offsets at which a consumer without a group starts.
async fn start(client: &Client, args: &ConsumeArgs) -> weir_admin::Result<Offsets> {
    let partitions = partitions(client, args).await?;
    let at = async |time| offsets_at(client, &partitions, time).await;
    match (args.offset, args.since) {
        (Some(offset @ 0..), _) => {
            let mut starts = Offsets::new();
            starts.extend(partitions.iter().map(|it| (it.clone(), offset)));
            Ok(starts)
        }
        (Some(back), _) => offsets_before(client, &at(LATEST).await?, back.saturating_neg()).await,
        (None, Some(since)) => at(since.0).await,
        (None, None) if args.from_beginning || args.ends() => at(EARLIEST).await,
        (None, None) => at(LATEST).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_text_only() {
        let mut out = Vec::new();
        put_raw(&mut out, b"\x1b[31mred\ttab\nnext\x07", true);
        assert_eq!(String::from_utf8_lossy(&out), "\u{fffd}[31mred\ttab\nnext\u{fffd}");
    }
}
