//! Counts crashes, and starts a gateway that keeps crashing in safe mode.
//!
//! [`record`] has the rule, and [`file`] keeps its state between runs. Neither reads the wall
//! clock. A run writes one block when it starts and when it stops, and a few more after a crash.

mod file;
mod record;
#[cfg(test)]
mod tests;

use crate::machine::gauge::Gauge;
use file::{Paths, RunsFile};
use log::{debug, error, warn};
use record::{Ending, Kernel, Record};
use sd_notify::NotifyState;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use weir_core::node::Status;
use weir_net::SafeMode;
use weir_net::runtime::{lock, tick, unblock};

/// A run that lasts this long ends a series of crashes. A gateway that crashes less often is of
/// more use with its queries and sinks than without them.
const LONG_RUN: Duration = Duration::from_secs(600);
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub struct Crashes {
    record: Mutex<Record>,
    /// `None` if there is no place to write it.
    file: Option<RunsFile>,
    safe_mode: SafeMode,
}

impl Crashes {
    /// Finds out how the previous run ended, and records this one. The caller must have locked the
    /// data directory.
    pub fn open(data: &Path) -> Arc<Crashes> {
        let (paths, kernel) = (Paths::of(data), Kernel::read());
        let (mut record, last_words) = paths.read(&kernel);
        if let Ending::Crash(cause) = record.start(&last_words, &kernel) {
            warn!("the previous run of the gateway crashed because of {cause}");
        }
        let file = paths.create(&record).and_then(|file| file.receive_last_words().map(|()| file));
        let file = file.inspect_err(|error| {
            let path = paths.card.display();
            warn!("cannot write {path}: {error}. Repeated crashes will not lead to safe mode");
        });
        let safe_mode = record.safe_mode_reason().map(SafeMode::on).unwrap_or_default();
        let crashes = Crashes { record: Mutex::new(record), file: file.ok(), safe_mode };
        if let Some(notice) = crashes.notice() {
            error!("{notice}");
        }
        Arc::new(crashes)
    }

    pub fn safe_mode(&self) -> &SafeMode {
        &self.safe_mode
    }

    /// The message for the operator, while safe mode is on.
    pub fn notice(&self) -> Option<String> {
        self.safe_mode.reason().map(|reason| {
            format!(
                "the gateway is in safe mode, because {reason}. It takes and mirrors readings, but \
                 queries, sinks and the schema registry are paused on it. Reload it to resume them"
            )
        })
    }

    /// Sets the line that `systemctl status` shows.
    pub fn notify_serving(&self) {
        let status = self.notice().unwrap_or_else(|| "serving".into());
        let _ = sd_notify::notify(&[NotifyState::Status(&status)]);
    }

    /// Call this when the log has been recovered. `status` is called only after a kill.
    pub fn opened_log(&self, status: impl FnOnce() -> Status) {
        if !lock(&self.record).awaits_long_run() {
            return;
        }
        // The gateway writes to its internal topics at every start. Schemas come from clients.
        let topics = status().topics.into_iter();
        let topics = topics.filter(|topic| !topic.internal || topic.name == weir_schema::TOPIC);
        let ends = topics.flat_map(|topic| topic.partitions).map(|it| it.log_end.max(0) as u64);
        let records = ends.fold(0, u64::wrapping_add);
        self.update(&|record| record.opened_log(records));
    }

    /// Ends safe mode, and returns whether it was on.
    pub fn resume(&self) -> bool {
        self.update(&Record::resume);
        let was_on = self.safe_mode.end();
        if was_on {
            self.notify_serving();
        }
        was_on
    }

    /// Call this when the gateway is asked to stop.
    pub fn stopping(&self) {
        self.update(&Record::stop);
    }

    /// Call this when the gateway ends with an error message.
    pub fn failed(&self) {
        self.update(&Record::fail);
    }

    /// Notes when the run has lasted long, and whether the memory is used up. The latter is the
    /// only trace of a kill by systemd-oomd, or of a reboot by a watchdog that does not report it.
    pub async fn watch(self: Arc<Self>) {
        let (gauge, mut is_full, mut since) = (Gauge::default(), false, Some(Instant::now()));
        loop {
            tick(MEMORY_CHECK_INTERVAL).await;
            if self.safe_mode.is_on() {
                since = Some(Instant::now());
            }
            if since.take_if(|since| since.elapsed() >= LONG_RUN).is_some()
                && lock(&self.record).awaits_long_run()
            {
                self.update_durably(Record::ran_long).await;
            }
            if gauge.is_full(is_full) != is_full {
                is_full = !is_full;
                self.update_durably(move |record| record.set_memory_full(is_full)).await;
                unblock(crate::machine::recent::save).await;
            }
        }
    }

    /// Writes on another thread, because the node's must not wait for the card.
    async fn update_durably(self: &Arc<Self>, change: impl Fn(&mut Record) + Send + 'static) {
        let crashes = self.clone();
        let update = move || {
            crashes.update(&change);
            if let Some(Err(error)) = crashes.file.as_ref().map(RunsFile::flush) {
                debug!("cannot flush the record of runs: {error}");
            }
        };
        unblock(update).await;
    }

    fn update(&self, change: &dyn Fn(&mut Record)) {
        let mut record = lock(&self.record);
        let before = record.clone();
        change(&mut record);
        // The storage reports a card that fails, and the next start uses memory instead.
        if let Some(file) = self.file.as_ref().filter(|_| *record != before)
            && let Err(error) = file.write(&record)
        {
            debug!("cannot write the record of runs: {error}");
        }
    }
}
