//! The page of one topic: live records with filters and exports, partitions and configs, and forms
//! to write a test record or delete the topic.

mod records;

use super::parts::{field, required, table};
use super::{Context, Part, Parts};
use maud::{Markup, html};
use weir_admin::configs::{self, Resource, Setting};
use weir_admin::topics;
use weir_client::{Topic, escaped};

pub async fn page(context: &mut Context<'_>) -> Parts {
    let name = context.readable_topic("name")?;
    let (client, mut filters, mut change) = (&context.state.client, html! {}, html! {});
    if !context.memory.is_stream {
        let configs = configs::describe(client, Resource::Topic(name)).await?;
        let topic = topics::metadata(client, name).await?;
        filters = records::filters(context.query, name);
        change = html! { (partitions(&topic)) (changes(name, &configs)) };
    }
    // The form stays, so that a wrong filter can be corrected.
    let list = records::list(context, name).await;
    let list = list.unwrap_or_else(|why| html! { section.problem.bad role="alert" { (why) } });
    Ok(vec![Part::Still(filters), Part::Live(list), Part::Still(change)])
}

fn partitions(topic: &Topic) -> Markup {
    let nodes = |nodes: &[i32]| nodes.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    let rows = html! {
        @for one in &topic.partitions {
            tr {
                td { (one.index) }
                td { @if one.leader < 0 { "none" } @else { (one.leader) } }
                td { (nodes(&one.replicas)) }
                td { (nodes(&one.in_sync_replicas)) }
            }
        }
    };
    let heads = ["Partition", "Leader", "Replicas", "In sync"];
    html! {
        section {
            h3 { "Partitions" }
            (table("Partitions", &heads, rows))
            form method="post" action=(format!("topic?name={}&do=alter", escaped(&topic.name))) {
                label {
                    "New number of partitions"
                    input name="partitions" type="number" min=(topic.partitions.len() + 1) required;
                }
                button { "Add partitions" }
            }
        }
    }
}

fn changes(name: &str, configs: &[Setting]) -> Markup {
    let action = |verb: &str| format!("topic?name={}&do={verb}", escaped(name));
    html! {
        section {
            h3 { "Write a record" }
            form method="post" action=(action("produce")) {
                (field("key", "Key", ""))
                (field("value", "Value", ""))
                button { "Write" }
            }
        }
        section { (change_config(&action("alter"), configs)) }
        section {
            h3 { "Delete the topic and all its records" }
            form method="post" action=(action("delete")) {
                (required("confirm", "Type the topic's name"))
                button.danger { "Delete" }
            }
        }
    }
}

/// The overridden configs, a form to change one, and a reference of all configs.
pub fn change_config(action: &str, configs: &[Setting]) -> Markup {
    let set: Vec<&Setting> = configs.iter().filter(|config| config.is_set).collect();
    // Some configs are accepted only for compatibility with Kafka.
    let has_effect = |config: &&Setting| !config.documentation.starts_with("No effect");
    let configs: Vec<&Setting> = configs.iter().filter(has_effect).collect();
    let all = html! {
        @for config in &configs {
            tr { td { (config.name) } td { (config.value) } td.text { (config.documentation) } }
        }
    };
    html! {
        h3 { "Configs" }
        @if set.is_empty() { p { "All configs have their default values." } }
        dl { @for config in set { dt { (config.name) } dd { (config.value) } } }
        form method="post" action=(action) {
            label {
                "Config"
                select name="config" {
                    @for config in &configs { option { (config.name) } }
                }
            }
            (field("value", "Value, such as 7d or 1GiB (empty for the default)", ""))
            button { "Change" }
        }
        details {
            summary { "All configs" }
            (table("All configs", &["Config", "Value", "Description"], all))
        }
    }
}
