//! Groups: their lag in records and in time; their offsets, which are set after a preview.

use super::super::status::Look;
use super::parts::{field, needed, table};
use super::{Ask, Part, Parts};
use crate::cli::group::{Listed, To, WHERE, described, listed, new_offsets, time_lag};
use crate::cli::said::said;
use crate::text::units::format_count;
use maud::{Markup, html};
use weir_bridge::client::escaped;
use weir_core::node::{GroupStatus, MemberStatus, OffsetStatus};

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    let look = Look::at(ask.state).await;
    let groups = &look.status.node.groups;
    let client = &ask.state.client;
    let Some(name) = ask.query.get("name") else {
        let mut others = listed(client).await.unwrap_or_default();
        others.retain(|other| groups.iter().all(|group| group.id != other.group));
        return Ok(vec![Part::Live(html! {
            section { h2 { "Groups" } (all(groups, &others)) }
        })]);
    };
    let shown = match groups.iter().find(|group| group.id == name) {
        Some(group) => one(group),
        None => one(&elsewhere(ask, name).await?),
    };
    let change = match ask.memory.is_stream {
        true => html! {},
        false => reset(ask, name).await?,
    };
    Ok(vec![Part::Live(html! { section { h2 { (name) } (shown) } }), Part::Still(change)])
}

/// A group that another gateway coordinates.
async fn elsewhere(ask: &Ask<'_>, name: &str) -> Result<GroupStatus, String> {
    let group = described(&ask.state.client, name).await.map_err(|error| said(&error))?;
    let offsets = group.offsets.into_iter().map(|it| OffsetStatus {
        topic: it.topic,
        partition: it.partition,
        committed: it.committed,
        lag: it.lag,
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

/// In records and in time. Of a group that has never committed anything nobody knows it.
fn lag(group: &GroupStatus) -> (String, String) {
    let lag: i64 = group.offsets.iter().map(|offset| offset.lag.max(0)).sum();
    let oldest = group.offsets.iter().filter_map(|offset| offset.oldest_waiting_ms).max();
    match group.offsets.is_empty() {
        true => ("–".into(), "–".into()),
        false => (format_count(lag as u64), time_lag(lag, oldest)),
    }
}

fn all(groups: &[GroupStatus], others: &[Listed]) -> Markup {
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
        @if groups.is_empty() && others.is_empty() { p { "No groups yet." } }
        @else { (table("Groups", &["Group", "State", "#Members", "#Lag", "#Time lag"], rows)) }
        @if !others.is_empty() {
            p.soft { "Other gateways coordinate the groups without figures: open one to see them." }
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
                td.n { (format_count(offset.lag.max(0) as u64)) }
                td.n { (time_lag(offset.lag, offset.oldest_waiting_ms)) }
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
            (group.state) ", "
            @if members.is_empty() { "no members" } @else { "members " (members.join(", ")) }
        }
        @if group.offsets.is_empty() { p { "No committed offsets." } }
        @else { (table("Offsets", &heads, offsets)) }
    }
}

async fn reset(ask: &Ask<'_>, name: &str) -> Result<Markup, String> {
    let (to, topic) = (ask.query.get("to"), ask.query.get("topic"));
    let action = |verb: &str| format!("groups?name={}&do={verb}", escaped(name));
    let preview = match to {
        None => None,
        Some(to) => Some(preview(ask, (name, to, topic), &action("reset")).await?),
    };
    Ok(html! {
        section {
            h3 { "Set committed offsets" }
            form {
                input type="hidden" name="name" value=(name);
                label {
                    "To " (WHERE)
                    input name="to" value=(to.unwrap_or("")) autocomplete="off" required;
                }
                (field("topic", "Topic; all, if empty", topic.unwrap_or("")))
                button { "Preview" }
            }
            @if let Some(preview) = preview { (preview) }
        }
        section {
            h3 { "Delete the group with its offsets" }
            form method="post" action=(action("delete")) {
                (needed("confirm", "Type the group's name"))
                button.danger { "Delete" }
            }
        }
    })
}

async fn preview(
    ask: &Ask<'_>,
    (name, to, topic): (&str, &str, Option<&str>),
    action: &str,
) -> Result<Markup, String> {
    let wanted = To::parse(to).ok_or_else(|| format!("write {WHERE}"))?;
    let topics: Vec<String> = topic.into_iter().map(String::from).collect();
    let offsets = new_offsets(&ask.state.client, name, &topics, wanted).await;
    let offsets = offsets.map_err(|error| said(&error))?;
    if offsets.is_empty() {
        return Ok(html! { p { "The group has no committed offsets: name a topic." } });
    }
    let rows = html! {
        @for offset in &offsets {
            tr { td { (offset.topic) } td.n { (offset.partition) } td.n { (offset.offset) } }
        }
    };
    Ok(html! {
        p { "This would be committed:" }
        (table("New offsets", &["Topic", "#Partition", "#Offset"], rows))
        form method="post" action=(action) {
            input type="hidden" name="to" value=(to);
            input type="hidden" name="topic" value=(topic.unwrap_or(""));
            button { "Set" }
        }
    })
}
