//! The health rules for continuous queries.

use super::{Findings, Tally, UPGRADE, count, reason};
use crate::status::{Kind, Status};
use weir_sql::{Counters, QueryState, QueryStatus};

impl Findings {
    pub(super) fn queries(&mut self, status: &Status) {
        let is_alone =
            status.mqtt.as_ref().and_then(|it| it.cut.as_ref()).is_some_and(|it| !it.merging);
        for query in &status.queries {
            self.about(Kind::Query, &query.name);
            // The site may be running it. The cut has a rule of its own.
            if !is_alone || query.state != QueryState::Waiting {
                self.query(query);
            }
            self.missed("QUERY MISSED", Tally::Stored(query.counters.missed));
            self.query_losses(query);
            self.missing_field(query);
        }
    }

    fn query(&mut self, query: &QueryStatus) {
        let (name, reason) = (&query.name, reason(&query.error));
        match query.state {
            QueryState::Failed => {
                let advice = "Remove the cause, then RESUME it. It continues where it stopped.";
                self.warning("QUERY FAILED", format!("Query {name} has failed{reason}."), advice);
            }
            QueryState::Denied => {
                let summary = format!("Query {name} lacks a permission{reason}.");
                let advice = "Grant it to the owner, or change the owner with ALTER QUERY.";
                self.warning("QUERY DENIED", summary, advice);
            }
            QueryState::Unknown => {
                let summary = format!("Query {name} is in an unknown state{reason}.");
                self.warning("UNKNOWN STATE", summary, UPGRADE);
            }
            // Safe mode, which pauses with an error, has a rule of its own.
            QueryState::Paused => {
                let Some(lag @ 1..) = query.lag.filter(|_| query.error.is_none()) else { return };
                let summary =
                    format!("Query {name} is paused with {} unread.", count(lag, "record"));
                let advice = "RESUME or DROP it. Retention waits for it until the log is full.";
                self.warning("QUERY PAUSED", summary, advice);
            }
            QueryState::Starting | QueryState::Running if query.error.is_none() => {
                let advice = "An open transaction on its input, or a schema that is unavailable, \
                              may be holding it up.";
                self.stuck("QUERY STUCK", (query.stuck_seconds.unwrap_or(0), query.lag), advice);
            }
            QueryState::Starting | QueryState::Running | QueryState::Waiting => {
                let summary = format!("Query {name} is waiting{reason}.");
                self.warning("QUERY WAITING", summary, "It continues automatically.");
            }
        }
    }

    fn missing_field(&mut self, query: &QueryStatus) {
        let field = match query.missing_field.as_deref() {
            None => return,
            Some("") => "a field".into(),
            Some(name) => format!("the field {name}"),
        };
        let summary =
            format!("Alarm {} needs {field}, which the readings no longer have.", query.name);
        let advice = "It cannot be raised. Compare `weir last` with the query, and replace that \
                      if the device has changed. Use COALESCE for a field that is optional.";
        self.warning("FIELD MISSING", summary, advice);
    }

    fn query_losses(&mut self, query: &QueryStatus) {
        let (name, Counters { late, unreadable, .. }) = (&query.name, query.counters);
        let advice = &format!(
            "A gateway was cut off from the site, or a sender's clock is wrong. The topic \
             {name}.rejected lists them, and a longer GRACE PERIOD waits for them."
        );
        self.loss("QUERY LATE", Tally::Stored(late), advice, |lost| {
            format!("Query {name} has left out {}.", count(lost, "late record"))
        });
        let advice = &format!("The topic {name}.rejected, or that of LATE INTO, lists them.");
        self.loss("QUERY UNREADABLE", Tally::Stored(unreadable), advice, |lost| {
            let records = count(lost, "record");
            format!("Query {name} has set aside {records} as unreadable or too large.")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::health::{Severity, problems};

    fn warnings(query: QueryStatus) -> Vec<String> {
        let problems = problems(&Status { queries: vec![query], ..Status::default() }).into_iter();
        let own = problems.filter(|it| it.kind == Kind::Query && it.severity == Severity::Warning);
        own.map(|problem| problem.label).collect()
    }

    #[test]
    fn a_query_that_is_stuck_or_has_lost_records_is_a_warning() {
        let running =
            QueryStatus { state: QueryState::Running, lag: Some(9), ..QueryStatus::default() };
        assert_eq!(warnings(running.clone()), [""; 0]);
        let stuck = QueryStatus { stuck_seconds: Some(40), ..running.clone() };
        assert_eq!(warnings(stuck.clone()), ["QUERY STUCK"]);
        let paused = QueryStatus { state: QueryState::Paused, ..stuck };
        assert_eq!(warnings(paused.clone()), ["QUERY PAUSED"]);
        assert_eq!(warnings(QueryStatus { lag: Some(0), ..paused.clone() }), [""; 0]);
        assert_eq!(warnings(QueryStatus { error: Some("safe mode".into()), ..paused }), [""; 0]);
        let blind = QueryStatus { missing_field: Some(String::new()), ..running.clone() };
        assert_eq!(warnings(blind), ["FIELD MISSING"]);
        let counters = Counters { missed: 1, late: 2, unreadable: 3, ..Counters::default() };
        let losses = ["QUERY MISSED", "QUERY LATE", "QUERY UNREADABLE"];
        assert_eq!(warnings(QueryStatus { counters, ..running }), losses);
    }
}
