//! The results of this gateway's dealings with its site, for the status.

use crate::status::Difference;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use weir_net::runtime::lock;

/// The time that an operator's script may take to reload one gateway after another.
const REPORT_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Dealings {
    /// By gateway: how it differs from this one, and since when.
    compared: Mutex<BTreeMap<i32, (Vec<Difference>, Instant)>>,
    join_error: Mutex<Option<String>>,
    turn: Mutex<()>,
}

/// The JSON keys are a published interface.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub node: i32,
    pub differences: Vec<Difference>,
    /// The gateways that are offline, or run a release that does not compare its settings.
    pub unknown: Vec<i32>,
}

impl Dealings {
    /// The differences that have lasted for a while.
    pub fn differences(&self) -> Vec<Difference> {
        let compared = lock(&self.compared);
        let lasting = compared.values().filter(|(_, since)| since.elapsed() > REPORT_AFTER);
        lasting.flat_map(|(differences, _)| differences.clone()).collect()
    }

    pub fn comparison(&self, node: i32, others: impl Iterator<Item = i32>) -> Comparison {
        let compared = lock(&self.compared);
        let differences = compared.values().flat_map(|it| it.0.clone()).collect();
        let unknown = others.filter(|id| !compared.contains_key(id)).collect();
        Comparison { node, differences, unknown }
    }

    pub fn join_error(&self) -> Option<String> {
        lock(&self.join_error).clone()
    }

    /// Returns whether the error is a new one.
    pub(super) fn set_join_error(&self, why: &str) -> bool {
        lock(&self.join_error).replace(why.into()).as_deref() != Some(why)
    }

    pub(super) fn set_compared(&self, all: impl Iterator<Item = (i32, Vec<Difference>)>) {
        let mut compared = lock(&self.compared);
        let before = std::mem::take(&mut *compared);
        for (node, differences) in all {
            let since = before.get(&node).filter(|it| !it.0.is_empty()).map(|it| it.1);
            compared.insert(node, (differences, since.unwrap_or_else(Instant::now)));
        }
    }

    /// Hold the guard while the invitations or the kept settings change.
    pub(super) fn take_turn(&self) -> MutexGuard<'_, ()> {
        lock(&self.turn)
    }
}
