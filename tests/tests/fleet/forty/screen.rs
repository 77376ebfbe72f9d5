//! The output of `weir fleet`, and what it must show for each fate.

use super::cards::Site;
use super::{Fate, NEVER};
use crate::fleet::harness::{LIMIT, centre};
use serde_json::Value;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use weir_tests::{long, say, wait_patiently};

/// These problems depend on the machine that runs the test.
const OF_THE_MACHINE: [&str; 2] = ["clock", "wear"];

/// The states that this test causes, worst first.
const ORDER: [&str; 4] = ["silent", "missing", "stopped", "conflict"];

/// The rows of this test's sites. Other tests report to the same topic.
pub struct Screen(Vec<Value>);

impl Screen {
    pub fn read() -> Screen {
        let (fleet, code) = json(&["list"]);
        assert_eq!(code, i32::from(fleet["ok"] != true), "{fleet}");
        let rows = fleet["sites"].as_array().unwrap().iter();
        Screen(rows.filter(|row| text(&row["name"]).starts_with("forty-")).cloned().collect())
    }

    /// The one row of a site.
    pub fn row(&self, name: &str) -> &Value {
        let rows: Vec<&Value> = self.0.iter().filter(|row| row["name"] == name).collect();
        assert_eq!(rows.len(), 1, "{name} in {self}");
        rows[0]
    }

    pub fn assert_worst_first(&self) {
        let rank = |row: &Value| match ORDER.iter().position(|state| row["state"] == *state) {
            Some(rank) => rank,
            None if !kinds(row).is_empty() => ORDER.len(),
            None => ORDER.len() + 1,
        };
        assert!(self.0.iter().map(rank).is_sorted(), "{self}");
    }

    /// These hold at any moment, however slow the machine is.
    fn assert_no_false_claims(&self, sites: &[Site]) {
        assert_eq!(self.0.len(), sites.len() + 1, "{self}");
        assert_eq!(self.row(NEVER)["state"], "missing", "{self}");
        for site in sites {
            let row = self.row(&site.name);
            let (kinds, report) = (kinds(row), &row["report"]);
            let has_two_cards = matches!(site.fate, Fate::Twin | Fate::Copied);
            assert!(has_two_cards || !kinds.contains(&"conflict"), "{:?}: {row}", site.fate);
            assert!(!kinds.contains(&"invalid"), "{:?}: {row}", site.fate);
            if kinds.contains(&"silent") && report["stopped"] != true {
                assert!(row["age_seconds"].as_u64() >= report["next_seconds"].as_u64(), "{row}");
            }
        }
    }
}

impl fmt::Display for Screen {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.0.iter().try_for_each(|row| write!(f, "\n{} {}", row["name"], row["problems"]))
    }
}

/// Waits until each site's row has satisfied `is_right`, with a new report unless it is silent. The
/// rows need not do so at the same time, because on a busy machine any site may be late.
pub fn await_all(sites: &[Site], is_right: fn(&Site, &Value) -> bool) -> Screen {
    let (mut waiting, mut rows): (Vec<&Site>, _) = (sites.iter().collect(), String::new());
    let started_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let is_stale =
        |row: &Value| row["state"] != "silent" && row["reported_ms"].as_u64() < Some(started_ms);
    let screen = wait_patiently(LIMIT, || {
        let screen = Screen::read();
        screen.assert_no_false_claims(sites);
        waiting.retain(|site| {
            let row = screen.row(&site.name);
            is_stale(row) || !is_right(site, row)
        });
        if waiting.is_empty() {
            return Some(screen);
        }
        let row = |site: &&Site| format!("\n{:?}: {}", site.fate, screen.row(&site.name));
        rows = waiting.iter().map(row).collect();
        std::thread::sleep(Duration::from_secs(1));
        None
    });
    screen.unwrap_or_else(|| panic!("these rows are still wrong after {LIMIT:?}:{rows}"))
}

/// The site reports, all of its gateways are up, and nothing is wrong.
pub fn is_well(site: &Site, row: &Value) -> bool {
    kinds(row).is_empty() && is_current(site, row)
}

fn is_current(site: &Site, row: &Value) -> bool {
    let report = &row["report"];
    let running = site.gateways.iter().filter(|gateway| gateway.is_running()).count();
    row["expected"] == true
        && report["labels"]["test"] == "forty"
        && report["gateways"] == site.gateways.len()
        && report["gateways_up"] == running
        && !kinds(row).contains(&"silent")
}

pub fn shows_fate(site: &Site, row: &Value) -> bool {
    let report = &row["report"];
    match site.fate {
        Fate::Steady | Fate::Restarted => is_well(site, row),
        Fate::Cut | Fate::CutAndFull | Fate::Killed => {
            row["state"] == "silent" && report["stopped"] != true
        }
        // A shutdown does not wait long for its last report, so a busy machine may lose it.
        Fate::Stopped => row["state"] == "silent" && (report["stopped"] == true || !long()),
        Fate::PausedAndFull => {
            is_current(site, row)
                && kinds(row).contains(&"losing")
                && report["loss_in_seconds"] == 0
                && report["backlog_bytes"].as_u64() > Some(1 << 20)
        }
        Fate::Twin | Fate::Copied => row["state"] == "conflict",
        Fate::Replaced => is_well(site, row) && cards(row) == ["current", "replaced"],
        Fate::FailsOver => {
            let reporter = report["node"].as_u64().map(|node| &site.gateways[node as usize - 1]);
            is_current(site, row)
                && reporter.is_some_and(|gateway| gateway.is_running())
                && report["problems"].to_string().contains("GATEWAY OFFLINE")
                // It is a notice for as long as a reboot may take.
                && (!kinds(row).is_empty() || !long())
                && cards(row) == ["current"]
        }
    }
}

pub fn shows_recovery(site: &Site, row: &Value) -> bool {
    let report = &row["report"];
    match site.fate {
        // The loss stays on display.
        Fate::CutAndFull | Fate::PausedAndFull => {
            let mut problems = report["problems"].as_array().into_iter().flatten();
            is_current(site, row)
                && report["backlog_records"] == 0
                && problems.any(|problem| problem["label"] == "MIRROR GAPS")
        }
        Fate::Twin | Fate::Replaced => is_well(site, row) && cards(row) == ["current", "replaced"],
        _ => is_well(site, row) && report["backlog_records"] == 0,
    }
}

/// Checks the table and `show` for the sites that are down, whose state cannot change.
pub fn assert_table_and_details_agree(sites: &[Site]) {
    let table = centre().fleet(&["--label", "test=forty"]);
    assert_eq!(table.code, Some(1), "{table:?}");
    let line = |name: &str| {
        let mut lines = table.stdout.lines();
        let line = lines.find(|line| line.split_whitespace().next() == Some(name));
        line.unwrap_or_else(|| panic!("{name} is not in\n{}", table.stdout))
    };
    for site in sites {
        let line = line(&site.name).to_lowercase();
        if site.fate == Fate::Killed {
            assert!(line.contains("silent"), "{}", table.stdout);
            let (row, code) = json(&["show", &site.name]);
            assert_eq!((text(&row["state"]), code), ("silent", 1), "{row}");
        }
    }
    let (row, code) = json(&["show", &sites[0].name]);
    assert_eq!(code, i32::from(row["state"] != "ok"), "{row}");
    if long() {
        say(&table.stdout);
    }
}

pub fn assert_forgotten(name: &str) {
    centre().fleet(&["forget", name]).success();
    let screen = Screen::read();
    assert!(screen.0.iter().all(|row| row["name"] != name), "{screen}");
}

/// Runs `weir fleet ARGS --json`, and returns its output and exit code.
fn json(args: &[&str]) -> (Value, i32) {
    let output = centre().fleet(&[args, &["--json"]].concat());
    let value = serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (value, output.code.unwrap())
}

/// The kinds of a site's problems, except for [`OF_THE_MACHINE`].
fn kinds(row: &Value) -> Vec<&str> {
    let kinds = row["problems"].as_array().unwrap().iter().map(|problem| text(&problem["kind"]));
    kinds.filter(|kind| !OF_THE_MACHINE.contains(kind)).collect()
}

/// The states of a site's cards, sorted.
fn cards(row: &Value) -> Vec<&str> {
    let mut states: Vec<&str> =
        row["cards"].as_array().unwrap().iter().map(|card| text(&card["state"])).collect();
    states.sort_unstable();
    states
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not text"))
}
