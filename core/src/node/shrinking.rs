//! Reports the topics whose history a full log has shortened, and why.

use crate::metadata::{Image, Topic};
use alloc::string::String;
use serde::{Deserialize, Serialize};
use weir_log::HistoryLoss;
use weir_protocol::small::SmallMap;
use weir_protocol::types::TopicId;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Shrunk {
    /// The records by which the history has shrunk since startup.
    pub records: u64,
    /// The topic that had grown most when it last did.
    pub cause: String,
}

#[derive(Debug, Default)]
pub(super) struct Shrinking(SmallMap<TopicId, Shrunk>);

impl Shrinking {
    pub fn note(&mut self, image: &Image, loss: HistoryLoss) {
        let HistoryLoss { partition, records, cause } = loss;
        let Some(topic) = image.topic_of(partition) else { return };
        let cause = match image.topic_of(cause) {
            Some(cause) => &cause.name,
            None if cause.is_local() => weir_protocol::local::TOPIC,
            None => &topic.name,
        };
        self.0.retain(|id, _| image.topic_by_id(*id).is_some());
        let shrunk = self.0.entry(topic.id).or_default();
        // Once for each cause, and again whenever the loss has doubled.
        if shrunk.cause != cause
            || (shrunk.records + records).ilog2() > shrunk.records.max(1).ilog2()
        {
            log::warn!(
                "the history of topic {} is shrinking, because the log is full and topic {cause} \
                 takes more of it than before: {} older records are deleted. Limit that topic with \
                 retention.bytes, or raise flash.bytes",
                topic.name,
                shrunk.records + records
            );
        }
        *shrunk = Shrunk { records: shrunk.records + records, cause: cause.into() };
    }

    pub fn of(&self, topic: &Topic) -> Option<Shrunk> {
        self.0.get(&topic.id).cloned()
    }
}
