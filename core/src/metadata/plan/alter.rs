//! Plans changes to topic configs and their defaults, and the resulting partition changes.

use super::super::configs::{self, Configs, Kind, Policy};
use super::super::marks::PLACED;
use super::super::{PartitionState, Record, Topic};
use super::{MetadataError, Plan};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::small::SmallMap;

/// An operation of IncrementalAlterConfigs (KIP-339).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigOperation {
    Set = 0,
    Delete = 1,
    Append = 2,
    Subtract = 3,
}

impl ConfigOperation {
    pub fn from_code(code: i8) -> Option<ConfigOperation> {
        use ConfigOperation::*;
        [Set, Delete, Append, Subtract].into_iter().find(|operation| *operation as i8 == code)
    }
}

/// A config's name, the operation on it, and the operand.
pub type Change = (String, ConfigOperation, Option<String>);

/// New values by name. `None` resets a config to its default.
type Values = SmallMap<String, Option<String>>;

impl Plan<'_> {
    /// Changes individual configs of a topic, atomically.
    pub fn alter_configs(
        &mut self,
        topic: &Topic,
        changes: &[Change],
    ) -> Result<(), MetadataError> {
        if let [(name, operation, value)] = changes
            && name == PLACED
        {
            let is_placed = *operation == ConfigOperation::Set && value.as_deref() == Some("true");
            self.records.extend(topic.mark_placed(is_placed));
            return Ok(());
        }
        let (set, values) = self.altered(&topic.configs, changes)?;
        self.check_together(&set)?;
        let record = |(name, value)| Record::TopicConfig { topic: topic.id, name, value };
        self.records.extend(values.into_iter().map(record));
        self.forget_eligible(topic, &Policy::new(&set, self.image.defaults()));
        Ok(())
    }

    /// Changes individual cluster-wide topic defaults, atomically.
    pub fn alter_defaults(&mut self, changes: &[Change]) -> Result<(), MetadataError> {
        let own = self.image.own_defaults();
        let sets = changes.iter().filter(|(_, operation, _)| *operation != ConfigOperation::Delete);
        if let Some((name, ..)) = sets.into_iter().find(|(name, ..)| own.contains_key(name)) {
            let why = format!(
                "{name} is set in [topic_defaults] in weir.toml, which takes precedence. Change it \
                 there."
            );
            return Err(MetadataError::new(ErrorCode::INVALID_CONFIG, why));
        }
        let (mut defaults, values) = self.altered(self.image.cluster_defaults(), changes)?;
        defaults.extend(own.clone());
        self.check_together(&defaults)?;
        let record = |(name, value)| Record::TopicDefault { name, value };
        self.records.extend(values.into_iter().map(record));
        for topic in self.image.topics() {
            self.forget_eligible(topic, &Policy::new(&topic.configs, &defaults));
        }
        Ok(())
    }

    /// Applies `changes` to `set`. Returns the resulting configs and the changed values.
    fn altered(
        &self,
        set: &Configs,
        changes: &[Change],
    ) -> Result<(Configs, Values), MetadataError> {
        let (mut altered, mut values) = (set.clone(), Values::new());
        for (name, operation, value) in changes {
            let new = self.altered_one(set, name, *operation, value.as_deref())?;
            configs::set(&mut altered, name, new.as_deref());
            if values.insert(name.clone(), new).is_some() {
                return super::invalid(format!("Error due to duplicate config keys: {name}"));
            }
        }
        Ok((altered, values))
    }

    /// Clears the eligible leader replicas of partitions that meet a lowered `min.insync.replicas`,
    /// because their leaders now commit without those replicas.
    fn forget_eligible(&mut self, topic: &Topic, policy: &Policy) {
        for (index, number) in (0..).zip(&topic.partitions) {
            let Some(state) = self.image.state(*number) else { continue };
            let required = state.in_sync_required(policy.min_insync_replicas);
            if state.elr.is_empty() || state.isr.len() < required {
                continue;
            }
            let state = PartitionState {
                elr: Vec::new(),
                partition_epoch: state.partition_epoch.saturating_add(1),
                ..state.clone()
            };
            self.records.push(Record::Partition { topic: topic.id, index, state });
        }
    }

    pub(super) fn check_together(&self, set: &Configs) -> Result<(), MetadataError> {
        configs::validate_together(set, self.image.defaults())
            .map_err(|why| MetadataError::new(ErrorCode::INVALID_CONFIG, why))
    }

    /// Replaces all configs of a topic, as the legacy AlterConfigs does.
    pub fn replace_configs(
        &mut self,
        topic: &Topic,
        configs: &[(String, Option<String>)],
    ) -> Result<(), MetadataError> {
        let removed = topic.configs.keys().filter(|name| !configs.iter().any(|(n, _)| n == *name));
        let deletes = removed.map(|name| (name.clone(), ConfigOperation::Delete, None));
        let sets = configs.iter().map(|(name, value)| match value {
            Some(value) => (name.clone(), ConfigOperation::Set, Some(value.clone())),
            None => (name.clone(), ConfigOperation::Delete, None),
        });
        self.alter_configs(topic, &deletes.chain(sets).collect::<Vec<Change>>())
    }

    fn altered_one(
        &self,
        set: &Configs,
        name: &str,
        operation: ConfigOperation,
        value: Option<&str>,
    ) -> Result<Option<String>, MetadataError> {
        let Some(definition) = configs::definition(name) else {
            let message = format!("Unknown topic config name: {name}");
            return Err(MetadataError::new(ErrorCode::INVALID_CONFIG, message));
        };
        let is_list = matches!(definition.kind, Kind::ListOf(_));
        let operand = || {
            value.ok_or_else(|| {
                let message = format!("Null value not supported for : {name}");
                MetadataError::new(ErrorCode::INVALID_REQUEST, message)
            })
        };
        if matches!(operation, ConfigOperation::Append | ConfigOperation::Subtract) && !is_list {
            let message = format!("Config value append is not allowed for config key: {name}");
            return Err(MetadataError::new(ErrorCode::INVALID_CONFIG, message));
        }
        let current = configs::effective(name, set, self.image.defaults());
        let mut elements: Vec<&str> = configs::elements(current).collect();
        let new = match operation {
            ConfigOperation::Delete => return Ok(None),
            ConfigOperation::Set => operand()?.to_string(),
            ConfigOperation::Append => {
                let more: Vec<&str> = configs::elements(operand()?).collect();
                elements.extend(more.into_iter().filter(|e| !current.split(',').any(|c| c == *e)));
                elements.join(",")
            }
            ConfigOperation::Subtract => {
                let less: Vec<&str> = configs::elements(operand()?).collect();
                elements.retain(|element| !less.contains(element));
                elements.join(",")
            }
        };
        // Skip unchanged values: clients may resend one that only an earlier release accepted.
        if set.get(name) != Some(&new) {
            check_config(name, &new)?;
        }
        Ok(Some(new))
    }
}

pub(super) fn check_config(name: &str, value: &str) -> Result<(), MetadataError> {
    configs::validate(name, value)
        .and_then(|()| configs::check_limits(name, value))
        .map_err(|why| MetadataError::new(ErrorCode::INVALID_CONFIG, why))
}
