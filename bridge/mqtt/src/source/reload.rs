//! Matches the configured sources to those that run.
//!
//! A source keeps its number for as long as it is configured, since its connection and its task
//! refer to it by that. The number of a removed source is used again.

use super::{Source, Sources, State};
use crate::rules::settings;
use crate::status::SourceStatus;

impl Sources {
    /// Returns for each of the `wanted` sources its number, if it runs with just these settings.
    pub fn unchanged(&self, wanted: &[Source]) -> Vec<Option<usize>> {
        let mut unmatched = self.numbers.clone();
        let find = |source: &Source| {
            let at = unmatched.iter().position(|it| self.get(*it).settings == source.settings)?;
            Some(unmatched.remove(at))
        };
        wanted.iter().map(find).collect()
    }

    /// Replaces the sources, of which the changed and removed ones must have stopped. Returns the
    /// numbers of those to start.
    pub fn set(&mut self, wanted: &[Source], settings: &settings::Mqtt) -> Vec<usize> {
        self.receive_maximum = settings.receive_maximum;
        self.ledger_bytes = settings.memory.retained_bytes() / 2 / wanted.len().max(1);
        let kept = self.unchanged(wanted);
        let before = self.counters.status().sources;
        let mut free: Vec<_> =
            (0..self.all.len()).filter(|number| !kept.contains(&Some(*number))).collect();
        for &number in &free {
            // This frees its ledger and its connection.
            self.all[number] = State::new(self.get(number), number, &self.counters);
        }
        self.numbers.clear();
        let mut added = Vec::new();
        for (source, kept) in wanted.iter().zip(kept) {
            let number = kept.or_else(|| free.pop()).unwrap_or(self.all.len());
            if kept.is_none() {
                let state = State::new(source, number, &self.counters);
                match self.all.get_mut(number) {
                    Some(old) => *old = state,
                    None => self.all.push(state),
                }
                self.counters.set_source(number, continued_status(source, &before));
                added.push(number);
            }
            self.traffic(number).ledger().set_bytes_max(self.ledger_bytes);
            self.numbers.push(number);
        }
        self.counters.show_sources(&self.numbers);
        added
    }
}

/// The status of a source that starts, with the totals of one that had its name.
fn continued_status(source: &Source, before: &[SourceStatus]) -> SourceStatus {
    let new = source.status();
    let Some(old) = before.iter().find(|old| old.name == new.name) else { return new };
    let SourceStatus { messages, acks, reconnects, published, dropped, retried, .. } = *old;
    let sessions_lost = old.sessions_lost;
    SourceStatus { messages, acks, reconnects, published, dropped, retried, sessions_lost, ..new }
}
