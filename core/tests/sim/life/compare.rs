//! Compares everything that was acknowledged with the gateway's actual contents.

use super::ledger::{Committed, Ledger, Partition, Topic};
use super::reading::{Seen, SeenPartition, SeenTopic};
use crate::checks::{StateAsAcknowledged, Verdict};
use crate::client::Target;
use std::collections::BTreeMap;

/// The current time, and whether the disk budget may have run out, which lets old records expire
/// early.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub true_ms: i64,
    pub short: bool,
}

impl StateAsAcknowledged {
    /// Compares the expected state in `ledger` with the state that a client has `seen`.
    pub fn check(ledger: &Ledger, seen: &Seen, at: Moment) -> Verdict {
        let extra = seen.topics.keys().find(|name| !ledger.topics.contains_key(*name));
        if let Some(name) = extra {
            return Self::fails(format!("topic {name} is there and should not be"));
        }
        for (name, topic) in &ledger.topics {
            let Some(seen) = seen.topics.get(name) else {
                return Self::fails(format!("topic {name} is gone"));
            };
            check_topic(name, topic, seen, at)?;
        }
        check_groups(ledger, seen, at)
    }

    pub fn fails(what: String) -> Verdict {
        Err(super::violation(what))
    }
}

fn check_topic(name: &str, topic: &Topic, seen: &SeenTopic, at: Moment) -> Verdict {
    if topic.id.is_some_and(|id| id != seen.id) {
        return StateAsAcknowledged::fails(format!("topic {name} has another id"));
    }
    if topic.configs != seen.configs {
        let (set, seen) = (&topic.configs, &seen.configs);
        return StateAsAcknowledged::fails(format!("{name} was set to {set:?}, it says {seen:?}"));
    }
    if topic.partitions.len() != seen.partitions.len() {
        let (had, has) = (topic.partitions.len(), seen.partitions.len());
        return StateAsAcknowledged::fails(format!("{name} has {has} of {had} partitions"));
    }
    for (index, (partition, seen)) in topic.partitions.iter().zip(&seen.partitions).enumerate() {
        check_partition(partition, seen, at)
            .or_else(|what| StateAsAcknowledged::fails(format!("{name}-{index}: {what}")))?;
    }
    Ok(())
}

fn check_partition(partition: &Partition, seen: &SeenPartition, at: Moment) -> Result<(), String> {
    let (start, end) = (partition.log_start, partition.records.len() as i64);
    if seen.log_end != end {
        return Err(format!("{end} records were acknowledged, it ends at {}", seen.log_end));
    }
    if seen.log_start < start {
        return Err(format!(
            "records before {start} were deleted, it begins at {}",
            seen.log_start
        ));
    }
    for (offset, record) in (0..).zip(&partition.records).skip(start as usize) {
        let Some(found) = seen.records.get(&offset) else {
            if record.may_go || at.short {
                continue;
            }
            let age_ms = at.true_ms - record.sent_ms;
            let what =
                format!("{offset} is gone after {age_ms} ms (timestamp {:?}, ", record.timestamp);
            return Err(what + &format!("it begins at {})", seen.log_start));
        };
        let same_time = record.timestamp.is_none_or(|timestamp| timestamp == found.timestamp);
        if (&found.key, &found.value) != (&record.key, &record.value) || !same_time {
            return Err(format!("{record:?} was acknowledged at {offset}, it is {found:?}"));
        }
    }
    Ok(())
}

fn check_groups(ledger: &Ledger, seen: &Seen, at: Moment) -> Verdict {
    let nothing = BTreeMap::new();
    for (group, offsets) in &seen.groups {
        let Some(known) = ledger.groups.get(group) else {
            return StateAsAcknowledged::fails(format!("group {group} is there and should not be"));
        };
        let extra = offsets.keys().find(|target| !known.contains_key(*target));
        if let Some(target) = extra {
            return StateAsAcknowledged::fails(format!("{group} has an offset for {target:?}"));
        }
    }
    for (group, offsets) in &ledger.groups {
        let seen = seen.groups.get(group).unwrap_or(&nothing);
        for (target, committed) in offsets {
            check_offset(group, target, committed, seen.get(target), at)?;
        }
    }
    Ok(())
}

fn check_offset(
    group: &str,
    target: &Target,
    committed: &Committed,
    seen: Option<&i64>,
    at: Moment,
) -> Verdict {
    let offset = committed.offset;
    match seen {
        Some(seen) if *seen == offset => Ok(()),
        None if committed.may_go(at.true_ms) => Ok(()),
        seen => {
            let age_ms = at.true_ms - committed.sent_ms;
            let what = format!("{group} committed {offset} for {target:?} {age_ms} ms ago, ");
            StateAsAcknowledged::fails(what + &format!("now it is {seen:?}"))
        }
    }
}
