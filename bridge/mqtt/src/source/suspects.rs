//! Finds a message that makes the broker close the connection, so that it blocks nothing.
//!
//! An MQTT 3.1.1 broker has no other way to reject a message (MQTT-3.3.5-2), and AWS IoT uses it
//! for topics that are forbidden or too deep. A bad link looks the same, and so does a broker that
//! rejects everything for a while. So after two such connections, messages are sent one at a time,
//! and one is set aside when it fails both before and after another has passed.

use super::digest::Digest;
use std::time::{Duration, Instant};
use weir_protocol::small::SmallMap;

const STRIKES_TO_HOLD: u32 = 3;
/// The strikes after which a message is set aside although no other one has passed.
const STRIKES_MAX: u32 = 8;
/// The messages that are sent one at a time. No more than that can have been in flight.
const SINGLES: u32 = 100;
/// The time for which further messages like a rejected one are set aside without trying them.
const REJECTED_FOR: Duration = Duration::from_secs(600);
/// Readings of one sensor differ in size by about this much.
const SIMILAR_BYTES: usize = 16;
const TOPICS_MAX: usize = 100;
const DIGESTS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Suspects {
    topics: SmallMap<Box<str>, Suspect>,
    /// Connections in a row that have ended with a message unanswered.
    failures: u32,
    singles_left: u32,
}

#[derive(Debug, Default)]
struct Suspect {
    /// The payloads that have failed. If there are several, the topic or the size is the cause.
    digests: Vec<Digest>,
    bytes_min: usize,
    /// Whether a message of that size has passed, which leaves only the payload as the cause.
    has_passed: bool,
    strikes: u32,
    phase: Phase,
}

/// | phase | it fails | another message passes | it has waited long |
/// |---|---|---|---|
/// | `Tried` | `Held` from the third time | | |
/// | `Held` | | `Witnessed` | `Tried` |
/// | `Witnessed`, `Rejected` | `Rejected` | | |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Tried,
    Held,
    Witnessed,
    Rejected(Instant),
}

/// The properties of a message that can make a broker reject it, besides its topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traits {
    pub digest: Digest,
    pub bytes: usize,
}

/// The fate of a message that is about to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ruling {
    Send,
    Hold,
    SetAside,
}

impl Suspect {
    fn is_as_large(&self, traits: Traits) -> bool {
        traits.bytes + SIMILAR_BYTES >= self.bytes_min
    }
}

impl Suspects {
    pub fn sends_singly(&self) -> bool {
        self.singles_left > 0
    }

    pub fn is_holding(&self) -> bool {
        self.topics.values().any(|suspect| suspect.phase == Phase::Held)
    }

    /// Whether the traits of a message on this topic matter.
    pub fn watches(&self, topic: &str) -> bool {
        self.sends_singly() || self.topics.contains_key(topic)
    }

    pub fn rule(&self, topic: &str, traits: Traits, now: Instant) -> Ruling {
        let suspect = self.topics.get(topic).filter(|it| {
            it.digests.contains(&traits.digest)
                || it.digests.len() > 1 && !it.has_passed && it.is_as_large(traits)
        });
        match suspect.map(|suspect| suspect.phase) {
            Some(Phase::Held) => Ruling::Hold,
            Some(Phase::Rejected(since)) if now < since + REJECTED_FOR => Ruling::SetAside,
            _ => Ruling::Send,
        }
    }

    /// Notes a message that the broker has acknowledged.
    pub fn on_passed(&mut self, topic: &str, traits: Option<Traits>) {
        (self.failures, self.singles_left) = (0, self.singles_left.saturating_sub(1));
        if let Some((suspect, traits)) = self.topics.get_mut(topic).zip(traits) {
            suspect.has_passed |= suspect.is_as_large(traits);
            if suspect.digests.contains(&traits.digest) {
                self.topics.remove(topic);
            }
        }
        self.release(Phase::Witnessed);
    }

    /// Notes that no other message has come to be tried.
    pub fn on_held_too_long(&mut self) {
        self.release(Phase::Tried);
    }

    /// Notes a connection that has ended with messages on these topics unanswered.
    pub fn on_unanswered<'a>(&mut self, mut topics: impl Iterator<Item = &'a str>) {
        self.failures += 1;
        if self.failures >= 2 || topics.any(|topic| self.topics.contains_key(topic)) {
            self.singles_left = SINGLES;
        }
    }

    /// Notes that the connection has ended right after this message. Returns whether the search has
    /// advanced, so that it is worth connecting again at once.
    pub fn strike(&mut self, topic: &str, traits: Traits, now: Instant) -> bool {
        if self.topics.len() == TOPICS_MAX {
            self.topics.clear();
        }
        let suspect = self.topics.entry(topic.into()).or_default();
        if !suspect.digests.contains(&traits.digest) {
            if suspect.has_passed || suspect.digests.is_empty() || suspect.strikes == STRIKES_MAX {
                let has_passed = suspect.has_passed;
                let bytes_min = traits.bytes;
                *suspect = Suspect { has_passed, bytes_min, ..Suspect::default() };
            }
            suspect.digests.truncate(DIGESTS_MAX - 1);
            suspect.digests.push(traits.digest);
            suspect.bytes_min = suspect.bytes_min.min(traits.bytes);
        }
        if matches!(suspect.phase, Phase::Witnessed | Phase::Rejected(_)) {
            suspect.phase = Phase::Rejected(now);
            return true;
        }
        suspect.strikes += 1;
        if suspect.strikes == STRIKES_MAX {
            (suspect.phase, suspect.digests) = (Phase::Rejected(now), vec![traits.digest]);
        } else if suspect.strikes >= STRIKES_TO_HOLD {
            suspect.phase = Phase::Held;
        }
        suspect.strikes <= STRIKES_TO_HOLD
    }

    fn release(&mut self, phase: Phase) {
        let held = self.topics.values_mut().filter(|suspect| suspect.phase == Phase::Held);
        held.for_each(|suspect| suspect.phase = phase);
    }
}
