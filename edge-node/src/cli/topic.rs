//! `weir topic`: creates, lists, describes, alters and deletes topics.

use super::args::{KafkaTarget, Topic};
use super::output::{Table, print, print_done, print_json};
use super::{Failure, Outcome};
use weir_admin::Error;
use weir_admin::configs::Change;
use weir_admin::text::units::format_count;
use weir_admin::topics::{self, Alteration, NewTopic};

pub fn command(topic: Topic) -> Outcome {
    match topic {
        Topic::Create { names, partitions, replication_factor, config, if_not_exists, target } => {
            let configs = parse_configs(&config)?;
            let template =
                NewTopic { name: String::new(), partitions, replication_factor, configs };
            create(names, &template, if_not_exists, &target)
        }
        Topic::List { all, target } => list(all, &target),
        Topic::Describe { names, target } => describe(&names, &target),
        Topic::Alter { name, partitions, config, delete_config, target } => {
            let mut configs = parse_configs(&config)?;
            configs.extend(delete_config.into_iter().map(|name| Change { name, value: None }));
            let alteration = Alteration { partitions, configs };
            target.run(topics::alter(&target.client()?, &name, &alteration))?;
            print_done("altered", &[name], target.json)
        }
        Topic::Delete { names, target } => {
            let client = target.client()?;
            target.run(async {
                for name in &names {
                    topics::delete(&client, name).await?;
                }
                Ok(())
            })?;
            print_done("deleted", &names, target.json)
        }
    }
}

/// Parses `--config` options. An empty value is sent as it is; `--delete-config` restores defaults.
fn parse_configs(texts: &[String]) -> Result<Vec<Change>, Failure> {
    let change = |text: &String| match text.split_once('=') {
        Some((name, value)) => {
            Ok(Change { name: name.trim().into(), value: Some(value.trim().into()) })
        }
        None => Err(Failure::Usage(format!("--config {text}: write it as NAME=VALUE"))),
    };
    texts.iter().map(change).collect()
}

fn create(
    names: Vec<String>,
    template: &NewTopic,
    if_not_exists: bool,
    target: &KafkaTarget,
) -> Outcome {
    let client = target.client()?;
    let created = target.run(async {
        let mut created = Vec::new();
        for name in names {
            let topic = NewTopic { name, ..template.clone() };
            if topics::create_if_missing(&client, &topic).await? {
                created.push(topic.name);
            } else if !if_not_exists {
                return Err(Error::Failed(format!("topic {} already exists", topic.name)));
            }
        }
        Ok(created)
    })?;
    print_done("created", &created, target.json)
}

fn list(all: bool, target: &KafkaTarget) -> Outcome {
    let topics = target.run(topics::list(&target.client()?, all))?;
    if target.json {
        return print_json(&topics);
    }
    if topics.is_empty() {
        return print("no topics yet\n");
    }
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "RECORDS"]);
    for topic in &topics {
        let partitions = topic.partitions.len().to_string();
        table.row([topic.name.clone(), partitions, format_count(topic.records())]);
    }
    table.print()
}

fn describe(names: &[String], target: &KafkaTarget) -> Outcome {
    let topics = target.run(topics::describe(&target.client()?, names))?;
    if target.json {
        return print_json(&topics);
    }
    for (at, topic) in topics.iter().enumerate() {
        let gap = if at > 0 { "\n" } else { "" };
        print(&format!("{gap}{}\n", topic.name))?;
        for (name, value) in &topic.configs {
            print(&format!("  {name} = {value}\n"))?;
        }
        let mut table = Table::new(&["PARTITION", "LEADER", "IN SYNC", "START", "END", "RECORDS"]);
        for partition in &topic.partitions {
            let in_sync: Vec<String> =
                partition.in_sync_replicas.iter().map(i32::to_string).collect();
            table.row([
                partition.partition.to_string(),
                partition.leader.to_string(),
                in_sync.join(","),
                partition.log_start.to_string(),
                partition.high_watermark.to_string(),
                format_count(partition.records()),
            ]);
        }
        table.print()?;
    }
    Ok(())
}
