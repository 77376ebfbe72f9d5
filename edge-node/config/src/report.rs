//! The settings as `weir config show`, the console and the HTTP API present them.

use super::{Config, Setting};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use weir_protocol::auth::Local;
use weir_protocol::small::OrderBy;

#[derive(Deserialize, Serialize)]
pub struct Report {
    pub settings: Vec<Row>,
}

#[derive(Deserialize, Serialize)]
pub struct Row {
    pub key: String,
    #[serde(flatten)]
    pub in_force: Entry,
    /// The value that a restart will apply, if a reload could not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_restart: Option<Entry>,
}

#[derive(Deserialize, Serialize)]
pub struct Entry {
    /// `None` if the key is not set and has no fixed default.
    pub value: Option<String>,
    /// The kind of origin.
    pub source: String,
    /// The file and line, or the variable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
}

impl Config {
    pub fn report(&self) -> Report {
        let pending = self.pending_settings();
        let mut unmatched: HashMap<_, _> = pending.iter().map(|it| (&*it.key, it)).collect();
        let row = |in_force: &Setting, pending: Option<&Setting>| Row {
            key: in_force.key.clone(),
            in_force: Entry::new(in_force),
            after_restart: pending.map(Entry::new),
        };
        let in_force = self.settings().iter();
        let mut settings: Vec<Row> =
            in_force.map(|it| row(it, unmatched.remove(&*it.key))).collect();
        let added = pending.iter().filter(|it| unmatched.contains_key(&*it.key));
        settings.extend(added.map(|it| row(&Setting::new(it.key.clone(), None), Some(it))));
        settings.order_by_key(|row| row.key.split('.').next().map(String::from));
        Report { settings }
    }
}

impl Report {
    /// Replaces the defaults of `[auth]` with what a running gateway enforces. They differ if it
    /// has required logins before and has lost that setting.
    pub fn with_access(mut self, local: &Local) -> Report {
        for Row { key, in_force, .. } in &mut self.settings {
            let enforced = match &**key {
                "auth.anonymous" => local.anonymous.to_string(),
                "auth.default" => local.default.name().to_lowercase(),
                _ => continue,
            };
            if in_force.value.as_ref() != Some(&enforced) {
                *in_force =
                    Entry { value: Some(enforced), source: "remembered".into(), place: None };
            }
        }
        self
    }
}

impl Entry {
    fn new(setting: &Setting) -> Entry {
        Entry {
            value: Some(setting.value.clone()).filter(|value| !value.is_empty()),
            source: setting.origin.kind().into(),
            place: setting.origin.place(),
        }
    }

    pub fn value_text(&self) -> &str {
        self.value.as_deref().unwrap_or("-")
    }

    /// The origin, as in `default` or `file weir.toml:7`.
    pub fn source_text(&self) -> String {
        match &self.place {
            Some(place) => format!("{} {place}", self.source),
            None => self.source.clone(),
        }
    }
}
