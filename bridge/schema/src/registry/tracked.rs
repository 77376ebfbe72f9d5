//! Keeps the latest versions of the subjects that MQTT rules use, parsed and ready.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_channel::{Receiver, Sender};
use weir_net::budget::{Budget, Pool, Shortage};
use weir_protocol::small::SmallMap;

use super::cache::is_same;
use crate::format::{Footprint, Invalid, Schema};
use crate::lock;
use crate::state::{Resolved, State};

/// Bounds the memory for parsed schemas.
const SUBJECTS_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub struct Version {
    pub id: u32,
    pub version: u32,
    pub schema: Arc<Schema>,
}

#[derive(Clone, Debug)]
pub enum Latest {
    /// Not known yet. The change counter moves when it is.
    Loading,
    /// The subject does not exist, or all its versions are deleted.
    Missing,
    /// The central registry cannot provide the subject now, for this reason.
    Unavailable(String),
    /// The stored schema cannot be parsed.
    Invalid(Invalid),
    Found(Version),
}

/// A subject's latest version number and schema before parsing.
type Source = (u32, Result<Resolved, Invalid>);

pub struct Tracked {
    budget: Budget,
    /// Whether only versions that a central registry has assigned count.
    has_upstream: bool,
    /// Locked only briefly, because the MQTT thread reads it.
    latest: Mutex<SmallMap<String, Latest>>,
    /// The sources of `latest`. Locked for a whole update.
    sources: Mutex<SmallMap<String, Source>>,
    changes: AtomicU64,
    /// A channel that is closed and replaced at each change, which wakes all its receivers.
    signal: Mutex<(Sender<()>, Receiver<()>)>,
}

impl Tracked {
    pub fn new(budget: Budget, has_upstream: bool) -> Tracked {
        Tracked {
            budget,
            has_upstream,
            latest: Mutex::default(),
            sources: Mutex::default(),
            changes: AtomicU64::new(0),
            signal: Mutex::new(async_channel::bounded(1)),
        }
    }

    /// Returns `None` for a new subject, which the next update loads.
    pub fn get(&self, subject: &str) -> Option<Latest> {
        let mut latest = lock(&self.latest);
        if let Some(known) = latest.get(subject) {
            return Some(known.clone());
        }
        if latest.len() >= SUBJECTS_MAX {
            let problem = format!("rules use more than {SUBJECTS_MAX} subjects");
            return Some(Latest::Invalid(Invalid(problem)));
        }
        latest.insert(subject.into(), Latest::Loading);
        None
    }

    pub fn subjects(&self) -> Vec<String> {
        lock(&self.latest).keys().cloned().collect()
    }

    pub fn is_loading(&self) -> bool {
        lock(&self.latest).values().any(|latest| matches!(latest, Latest::Loading))
    }

    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub async fn changed(&self, seen: u64) {
        loop {
            let signal = lock(&self.signal).1.clone();
            if self.changes() != seen {
                return;
            }
            let _ = signal.recv().await;
        }
    }

    /// Parses the versions of these subjects that have changed. `missing` gives the state of a
    /// subject that has none.
    pub fn update(&self, state: &State, subjects: Vec<String>, missing: &dyn Fn(&str) -> Latest) {
        let mut sources = lock(&self.sources);
        for subject in subjects {
            let version = state.latest_version(state.unalias(&subject));
            let version = version.filter(|it| !self.has_upstream || state.is_from_upstream(it.id));
            let source = version.map(|it| (it.number, state.resolve(it.id, &it.definition)));
            let latest = match source {
                Some(source)
                    if sources.get(&subject).is_some_and(|it| is_unchanged(it, &source)) =>
                {
                    continue;
                }
                Some(source) => {
                    sources.insert(subject.clone(), source.clone());
                    parse(source, &self.budget)
                }
                None => {
                    sources.remove(&subject);
                    missing(&subject)
                }
            };
            match (lock(&self.latest).get(&subject), &latest) {
                (_, Latest::Loading) | (Some(Latest::Missing), Latest::Missing) => continue,
                (Some(Latest::Unavailable(old)), Latest::Unavailable(new)) if old == new => {
                    continue;
                }
                _ => {}
            }
            lock(&self.latest).insert(subject, latest);
            self.changes.fetch_add(1, Ordering::Release);
            *lock(&self.signal) = async_channel::bounded(1);
        }
    }
}

fn is_unchanged(known: &Source, source: &Source) -> bool {
    match (known, source) {
        ((number, Ok(one)), (other_number, Ok(other))) => {
            number == other_number && is_same(one, other)
        }
        _ => known == source,
    }
}

/// Readings must not wait for the budget, so the memory is taken even if it is not free. Only a
/// schema that would never fit is rejected.
fn parse((version, resolved): Source, budget: &Budget) -> Latest {
    let found = resolved.and_then(|resolved| {
        let Footprint { peak_bytes, kept_bytes } = resolved.footprint();
        if peak_bytes > budget.bytes_max(Pool::Work) {
            return Err(Invalid(Shortage { bytes: peak_bytes, is_permanent: true }.to_string()));
        }
        let (mut scratch, mut kept) = (budget.empty(Pool::Work), budget.empty(Pool::State));
        scratch.force_resize(peak_bytes);
        kept.force_resize(kept_bytes);
        Ok(Version { id: resolved.id, version, schema: Arc::new(resolved.parse()?.holding(kept)) })
    });
    found.map_or_else(Latest::Invalid, Latest::Found)
}
