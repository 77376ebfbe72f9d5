//! Finds the gateways of a site that serve their devices alone.
//!
//! Each of them reports by itself if its uplink works, beside the rest of the site.

use super::site::{FleetSite, Kind, Received, is_overdue};
use weir_mirror::fleet::record::Report;

impl FleetSite {
    /// `received` is ordered oldest first.
    pub(super) fn check_alone(&mut self, received: &[Received], now_ms: i64) {
        let mut seen = Vec::new();
        for (at_ms, report) in
            received.iter().rev().filter_map(|it| Some((it.at_ms, it.report.ok()?)))
        {
            // A gateway that is back in its site stands by, so its last report stays.
            if report.gateways_up >= report.gateways {
                return;
            }
            let is_current = !report.stopped && !is_overdue(at_ms, report, now_ms);
            if is_current && !seen.contains(&report.node) && is_alone(report) {
                let node = report.node;
                self.add(
                    Kind::Alone,
                    format!("Gateway {node} is serving alone, without its site."),
                );
            }
            seen.push(report.node);
        }
    }
}

fn is_alone(report: &Report) -> bool {
    report.gateways_up == 1 && report.problems.iter().any(|it| it.label == "SERVING ALONE")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;
    use weir_mirror::fleet::record::Problem;

    /// Returns the state a minute after the last of some reports, which come a minute apart. Each
    /// has its gateway, and the number of gateways that are up.
    fn state(reports: &[(i32, u32)]) -> &'static str {
        let report = |(&(node, gateways_up), minute): (&(i32, u32), i64)| {
            let alone = Problem { label: "SERVING ALONE".into(), ..Problem::default() };
            Rc::new(Report {
                problems: Vec::from_iter((gateways_up == 1).then_some(alone)),
                run: node.to_string(),
                clock_ms: minute * 60_000,
                next_seconds: 120,
                gateways: 3,
                node,
                gateways_up,
                ..Report::default()
            })
        };
        let reports: Vec<_> = reports.iter().zip(1..).map(report).collect();
        let received = reports.iter().map(|report| Received {
            fingerprint: "key",
            at_ms: report.clock_ms,
            is_centre_time: true,
            is_interleaved: false,
            report: Ok(report),
        });
        let now_ms = (reports.len() as i64 + 1) * 60_000;
        FleetSite::assess("well", true, &received.collect::<Vec<_>>(), now_ms).state
    }

    #[test]
    fn a_site_is_alone_whichever_side_of_its_cut_has_reported_last() {
        assert_eq!(state(&[(1, 3), (3, 1)]), "alone");
        assert_eq!(state(&[(3, 1), (1, 2)]), "alone");
        assert_eq!(state(&[(3, 1), (1, 3)]), "ok");
        assert_ne!(state(&[(3, 1), (3, 2)]), "alone");
        assert_ne!(state(&[(3, 1), (1, 2), (1, 2)]), "alone", "its report is overdue");
    }
}
