//! Reads the properties after `WITH`.

use crate::error::{Error, Result, suggestion};
use crate::eval::{TimeFormat, Zone};
use crate::plan::{self, require_time};
use crate::source::{Format, Source, SourceColumn};
use crate::sql::ast::{Create, Name, Timing};
use crate::value::Type;

pub const TOPIC_BYTES_MAX: usize = 249;

const COMMON: [&str; 11] = [
    "KAFKA_TOPIC",
    "PARTITIONS",
    "REPLICAS",
    "VALUE_FORMAT",
    "FORMAT",
    "VALUE_DELIMITER",
    "KEY_FORMAT",
    "TIMESTAMP",
    "TIMESTAMP_FORMAT",
    "TIME_ZONE",
    "TIMEZONE",
];

/// The first five can also be written.
const FORMATS: [(&str, Format); 10] = [
    ("JSON", Format::Json),
    ("DELIMITED", Format::Delimited(',')),
    ("CSV", Format::Delimited(',')),
    ("TEXT", Format::Text),
    ("NUMBER", Format::Number),
    ("JSON_SR", Format::Json),
    ("AVRO", Format::Avro),
    ("PROTOBUF", Format::Protobuf),
    ("BYTES", Format::Bytes),
    ("KAFKA", Format::Bytes),
];

pub struct Properties {
    pub topic: Name,
    pub partitions: Option<i32>,
    /// -1 is the site's default.
    pub replicas: i16,
    pub format: Format,
    timing: Timing,
    pub clock_runs: bool,
}

impl Properties {
    /// Completes a declaration that has its columns.
    pub fn complete(&self, source: &mut Source) -> Result<()> {
        if source.format == Format::Bytes {
            match source.value_columns().map(|column| column.kind).collect::<Vec<_>>()[..] {
                [] | [Type::Bytes] => {}
                [Type::String] => source.format = Format::Text,
                _ => {
                    let message = "this format supports one BYTES or STRING column beside the key";
                    return Err(Error::invalid(self.topic.position, message));
                }
            }
        }
        let Timing { column, format, zone } = self.timing.clone();
        source.timestamp_format = format.map(|format| format.text);
        source.time_zone = zone.map(|zone| zone.text);
        let Some(name) = column else { return Ok(()) };
        // The name of a field may contain spaces and hyphens.
        let signs = ["->", " - ", "+", "*", "/", "||", "(", "`"];
        let is_field = !signs.iter().any(|sign| name.text.contains(sign));
        if is_field && source.is_open && source.column(&name.text).is_none() {
            source.columns.push(SourceColumn::new(&name.text, Type::Timestamp, false));
        }
        if let Some(column) = source.column(&name.text).cloned() {
            source.timestamp = Some(column.name);
            return require_time(column.kind, name.position);
        }
        source.timestamp = Some(name.text);
        plan::plan_source(source, name.position).map(drop)
    }
}

pub fn read(create: &Create) -> Result<Properties> {
    let is_query = create.select.is_some();
    let known = COMMON.into_iter().chain(is_query.then_some("CLOCK"));
    let (mut delimiter, topic) = (None, create.name.clone());
    let mut read = Properties {
        topic,
        partitions: None,
        replicas: -1,
        format: Format::Auto,
        timing: timing(create)?,
        clock_runs: true,
    };
    for (name, value) in &create.properties {
        let wrong = |wanted: &str| {
            Error::invalid(value.position, format!("{} must be {wanted}", name.text))
        };
        let upper = value.text.to_uppercase();
        let count = |most: i32| {
            let count = upper.parse().ok().filter(|count| (1..=most).contains(count));
            count.ok_or_else(|| wrong("1 or more"))
        };
        match known.clone().find(|known| name.text.eq_ignore_ascii_case(known)) {
            Some("KAFKA_TOPIC") => read.topic = value.clone(),
            Some("PARTITIONS") => read.partitions = Some(count(i32::MAX)?),
            Some("REPLICAS") => read.replicas = count(i16::MAX.into())? as i16,
            Some("VALUE_FORMAT" | "FORMAT") => read.format = format(value, is_query)?,
            Some("VALUE_DELIMITER") => {
                let character = match upper.as_str() {
                    "TAB" | "\\T" => Some('\t'),
                    "SPACE" => Some(' '),
                    _ => value.text.parse().ok().filter(|it| !['"', '\r', '\n'].contains(it)),
                };
                delimiter =
                    Some((name, character.ok_or_else(|| wrong("one character, TAB or SPACE"))?));
            }
            Some("KEY_FORMAT")
                if is_query && !["KAFKA", "JSON", "DELIMITED"].contains(&&*upper) =>
            {
                return Err(wrong("'KAFKA', because a query writes its keys as text"));
            }
            Some("CLOCK") if upper == "RECORDS" => read.clock_runs = false,
            Some("CLOCK") => return Err(wrong("'RECORDS'")),
            // The format of a source's keys is detected, and `timing` has read the rest.
            Some(_) => {}
            None => {
                let what = if is_query { "a query" } else { "a declaration" };
                let mut hint = suggestion(&name.text, known.clone());
                if hint.is_empty() {
                    hint = format!(": use {}", known.collect::<Vec<_>>().join(", "));
                }
                let message = format!("{what} has no property {}{hint}", name.text);
                return Err(Error::invalid(name.position, message));
            }
        }
    }
    match (delimiter, &mut read.format) {
        (Some((_, character)), Format::Delimited(delimiter)) => *delimiter = character,
        (Some((name, _)), _) => {
            return Err(Error::invalid(name.position, "this needs VALUE_FORMAT='DELIMITED'"));
        }
        (None, _) => {}
    }
    check_name(&create.name, ".rejected".len())?;
    check_name(&read.topic, 0).map(|()| read)
}

fn timing(create: &Create) -> Result<Timing> {
    let timing = Timing::of(&create.properties);
    if let Some(Name { text, position }) = &timing.format {
        TimeFormat::new(text).map_err(|message| Error::invalid(*position, message))?;
        if timing.column.is_none() {
            return Err(Error::invalid(*position, "TIMESTAMP_FORMAT needs TIMESTAMP='column'"));
        }
    }
    if let Some(Name { text, position }) = &timing.zone {
        Zone::find(text).map_err(|message| Error::invalid(*position, message))?;
        let has_use = create.columns.iter().any(|column| column.kind == Type::Timestamp)
            || create.select.as_ref().is_some_and(|select| select.window.is_some());
        if !has_use && timing.column.is_none() {
            let message = "TIME_ZONE needs a TIMESTAMP or a WINDOW: functions take their own zone";
            return Err(Error::invalid(*position, message));
        }
    }
    Ok(timing)
}

/// Checks that a name is that of a topic, even after `room` more characters.
pub fn check_name(Name { text, position }: &Name, room: usize) -> Result<()> {
    let (is_legal, most) =
        (|c: char| c.is_ascii_alphanumeric() || "._-".contains(c), TOPIC_BYTES_MAX - room);
    if text.trim_matches('.').is_empty() || text.len() > most || !text.chars().all(is_legal) {
        let message =
            format!("a name must have at most {most} ASCII letters, digits, '.', '_' and '-'");
        return Err(Error::invalid(*position, message));
    }
    if weir_client::reserved::is_reserved(text) {
        let message = format!("the name {text} is reserved for the gateway");
        return Err(Error::invalid(*position, message));
    }
    Ok(())
}

fn format(value: &Name, is_query: bool) -> Result<Format> {
    let formats = &FORMATS[..if is_query { 5 } else { FORMATS.len() }];
    let Some(&(_, format)) = formats.iter().find(|(name, _)| value.text.eq_ignore_ascii_case(name))
    else {
        let names: Vec<&str> = formats.iter().map(|(name, _)| *name).collect();
        let hint = suggestion(&value.text, names.iter().copied());
        let message = format!("the format must be one of {}{hint}", names.join(", "));
        return Err(Error::invalid(value.position, message));
    };
    Ok(if format == Format::Number && is_query { Format::Text } else { format })
}
