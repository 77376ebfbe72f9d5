//! What the log says about records, told to those who wait for it.

use super::{Hub, Trim};
use crate::ingest::{LeftOut, NotAnAnswer, Outcome, Ticket};
use crate::mqtt::clock::Clock;
use crate::mqtt::connection::Outputs;
use crate::mqtt::delivery::Kind;
use crate::mqtt::packet::{Refusal, reason, response};
use crate::slab::Key;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use weir_core::error::ErrorCode;
use weir_core::types::NodeId;
use weir_core::wire::Frame;

impl Hub {
    /// Takes an answer of a broker.
    pub fn reply(&mut self, broker: usize, frame: Frame, clock: Clock) -> Result<(), NotAnAnswer> {
        self.clock = clock;
        let mut done = Vec::new();
        let answer = self.ingest.reply(broker, frame, clock.now, &mut done)?;
        self.answered = Some(clock.now);
        for (since, records) in answer.durable {
            self.counters.durable(clock.now.saturating_duration_since(since), records as u64);
        }
        for LeftOut { mqtt_topic, bytes, topic } in answer.left_out {
            let limit = format!("max.message.bytes of topic {topic}");
            self.left_out(&mqtt_topic, bytes, &limit, clock.now);
        }
        for (ticket, outcome) in done {
            self.outcome(ticket, outcome, clock.now);
        }
        self.delivery.answered(&self.ingest);
        self.publish_wills(clock);
        self.hold_messages();
        self.unblock();
        Ok(())
    }

    /// Takes what was read of the log for subscribers.
    pub fn fetched(
        &mut self,
        from: (NodeId, Kind),
        frame: Frame,
        clock: Clock,
    ) -> Result<(), NotAnAnswer> {
        self.clock = clock;
        let Hub { delivery, ingest, connections, dirty, .. } = self;
        delivery.reply(from, frame, ingest, clock, &mut Outputs { connections, dirty })?;
        self.after_reading(clock);
        Ok(())
    }

    /// Looks at what was found in the log besides messages for subscribers.
    pub(crate) fn after_reading(&mut self, clock: Clock) {
        for seen in std::mem::take(&mut self.delivery.seen) {
            self.session_seen(seen, clock);
        }
        if self.delivery.downlink.has_news {
            self.look_at_waiting();
        }
        self.hold_messages();
    }

    /// A message was too large, and its payload is not stored.
    pub(crate) fn left_out(&mut self, mqtt_topic: &str, bytes: usize, limit: &str, now: Instant) {
        /// Lines in the log; a camera may send a picture each second.
        const LINES_A_MINUTE: u32 = 10;
        self.counters.left_out.fetch_add(1, Relaxed);
        let (since, lines) = &mut self.left_out_said;
        if since.is_none_or(|since| now.saturating_duration_since(since).as_secs() >= 60) {
            (*since, *lines) = (Some(now), 0);
        }
        *lines += 1;
        if *lines <= LINES_A_MINUTE {
            log::warn!(
                "mqtt: a message of {bytes} bytes for \"{mqtt_topic}\" is larger than {limit} \
                 allows: only its headers are stored"
            );
        }
    }

    fn outcome(&mut self, ticket: Ticket, outcome: Outcome, now: Instant) {
        let refused = match outcome {
            Outcome::Durable => None,
            Outcome::Refused(error) => {
                self.counters.publishes_refused.fetch_add(1, Relaxed);
                Some(reason_of(error))
            }
        };
        match ticket {
            Ticket::Nobody => {}
            Ticket::Publish { connection, number, .. } => {
                self.answer_or_end(connection, number, refused, now);
            }
            Ticket::Exactly { session, packet_identifier, .. } => {
                self.exactly_done(session, packet_identifier, refused, now);
            }
            Ticket::Session { session, version } => match refused {
                None => self.session_durable(session, version),
                Some(_) => self.session_refused(session, now),
            },
            Ticket::Will { session } => match refused {
                None => self.will_durable(session),
                Some(reason) => {
                    log::warn!("mqtt: the log has refused a will: reason {reason:#04x}");
                    let session = self.sessions.get(session);
                    session.into_iter().for_each(|one| _ = self.wills_sent.remove(&one.client_id));
                }
            },
            Ticket::Source { connection } => match refused {
                None => self.source_durable(connection),
                Some(_) => self.end(connection, now),
            },
        }
    }

    /// Answers a publish, or ends the connection: its client sends the publish again then.
    fn answer_or_end(&mut self, key: Key, number: u32, refused: Option<u8>, now: Instant) {
        match refused {
            None => self.answer(key, number),
            Some(reason) => {
                self.refuse(key, Refusal::new(reason, "the log does not take its record"), now);
            }
        }
    }

    /// A publish can be answered.
    pub(crate) fn answer(&mut self, key: Key, number: u32) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let answers = connection.answer(number);
        if let (Some(source), 1..) = (connection.extras.source, answers) {
            self.counters.source(source, |status| status.acks += answers);
        }
        if answers > 0 {
            connection.answered = self.answered;
            self.counters.acks.fetch_add(answers, Relaxed);
            self.traffic.packets_sent += answers;
            if !connection.dirty {
                connection.dirty = true;
                self.dirty.push(key);
            }
        }
    }

    fn exactly_done(
        &mut self,
        session_key: Key,
        packet_identifier: u16,
        refused: Option<u8>,
        now: Instant,
    ) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        let Some(exchange) = session.open.get_mut(&packet_identifier) else { return };
        exchange.durable = refused.is_none();
        let waiting = exchange.waiting.take();
        if refused.is_some() {
            session.open.remove(&packet_identifier);
        }
        if let Some((connection, number)) = waiting {
            self.answer_or_end(connection, number, refused, now);
        }
        self.settle(Some(session_key));
    }

    fn session_durable(&mut self, session_key: Key, version: u32) {
        let Some(session) = self.sessions.get_mut(session_key) else { return };
        session.durable = version;
        if session.will.is_some() && !session.positions.is_empty() {
            // It may have waited for the position.
            self.wills_wait_until = None;
        }
        let connection = session.connection;
        let mut released = Vec::new();
        while session.releases.front().is_some_and(|(wanted, _)| session.is_durable(*wanted)) {
            released.extend(session.releases.pop_front());
        }
        session.releases.free_if(|releases| releases.is_empty());
        if session.trim.is_some_and(|wanted| session.is_durable(wanted)) {
            session.trim = None;
            if let Some(trim) = &mut self.trim {
                *trim = Trim { waiting: trim.waiting.saturating_sub(1), ..*trim };
            }
        }
        let (admitted, has_left) = (session.is_durable(session.admits), session.left_in.is_some());
        if has_left {
            self.clear_left_in(session_key, self.clock);
        }
        let Some(key) = connection else { return };
        if admitted {
            self.connected(key);
        }
        for (_, release) in released {
            self.let_go(key, session_key, release);
        }
    }

    /// A packet identifier of a QoS 2 publish is free again.
    pub(crate) fn complete(&mut self, key: Key, packet_identifier: u16) {
        let output = self.output(key);
        response::write(response::PUBCOMP, packet_identifier, reason::SUCCESS, output);
        self.counters.acks.fetch_add(1, Relaxed);
    }

    /// A session's record is not taken: the client cannot be served as it was promised.
    fn session_refused(&mut self, session_key: Key, now: Instant) {
        let connection = self.sessions.get(session_key).and_then(|session| session.connection);
        if let Some(key) = connection {
            let reason = reason::IMPLEMENTATION_SPECIFIC_ERROR;
            self.refuse(key, Refusal::new(reason, "the log does not take its session"), now);
        }
    }
}

fn reason_of(error: ErrorCode) -> u8 {
    match error {
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => reason::PACKET_TOO_LARGE,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => reason::NOT_AUTHORIZED,
        _ => reason::IMPLEMENTATION_SPECIFIC_ERROR,
    }
}
