//! The consumer group pages: lag in records and in time, its history, and offset
//! resets with a preview.

use super::overview::trends::{self, Trends};
use super::parts::{field, required, table, wide_table};
use super::{Context, Part, Parts};
use crate::http::status::Snapshot;
use crate::status::{GroupLag, Status};
use maud::{Markup, html};
use std::time::Duration;
use weir_admin::groups::{self, Reset, ResetTo, Summary};
use weir_admin::text::units::{format_count, format_lag, format_time_lag};
use weir_client::escaped;
use weir_core::node::{GroupStatus, MemberStatus, OffsetStatus};
use weir_net::runtime::within;

/// The wait for the groups of the other gateways.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn page(context: &mut Context<'_>) -> Parts {
    let snapshot = Snapshot::current(context.state).await;
    let groups = &snapshot.status.node.groups;
    let client = &context.state.client;
    let trends = Trends::new(context, &snapshot.status, trends::FULL);
    let history = Part::Live(trends.section("groups", &[trends.lag()]));
    let Some(name) = context.query.get("name") else {
        let mut others = within(LIST_TIMEOUT, groups::list(client)).await.and_then(Result::ok);
        if let Some(others) = &mut others {
            others.retain(|other| groups.iter().all(|group| group.id != other.group));
        }
        let list = html! {
            section { h2 { "Consumer groups" } (all(&snapshot.status, others.as_deref())) }
        };
        return Ok(vec![Part::Live(list), history]);
    };
    let shown = match groups.iter().find(|group| group.id == name) {
        Some(group) => one(group),
        None => html! {
            (one(&remote_group(context, name).await?))
            p.soft { "The gateway that coordinates this group has the history of its lag." }
        },
    };
    let change = html! { @if !context.memory.is_stream { (reset(context, name).await?) } };
    Ok(vec![Part::Live(html! { section { h2 { (name) } (shown) } }), history, Part::Still(change)])
}

/// Describes a group that another gateway coordinates.
async fn remote_group(context: &Context<'_>, name: &str) -> Result<GroupStatus, String> {
    let group = groups::describe(&context.state.client, name).await?;
    let offsets = group.offsets.into_iter().map(|it| OffsetStatus {
        topic: it.topic,
        partition: it.partition,
        committed: it.committed,
        lag: it.lag.unwrap_or(-1),
        oldest_waiting_ms: it.oldest_waiting_ms,
    });
    let members = group.state.members.into_iter();
    let members =
        members.map(|it| MemberStatus { client_id: it.client_id, ..MemberStatus::default() });
    Ok(GroupStatus {
        id: group.group,
        state: group.state.state,
        members: members.collect(),
        offsets: offsets.collect(),
        ..GroupStatus::default()
    })
}

/// The lag in records and in time, formatted for the table.
fn lag(group: &GroupStatus) -> (String, String) {
    GroupLag::of(group).map_or(("–".into(), "–".into()), |lag| {
        (format_count(lag.records as u64), format_time_lag(lag.records, lag.oldest_waiting_ms))
    })
}

/// `others` are the groups of the other gateways, if all of them have responded.
fn all(status: &Status, others: Option<&[Summary]>) -> Markup {
    let (groups, is_complete) = (&status.node.groups, others.is_some());
    let others = others.unwrap_or_default();
    let link = |name: &str| html! { a href=(format!("groups?name={}", escaped(name))) { (name) } };
    let rows = html! {
        @for group in groups {
            @let (records, time) = lag(group);
            tr {
                td { (link(&group.id)) }
                td { (group.state) }
                td.n { (group.members.len()) }
                td.n { (records) }
                td.n { (time) }
            }
        }
        @for group in others {
            tr {
                td { (link(&group.group)) }
                td { (group.state) }
                @for _ in 0..3 { td.n { "–" } }
            }
        }
    };
    html! {
        @if !groups.is_empty() || !others.is_empty() {
            (wide_table("Groups", &["Group", "State", "#Members", "#Lag", "#Time lag"], rows))
        } @else if is_complete {
            p { "No groups yet. They appear here when a Kafka consumer reads with a group id." }
        }
        @if !is_complete { p { "Groups may be missing, because a gateway does not respond." } }
        @if !others.is_empty() {
            p.soft {
                "Groups without figures are coordinated by other gateways. Open one to see its lag."
            }
        }
    }
}

fn one(group: &GroupStatus) -> Markup {
    let offsets = html! {
        @for offset in &group.offsets {
            tr {
                td { (offset.topic) }
                td.n { (offset.partition) }
                td.n { (offset.committed) }
                td.n { (format_lag(offset.lag)) }
                td.n { (format_time_lag(offset.lag, offset.oldest_waiting_ms)) }
            }
        }
    };
    let name = |member: &MemberStatus| match &member.group_instance_id {
        Some(instance) => format!("{} ({instance})", member.client_id),
        None => member.client_id.clone(),
    };
    let members: Vec<String> = group.members.iter().map(name).collect();
    let heads = ["Topic", "#Partition", "#Committed", "#Lag", "#Time lag"];
    html! {
        p {
            "State: " (group.state) ". Members: "
            @if members.is_empty() { "none" } @else { (members.join(", ")) } "."
        }
        @if group.offsets.is_empty() { p { "No committed offsets." } }
        @else { (wide_table("Offsets", &heads, offsets)) }
    }
}

async fn reset(context: &Context<'_>, name: &str) -> Result<Markup, String> {
    let (to, topic) = (context.query.get("to"), context.query.get("topic"));
    let action = |verb: &str| format!("groups?name={}&do={verb}", escaped(name));
    Ok(html! {
        section {
            h3 { "Reset offsets" }
            form {
                input type="hidden" name="name" value=(name);
                label {
                    "To " (ResetTo::EXAMPLES)
                    input name="to" value=(to.unwrap_or("")) autocomplete="off" required;
                }
                (field("topic", "Topic (empty for all)", topic.unwrap_or("")))
                button { "Preview" }
            }
            @if let Some(to) = to { (preview(context, (name, to, topic), &action("reset")).await?) }
        }
        section {
            h3 { "Delete the group and its offsets" }
            form method="post" action=(action("delete")) {
                (required("confirm", "Type the group's name"))
                button.danger { "Delete" }
            }
        }
    })
}

async fn preview(
    context: &Context<'_>,
    (name, to, topic): (&str, &str, Option<&str>),
    action: &str,
) -> Result<Markup, String> {
    let invalid = || format!("Invalid reset position. Enter {}.", ResetTo::EXAMPLES);
    let reset = Reset {
        group: name.into(),
        topics: topic.into_iter().map(String::from).collect(),
        to: ResetTo::parse(to).ok_or_else(invalid)?,
        dry_run: true,
    };
    let offsets = groups::reset(&context.state.client, &reset).await?;
    if offsets.is_empty() {
        return Ok(html! { p { "The group has no committed offsets, so enter a topic." } });
    }
    let rows = html! {
        @for offset in &offsets {
            tr { td { (offset.topic) } td.n { (offset.partition) } td.n { (offset.offset) } }
        }
    };
    Ok(html! {
        p { "These offsets would be committed:" }
        (table("New offsets", &["Topic", "#Partition", "#Offset"], rows))
        form method="post" action=(action) {
            input type="hidden" name="to" value=(to);
            input type="hidden" name="topic" value=(topic.unwrap_or(""));
            button { "Reset" }
        }
    })
}
