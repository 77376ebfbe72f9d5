//! The configuration and the mode of a subject or of the whole registry.

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Mode {
    #[default]
    Readwrite,
    Readonly,
    /// Set on the registry, this overrides the modes of all subjects.
    ReadonlyOverride,
    /// Clients choose ids and versions, and compatibility is not checked.
    Import,
}

/// The fields of Confluent's `/config`. This also parses a response to `GET /config`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// Another subject that this name stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_fields: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validate_rules: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    /// A metadata property. Compatibility is checked only between versions that agree on it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_rule_set: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub override_rule_set: Option<Value>,
}

impl Config {
    /// Fills the fields that are not set from `base`.
    pub fn or(self, base: Config) -> Config {
        Config {
            alias: self.alias.or(base.alias),
            normalize: self.normalize.or(base.normalize),
            validate_fields: self.validate_fields.or(base.validate_fields),
            validate_rules: self.validate_rules.or(base.validate_rules),
            compatibility_level: self.compatibility_level.or(base.compatibility_level),
            compatibility_group: self.compatibility_group.or(base.compatibility_group),
            default_metadata: self.default_metadata.or(base.default_metadata),
            override_metadata: self.override_metadata.or(base.override_metadata),
            default_rule_set: self.default_rule_set.or(base.default_rule_set),
            override_rule_set: self.override_rule_set.or(base.override_rule_set),
        }
    }
}
