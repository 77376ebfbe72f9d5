//! The alarms that a site's queries have raised. They are facts about the plant, so they are no
//! problems of the site and leave its state alone.

use super::site::{FleetSite, Kind, Received, is_overdue, time};
use crate::text::counted;
use crate::text::units::format_count;
use weir_mirror::fleet::record::Report;

impl FleetSite {
    /// One line for each listed alarm, and one for the others.
    pub fn alarm_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for alarm in &self.alarms {
            let since = format!("since {}", time(alarm.since_ms));
            let details = [&*alarm.sensor, &alarm.value, &since];
            let details: Vec<&str> = details.into_iter().filter(|it| !it.is_empty()).collect();
            lines.push(format!("ALARM {}: {}", alarm.query, details.join(", ")));
        }
        let more = (self.alarms_raised.unwrap_or(0) as usize).saturating_sub(lines.len());
        if more > 0 {
            lines.push(format!("{}; the site's console lists them.", counted(more, "more alarm")));
        }
        lines
    }

    /// The number of raised alarms for a table. An unknown one is a question mark, not zero.
    pub fn alarms_cell(&self) -> String {
        self.alarms_raised.map_or("?".into(), |count| format_count(count.into()))
    }

    pub fn has_alarms(&self) -> bool {
        self.alarms_raised > Some(0)
    }

    pub(super) fn alarms_fact(&self) -> String {
        match self.alarms_raised {
            None => "unknown".into(),
            Some(0) => "none raised".into(),
            Some(_) => format!("{} raised", self.alarms_cell()),
        }
    }

    /// Takes the alarms from the current report. While the site is split, each part reports its
    /// own. Call this after the check for silence.
    pub(super) fn collect_alarms(&mut self, report: &Report, received: &[Received], now_ms: i64) {
        let is_away =
            [Kind::Silent, Kind::Stopped, Kind::Budget].into_iter().any(|it| self.has(it));
        self.alarms.clone_from(&report.alarms);
        // Alarms may have been raised since a site went away.
        self.alarms_raised = report.alarms_raised.filter(|count| *count > 0 || !is_away);
        for record in received.iter().rev() {
            let Ok(other) = record.report else { continue };
            // A report of the whole site supersedes all earlier ones.
            if other.gateways_up >= other.gateways {
                return;
            }
            if other.node == report.node || other.stopped || is_overdue(record.at_ms, other, now_ms)
            {
                continue;
            }
            for alarm in &other.alarms {
                if !self.alarms.iter().any(|it| it.name() == alarm.name()) {
                    self.alarms.push(alarm.clone());
                    self.alarms_raised = Some(self.alarms_raised.unwrap_or(0).saturating_add(1));
                }
            }
            self.alarms_raised = self.alarms_raised.max(other.alarms_raised.filter(|it| *it > 0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::rc::Rc;

    /// Assesses a site some seconds after these reports, which are due every 300 seconds.
    fn assess(reports: &[Value], seconds: i64) -> FleetSite {
        let parse = |json: &Value| {
            let report: Report = serde_json::from_value(json.clone()).expect("a report");
            Rc::new(Report { next_seconds: 300, clock_trusted: true, ..report })
        };
        let reports: Vec<Rc<Report>> = reports.iter().map(parse).collect();
        let received = reports.iter().map(|report| Received {
            fingerprint: "f",
            at_ms: 0,
            is_centre_time: true,
            is_interleaved: false,
            report: Ok(report),
        });
        FleetSite::assess("a", true, &received.collect::<Vec<_>>(), seconds * 1_000)
    }

    #[test]
    fn an_alarm_is_listed_and_leaves_the_site_ok() {
        let alarms =
            json!([{ "query": "warm", "sensor": "walk-in", "value": "t=9" }, {"query": "q"}]);
        let site = assess(&[json!({ "alarms_raised": 3, "alarms": alarms })], 1);
        assert!(site.state == "ok" && site.problems.is_empty());
        let lines = [
            "ALARM warm: walk-in, t=9, since 1970-01-01 00:00:00 UTC",
            "ALARM q: since 1970-01-01 00:00:00 UTC",
            "1 more alarm; the site's console lists them.",
        ];
        assert_eq!(site.alarm_lines(), lines);
    }

    #[test]
    fn an_older_release_and_a_silent_site_are_not_shown_as_free_of_alarms() {
        let fact = |report: Value, seconds| assess(&[report], seconds).alarms_fact();
        assert_eq!(fact(json!({ "alarms_raised": 0 }), 1), "none raised");
        assert_eq!(fact(json!({}), 1), "unknown");
        assert_eq!(fact(json!({ "alarms_raised": 0 }), 400), "unknown");
        assert_eq!(fact(json!({ "alarms_raised": 2 }), 400), "2 raised");
    }

    #[test]
    fn a_split_site_has_the_alarms_of_both_parts_until_it_is_whole() {
        let part = |node: i32, up: u32, sensors: &[&str]| {
            let alarms: Vec<Value> = sensors.iter().map(|it| json!({ "sensor": it })).collect();
            json!({ "node": node, "gateways": 3, "gateways_up": up,
                    "alarms_raised": alarms.len(), "alarms": alarms })
        };
        let count = |up| assess(&[part(3, 1, &["a", "b"]), part(1, up, &["a"])], 1).alarms_raised;
        assert_eq!([count(2), count(3)], [Some(2), Some(1)]);
    }
}
