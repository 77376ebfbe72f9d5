//! The requests and results of [`Devices`](super::Devices), which inspects and manages clients.
//!
//! The serialized form of these types is the JSON of `weir device` and of the HTTP API, so their
//! field names must not change. Every result holds only what its caller's ACLs allow.

use base64ct::{Base64, Encoding};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Timeout of a request.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The client identifier under which an administrator's messages are published.
pub const PUBLISHER: &str = "weir-admin";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// This gateway knows no client with the identifier.
    NoDevice {
        is_site: bool,
    },
    NotConnected,
    NoSession,
    NotRetained,
    /// The session is on the gateway with this node id.
    Elsewhere(i32),
    /// The ACLs deny the user access to the topic.
    Denied,
    Invalid(String),
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Connected,
    /// Its last attempt to connect was refused.
    Refused,
    /// It has a persistent session here, but no connection.
    Offline,
    /// Another gateway of the site has its session.
    Elsewhere,
    /// It was connected recently, and has no session.
    Disconnected,
}

/// Selects clients. They are sorted by state, and then by identifier.
#[derive(Clone, Debug, Default)]
pub struct Search {
    /// A part of the client identifier, user name or address, in any case.
    pub text: String,
    pub state: Option<State>,
    /// The last identifier of the previous page.
    pub after: Option<String>,
    /// Maximum number of clients per state.
    pub limit: usize,
}

/// The clients in one state. An offline session whose client is being refused is in two groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Group {
    pub state: State,
    /// The clients that match the search, on all pages.
    pub count: u64,
    pub more: bool,
    pub devices: Vec<Device>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Device {
    /// Empty for the clients that were refused before they sent an identifier.
    pub client_id: String,
    pub state: State,
    pub user: Option<String>,
    pub address: Option<String>,
    /// The node id of the gateway that has the session, if that is another one.
    pub gateway: Option<i32>,
    pub connected_seconds: Option<u64>,
    /// The time since its last packet, while it is connected.
    pub silent_seconds: Option<u64>,
    /// Counts from the gateway's start at most.
    pub offline_seconds: Option<u64>,
    /// Messages that have not been sent yet.
    pub waiting: u64,
    /// Whether `waiting` is an upper bound, as it is after a restart.
    pub waiting_is_estimate: bool,
    pub last_event: Option<Event>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Details {
    pub device: Device,
    /// `3.1`, `3.1.1` or `5`, while it is connected.
    pub protocol: Option<String>,
    /// `TCP`, `TLS`, `WebSocket` or `WebSocket over TLS`, while it is connected.
    pub transport: Option<String>,
    pub keep_alive_seconds: Option<u32>,
    /// Time for which the session outlives its connection. `None` if this gateway has no session.
    pub session_expiry_seconds: Option<u32>,
    /// Messages that were sent and are not acknowledged yet.
    pub in_flight: u64,
    /// Messages that were dropped from its queue since the gateway started.
    pub lost: u64,
    pub subscriptions: Vec<Subscription>,
    pub more_subscriptions: bool,
    /// The oldest of the messages in flight, without those of shared subscriptions.
    pub in_flight_messages: Vec<Message>,
    /// The oldest of the waiting messages.
    pub waiting_messages: Vec<Message>,
    pub will: Option<Message>,
    pub will_delay_seconds: Option<u32>,
    /// The newest first.
    pub events: Vec<Event>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub filter: String,
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Message {
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// Milliseconds since 1970. A will has none.
    pub timestamp: Option<i64>,
    /// The size of the whole payload.
    pub bytes: u64,
    /// The payload, or its start if it is `truncated`. Invalid UTF-8 is replaced.
    pub payload: String,
    /// The same bytes exactly, if they are not valid UTF-8.
    pub payload_base64: Option<String>,
    pub truncated: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since 1970.
    pub timestamp: i64,
    pub age_seconds: u64,
    /// `connected`, `disconnected`, `lost`, `taken_over`, `timeout`, `error`, `refused`, `denied`,
    /// `deleted` or `expired`.
    pub kind: String,
    pub is_problem: bool,
    pub message: String,
    /// The topic or filter that was denied.
    pub topic: Option<String>,
    pub address: Option<String>,
    /// Number of consecutive occurrences. The time is that of the last.
    pub count: u32,
}

#[derive(Clone, Debug, Default)]
pub struct NewMessage {
    pub topic: String,
    pub payload: Vec<u8>,
    pub qos: u8,
    pub retain: bool,
}

/// A message that is durable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stored {
    pub kafka_topic: String,
    pub partition: i32,
    /// The reason, if its rule's schema has rejected it.
    pub dead_letter: Option<String>,
}

/// Selects retained messages. They are sorted by topic.
#[derive(Clone, Debug, Default)]
pub struct RetainedSearch {
    /// A topic filter; empty for all topics.
    pub filter: String,
    /// A part of the topic, in any case.
    pub text: String,
    /// The last topic of the previous page.
    pub after: Option<String>,
    pub limit: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RetainedPage {
    pub messages: Vec<Message>,
    pub more: bool,
}

impl State {
    /// In the order of their discriminants.
    pub const ALL: [State; 5] =
        [State::Connected, State::Refused, State::Offline, State::Elsewhere, State::Disconnected];

    pub fn name(self) -> &'static str {
        ["connected", "refused", "offline", "elsewhere", "disconnected"][self as usize]
    }
}

impl Message {
    /// The exact bytes of `payload`.
    pub fn payload_bytes(&self) -> Vec<u8> {
        let binary = self.payload_base64.as_deref().and_then(|it| Base64::decode_vec(it).ok());
        binary.unwrap_or_else(|| self.payload.clone().into_bytes())
    }
}
