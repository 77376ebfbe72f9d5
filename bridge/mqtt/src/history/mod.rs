//! The recent connects, disconnects and errors of each client, in bounded memory.
//!
//! Nothing is recorded for an accepted publish, nor for a connection while it is open: its start is
//! recorded with its end. At the limit, eviction affects either the clients with a session or the
//! clients without one, whichever use more space. So a flood of made-up identifiers mostly
//! displaces itself.

mod duplicates;

use super::clock::Clock;
use super::devices;
use duplicates::Reaction;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Instant;
use weir_packet::{MqttError, reason};

/// Together with the limits on names, these keep the history below 2 MiB.
const CLIENTS_MAX: usize = 1_000;
const EVENTS_MAX: usize = 4_000;

/// Maximum number of events per client. At most half of them may be rejections and denials.
const CLIENT_EVENTS_MAX: usize = 20;

/// Longer topics and user names are truncated.
const NAME_BYTES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct History {
    clients: HashMap<Rc<str>, ClientHistory>,
    events_count: usize,
    /// Counts the changes, to tell which history is the oldest.
    sequence: i64,
}

/// The history of one client.
#[derive(Debug, Default)]
pub(crate) struct ClientHistory {
    /// The oldest first.
    events: VecDeque<Event>,
    user: Option<Box<str>>,
    sequence: i64,
}

#[derive(Debug)]
pub(crate) struct Event {
    at: Instant,
    cause: Cause,
    address: Option<IpAddr>,
    topic: Option<Box<str>>,
    is_topic_cut: bool,
    count: u32,
    reaction: Reaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Connected,
    /// The client sent DISCONNECT.
    Left,
    /// The socket was closed or failed.
    Lost,
    TakenOver,
    /// The client connected to another gateway.
    Moved,
    Administrator,
    /// The gateway did not accept the connection.
    Refused(&'static str),
    /// The gateway ended a connection that it had accepted.
    Ended(MqttError),
    /// The gateway rejected a publish, a subscription or a will.
    Denied(&'static str),
    SessionDeleted,
    SessionExpired,
}

impl History {
    pub fn get(&self, client_id: &str) -> Option<&ClientHistory> {
        self.clients.get(client_id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &ClientHistory)> {
        self.clients.iter().map(|(client_id, history)| (&**client_id, history))
    }

    /// Records an event. `user` is the name that the client gave, if the event shows that.
    pub fn add(
        &mut self,
        (client_id, user): (&Rc<str>, Option<&str>),
        event: Event,
        has_session: &dyn Fn(&str) -> bool,
    ) {
        if self.clients.len() >= CLIENTS_MAX || self.events_count >= EVENTS_MAX {
            self.evict(has_session);
        }
        self.sequence += 1;
        let history = self.clients.entry(client_id.clone()).or_default();
        let user = user.map(cut);
        if !matches!(event.cause, Cause::SessionDeleted | Cause::SessionExpired)
            && history.user.as_deref() != user
        {
            history.user = user.map(Box::from);
        }
        history.sequence = self.sequence;
        self.events_count -= history.events.len();
        history.add(event);
        self.events_count += history.events.len();
    }

    /// Evicts the oldest quarter of the clients with a session, or of those without one, whichever
    /// use more space.
    fn evict(&mut self, has_session: &dyn Fn(&str) -> bool) {
        let (mut sequences, mut events) = ([Vec::new(), Vec::new()], [0, 0]);
        for (client_id, history) in &self.clients {
            let class = usize::from(has_session(client_id));
            sequences[class].push(history.sequence);
            events[class] += history.events.len();
        }
        let of_sessions = match self.clients.len() >= CLIENTS_MAX {
            true => sequences[1].len() > sequences[0].len(),
            false => events[1] > events[0],
        };
        let sequences = &mut sequences[usize::from(of_sessions)];
        sequences.sort_unstable();
        let Some(&last) = sequences.get(sequences.len() / 4) else { return };
        self.clients
            .retain(|id, history| history.sequence > last || has_session(id) != of_sessions);
        self.events_count = self.clients.values().map(|history| history.events.len()).sum();
    }
}

impl ClientHistory {
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The newest first.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }

    pub fn address(&self) -> Option<IpAddr> {
        self.events().find_map(|event| event.address)
    }

    /// Whether the client's last attempt to connect was refused.
    pub fn is_refused(&self) -> bool {
        self.refusal().is_some()
    }

    /// The time and the reason, if the client's last attempt to connect was refused.
    pub fn refusal(&self) -> Option<(Instant, &'static str)> {
        let Event { at, cause: Cause::Refused(why), .. } = self.events.back()? else { return None };
        Some((*at, why))
    }

    fn add(&mut self, mut event: Event) {
        if event.is_rejection() {
            let run = self.events().take_while(|it| it.is_rejection());
            let same = run.enumerate().find(|(_, it)| it.is_like(&event)).map(|(back, _)| back);
            if let Some(same) = same.and_then(|it| self.events.remove(self.events.len() - 1 - it)) {
                event.count = same.count.saturating_add(1);
            } else if self.events().filter(|it| it.is_rejection()).count() >= CLIENT_EVENTS_MAX / 2
                && let Some(oldest) = self.events.iter().position(Event::is_rejection)
            {
                self.events.remove(oldest);
            }
        }
        if self.events.len() >= CLIENT_EVENTS_MAX {
            self.events.pop_front();
        }
        // The start of a connection precedes the denials during it.
        let at = match event.cause {
            Cause::Connected => {
                self.events.len()
                    - self.events().take_while(|it| it.follows_start(event.at)).count()
            }
            _ => self.events.len(),
        };
        self.events.reserve_exact(1);
        self.events.insert(at, event);
    }
}

impl Event {
    pub fn new(at: Instant, cause: Cause, address: Option<IpAddr>, topic: Option<&str>) -> Event {
        let is_topic_cut = topic.is_some_and(|topic| topic.len() > NAME_BYTES_MAX);
        let topic = topic.map(|topic| cut(topic).into());
        Event { at, cause, address, topic, is_topic_cut, count: 1, reaction: Reaction::None }
    }

    /// The topic, and whether it is complete.
    pub fn topic(&self) -> Option<(&str, bool)> {
        Some((self.topic.as_deref()?, !self.is_topic_cut))
    }

    /// Whether it happened during a connection that started at `since` and is not recorded yet.
    pub fn follows_start(&self, since: Instant) -> bool {
        self.is_rejection() && self.at >= since
    }

    /// The event in words. Its timestamp is derived from its age, so that it is right even if the
    /// clock was set only after it.
    pub fn describe(&self, clock: Clock) -> devices::Event {
        let age = clock.now.saturating_duration_since(self.at);
        let (kind, text, why) = self.cause.words();
        let ellipsis = if self.is_topic_cut { "…" } else { "" };
        devices::Event {
            timestamp: clock.own_ms - age.as_millis() as i64,
            age_seconds: age.as_secs(),
            kind: kind.into(),
            is_problem: !matches!(kind, "connected" | "disconnected" | "deleted" | "expired"),
            message: format!("{text}{why}"),
            topic: self.topic.as_ref().map(|topic| format!("{topic}{ellipsis}")),
            address: self.address.map(|address| address.to_canonical().to_string()),
            count: self.count,
        }
    }

    fn is_rejection(&self) -> bool {
        matches!(self.cause, Cause::Refused(_) | Cause::Denied(_))
    }

    fn is_like(&self, other: &Event) -> bool {
        (self.cause, self.address, &self.topic) == (other.cause, other.address, &other.topic)
    }
}

impl Cause {
    /// The kind of event, and the two parts of its message.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Cause::Connected => ("connected", "Connected", ""),
            Cause::Left => ("disconnected", "Disconnected normally", ""),
            Cause::Lost => ("lost", "Connection lost: it was closed without a DISCONNECT", ""),
            Cause::TakenOver => {
                ("taken_over", "Taken over by a new connection with the same client id", "")
            }
            Cause::Moved => ("taken_over", "Taken over by another gateway of the site", ""),
            Cause::Administrator => ("disconnected", "Disconnected by an administrator", ""),
            Cause::Refused(why) => ("refused", "Refused: ", why),
            Cause::Ended(MqttError { reason: code, why }) => match code {
                reason::KEEP_ALIVE_TIMEOUT => {
                    ("timeout", "Keep-alive timeout: the device was silent for too long", "")
                }
                reason::MALFORMED_PACKET => ("error", "Disconnected for a malformed packet: ", why),
                reason::PROTOCOL_ERROR => ("error", "Disconnected for a protocol error: ", why),
                _ => ("error", "Disconnected by the gateway: ", why),
            },
            Cause::Denied(what) => ("denied", what, ""),
            Cause::SessionDeleted => ("deleted", "Session deleted by an administrator", ""),
            Cause::SessionExpired => ("expired", "Session expired", ""),
        }
    }
}

/// Truncates a name to the limit.
pub(crate) fn cut(name: &str) -> &str {
    let end = (0..=NAME_BYTES_MAX.min(name.len())).rfind(|end| name.is_char_boundary(*end));
    &name[..end.unwrap_or(0)]
}
