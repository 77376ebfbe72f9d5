//! Takes in the messages that a source decides on by itself: retained values, and its own state.

use super::{Source, session_name};
use crate::ingest::AckToken;
use crate::pipeline::{Pipeline, Storing};
use weir_packet::{Incoming, Publish, is_reserved};

impl Source {
    /// Replaces a retained message without storing a reading or telling subscribers. Returns
    /// `false` if that has to wait.
    pub fn retain_only(&self, pipeline: &mut Pipeline, publish: &Publish) -> bool {
        if !pipeline.ingest.has_capacity(pipeline.ingest.retained()) {
            return pipeline.ingest.has_outage();
        }
        let topic = publish.topic;
        let message = &Incoming { client_id: &self.settings.name, user: None, topic, publish };
        let time = pipeline.outputs.clock.wall_ms;
        pipeline.retain((topic, message), None, AckToken::Untracked, time);
        true
    }

    /// Publishes a message as if the broker had sent it. Returns `false` if that has to wait.
    pub(super) fn publish(&self, pipeline: &mut Pipeline, publish: &Publish) -> bool {
        let topic = publish.topic;
        if is_reserved(topic) {
            pipeline.publish_sys(topic, publish.payload);
            return true;
        }
        let publish = &Publish { retain: pipeline.may_retain(topic, publish), ..*publish };
        let message = &Incoming { client_id: &self.settings.name, user: None, topic, publish };
        let name = &session_name(message.client_id);
        match pipeline.target(message) {
            target if pipeline.lacks_storage(message, target) => {
                pipeline.publish_unstored(message, name, None);
            }
            Ok(target) => {
                _ = pipeline.push(message, Storing::new(target, name, AckToken::Untracked))
            }
            Err(_) => return false,
        }
        true
    }
}
