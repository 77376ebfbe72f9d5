//! The page of one MQTT device: its readings, session and recent events, and the actions on it.

use super::{confirmation, link, messages, publish_form};
use crate::http::api::devices::broker;
use crate::http::console::parts::{facts, table, time};
use crate::http::console::readings::brief;
use crate::http::console::{Context, Part, Parts};
use maud::{Markup, html};
use weir_admin::devices::{self, Details, NAME_CHARS_MAX, State, display_name, printable};
use weir_admin::text::units::{format_count, format_seconds};

pub(in crate::http::console) async fn page(context: &mut Context<'_>) -> Parts {
    let client_id = context.query.get("id").unwrap_or_default();
    let details = broker(context.state, context.access)?.show(client_id).await?;
    let (address, is_administrator) = (link(client_id), context.access.is_administrator());
    let has_session = details.session_expiry_seconds.is_some();
    let asks = is_administrator && context.query.get("ask") == Some("delete");
    let mut parts = vec![
        Part::Live(summary(&details, is_administrator && !asks)),
        Part::Still(html! {
            @if asks && has_session {
                (confirmation(
                    "Delete this session?",
                    "Its subscriptions and waiting messages are discarded for good. A connected \
                     device is disconnected, and its will is published. It can connect again, and \
                     then starts with an empty session.",
                    ("Delete session", &format!("{address}&do=delete")),
                    &address,
                ))
            }
        }),
        Part::Live(html! {
            @if !client_id.is_empty() { (brief::published(context, client_id).await) }
        }),
        Part::Live(html! {
            div.cards.wide {
                (events(&details))
                @if has_session { (subscriptions(&details)) }
            }
            @if has_session { (queues(&details)) }
            @if !is_administrator { p.soft { "Only topics that you may read are shown." } }
        }),
    ];
    if is_administrator && !client_id.is_empty() {
        let mut filters = details.subscriptions.iter().map(|subscription| &*subscription.filter);
        let is_topic = |it: &&str| !it.contains(['+', '#', '$']) && it.len() <= NAME_CHARS_MAX;
        let topic = filters.find(is_topic).unwrap_or_default();
        let action = format!("{address}&do=publish");
        parts.push(Part::Still(publish_form(&action, &context.memory.form, topic)));
    }
    Ok(parts)
}

fn summary(details: &Details, has_actions: bool) -> Markup {
    let (device, address) = (&details.device, link(&details.device.client_id));
    html! {
        section.device-summary {
            h2 { (display_name(&device.client_id)) }
            (facts(&devices::facts(details)))
            @if let Some(gateway) = device.gateway {
                p {
                    "Gateway " (gateway) " has this device's session. Open its console to inspect "
                    "the session, disconnect the device or delete the session. The "
                    a href="site" { "Site page" } " lists the gateways."
                }
            }
            @if device.client_id.is_empty() {
                p { "These clients were refused before they had given a client id." }
            }
            @if has_actions && details.session_expiry_seconds.is_some() {
                form.device-links method="post" action={ (address) "&do=disconnect" } {
                    @if device.state == State::Connected { button { "Disconnect" } }
                    a href={ (address) "&ask=delete" } { "Delete session…" }
                }
            }
        }
    }
}

fn events(details: &Details) -> Markup {
    html! {
        section {
            h3 { "Recent events" }
            @if details.events.is_empty() {
                p { "No events are recorded. They are kept in memory until the gateway restarts." }
            } @else {
                ul.device-events {
                    @for event in &details.events {
                        li {
                            span.device-problem[event.is_problem] { (devices::describe(event)) }
                            span.soft {
                                (format_seconds(event.age_seconds)) " ago, " (time(event.timestamp))
                                @if let Some(address) = &event.address { ", from " (address) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn subscriptions(details: &Details) -> Markup {
    let rows = html! {
        @for subscription in &details.subscriptions {
            tr {
                td.text { (printable(&subscription.filter, NAME_CHARS_MAX)) }
                td.device-options { (devices::subscription_options(subscription)) }
            }
        }
    };
    html! {
        section {
            h3 { "Subscriptions" }
            @if details.subscriptions.is_empty() { p { "None." } }
            @else { (table("Subscriptions", &["Topic filter", "Options"], rows)) }
            @if details.more_subscriptions {
                p.soft { "Only the first " (details.subscriptions.len()) " are shown." }
            }
        }
    }
}

/// The will, and the messages queued or in flight to the device.
fn queues(details: &Details) -> Markup {
    let device = &details.device;
    let lists = [
        (
            "In flight",
            format_count(details.in_flight),
            details.in_flight,
            &details.in_flight_messages,
        ),
        ("Waiting", devices::waiting(device), device.waiting, &details.waiting_messages),
    ];
    html! {
        @if let Some(will) = &details.will {
            section {
                h3 {
                    "Will"
                    @if let Some(delay @ 1..) = details.will_delay_seconds {
                        ", delayed by " (format_seconds(delay.into()))
                    }
                }
                (messages(std::slice::from_ref(will), None))
            }
        }
        @for (name, total, count, shown) in lists.iter().filter(|list| list.2 > 0) {
            section {
                h3 { (name) ": " (total) }
                (messages(shown, None))
                @if (shown.len() as u64) < *count {
                    p.soft { (shown.len()) " shown, the oldest first." }
                }
            }
        }
    }
}
