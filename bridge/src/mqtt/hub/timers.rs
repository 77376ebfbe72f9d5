//! Everything that is due by the clock: keep-alive, delayed wills, session expiry.

use super::{Hub, Trim};
use crate::mqtt::clock::{Clock, earlier};
use crate::mqtt::connection::{Phase, silence_ends};
use crate::mqtt::packet::{Refusal, reason};
use crate::mqtt::session::WillState;
use crate::slab::Key;
use std::time::{Duration, Instant};

/// How long it is counted how often connections took over from each other.
const RIVALS_AGE: Duration = Duration::from_secs(60);

impl Hub {
    /// Looks at everybody; returns when to look again.
    pub fn tick(&mut self, clock: Clock) -> Option<Instant> {
        self.clock = clock;
        let now = clock.now;
        let (mut silent, mut next) = (Vec::new(), None);
        for (key, connection) in self.connections.iter_mut() {
            match connection.extras.slowed_until {
                Some(until) if until <= now => {
                    (connection.extras.slowed_until, connection.was_slowed) = (None, true);
                }
                until => next = earlier(next, until),
            }
            match silence_ends(connection) {
                Some(end) if end <= now => silent.push(key),
                end => next = earlier(next, end),
            }
            if now.saturating_duration_since(connection.heard) > Duration::from_secs(1) {
                connection.shrink();
            }
        }
        self.rivals.retain(|_, (_, since)| now.saturating_duration_since(*since) < RIVALS_AGE);
        next = earlier(next, self.look_at_logins(now));
        self.unblock();
        for key in silent {
            self.silent(key, now);
        }
        next = earlier(next, self.wake_expired(now));
        let (mut over, mut due, mut late) = (Vec::new(), Vec::new(), Vec::new());
        for (key, session) in self.sessions.iter_mut() {
            match session.record_before {
                Some(before) if before <= now => late.push(key),
                before => next = earlier(next, before),
            }
            match (session.will.as_ref().map(|will| will.state), session.ended) {
                (Some(WillState::Due(when)), _) if when <= now => due.push(key),
                (Some(WillState::Due(when)), _) => next = earlier(next, Some(when)),
                (Some(WillState::Held | WillState::Sent(_)), _) => {}
                (None, Some(ended)) => {
                    let end = ended + Duration::from_secs(session.expiry.into());
                    if end <= now {
                        over.push(key);
                    } else {
                        next = earlier(next, Some(end));
                    }
                }
                (None, None) => {}
            }
        }
        for key in due {
            self.send_will_now(key);
            next = Some(now);
        }
        next = earlier(next, self.look_at_claims(now));
        next = earlier(next, self.tell_of_clients(clock));
        for key in late {
            self.write_session(Some(key));
        }
        for key in over {
            log::info!("mqtt: a session has expired");
            self.traffic.sessions_expired += 1;
            self.forget(key);
        }
        self.publish_all_wills(clock);
        self.begin_trim();
        next = earlier(next, self.fall_asleep(now));
        earlier(earlier(next, self.wills_wait_until), self.tell_all_figures(now))
    }

    fn silent(&mut self, key: Key, now: Instant) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.has_ended() {
            // It does not even take what it is sent.
            connection.out.clear();
            connection.wake(key, &mut self.awake);
            return;
        }
        let reason = match connection.phase {
            Phase::Open => reason::KEEP_ALIVE_TIMEOUT,
            _ => 0,
        };
        self.refuse(key, Refusal::new(reason, "nothing was heard of it for too long"), now);
    }

    /// Begins to trim the sessions' topic when most of it is history: all sessions are written
    /// again, then what lies below is deleted. Compaction alone would not bound it: of each session
    /// that is over it leaves a tombstone, for a day, and without a trusted clock for ever.
    fn begin_trim(&mut self) {
        const WRITTEN_MIN: usize = 10_000;
        let many = self.written_count >= WRITTEN_MIN.max(4 * self.stored_count);
        if self.trim.is_some() || !many || !self.ingest.is_open(self.sessions_topic) {
            return;
        }
        self.written_count = 0;
        let place = self.ingest.place(self.sessions_topic, b"");
        let below = self.ingest.end(place);
        let mut keys = Vec::new();
        for (key, session) in self.sessions.iter_mut() {
            if session.stored && self.by_client.get(&session.client_id) == Some(&key) {
                session.trim = Some(session.next_version());
                keys.push(key);
            }
        }
        self.write_asleep();
        let after = self.ingest.pushed(place);
        self.trim = Some(Trim { below, waiting: keys.len(), after });
        keys.into_iter().for_each(|key| self.write_session(Some(key)));
    }

    /// Up to where the sessions' topic can be deleted; asked once for each trimming.
    pub fn trimmed(&mut self) -> Option<i64> {
        let place = self.ingest.place(self.sessions_topic, b"");
        let durable = self.ingest.done(place);
        let done = self.trim.take_if(|trim| trim.waiting == 0 && trim.after <= durable);
        done.map(|trim| trim.below)
    }
}
