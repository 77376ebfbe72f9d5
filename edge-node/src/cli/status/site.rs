//! The line of `weir status` that shows a named site and its fleet reports.

use std::time::Duration;
use weir_admin::text::units::format_age;
use weir_mirror::fleet::{State, Status};

pub fn line(fleet: &Status) -> String {
    let age = |seconds| format_age(Duration::from_secs(seconds));
    let labels = fleet.labels.iter().map(|(name, value)| format!(", {name}={value}"));
    let state = match (fleet.state, &fleet.mirror) {
        (State::Off, _) | (_, None) => "no mirror to report through".into(),
        (State::Standby, _) => "another gateway reports".into(),
        (_, Some(mirror)) => {
            let last = fleet.last_report_seconds.map(|it| format!("last {} ago", age(it)));
            let (last, interval) = (last.unwrap_or("none yet".into()), age(fleet.interval_seconds));
            format!("reports through {mirror} every {interval}, {last}")
        }
    };
    format!("site: {}{}; {state}", fleet.name, labels.collect::<String>())
}
