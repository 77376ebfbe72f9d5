//! Elects partition leaders and reassigns replicas.
//!
//! Partitions are selected by name: `TOPIC` for all partitions of a topic, or `TOPIC:PARTITION`.

use super::configs::{self, Change, Resource};
use super::error::{check_response, send};
use super::{Error, Result};
use crate::text::abridged;
use serde::Serialize;
use weir_client::{Broker, Client};
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;
use weir_protocol::wire::replicas::{
    AlterPartitionReassignmentsRequest, ElectLeadersRequest, ListPartitionReassignmentsRequest,
    ReassignablePartition, ReassignableTopic, TopicPartitions,
};

/// A reassignment in progress.
#[derive(Serialize)]
pub struct Reassignment {
    pub topic: String,
    pub partition: i32,
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

/// The controller's response for one partition.
#[derive(Serialize)]
pub struct PartitionResult {
    pub topic: String,
    pub partition: i32,
    pub error: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Election {
    /// Elects the first replica if it is in sync.
    Preferred,
    /// Elects any live replica if none is in sync, which may lose acknowledged records.
    Unclean,
}

/// Elects leaders for the named partitions. A preferred election without names covers all
/// partitions.
pub async fn elect(
    client: &Client,
    names: &[String],
    election: Election,
) -> Result<Vec<PartitionResult>> {
    if election == Election::Unclean {
        require_names(names)?;
    }
    let selected = select(client, names).await?.into_iter();
    let topics = selected.map(|(topic, partitions)| TopicPartitions { topic, partitions });
    let request = ElectLeadersRequest {
        election_type: i8::from(election == Election::Unclean),
        topic_partitions: (!names.is_empty()).then(|| topics.collect()),
        ..Default::default()
    };
    let response = send(client, Broker::Controller, &request, |response| {
        check_response(response.error_code, &None, "electing leaders")
    });
    let mut results = Vec::new();
    for topic in response.await?.replica_election_results {
        for result in topic.partition_result {
            // A partition that already has the requested leader counts as a success.
            let was_needed = result.error_code != ErrorCode::ELECTION_NOT_NEEDED;
            results.push(PartitionResult {
                topic: topic.topic.clone(),
                partition: result.partition_id,
                error: message(result.error_code, result.error_message).filter(|_| was_needed),
            });
        }
    }
    Ok(results)
}

/// Starts moving the replicas of the named partitions to the gateways in `to`.
pub async fn reassign(
    client: &Client,
    names: &[String],
    to: &[i32],
) -> Result<Vec<PartitionResult>> {
    require_names(names)?;
    if to.is_empty() {
        return Err(Error::Invalid(
            "specify the gateways for the new replicas, such as 1,2,3".into(),
        ));
    }
    alter_reassignments(client, names, Some(to)).await
}

/// Cancels the reassignments of the named partitions.
pub async fn cancel_reassignment(
    client: &Client,
    names: &[String],
) -> Result<Vec<PartitionResult>> {
    require_names(names)?;
    alter_reassignments(client, names, None).await
}

/// Lets the controller choose the replicas of these topics, as if nobody had placed them.
pub async fn place_automatically(client: &Client, topics: &[String]) -> Result<()> {
    for topic in topics {
        let change = Change { name: "weir.placed".into(), value: None };
        let action = format!("placing topic {topic}");
        configs::apply(client, Resource::Topic(topic), &[change], &action).await?;
    }
    Ok(())
}

/// Returns the reassignments in progress.
pub async fn reassignments(client: &Client) -> Result<Vec<Reassignment>> {
    let request = ListPartitionReassignmentsRequest::default();
    let response = send(client, Broker::Controller, &request, |response| {
        check_response(response.error_code, &response.error_message, "listing reassignments")
    });
    let mut moving = Vec::new();
    for topic in response.await?.topics {
        moving.extend(topic.partitions.into_iter().map(|partition| Reassignment {
            topic: topic.name.clone(),
            partition: partition.partition_index,
            replicas: partition.replicas,
            adding: partition.adding_replicas,
            removing: partition.removing_replicas,
        }));
    }
    Ok(moving)
}

/// Returns one message for each distinct error, with the partitions that it applies to.
pub fn failures(results: &[PartitionResult]) -> Vec<String> {
    let mut reasons: SmallMap<&str, Vec<String>> = SmallMap::new();
    for result in results {
        let Some(why) = &result.error else { continue };
        let name = format!("{}-{}", result.topic, result.partition);
        reasons.entry(why.trim_end_matches('.')).or_default().push(name);
    }
    reasons.iter().map(|(why, names)| format!("{}: {why}", abridged(names))).collect()
}

fn require_names(names: &[String]) -> Result<()> {
    match names {
        [] => Err(Error::Invalid("name topics, or a single partition such as sensors:0".into())),
        _ => Ok(()),
    }
}

async fn alter_reassignments(
    client: &Client,
    names: &[String],
    to: Option<&[i32]>,
) -> Result<Vec<PartitionResult>> {
    let topics = select(client, names).await?.into_iter().map(|(name, partitions)| {
        let is_whole_topic = names.contains(&name);
        let partition = |partition_index: i32| ReassignablePartition {
            partition_index,
            replicas: to.map(|to| rotated(to, if is_whole_topic { partition_index } else { 0 })),
        };
        ReassignableTopic { name, partitions: partitions.into_iter().map(partition).collect() }
    });
    let request =
        AlterPartitionReassignmentsRequest { topics: topics.collect(), ..Default::default() };
    let response = send(client, Broker::Controller, &request, |response| {
        check_response(response.error_code, &response.error_message, "reassigning partitions")
    });
    let mut results = Vec::new();
    for topic in response.await?.responses {
        results.extend(topic.partitions.into_iter().map(|result| PartitionResult {
            topic: topic.name.clone(),
            partition: result.partition_index,
            error: message(result.error_code, result.error_message),
        }));
    }
    Ok(results)
}

/// Resolves names to the sorted partition indexes of each topic.
async fn select(client: &Client, names: &[String]) -> Result<Vec<(String, Vec<i32>)>> {
    let mut selected: Vec<(String, Vec<i32>)> = Vec::new();
    for text in names {
        let (topic, partitions) = match text.split_once(':') {
            Some((topic, index)) => {
                let invalid = |_| Error::Invalid(format!("{text}: expected TOPIC:PARTITION"));
                (topic.to_string(), vec![index.parse::<i32>().map_err(invalid)?])
            }
            None => {
                let found = client.await_topic(Broker::Any, text).await?;
                (text.clone(), found.partitions.iter().map(|known| known.index).collect())
            }
        };
        match selected.iter_mut().find(|(known, _)| *known == topic) {
            Some((_, known)) => known.extend(partitions),
            None => selected.push((topic, partitions)),
        }
    }
    for (_, partitions) in &mut selected {
        partitions.sort_unstable();
        partitions.dedup();
    }
    Ok(selected)
}

/// Rotates the replica list by the partition index, to spread leadership across the gateways.
fn rotated(to: &[i32], partition: i32) -> Vec<i32> {
    let mut replicas = to.to_vec();
    replicas.rotate_left(usize::try_from(partition).unwrap_or(0) % to.len().max(1));
    replicas
}

fn message(code: ErrorCode, message: Option<String>) -> Option<String> {
    code.is_error().then(|| match message {
        Some(message) => format!("{message} ({code})"),
        None => code.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_leaders_rotate_across_the_partitions_of_a_topic() {
        assert_eq!(rotated(&[4, 5, 6], 0), [4, 5, 6]);
        assert_eq!(rotated(&[4, 5, 6], 1), [5, 6, 4]);
        assert_eq!(rotated(&[4, 5, 6], 5), [6, 4, 5]);
        assert_eq!(rotated(&[4], 7), [4]);
    }
}
