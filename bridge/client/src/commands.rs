//! The formats in which the downward mirror and the MQTT broker track commands together.
//!
//! The mirror puts a [`Tag`] on each command that it copies for a downlink. The brokers write an
//! [`Event`] to the journal, [`JOURNAL`], for each step of a command's delivery. The mirror turns
//! those into receipts, and a broker reads them back to avoid repeats after a crash.
//!
//! | format | layout |
//! |---|---|
//! | tag | `1,TOPIC,PARTITION,OFFSET,TIMESTAMP,RESTORE,DEADLINE,DUE`; an absent number is empty |
//! | event | the format byte 1, then the fields by position, encoded with postcard |

use std::ops::Range;

use serde::{Deserialize, Serialize};
use weir_net::runtime::wall_ms;
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;

use super::{Acks, Client, NewTopic, OwnedRecord, Result};

pub const JOURNAL: &str = "__mqtt_commands";

/// Thirty days, for which receipts can wait for the link.
const RETENTION_MS: &str = "2592000000";

/// The header that holds a [`Tag`].
pub const TAG: &str = weir_protocol::types::COMMAND_HEADER;

const FORMAT: u8 = 1;

/// The record at the centre that a command is a copy of. The timestamp tells records apart that
/// have had the same offset, before and after the centre was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandId {
    /// The local topic.
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tag {
    pub id: CommandId,
    /// The site's [last restore](Client::last_restore) when the command was copied.
    pub restore: i32,
    /// The [true time](crate::TrueTime) at which it expires.
    pub deadline_ms: Option<i64>,
    /// False if an earlier card may have delivered it.
    pub is_due: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Delivery(Delivery),
    /// The mirror's decision after a restore. Of the commands that the backup holds for a local
    /// topic, only those with these partitions and offsets are still to be sent.
    Resumed {
        topic: String,
        restore: i32,
        due: Vec<(i32, Range<i64>)>,
    },
}

/// A step in the delivery of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    pub node: i32,
    /// The command's offset in the delivery log, and a hash of its topic and time.
    pub entry: (i64, u64),
    /// `None` for a record that a local client has written.
    pub command: Option<CommandId>,
    pub mqtt_topic: String,
    /// The hash of the client identifier, or of the name of a shared subscription.
    pub recipient: u64,
    /// The hashes of the gateway's clean sessions that the command is for. Only one event has them.
    pub audience: Vec<u64>,
    pub step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// The command is about to be sent.
    Sending { qos: u8 },
    /// A client has acknowledged or rejected it. With QoS 0, it has been sent. If the true time
    /// was unknown, `time_ms` is the negated time of the gateway's clock. A rejection without
    /// an MQTT topic is the gateway's own: earlier releases would skip a step of its own for that.
    Answered { client: String, qos: u8, time_ms: i64, is_rejected: bool },
    /// This gateway has no subscriber for it, and is one of so many that might have one.
    Unmatched { gateways: u32 },
    /// It has expired since the last `Sending`, and was not sent after all.
    Withdrawn,
    /// The recipient is to get it with QoS 1 or 2. Earlier releases skip this event.
    Queued { client: String },
}

impl Tag {
    pub fn encode(&self) -> String {
        let CommandId { topic, partition, offset, timestamp } = &self.id;
        let deadline = self.deadline_ms.map_or(String::new(), |ms| ms.to_string());
        let (restore, is_due) = (self.restore, u8::from(self.is_due));
        format!("{FORMAT},{topic},{partition},{offset},{timestamp},{restore},{deadline},{is_due}")
    }

    /// Returns `None` unless the tag was made for the local `topic`. An application may copy it
    /// into a record of another one.
    pub fn decode(bytes: &[u8], topic: &str) -> Option<Tag> {
        let mut fields = std::str::from_utf8(bytes).ok()?.split(',');
        let mut next = || fields.next().unwrap_or_default();
        if next().parse() != Ok(FORMAT) || next() != topic {
            return None;
        }
        let (partition, offset) = (next().parse().ok()?, next().parse().ok()?);
        let (timestamp, restore) = (next().parse().ok()?, next().parse().ok()?);
        let id = CommandId { topic: topic.into(), partition, offset, timestamp };
        Some(Tag { id, restore, deadline_ms: next().parse().ok(), is_due: next() == "1" })
    }
}

impl Event {
    pub fn decode(record: &OwnedRecord) -> Option<Event> {
        postcard::from_bytes(record.value.as_deref()?.strip_prefix(&[FORMAT])?).ok()
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a vector grows as needed")
    }
}

impl Client {
    /// Creates the journal unless it exists, and returns its end offset.
    pub async fn open_journal(&self) -> Result<i64> {
        let configs = [("cleanup.policy", "delete"), ("retention.ms", RETENTION_MS)];
        self.find_or_create_topic(&NewTopic::new(JOURNAL, 1, &configs), &[]).await?;
        self.log_end(JOURNAL, 0).await
    }

    /// The journal's end offset, which is 0 before it exists.
    pub async fn journal_end(&self) -> Result<i64> {
        match self.find_topic(JOURNAL).await? {
            Some(_) => self.log_end(JOURNAL, 0).await,
            None => Ok(0),
        }
    }

    /// Appends events to the journal, which must exist. A retry can store them twice.
    pub async fn write_journal(&self, events: &[Event]) -> Result<()> {
        let mut batch = Builder::new();
        events.iter().for_each(|event| batch.push(wall_ms(), None, Some(&event.encode()), &[]));
        match self.produce(JOURNAL, 0, batch.build(None).into(), Acks::All).await {
            Err(error)
                if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) && events.len() > 1 =>
            {
                let (first, second) = events.split_at(events.len() / 2);
                Box::pin(self.write_journal(first)).await?;
                Box::pin(self.write_journal(second)).await
            }
            result => result.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_keeps_its_bytes() {
        let id = CommandId { topic: "c".into(), partition: 2, offset: 7, timestamp: 9 };
        let tag = Tag { id: id.clone(), restore: 3, deadline_ms: Some(50), is_due: true };
        assert_eq!(tag.encode(), "1,c,2,7,9,3,50,1");
        assert_eq!(Tag::decode(b"1,c,2,7,9,3,50,1", "c"), Some(tag.clone()));
        assert_eq!(Tag::decode(b"1,c,2,7,9,3,50,1", "other"), None);
        let lasting = Tag { deadline_ms: None, is_due: false, ..tag };
        assert_eq!(Tag::decode(lasting.encode().as_bytes(), "c"), Some(lasting));

        let step = Step::Answered { client: "p".into(), qos: 2, time_ms: 4, is_rejected: false };
        let (command, mqtt_topic, audience) = (Some(id), "t".into(), vec![8]);
        let delivery =
            Delivery { node: 1, entry: (5, 6), command, mqtt_topic, recipient: 7, audience, step };
        let stored = b"\x01\0\x02\x0a\x06\x01\x01c\x04\x0e\x12\x01t\x07\x01\x08\x01\x01p\x02\x08\0";
        assert_eq!(Event::Delivery(delivery).encode(), stored);
        assert_eq!(postcard::from_bytes(&[3]), Ok(Step::Withdrawn));
        assert_eq!(postcard::from_bytes(b"\x04\x01p"), Ok(Step::Queued { client: "p".into() }));
        let resumed = Event::Resumed { topic: "c".into(), restore: 3, due: vec![(0, 1..2)] };
        assert_eq!(resumed.encode(), b"\x01\x01\x01c\x06\x01\0\x02\x04");
    }
}
