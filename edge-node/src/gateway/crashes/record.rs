//! The record of recent runs, and the rule that decides from it whether to start in safe mode.
//!
//! | the previous run | evidence | effect |
//! |---|---|---|
//! | stopped, or failed to start | `running` is false | none |
//! | crashed | its last words | a crash |
//! | ran out of memory | the kernel's count of OOM kills has risen, or `memory_full` | a crash |
//! | hung the board | another boot id, and the watchdog or the loader reports a reset | a crash |
//! | lost power | another boot id | none |
//! | was killed | none of these | a kill |
//!
//! Why kills count less: tests use `kill -9` in place of a power cut, often many times in a row,
//! and expect queries to continue. They store records in between, which a gateway that is killed
//! for something that it does at every start hardly gets to.

use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

pub const VERSION: u32 = 1;
/// This many crashes in a row cause safe mode.
const CRASHES_MAX: u32 = 3;
/// So do this many unexplained kills, if no record was stored between them.
const KILLS_MAX: u32 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    version: u32,
    /// False once the run has been asked to stop, or has failed to start.
    running: bool,
    boot_id: String,
    oom_kills: Option<u64>,
    /// Whether the memory was almost used up when it was last checked.
    memory_full: bool,
    crashes: u32,
    kills: u32,
    /// The records ever written, as of the start that followed the first of the kills.
    records: u64,
    safe: bool,
    /// The cause of the last crash.
    cause: String,
}

/// The kernel's evidence of how the previous run ended.
#[derive(Clone, Debug, Default)]
pub struct Kernel {
    /// Empty if it is not known.
    pub boot_id: String,
    /// Processes killed for lack of memory since the boot, in any control group. The counter of the
    /// gateway's own group is of no use, because systemd and Docker recreate the group.
    pub oom_kills: Option<u64>,
    pub was_reset_by_watchdog: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    Crash(String),
    Kill,
    /// A stop, a failed start or a power cut.
    Harmless,
}

impl Kernel {
    pub fn read() -> Kernel {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let counters = read("/proc/vmstat");
        let oom_kills = counters.lines().find_map(|line| line.strip_prefix("oom_kill "));
        Kernel {
            boot_id: read("/proc/sys/kernel/random/boot_id").trim().into(),
            oom_kills: oom_kills.and_then(|count| count.parse().ok()),
            was_reset_by_watchdog: was_reset_by_watchdog(Path::new("/sys")),
        }
    }
}

/// Reads the cause of the last reset from the watchdog's driver, or from a Raspberry Pi's loader.
///
/// Linux's `bcm2835_wdt` never reports a reset, but the loader copies the register `PM_RSTS` into
/// the device tree. It reads 0x1000 after a power cut, and has the bit `HADWRF` after a watchdog
/// reset (raspberrypi/linux, issues 932 and 1586). A reboot sets that bit too, but an orderly one
/// stops the gateway first. A Pi 4 may reset itself once more, which looks like a power cut (issue
/// 4527 there).
pub fn was_reset_by_watchdog(sys: &Path) -> bool {
    const WDIOF_CARDRESET: u32 = 0x20;
    const HADWRF: u32 = 0x20;
    let driver = fs::read_to_string(sys.join("class/watchdog/watchdog0/bootstatus"));
    let loader = fs::read(sys.join("firmware/devicetree/base/chosen/bootloader/rsts"));
    let flags = driver.ok().and_then(|text| text.trim().parse::<u32>().ok());
    let register = loader.ok().and_then(|cell| cell.try_into().ok()).map(u32::from_be_bytes);
    flags.is_some_and(|it| it & WDIOF_CARDRESET != 0) || register.is_some_and(|it| it & HADWRF != 0)
}

impl Record {
    pub fn version(&self) -> u32 {
        self.version
    }

    pub fn is_of_boot(&self, kernel: &Kernel) -> bool {
        !self.boot_id.is_empty() && self.boot_id == kernel.boot_id
    }

    /// Starts the next run, and returns how the previous one ended.
    pub fn start(&mut self, last_words: &str, kernel: &Kernel) -> Ending {
        let ending = self.ending(last_words, kernel);
        match &ending {
            Ending::Crash(cause) => {
                self.crashes = self.crashes.saturating_add(1);
                self.cause.clone_from(cause);
                self.safe |= self.crashes >= CRASHES_MAX;
            }
            Ending::Kill => {
                self.kills = self.kills.saturating_add(1);
                self.safe |= self.kills >= KILLS_MAX;
            }
            Ending::Harmless => {}
        }
        (self.version, self.running, self.memory_full) = (VERSION, true, false);
        (self.boot_id, self.oom_kills) = (kernel.boot_id.clone(), kernel.oom_kills);
        ending
    }

    fn ending(&self, last_words: &str, kernel: &Kernel) -> Ending {
        // Some containers get a new boot id at each start, so the other evidence comes first.
        let oom_kills = self.oom_kills.zip(kernel.oom_kills);
        let cause = if !self.running {
            return Ending::Harmless;
        } else if !last_words.is_empty() {
            last_words
        } else if oom_kills.is_some_and(|(before, now)| now > before) {
            "a kill by the kernel for lack of memory"
        } else if self.memory_full {
            "a kill or a reboot while its memory was used up"
        } else if self.is_of_boot(kernel) {
            return Ending::Kill;
        } else if kernel.was_reset_by_watchdog {
            "a hang, after which the board's watchdog rebooted it"
        } else {
            return Ending::Harmless;
        };
        Ending::Crash(cause.into())
    }

    /// The reason for safe mode, as a clause; `None` if it is off.
    pub fn safe_mode_reason(&self) -> Option<String> {
        let Record { crashes, kills, cause, .. } = self;
        self.safe.then(|| match *crashes >= CRASHES_MAX {
            true => format!("it crashed {crashes} times in a row, last because of {cause}"),
            false => format!("it was killed {kills} times in a row, for an unknown reason"),
        })
    }

    /// Whether a long run would change the record.
    pub fn awaits_long_run(&self) -> bool {
        !self.safe && (self.crashes > 0 || self.kills > 0)
    }

    /// Forgets the earlier crashes, unless safe mode is the reason why this run has lasted.
    pub fn ran_long(&mut self) {
        if !self.safe {
            (self.crashes, self.kills, self.records) = (0, 0, 0);
            self.cause.clear();
        }
    }

    /// Notes the number of records ever written, once the log is open. If it has changed, the last
    /// kill is the first of a new series.
    pub fn opened_log(&mut self, records: u64) {
        if self.awaits_long_run() && self.kills > 0 && records != self.records {
            (self.kills, self.records) = (1, records);
        }
    }

    pub fn set_memory_full(&mut self, is_full: bool) {
        self.memory_full = is_full;
    }

    /// Ends safe mode. One more crash brings it back, and so does one more kill if kills caused it.
    pub fn resume(&mut self) {
        if std::mem::take(&mut self.safe) {
            self.crashes = self.crashes.max(CRASHES_MAX - 1);
        }
    }

    /// Notes a request to stop. Like a reload, a deliberate restart ends safe mode.
    pub fn stop(&mut self) {
        self.ran_long();
        self.resume();
        self.running = false;
    }

    /// Notes that the run ends with an error message, which proves nothing about the crashes.
    pub fn fail(&mut self) {
        self.running = false;
    }
}
