//! Operations on MQTT clients and retained messages, and the words that describe them.
//!
//! They run in the gateway, whose broker holds the sessions, applies the caller's ACLs and logs
//! each change. `weir device` calls them through the HTTP API.

pub use super::readings::printable;
use crate::text::counted;
use crate::text::units::{format_count, format_seconds};
use serde::{Deserialize, Serialize};
use weir_client::Client;
pub use weir_mqtt::devices::{
    Details, Device, Event, Group, Message, NewMessage, RetainedPage, RetainedSearch, Search,
    State, Stored, Subscription, TIMEOUT,
};
use weir_mqtt::{Devices, devices};
use weir_net::text::first_chars;

/// The most clients of one state, or retained messages, on a page.
pub const LIMIT_MAX: usize = 1_000;

/// Characters of a name that messages and tables show. No client identifier is longer.
pub const NAME_CHARS_MAX: usize = 256;

const CURSOR_CHARS_MAX: usize = 400;

/// This gateway's MQTT broker, for one user.
pub struct Broker<'a> {
    devices: Devices,
    client: &'a Client,
}

#[derive(Debug)]
pub enum Error {
    Invalid(String),
    Denied(String),
    NotFound(String),
    Failed(String),
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Listing {
    pub groups: Vec<Group>,
}

impl<'a> Broker<'a> {
    /// `devices` is `None` if the gateway runs no broker.
    pub fn new(devices: Option<Devices>, client: &'a Client) -> Result<Broker<'a>, Error> {
        let why = "this gateway serves no MQTT clients: it is a witness, or is reloading";
        Ok(Broker { devices: devices.ok_or_else(|| Error::Failed(why.into()))?, client })
    }

    pub async fn list(&self, search: Search) -> Result<Listing, Error> {
        let groups = self.devices.list(search).await;
        Ok(Listing { groups: groups.map_err(|error| explain(error, ""))? })
    }

    pub async fn show(&self, client_id: &str) -> Result<Details, Error> {
        self.devices.show(client_id).await.map_err(|error| explain(error, client_id))
    }

    pub async fn disconnect(&self, client_id: &str) -> Result<(), Error> {
        self.locate(self.devices.disconnect(client_id).await, client_id).await
    }

    pub async fn delete_session(&self, client_id: &str) -> Result<(), Error> {
        self.locate(self.devices.delete_session(client_id).await, client_id).await
    }

    pub async fn publish(&self, message: NewMessage) -> Result<Stored, Error> {
        let topic = message.topic.clone();
        self.devices.publish(message).await.map_err(|error| explain(error, &topic))
    }

    pub async fn retained(&self, search: RetainedSearch) -> Result<RetainedPage, Error> {
        self.devices.retained(search).await.map_err(|error| explain(error, ""))
    }

    pub async fn clear_retained(&self, topic: &str) -> Result<(), Error> {
        self.devices.clear_retained(topic).await.map_err(|error| explain(error, topic))
    }

    /// Deletes a topic's retained message, if it has one, without sending anything to subscribers.
    pub async fn forget_retained(&self, topic: &str) -> Result<bool, Error> {
        self.devices.forget_retained(topic).await.map_err(|error| explain(error, topic))
    }

    /// Explains the failure of a change, with the host of the gateway that can make it.
    async fn locate(&self, result: Result<(), devices::Error>, id: &str) -> Result<(), Error> {
        let Err(devices::Error::Elsewhere(node)) = result else {
            return result.map_err(|error| explain(error, id));
        };
        let cluster = self.client.cluster(Some(&[])).await.ok();
        let address = cluster.as_ref().and_then(|cluster| cluster.brokers.get(&node));
        let host = address.and_then(|address| address.rsplit_once(':'));
        let host = host.map(|(host, _)| format!(" ({host})")).unwrap_or_default();
        Err(on_other_gateway(id, &format!("{node}{host}")))
    }
}

impl From<Error> for String {
    fn from(error: Error) -> String {
        error.message().into()
    }
}

impl Error {
    pub fn message(&self) -> &str {
        let (Error::Invalid(it) | Error::Denied(it) | Error::NotFound(it) | Error::Failed(it)) =
            self;
        it
    }
}

/// `name` is the client identifier or topic of the request.
fn explain(error: devices::Error, name: &str) -> Error {
    let shown = printable(name, NAME_CHARS_MAX);
    match error {
        devices::Error::NoDevice { is_site } => {
            let hint = match is_site {
                true => ". A client without a stored session is listed only by its own gateway",
                false => "",
            };
            Error::NotFound(format!("this gateway knows no client \"{shown}\"{hint}"))
        }
        devices::Error::NotConnected => {
            Error::Failed(format!("client \"{shown}\" is not connected to this gateway"))
        }
        devices::Error::NoSession => Error::NotFound(format!("client \"{shown}\" has no session")),
        devices::Error::NotRetained => {
            Error::NotFound(format!("topic \"{shown}\" has no retained message"))
        }
        devices::Error::Elsewhere(node) => on_other_gateway(name, &node.to_string()),
        devices::Error::Denied => {
            Error::Denied(format!("the ACLs do not allow you to use topic \"{shown}\""))
        }
        devices::Error::Invalid(message) => Error::Invalid(message),
        devices::Error::Failed(message) => Error::Failed(message),
    }
}

fn on_other_gateway(client_id: &str, gateway: &str) -> Error {
    Error::Failed(format!(
        "the session of \"{}\" is on gateway {gateway}: use that gateway's console, or pass its \
         address to --http",
        printable(client_id, NAME_CHARS_MAX)
    ))
}

pub fn parse_state(text: &str) -> Result<State, String> {
    let state = State::ALL.into_iter().find(|state| state.name().eq_ignore_ascii_case(text));
    state.ok_or_else(|| {
        format!("the state must be one of {}", State::ALL.map(State::name).join(", "))
    })
}

/// The start of a topic, short enough for a URL. The page after it starts with the topic again if
/// that was cut.
pub fn cursor(topic: &str) -> &str {
    first_chars(topic, CURSOR_CHARS_MAX)
}

pub fn display_name(client_id: &str) -> String {
    if client_id.is_empty() {
        "(no client id)".into()
    } else {
        printable(client_id, NAME_CHARS_MAX)
    }
}

/// The state of a client, with its duration.
pub fn status(device: &Device) -> String {
    let last = device.last_event.as_ref().map(|event| format_seconds(event.age_seconds));
    let last = last.unwrap_or_default();
    match device.state {
        State::Connected => {
            format!("connected for {}", format_seconds(device.connected_seconds.unwrap_or(0)))
        }
        State::Offline => {
            // Without an event, the session is from before the gateway's start.
            let at_least = if device.last_event.is_none() { "at least " } else { "" };
            format!("offline for {at_least}{}", format_seconds(device.offline_seconds.unwrap_or(0)))
        }
        State::Elsewhere => format!("on gateway {}", device.gateway.unwrap_or(0)),
        State::Refused => format!("refused {last} ago"),
        State::Disconnected => format!("left {last} ago"),
    }
}

pub fn waiting(device: &Device) -> String {
    let at_most = if device.waiting_is_estimate { "at most " } else { "" };
    format!("{at_most}{}", format_count(device.waiting))
}

/// An event as one sentence.
pub fn describe(event: &Event) -> String {
    let mut text = event.message.clone();
    if let Some(topic) = &event.topic {
        text += &format!(": {}", printable(topic, NAME_CHARS_MAX));
    }
    if event.count > 1 {
        text += &format!(" ({})", counted(event.count as usize, "time"));
    }
    text
}

/// The facts that are known about a client, as pairs of name and value.
pub fn facts(details: &Details) -> Vec<(&'static str, String)> {
    let (device, has_session) = (&details.device, details.session_expiry_seconds.is_some());
    let protocol = details.protocol.as_ref().zip(details.transport.as_ref());
    let keep_alive = |seconds| if seconds == 0 { "none".into() } else { format!("{seconds} s") };
    let session = |expiry: u32| match (expiry, device.offline_seconds) {
        (0, _) => "ends with the connection".into(),
        (u32::MAX, _) => "persistent, never expires".into(),
        (_, None) => format!("persistent, kept for {} offline", format_seconds(expiry.into())),
        (_, Some(offline)) => {
            let left = u64::from(expiry).saturating_sub(offline);
            format!("persistent, expires in {}", format_seconds(left))
        }
    };
    let all = [
        ("Status", Some(status(device))),
        ("Last packet", device.silent_seconds.map(|it| format!("{} ago", format_seconds(it)))),
        ("User", device.user.as_deref().map(|user| printable(user, NAME_CHARS_MAX))),
        ("Address", device.address.clone()),
        ("Protocol", protocol.map(|(version, transport)| format!("MQTT {version}, {transport}"))),
        ("Keep-alive", details.keep_alive_seconds.map(keep_alive)),
        ("Session", details.session_expiry_seconds.map(session)),
        ("Waiting", has_session.then(|| waiting(device))),
        ("In flight", has_session.then(|| format_count(details.in_flight))),
        ("Lost messages", (details.lost > 0).then(|| format_count(details.lost))),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

pub fn subscription_options(subscription: &Subscription) -> String {
    let no_local = if subscription.no_local { ", no local" } else { "" };
    let retain = if subscription.retain_as_published { ", retain as published" } else { "" };
    format!("QoS {}{no_local}{retain}", subscription.qos)
}

pub fn message_options(message: &Message) -> String {
    format!("QoS {}{}", message.qos, if message.retain { ", retained" } else { "" })
}

/// The confirmation of a publish.
pub fn published(Stored { kafka_topic, partition, dead_letter }: &Stored) -> String {
    match dead_letter {
        None => format!("Published, and stored in partition {partition} of topic {kafka_topic}."),
        Some(reason) => format!(
            "Published, but stored in the dead-letter topic {kafka_topic}: {}",
            printable(reason, 1_000)
        ),
    }
}
