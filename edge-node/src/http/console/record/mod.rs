//! The page of one record: its position, value, key and headers, each of which can be downloaded.

mod value;

pub use value::{brief, excerpt, full};

use super::parts::{table, time};
use super::{Context, Part, Parts};
use crate::http::BUSY;
use crate::http::record_access::{self, take_turn};
use maud::{Markup, html};
use weir_admin::readings;
use weir_admin::records::{Filter, Reader, Record, Span, Start};
use weir_admin::text::counted;
use weir_client::{EARLIEST, escaped};

const HEADERS_MAX: usize = 500;
const NAME_CHARS_MAX: usize = 120;
/// A longer name may not fit into a request once it is percent-encoded.
const LINKED_NAME_BYTES_MAX: usize = 1_600;

/// The address of a record's page.
pub fn link(topic: &str, partition: i32, offset: i64) -> String {
    format!("record?topic={}&partition={partition}&offset={offset}", escaped(topic))
}

/// A link to a sensor's page. `start` is the start of a name of `len` bytes.
pub fn sensor_link(topic: &str, start: &[u8], len: usize) -> Markup {
    let (name, short) = (String::from_utf8_lossy(start), readings::excerpt(start, NAME_CHARS_MAX));
    let text = html! {
        @if len == 0 { "(empty name)" }
        (value::printable(&short))
        @if short.len() < len { "…" }
    };
    html! {
        @if len <= start.len().min(LINKED_NAME_BYTES_MAX) {
            a.payload href={ "sensor?topic=" (escaped(topic)) "&name=" (escaped(&name)) } { (text) }
        } @else {
            span.payload { (text) }
        }
    }
}

pub async fn page(context: &mut Context<'_>) -> Parts {
    let Context { state, access, query, .. } = *context;
    let topic = context.readable_topic("topic")?;
    // A record never changes.
    if context.memory.is_stream {
        return Ok(Vec::new());
    }
    let partition = query.number("partition")?.unwrap_or(0);
    let offset: i64 = query.number("offset")?.ok_or("No offset was specified.")?;
    let _turn = take_turn(state).await.ok_or(BUSY)?;
    let mut log = Start::Since(EARLIEST).spans(&state.client, topic, Some(partition)).await?;
    let log = log.pop().ok_or("The topic has no such partition.")?;
    if offset >= log.end || offset < 0 {
        return Err(format!("There is no record at offset {offset} of this partition."));
    } else if offset < log.offset {
        let start = log.offset;
        return Err(format!(
            "This record has been deleted. The partition starts at offset {start}."
        ));
    }
    let mut content = html! {
        section {
            p {
                "This offset has no record to show. It holds a transaction marker or an aborted \
                 record, or its record was compacted or damaged."
            }
        }
    };
    let mut reader = Reader::new(Filter::default(), record_access::decoder(state, access, query));
    let mut span = Span::new(topic, partition, offset..offset + 1);
    let mut render = |record: &Record<'_>| content = sections(record);
    reader.first(&state.client, &mut span, &mut render).await?;
    Ok(vec![Part::Still(html! {
        section {
            h2 {
                "Record " (partition) ":" (offset) " of "
                a href={ "topic?name=" (escaped(topic)) } { (topic) }
            }
            p.record-links {
                @if offset > log.offset {
                    a href=(link(topic, partition, offset - 1)) rel="prev" { "Previous offset" }
                }
                @if offset + 1 < log.end {
                    a href=(link(topic, partition, offset + 1)) rel="next" { "Next offset" }
                }
            }
        }
        (content)
    })])
}

fn sections(record: &Record<'_>) -> Markup {
    let Record { topic, stored, texts } = record;
    let sensor = record.sensor();
    let part = |name: &str, (shown, stored): (Option<&[u8]>, &[u8]), schema_id: Option<u32>| {
        html! {
            p.record-links {
                span.soft {
                    (counted(stored.len(), "byte"))
                    @if let Some(id) = schema_id { ", decoded with schema " (id) }
                }
                a href=(download(record, name)) download { "Download the " (name) }
            }
            (full(shown))
            @if schema_id.is_some() { details { summary { "Stored bytes" } (value::dump(stored)) } }
        }
    };
    html! {
        section {
            dl {
                dt { "Sensor" }
                dd { (sensor_link(topic, sensor.as_bytes(), sensor.len())) }
                dt { "Time" }
                dd { @if stored.timestamp >= 0 { (time(stored.timestamp)) } @else { "none" } }
                dt { "Timestamp" }
                dd { (stored.timestamp) }
            }
        }
        section {
            h3 { "Value" }
            @match stored.value {
                Some(value) => (part("value", (record.value(), value), texts.ids[1])),
                None => (full(None)),
            }
        }
        section {
            h3 { "Key" }
            @match stored.key {
                Some(key) => (part("key", (record.key(), key), texts.ids[0])),
                None => p.soft { "This record has no key." },
            }
        }
        section.record-headers { h3 { "Headers" } (headers(record)) }
    }
}

fn headers(record: &Record<'_>) -> Markup {
    let headers = record.stored.headers;
    let rows = html! {
        @for (index, (name, value)) in headers.iter().enumerate().take(HEADERS_MAX) {
            tr {
                td { (brief(Some(name.as_bytes()))) }
                td {
                    @if value.is_some() { (brief(value)) } @else { span.mark { "null" } }
                    @if value.is_some_and(value::is_abridged) {
                        " "
                        a href=(download(record, &format!("header{}", index + 1))) download {
                            "Download"
                        }
                    }
                }
            }
        }
    };
    html! {
        @if headers.is_empty() {
            p.soft { "This record has no headers." }
        } @else {
            (table("Headers", &["Name", "Value"], rows))
        }
        @if headers.len() > HEADERS_MAX {
            p.soft {
                "Showing " (HEADERS_MAX) " of " (counted(headers.len(), "header"))
                ". A JSON export has all of them."
            }
        }
    }
}

fn download(record: &Record<'_>, part: &str) -> String {
    let (topic, partition, offset) =
        (escaped(record.topic), record.stored.partition, record.stored.offset);
    format!(
        "api/v1/topics/{topic}/records?format=raw&partition={partition}&offset={offset}&part={part}"
    )
}
