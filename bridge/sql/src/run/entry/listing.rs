//! Keeps the list of a query's alarms, and stores it for the other gateways of the site.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Entry;
use crate::alarms::Alarms;
use crate::catalog::{Definition, Entries, PROGRESS, Progress, Query, VERSION};
use crate::run::outbox::Outbox;
use crate::run::task::Task;
use crate::shared::Shared;
use weir_net::runtime::wall_ms;

/// A long list is stored less often than it changes, to write no more than this.
const BYTES_PER_SECOND: u64 = 2 << 10;

pub struct Listing {
    /// The list as of the last commit, and the one for the next if it differs.
    committed: Arc<Alarms>,
    next: Option<Alarms>,
    is_stored: bool,
    store_from: Instant,
}

impl Entry {
    /// Its id and its alarms, once it has started.
    pub fn alarms(&self) -> Option<(u64, Arc<Alarms>)> {
        Some((self.query().id, self.listing.as_ref()?.committed.clone()))
    }

    pub fn note_cut(&mut self, shared: &Shared) {
        if let Some((running, cut)) = self.running.as_mut().zip(shared.last_cut()) {
            running.task.note_cut(cut);
        }
    }

    /// Makes the last commit of a session record how long the sensors have been silent.
    pub fn note_end(&mut self) {
        if let Some(running) = self.running.as_mut().filter(|it| it.task.awaits_readings()) {
            running.changed_at.get_or_insert_with(Instant::now);
        }
    }
}

impl Listing {
    pub fn new((definition, query): (&Definition, &Query), all: &Entries<Progress>) -> Listing {
        let stored = query.stored_alarms(all);
        let none = Alarms { is_known: !definition.may_have_alarm(), ..Alarms::default() };
        Listing {
            is_stored: stored.is_some() || none.is_known,
            committed: Arc::new(stored.cloned().unwrap_or(none)),
            next: None,
            store_from: Instant::now(),
        }
    }

    /// Returns to the last commit, as the query does when it stops.
    pub fn roll_back(&mut self) {
        self.next = None;
    }

    pub fn update(&mut self, task: &mut Task) {
        if task.has_alarm_news() {
            let mut next = self.next.take().unwrap_or_else(|| Alarms::clone(&self.committed));
            task.list_alarms(&mut next);
            self.next = (next != *self.committed).then_some(next);
        }
    }

    pub fn needs_commit(&self) -> bool {
        self.next.is_some() || self.is_storing()
    }

    /// Adds the list to the outbox of `__queries` if that is due. Returns false if it does not fit.
    pub fn save(&mut self, query: &Query, outbox: &mut Outbox) -> bool {
        if let Some(next) = self.next.take() {
            (self.committed, self.is_stored) = (Arc::new(next), false);
        }
        if !self.is_storing() {
            return true;
        }
        let alarms = Some(Alarms::clone(&self.committed));
        let record = Progress { version: VERSION, alarms, ..Progress::default() };
        let value = serde_json::to_vec(&record).expect("it is plain data");
        let pause = Duration::from_secs(value.len() as u64 / BYTES_PER_SECOND);
        (self.is_stored, self.store_from) = (true, Instant::now() + pause);
        let key = query.alarms_key();
        outbox.push_to(PROGRESS as usize, wall_ms(), (Some(key.as_bytes()), Some(&value)), &[])
    }

    fn is_storing(&self) -> bool {
        !self.is_stored && self.committed.is_known && Instant::now() >= self.store_from
    }
}
