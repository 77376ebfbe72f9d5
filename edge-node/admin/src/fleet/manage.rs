//! Creates the status topic, and adds and removes sites.

use super::overview::unknown;
use super::reader::{Reader, Record, find_topic};
use crate::configs::{self, Change, Resource};
use crate::records::produce_batch;
use crate::text::lossy;
use crate::text::moment::Moment;
use crate::{Error, Result};
use serde::Serialize;
use std::collections::HashSet;
use std::time::Duration;
use weir_client::{Broker, Client, NewTopic};
use weir_mirror::fleet::record::{Key, OPTIONAL_CONFIGS, TOPIC, TOPIC_CONFIGS, check_name};
use weir_protocol::batch::Builder;

/// Well below the default `max.message.bytes`.
const BATCH_BYTES: usize = 256 << 10;
/// The limit for the keys that one command collects, each with its overhead.
const KEYS_BYTES_MAX: usize = 32 << 20;
const KEY_OVERHEAD_BYTES: usize = 96;

/// The titles that a spreadsheet's column of site names may have.
const TITLES: [&str; 10] = [
    "site",
    "sites",
    "site name",
    "name",
    "names",
    "station",
    "stations",
    "gateway",
    "gateways",
    "hostname",
];

#[derive(Serialize)]
pub struct Initialized {
    pub topic: &'static str,
    pub created: bool,
    /// The configs that were wrong.
    pub repaired: Vec<Repair>,
    pub dry_run: bool,
}

#[derive(Serialize)]
pub struct Repair {
    pub config: &'static str,
    pub from: String,
    pub to: &'static str,
}

/// A key of the status topic, and its partition.
type Stored = (Vec<u8>, i32);

/// Creates the status topic, or corrects its configs.
pub async fn init(client: &Client, dry_run: bool) -> Result<Initialized> {
    let mut result = Initialized { topic: TOPIC, created: false, repaired: Vec::new(), dry_run };
    if find_topic(client).await?.is_none() {
        result.created = dry_run || create(client).await?;
        if result.created {
            return Ok(result);
        }
    }
    let settings = configs::describe(client, Resource::Topic(TOPIC)).await?;
    for (config, to) in TOPIC_CONFIGS {
        // Some managed services do not have every config.
        let Some(setting) = settings.iter().find(|it| it.name == config) else { continue };
        let number = |text: &str| text.parse::<u64>().ok();
        let is_shorter = number(&setting.value).zip(number(to)).is_some_and(|(is, max)| is < max);
        if setting.value != to && !is_shorter {
            result.repaired.push(Repair { config, from: setting.value.clone(), to });
        }
    }
    let mut refused = Vec::new();
    for Repair { config, to, .. } in result.repaired.iter().filter(|_| !dry_run) {
        let change = Change { name: config.to_string(), value: Some(to.to_string()) };
        match configs::alter(client, Resource::Topic(TOPIC), &[change]).await {
            Err(Error::Kafka(error))
                if error.refuses_config() && OPTIONAL_CONFIGS.contains(config) =>
            {
                refused.push(*config);
            }
            altered => altered.map(drop)?,
        }
    }
    result.repaired.retain(|repair| !refused.contains(&repair.config));
    Ok(result)
}

/// Returns `false` if the topic exists already.
async fn create(client: &Client) -> Result<bool> {
    let topic = NewTopic::new(TOPIC, 1, &TOPIC_CONFIGS);
    let is_new = client.ensure_topic_or_without(&topic, &OPTIONAL_CONFIGS).await?;
    // Brokers learn of a topic shortly after the controller has created it. Waiting requires
    // Describe, which creating does not.
    let _ = client.retry(Broker::Any, async || client.leader(TOPIC, 0).await).await;
    Ok(is_new)
}

/// Reads a list of names, or the column of names in a table that has a header. Cells are separated
/// by commas, semicolons or tabs, and names also by spaces. Ignores quotes, duplicates, and
/// comments that start with `#`.
pub fn parse_names(text: &str) -> Result<Vec<String>> {
    let lines = text.split(['\n', '\r']).map(|line| line.split('#').next().unwrap_or_default());
    let rows: Vec<_> = lines.map(cells).filter(|row| row.iter().any(|it| !it.is_empty())).collect();
    let is_title = |cell: &&str| TITLES.contains(&cell.to_lowercase().replace('_', " ").as_str());
    let column =
        rows.first().filter(|_| rows.len() > 1).and_then(|row| row.iter().position(is_title));
    let width = |row: &Vec<&str>| row.iter().filter(|cell| !cell.is_empty()).count();
    let words: Vec<&str> = match column {
        Some(column) => rows[1..].iter().filter_map(|row| row.get(column).copied()).collect(),
        None if rows.len() > 1 && rows.iter().all(|row| width(row) == width(&rows[0]).max(2)) => {
            return Err(Error::Invalid(
                "the list looks like a table: give the column of names the title \"site\", or put \
                 one name on each line"
                    .into(),
            ));
        }
        None => rows.iter().flatten().flat_map(|cell| cell.split_whitespace()).collect(),
    };
    let (mut names, mut seen) = (Vec::new(), HashSet::new());
    for name in words.iter().map(|it| it.trim_matches(['"', '\''])).filter(|it| !it.is_empty()) {
        check_name(name).map_err(|why| {
            let name: String = name.chars().take(80).collect();
            Error::Invalid(format!("{name:?} is invalid: {why}"))
        })?;
        if seen.insert(name) {
            names.push(name.to_string());
        }
    }
    Ok(names)
}

/// Splits a line at the separators that are not in double quotes.
fn cells(line: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let is_separator = move |c: char| {
        is_quoted ^= c == '"';
        !is_quoted && matches!(c, ',' | ';' | '\t')
    };
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}');
    line.split(is_separator).map(|cell| cell.trim_matches(is_padding)).collect()
}

/// Lists sites as expected. Creates the topic if necessary.
pub async fn expect(client: &Client, names: &[String]) -> Result<()> {
    if find_topic(client).await?.is_none() {
        create(client).await?;
    }
    let keys: Vec<Stored> = names.iter().map(|name| (name.clone().into_bytes(), 0)).collect();
    write(client, &keys, Some(b"{\"expected\":true}")).await
}

/// Returns the names of the expected sites, sorted.
pub async fn expected(client: &Client) -> Result<Vec<String>> {
    let is_expectation = |key: &[u8]| Key::parse(key).is_some_and(|it| it.fingerprint.is_none());
    let keys = keys(client, &is_expectation).await?;
    let mut names: Vec<String> = keys.iter().map(|(key, _)| lossy(key)).collect();
    names.sort();
    names.dedup();
    Ok(names)
}

/// Deletes the reports of sites and stops expecting them. With `strays`, also deletes the keys
/// that name no site, and returns their number. Changes nothing if a name is unknown.
pub async fn forget(client: &Client, names: &[String], strays: bool) -> Result<usize> {
    let wanted: HashSet<&str> = names.iter().map(String::as_str).collect();
    let is_wanted = |key: &[u8]| Key::parse(key).map_or(strays, |key| wanted.contains(key.site));
    let found = keys(client, &is_wanted).await?;
    let sites: HashSet<&str> =
        found.iter().filter_map(|(key, _)| Some(Key::parse(key)?.site)).collect();
    if let Some(name) = names.iter().find(|name| !sites.contains(name.as_str())) {
        let all = keys(client, &|key| Key::parse(key).is_some()).await?;
        let mut known = all.iter().filter_map(|(key, _)| Some(Key::parse(key)?.site));
        return Err(unknown(name, &mut known));
    }
    write(client, &found, None).await?;
    Ok(found.iter().filter(|(key, _)| Key::parse(key).is_none()).count())
}

/// Returns the selected keys that have a value, up to [`KEYS_BYTES_MAX`].
async fn keys(client: &Client, is_selected: &dyn Fn(&[u8]) -> bool) -> Result<Vec<Stored>> {
    let missing =
        || Error::Failed(format!("the centre has no topic {TOPIC}: run `weir fleet init`"));
    let mut reader = Reader::open(client).await?.ok_or_else(missing)?;
    let (mut keys, mut bytes, mut is_full) = (HashSet::<Stored>::new(), 0, false);
    let mut visit = |record: Record<'_>| {
        let Some(content) = record.content.filter(|it| is_selected(it.key)) else { return };
        let cost = content.key.len() + KEY_OVERHEAD_BYTES;
        let stored = (content.key.to_vec(), record.partition);
        match content.value {
            Some(_) if bytes + cost > KEYS_BYTES_MAX => is_full |= !keys.contains(&stored),
            Some(_) => bytes += cost * usize::from(keys.insert(stored)),
            None => bytes -= cost * usize::from(keys.remove(&stored)),
        }
    };
    reader.catch_up(Duration::ZERO, &mut visit).await?;
    if is_full {
        log::warn!("only the first {} keys in {TOPIC} are handled; the rest are not", keys.len());
    }
    Ok(keys.into_iter().collect())
}

async fn write(client: &Client, keys: &[Stored], value: Option<&[u8]>) -> Result<()> {
    let last = keys.iter().map(|(_, partition)| *partition).max().unwrap_or(0);
    for partition in 0..=last {
        let mut batch = Builder::new();
        for (key, _) in keys.iter().filter(|(_, other)| *other == partition) {
            if !batch.is_empty() && batch.len() + key.len() > BATCH_BYTES {
                produce_batch(client, TOPIC, partition, std::mem::take(&mut batch)).await?;
            }
            batch.push(Moment::now().0, Some(key), value, &[]);
        }
        if !batch.is_empty() {
            produce_batch(client, TOPIC, partition, batch).await?;
        }
    }
    Ok(())
}
