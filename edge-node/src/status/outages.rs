//! The periods in which the gateway was off, which do not count as the silence of a sensor.
//!
//! An outage lasts from the log's last write to the next start. `outages.json` in the data
//! directory keeps the latest ones, so that a second restart does not undo the first. It is written
//! once after each long outage, and again if a time server then corrects the clock.

use crate::driver::is_clock_synchronized;
use crate::storage::{PRIVATE_FILE, Store, replace};
use log::warn;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;
use weir_admin::readings::Outage;
use weir_admin::text::moment::Moment;
use weir_net::runtime::lock;

/// The version of the file's format.
const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 16 << 10;
/// Enough for two weeks of a gateway that is off every night.
const OUTAGES_MAX: usize = 16;
/// A shorter outage is forgotten at the next restart.
const SAVED_MS_MIN: i64 = 60_000;

pub struct Outages {
    path: PathBuf,
    started: Instant,
    state: Mutex<State>,
}

struct State {
    earlier: Vec<Outage>,
    /// The outage before this run; `None` if the log is new.
    last: Option<Outage>,
    /// A board without a battery starts at the time of its shutdown.
    awaits_time_server: bool,
    is_saved: bool,
}

#[derive(Serialize, Deserialize)]
struct File {
    version: u32,
    outages: Vec<Outage>,
}

impl Outages {
    pub fn open(directory: &Path, store: &Store) -> Outages {
        // A block device has no time of its last write. The records show when the outage began.
        let written_ms = store.written_ms.or((store.bytes > 0).then_some(0));
        let path = directory.join("outages.json");
        let text = written_ms.and_then(|_| weir_net::text::read(&path, FILE_BYTES_MAX).ok());
        let state = State {
            earlier: text.and_then(|text| decode(&text)).unwrap_or_default(),
            last: written_ms.map(|from_ms| Outage { from_ms, to_ms: Moment::now().0 }),
            awaits_time_server: written_ms.is_some() && !is_clock_synchronized(),
            is_saved: false,
        };
        Outages { path, started: Instant::now(), state: Mutex::new(state) }
    }

    pub fn list(&self) -> Vec<Outage> {
        lock(&self.state).list()
    }

    /// Follows a correction of the clock, and saves a long outage.
    pub fn update(&self) {
        let mut state = lock(&self.state);
        if state.awaits_time_server && is_clock_synchronized() {
            let to_ms = Moment::now().0 - self.started.elapsed().as_millis() as i64;
            state.last = state.last.map(|last| Outage { to_ms, ..last });
            (state.awaits_time_server, state.is_saved) = (false, false);
        }
        let is_long = state.last.is_some_and(|it| it.to_ms - it.from_ms >= SAVED_MS_MIN);
        if !std::mem::replace(&mut state.is_saved, true) && is_long {
            let (path, json) = (self.path.clone(), encode(state.list()));
            let write = move || {
                if let Err(error) = replace(&path, json, PRIVATE_FILE) {
                    warn!(
                        "cannot write {}: {error}. After a restart, sensors may count as silent \
                         until their next reading",
                        path.display()
                    );
                }
            };
            // The status must not wait for a card that hangs.
            smol::unblock(write).detach();
        }
    }
}

impl State {
    /// The latest outages, oldest first and without overlaps.
    fn list(&self) -> Vec<Outage> {
        let mut list: Vec<Outage> = Vec::new();
        for &Outage { from_ms, to_ms } in self.earlier.iter().chain(&self.last) {
            // These were dated by a clock that has since been set back.
            list.retain(|earlier| earlier.to_ms <= to_ms);
            let from_ms = list.last().map_or(from_ms, |previous| previous.to_ms.max(from_ms));
            list.extend((from_ms < to_ms).then_some(Outage { from_ms, to_ms }));
        }
        list.split_off(list.len().saturating_sub(OUTAGES_MAX))
    }
}

fn encode(outages: Vec<Outage>) -> String {
    serde_json::to_string(&File { version: VERSION, outages }).expect("outages are plain data")
}

fn decode(json: &str) -> Option<Vec<Outage>> {
    let file: File = serde_json::from_str(json).ok()?;
    (file.version == VERSION).then_some(file.outages)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outages(periods: &[(i64, i64)]) -> Vec<Outage> {
        periods.iter().map(|&(from_ms, to_ms)| Outage { from_ms, to_ms }).collect()
    }

    #[test]
    fn version_1_keeps_its_bytes() {
        let json = r#"{"version":1,"outages":[{"from_ms":5,"to_ms":9}]}"#;
        assert_eq!(encode(outages(&[(5, 9)])), json);
        assert_eq!(decode(json), Some(outages(&[(5, 9)])));
        assert_eq!(decode(&json.replace(":1", ":2")), None);
    }

    #[test]
    fn outages_neither_overlap_nor_lie_in_the_future() {
        let list = |last| {
            let (earlier, last) = (outages(&[(1, 2), (5, 9)]), outages(&[last]).pop());
            State { earlier, last, awaits_time_server: false, is_saved: false }.list()
        };
        assert_eq!(list((0, 20)), outages(&[(1, 2), (5, 9), (9, 20)]));
        assert_eq!(list((10, 4)), outages(&[(1, 2)]));
    }
}
