//! The pages for MQTT devices: their list, one device, and the retained messages.

mod device;
mod retained;

pub(super) use device::page as device_page;
pub(super) use retained::page as retained_page;

use super::parts::{choice, field, switch, table, time};
use super::{Context, Part, Parts, record};
use crate::http::api::devices::{broker, search};
use crate::http::request::Query;
use maud::{Markup, html};
use weir_admin::devices::{
    self, Device, Group, Message, NAME_CHARS_MAX, State, display_name, printable,
};
use weir_admin::text::units::{format_bytes, format_count, format_seconds};
use weir_client::escaped;

/// The rows of each state when all states are shown, and when only one is.
const OVERVIEW_ROWS: usize = 25;
const PAGE_ROWS: usize = 200;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let query = context.query;
    let limit = if query.get("state").is_some() { PAGE_ROWS } else { OVERVIEW_ROWS };
    let search = search(query, limit)?;
    let (filter, state) = (search.text.clone(), search.state);
    let groups = broker(context.state, context.access)?.list(search).await?.groups;
    let mut states = vec![("", "All")];
    states.extend(State::ALL.map(|state| (state.name(), title(state))));
    let is_administrator = context.access.is_administrator();
    let mut parts = vec![
        Part::Still(html! {
            section {
                h2 { "MQTT devices" }
                form action="devices" {
                    (field("filter", "Search by client id, user or address", &filter))
                    (choice("state", "State", &states, state.map_or("", State::name)))
                    button { "Show" }
                }
                p.device-links {
                    a href="retained" { "Retained messages" }
                    @if is_administrator { a href="#publish" { "Publish a test message" } }
                }
            }
        }),
        Part::Live(html! {
            @for group in groups.iter().filter(|group| group.count > 0) {
                (group_section(group, &filter, state.is_some()))
            }
            @if groups.iter().all(|group| group.count == 0) {
                section {
                    @if filter.is_empty() && state.is_none() {
                        p { "No devices yet. They appear here as soon as they try to connect." }
                    } @else {
                        p { "No device matches. " a href="devices" { "Show all devices" } }
                    }
                }
            }
        }),
    ];
    if is_administrator {
        parts.push(Part::Still(publish_form("devices?do=publish", &context.memory.form, "")));
    }
    Ok(parts)
}

fn title(state: State) -> &'static str {
    match state {
        State::Connected => "Connected",
        State::Refused => "Recently refused",
        State::Offline => "Offline sessions",
        State::Elsewhere => "On other gateways",
        State::Disconnected => "Recently disconnected",
    }
}

fn group_section(group: &Group, filter: &str, is_paged: bool) -> Markup {
    let heads = ["Client id", "Status", "User and address", "#Waiting", "Last event"];
    let mut next = format!("devices?state={}&filter={}", group.state.name(), escaped(filter));
    if let Some(last) = group.devices.last().filter(|_| is_paged) {
        next += &format!("&after={}", escaped(&last.client_id));
    }
    html! {
        section.device-list {
            h3 { (title(group.state)) ": " (format_count(group.count)) }
            (table(title(group.state), &heads, html! { @for it in &group.devices { (row(it)) } }))
            @if group.more {
                p {
                    a href=(next) {
                        @if is_paged { "Next page" }
                        @else { "Show all " (format_count(group.count)) }
                    }
                }
            }
        }
    }
}

fn row(device: &Device) -> Markup {
    let event = device.last_event.as_ref();
    html! {
        tr {
            td.device-name {
                a href=(link(&device.client_id)) { (display_name(&device.client_id)) }
            }
            td { (devices::status(device)) }
            td.soft {
                @if let Some(user) = &device.user { bdi { (printable(user, 64)) } " " }
                (device.address.as_deref().unwrap_or_default())
            }
            td.n {
                @if device.waiting > 0 {
                    (devices::waiting(device)) span.device-unit { " waiting" }
                }
            }
            td.device-event {
                @match (event.filter(|event| event.kind != "connected"), device.silent_seconds) {
                    (Some(event), _) => span.device-problem[event.is_problem] {
                        (devices::describe(event))
                    },
                    (None, Some(silent)) => span.soft {
                        "Last packet " (format_seconds(silent)) " ago"
                    },
                    (None, None) => {},
                }
            }
        }
    }
}

fn link(client_id: &str) -> String {
    format!("device?id={}", escaped(client_id))
}

/// `form` holds the fields that were just submitted.
fn publish_form(action: &str, form: &Query, topic: &str) -> Markup {
    let levels = [("0", "0"), ("1", "1"), ("2", "2")];
    html! {
        section #publish {
            h3 { "Publish a test message" }
            form method="post" action=(action) {
                label.wide {
                    "Topic"
                    input name="topic" value=(form.get("topic").unwrap_or(topic)) required
                        autocomplete="off" autocapitalize="none" spellcheck="false";
                }
                label.wide {
                    "Payload"
                    // Browsers drop a line feed at the start of the element.
                    textarea name="payload" rows="3" autocapitalize="none" spellcheck="false" {
                        "\n" (form.get("payload").unwrap_or_default())
                    }
                }
                (choice("qos", "QoS", &levels, form.get("qos").unwrap_or("1")))
                (switch("retain", "Retain", form.flag("retain")))
                button { "Publish" }
            }
            p.soft { "The message is stored like a reading, and subscribed devices act on it." }
        }
    }
}

/// A list of messages. With `link_of`, topics that fit into a URL are links.
fn messages(messages: &[Message], link_of: Option<fn(&str) -> String>) -> Markup {
    html! {
        ul.device-messages {
            @for message in messages {
                @let topic = printable(&message.topic, NAME_CHARS_MAX);
                li {
                    @match link_of.filter(|_| devices::cursor(&message.topic) == message.topic) {
                        Some(link_of) => a href=(link_of(&message.topic)) { (topic) },
                        None => strong { (topic) },
                    }
                    (message_facts(message))
                    div { (record::excerpt(&message.payload_bytes(), message.bytes as usize)) }
                }
            }
        }
    }
}

fn message_facts(message: &Message) -> Markup {
    html! {
        span.soft {
            @if let Some(timestamp) = message.timestamp { (time(timestamp)) ", " }
            (devices::message_options(message)) ", "
            (format_bytes(message.bytes).replace(' ', "\u{a0}"))
        }
    }
}

/// The second step of a change that cannot be undone.
pub(super) fn confirmation(
    question: &str,
    effect: &str,
    (button, action): (&str, &str),
    back: &str,
) -> Markup {
    html! {
        section.problem.bad {
            h3 { (question) }
            p { (effect) }
            form.device-links method="post" action=(action) {
                button.danger name="confirm" value="1" { (button) }
                a href=(back) { "Cancel" }
            }
        }
    }
}
