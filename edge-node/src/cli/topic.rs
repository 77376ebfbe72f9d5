//! `weir topic`: creates, lists, describes, alters and deletes topics.

use super::args::{KafkaTarget, Topic};
use super::output::{Table, listed, print, print_done, print_json};
use super::{Failure, Outcome, pairs};
use std::io::IsTerminal;
use weir_admin::Error;
use weir_admin::configs::Change;
use weir_admin::text::units::format_count;
use weir_admin::topics::{self, NewTopic, Partition};

pub fn command(topic: &Topic) -> Outcome {
    match topic {
        Topic::Create { names, partitions, replication_factor, config, if_not_exists, target } => {
            let configs = parse_configs(config)?;
            let (partitions, replication_factor) = (*partitions, *replication_factor);
            let mut topic =
                NewTopic { name: String::new(), partitions, replication_factor, configs };
            let (client, mut created) = (target.client()?, Vec::new());
            target.run(async {
                for name in names {
                    topic.name = name.clone();
                    if topics::create_if_missing(&client, &topic).await? {
                        created.push(name.clone());
                    } else if !if_not_exists {
                        return Err(Error::Failed(format!("topic {name} already exists")));
                    }
                }
                Ok(())
            })?;
            print_done("created", &created, target.json)
        }
        Topic::List { all, target } => list(*all, target),
        Topic::Describe { names, target } => describe(names, target),
        Topic::Alter { name, partitions, config, delete_config, target } => {
            let mut configs = parse_configs(config)?;
            configs.extend(delete_config.iter().cloned().map(|name| Change { name, value: None }));
            target.run(topics::alter(&target.client()?, name, &configs, *partitions))?;
            print_done("altered", std::slice::from_ref(name), target.json)
        }
        Topic::Delete { names, target } => {
            let client = target.client()?;
            target.run(async {
                for name in names {
                    topics::delete(&client, name).await?;
                }
                Ok(())
            })?;
            print_done("deleted", names, target.json)
        }
    }
}

/// Parses `--config` options. An empty value is sent as it is; `--delete-config` restores defaults.
fn parse_configs(texts: &[String]) -> Result<Vec<Change>, Failure> {
    let change = |(name, value): (&str, &str)| Change {
        name: name.trim().into(),
        value: Some(value.trim().into()),
    };
    Ok(pairs("--config", texts)?.into_iter().map(change).collect())
}

fn list(all: bool, target: &KafkaTarget) -> Outcome {
    let topics = target.run(topics::list(&target.client()?, all))?;
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "RECORDS"]);
    for topic in &topics {
        table.row(&[&topic.name, &topic.partitions.len(), &format_count(topic.records())]);
    }
    table.print_list(target.json, &topics, "no topics yet\n")?;
    if !target.json && !topics.is_empty() && std::io::stdout().is_terminal() {
        print("RECORDS counts offsets, which a query's transaction markers also take.\n")?;
    }
    Ok(())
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
            let Partition { partition: index, leader, log_start, high_watermark, .. } = partition;
            let in_sync = listed(&partition.in_sync_replicas);
            let records = format_count(partition.records());
            table.row(&[index, leader, &in_sync, log_start, high_watermark, &records]);
        }
        table.print()?;
    }
    Ok(())
}
