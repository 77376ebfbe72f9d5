//! Applies a source's decisions on retained values: takes them in, asks for them and sends them.

use super::republish::session_name;
use super::store::Storing;
use super::{Hub, Step};
use crate::clock::Clock;
use crate::connection::Blocked;
use crate::delivery::Message;
use crate::ingest::AckToken;
use crate::packet::{Incoming, MqttError, Publish, is_reserved};
use crate::slab::Key;
use crate::source::{Ledger, Verdict, agreed_key, encode_agreed};
use crate::topics::Internal;
use std::rc::Rc;

impl Hub {
    /// Handles a PUBLISH of a source's broker.
    pub(super) fn publish_from_broker(
        &mut self,
        (key, number): (Key, usize),
        publish: &Publish,
    ) -> Result<Step, MqttError> {
        if publish.qos == 2 {
            return Err(MqttError::protocol("a QoS 2 message for a subscription with QoS 1"));
        }
        let verdict = self.sources.traffic(number).judge(publish, self.clock.now);
        if verdict == Verdict::Known {
            self.acknowledge_unstored(key, publish, None);
            return Ok(Step::Handled);
        }
        let local = self.sources.get(number).incoming.remap(publish.topic);
        let topic = local.as_deref().unwrap_or(publish.topic);
        let retain = publish.retain && self.may_retain(topic, publish);
        let kept = Publish { retain, ..*publish };
        let step = match verdict {
            Verdict::RetainOnly
                if retain && !self.retain_only(number, &Publish { topic, ..kept }) =>
            {
                Step::Wait(Blocked::Queue(self.internal_partition(Internal::Retained)))
            }
            Verdict::RetainOnly => {
                self.acknowledge_unstored(key, publish, None);
                Step::Handled
            }
            _ => self.store_publish(key, topic, &kept, &mut Default::default())?,
        };
        if step == Step::Handled {
            let is_retained = retain && publish.left_out.is_none() && !self.has_outage();
            self.sources.traffic(number).on_handled(publish, verdict, is_retained, self.clock.now);
        }
        Ok(step)
    }

    /// Replaces a retained message without storing a reading or telling subscribers. Returns
    /// `false` if that has to wait.
    pub fn retain_only(&mut self, number: usize, publish: &Publish) -> bool {
        if !self.ingest.has_capacity(self.internal_partition(Internal::Retained)) {
            return self.has_outage();
        }
        let source = self.sources.get(number).clone();
        let (client_id, topic) = (source.settings.name.as_str(), publish.topic);
        let message = Incoming { client_id, user: None, topic, publish };
        self.retain(&message, None, AckToken::Untracked, self.site.message_ms(self.clock));
        true
    }

    /// Publishes a message as if a source had brought it. Returns `false` if that has to wait.
    pub fn publish_as_source(&mut self, number: usize, publish: &Publish) -> bool {
        let (source, topic) = (self.sources.get(number).clone(), publish.topic);
        if is_reserved(topic) {
            self.publish_sys(topic, publish.payload);
            return true;
        }
        let publish = &Publish { retain: self.may_retain(topic, publish), ..*publish };
        let message = Incoming { client_id: &source.settings.name, user: None, topic, publish };
        let (publisher, token) = (&*session_name(message.client_id), AckToken::Untracked);
        match self.target(&message) {
            target if self.lacks_storage(&message, target) => {
                self.publish_unstored(&message, publisher, None);
            }
            Ok(target) => {
                let storing = Storing { target, publisher, identity: None, missing: None, token };
                self.push(&message, storing);
            }
            Err(_) => return false,
        }
        true
    }

    /// An empty ledger with one source's share of the memory.
    pub fn new_ledger(&self) -> Ledger {
        Ledger::new(self.settings.memory.retained_bytes() / 2 / self.sources.count())
    }

    /// Stores the agreed values that have changed.
    pub fn store_ledger(&mut self, number: usize) {
        let changes = self.sources.traffic(number).ledger().take_unstored();
        for (topic, agreed) in changes {
            let key = agreed_key(&self.sources.get(number).settings.name, &topic);
            self.store_for_source(&key, agreed.map(encode_agreed).as_deref(), AckToken::Untracked);
        }
    }

    /// Subscribes to one remote topic, for its retained message.
    pub fn ask_broker(&mut self, number: usize, topic: &Rc<str>) {
        let identifier = self.spare_identifier(number);
        self.write_to_broker(number, |sources, version, out| {
            sources.subscriptions(number).ask(topic, (version, identifier), out);
        });
    }

    pub fn stop_asking_broker(&mut self, number: usize, topic: &str) {
        let identifier = self.spare_identifier(number);
        self.write_to_broker(number, |sources, version, out| {
            sources.subscriptions(number).stop_asking(topic, (version, identifier), out);
        });
    }

    /// Lets the following calls of a task use the current time.
    pub fn at(&mut self, clock: Clock) -> &mut Hub {
        self.clock = clock;
        self
    }

    /// Whether every message of a source's broker has been acknowledged.
    pub fn has_acknowledged_all(&self, number: usize) -> bool {
        let connection = self.sources.link(number).and_then(|(key, _)| self.connections.get(key));
        connection.is_none_or(|connection| connection.acks().len() == 0)
    }

    /// Whether every local message for a source's broker has been written.
    pub fn has_forwarded_all(&self, number: usize) -> bool {
        self.source_subscriber(number).is_none_or(|it| self.delivery.has_sent_all(it))
    }

    /// Sends a source's broker the retained message at an offset.
    pub fn forward_retained(&mut self, number: usize, stored: (&Message, i64), qos: u8) {
        let Some(subscriber) = self.source_subscriber(number) else { return };
        let (delivery, mut outputs) = self.outputs();
        delivery.send_one_retained(subscriber, stored, qos, &mut outputs);
    }
}
