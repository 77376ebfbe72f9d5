//! The state behind a site's reports that must outlast a restart, or reach another gateway.
//!
//! ```text
//! key in __mirrors   value: version 1, then JSON
//! sensor <name>      a sensor that the site has learned
//! problems <node>    the problems of a gateway that does not report; a tombstone if it has none
//! orders <name>      the orders of the site, and the progress of each gateway with them
//! notified <sink>    the alarms and problems that a sink has reported for the site
//! ```
//!
//! Earlier releases ignore keys that start with a word they do not know.

use serde::Serialize;
use serde::de::DeserializeOwned;
use weir_client::{Client, NewTopic, OwnedRecord, Result, StateTopic};

use crate::store::{self, TOPIC};

const VERSION: u8 = 1;

/// Keeps a batch of the longest records well below the topic's limit.
const BATCH_RECORDS: usize = 500;

/// Reads and writes the records of one kind.
pub struct Saved {
    client: Client,
    prefix: &'static str,
    topic: StateTopic<'static>,
}

impl Saved {
    pub fn sensors(client: Client) -> Saved {
        Saved { client, prefix: "sensor ", topic: StateTopic::new(TOPIC, 0) }
    }

    pub fn problems(client: Client) -> Saved {
        Saved { prefix: "problems ", ..Saved::sensors(client) }
    }

    pub fn orders(client: Client) -> Saved {
        Saved { prefix: "orders ", ..Saved::sensors(client) }
    }

    pub fn notified(client: Client) -> Saved {
        Saved { prefix: "notified ", ..Saved::sensors(client) }
    }

    /// Creates the topic, which a site without mirrors lacks.
    pub async fn create(&self) -> Result<()> {
        if self.client.find_topic(TOPIC).await?.is_none() {
            self.client.ensure_topic(&NewTopic::compacted(TOPIC)).await?;
        }
        Ok(())
    }

    /// Passes on the records since the last call, by name. The value is `None` if it was deleted,
    /// or if a later release has written it.
    pub async fn read<T: DeserializeOwned>(
        &mut self,
        apply: &mut dyn FnMut(&str, Option<T>),
    ) -> Result<()> {
        let prefix = self.prefix;
        let mut apply = |record: OwnedRecord| {
            let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
            if let Some(name) = key.and_then(|key| key.strip_prefix(prefix)) {
                apply(name, record.value.as_deref().and_then(decode));
            }
        };
        self.topic.catch_up(&self.client, &mut apply).await
    }

    /// Stores values by name, and deletes those that are `None`.
    pub async fn write<T: Serialize>(&self, values: &[(&str, Option<&T>)]) -> Result<()> {
        let record = |(name, value): &(&str, Option<&T>)| {
            (format!("{}{name}", self.prefix), value.map(encode))
        };
        for values in values.chunks(BATCH_RECORDS) {
            store::write(&self.client, &values.iter().map(record).collect::<Vec<_>>()).await?;
        }
        Ok(())
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    serde_json::to_writer(&mut bytes, value).expect("the values are plain data");
    bytes
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value.strip_prefix(&[VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::record::{Problem, Severity};

    #[test]
    fn version_1_keeps_its_bytes() {
        let (label, summary) = ("DAMAGED".into(), "Lost.".into());
        let problems = vec![Problem { severity: Severity::Critical, label, summary }];
        let json = br#"[{"severity":"critical","label":"DAMAGED","summary":"Lost."}]"#;
        assert_eq!(encode(&problems), [&[1], &json[..]].concat());
        assert_eq!(decode(&encode(&problems)), Some(problems));
        assert_eq!(decode::<Vec<Problem>>(&[&[2], &json[..]].concat()), None);
    }
}
