//! Finds the latest value, the rate and the state of every sensor in the log.
//!
//! A sensor is a name in a Kafka topic. [`Readings`] follows new records and reads older ones from
//! the newest backwards, so current values appear immediately and a sensor that fell silent long
//! ago appears eventually. The result depends only on the log, the time and a [`Rule`], so it is
//! the same after a restart, on every gateway of a site, in `weir last` and in the status.
//!
//! Discovery, status and command topics are *auxiliary*: they can be found, but are not sensors.

mod cadence;
mod cursor;
mod digest;
mod entry;
mod follow;
pub mod latest;
mod retire;
mod sample;
mod saved;
mod silence;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod topics;
mod view;

pub use digest::Digest;
pub use follow::{Coverage, Readings};
pub use retire::{Retirement, SEARCH_TIME, unknown_sensor};
pub use saved::{Change, Remembered};
pub use silence::{Outage, Rule};
pub use summary::{Field, Summary, printable};
pub use table::Limits;
pub use topics::{Topics, query_outputs};
pub use view::{Kinds, Reader, Search, Sensor, Snapshot, View};

use crate::text::lossy;
use std::borrow::Cow;
use weir_mirror::{HEADER_SITE, original_key};
use weir_protocol::batch::{Headers, Record};

const HEADER_MQTT_TOPIC: &str = "mqtt.topic";
/// Longer than any MQTT topic. A key can have megabytes.
const NAME_BYTES_MAX: usize = 128 << 10;

/// Decodes the first characters of a value, without converting the rest.
pub fn excerpt(value: &[u8], chars: usize) -> String {
    if let Some(ascii) = Some(&value[..value.len().min(chars)]).filter(|it| it.is_ascii()) {
        return lossy(ascii);
    }
    let head = &value[..value.len().min(chars.saturating_mul(4))];
    let mut text: String = String::from_utf8_lossy(head).chars().take(chars).collect();
    text.shrink_to_fit();
    text
}

/// Like [`name_in`], but with the fallback, and without a copy of an ordinary name.
pub(crate) fn name_of<'a>(record: &Record<'a>, topic: &'a str) -> Cow<'a, str> {
    let mut name = None;
    for (header, value) in record.headers.iter_bytes() {
        if header == HEADER_SITE.as_bytes() {
            return name_in(record.key, record.headers).map_or(topic.into(), Cow::Owned);
        }
        name = name.or((header == HEADER_MQTT_TOPIC.as_bytes()).then_some(value));
    }
    let text = |it: &'a [u8]| String::from_utf8_lossy(&it[..it.len().min(NAME_BYTES_MAX)]);
    name.unwrap_or(record.key).map_or(topic.into(), text)
}

/// Returns the sensor's name: the MQTT topic, or else the record's key. The caller falls back to
/// the Kafka topic.
pub(crate) fn name_in(key: Option<&[u8]>, headers: Headers<'_>) -> Option<String> {
    let named =
        |name: &'static str| headers.iter_bytes().filter(move |(it, _)| *it == name.as_bytes());
    let name = named(HEADER_MQTT_TOPIC).next().map_or(key, |(_, value)| value)?;
    Some(with_site(name, key, named(HEADER_SITE).last().and_then(|(_, site)| site)))
}

/// In a shared topic, many sites have sensors of the same name. A key already has the site's.
fn with_site(name: &[u8], key: Option<&[u8]>, site: Option<&[u8]>) -> String {
    let lossy = |bytes: &[u8]| lossy(&bytes[..bytes.len().min(NAME_BYTES_MAX)]);
    let name = lossy(name);
    match site.filter(|site| original_key(site, key).is_some() && key != Some(name.as_bytes())) {
        Some(site) => format!("{}/{name}", lossy(site)),
        None => name,
    }
}
