//! The alarms that queries have raised, as a client may see them.
//!
//! An alarm is a fact about the plant, so no health rule looks at it. It quotes a record of its
//! result topic, so it must pass through [`VisibleAlarms::of`] before it goes to a client.

use super::Status;
use super::problem_log::Episodes;
use serde::{Deserialize, Serialize};
use weir_admin::readings::{Field, Summary};
use weir_admin::text::counted;
use weir_sql::{Alarm, Alarms, QueryStatus};

const VALUE_CHARACTERS_MAX: usize = 80;

/// The JSON keys are those of [`Status`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VisibleAlarms {
    #[serde(rename = "raised_alarms")]
    pub alarms: Alarms,
    /// Whether the client may not read the results of some query with alarms. It does not depend on
    /// what is raised, which it would otherwise reveal.
    #[serde(rename = "raised_alarms_restricted")]
    pub is_restricted: bool,
}

/// The response of `/api/v1/alarms`.
#[derive(Serialize, Deserialize)]
pub struct AlarmsAndProblems {
    #[serde(flatten)]
    pub visible: VisibleAlarms,
    #[serde(flatten)]
    pub problems: Episodes,
}

impl VisibleAlarms {
    /// Keeps the alarms whose result topic the client may read.
    pub fn of(
        mut alarms: Alarms,
        queries: &[QueryStatus],
        may_read: &dyn Fn(&str) -> bool,
    ) -> VisibleAlarms {
        let listed = alarms.raised.len();
        alarms.raised.retain(|alarm| may_read(&alarm.output));
        alarms.cleared.retain(|alarm| may_read(&alarm.output));
        let is_hidden = |query: &QueryStatus| query.may_have_alarm && !may_read(&query.output);
        let is_restricted = alarms.raised.len() < listed || queries.iter().any(is_hidden);
        if is_restricted {
            alarms.raised_count = alarms.raised.len() as u64;
        }
        VisibleAlarms { alarms, is_restricted }
    }

    /// A sentence on why the list may lack alarms; `None` if it can be trusted.
    pub fn doubt(&self) -> Option<&'static str> {
        if !self.alarms.is_known {
            Some("This gateway cannot tell at present which alarms are raised.")
        } else if self.is_restricted {
            Some("Alarms are shown only for the queries whose results you may read.")
        } else {
            None
        }
    }

    /// For example, "2 alarms are raised"; `None` if none is known to be.
    pub fn headline(&self) -> Option<String> {
        let count = self.alarms.raised_count as usize;
        let verb = if count == 1 { "is" } else { "are" };
        (count > 0).then(|| format!("{} {verb} raised", counted(count, "alarm")))
    }
}

impl Status {
    pub fn visible_alarms(&self, may_read: &dyn Fn(&str) -> bool) -> VisibleAlarms {
        let mut visible = VisibleAlarms::of(self.raised_alarms.clone(), &self.queries, may_read);
        visible.is_restricted |= self.raised_alarms_restricted;
        visible
    }

    /// Removes the alarms that a client may not see.
    pub fn restrict_alarms(&mut self, may_read: &dyn Fn(&str) -> bool) {
        let VisibleAlarms { alarms, is_restricted } = self.visible_alarms(may_read);
        self.raised_alarms = alarms;
        self.raised_alarms_restricted = is_restricted;
    }
}

/// The value of an alarm in one line, such as `temperature=-9.5`. Empty if it has no columns.
pub fn value_line(alarm: &Alarm) -> String {
    match &*alarm.value {
        _ if alarm.is_silence => "silent".into(),
        "" | "{}" => String::new(),
        _ => summary(alarm).line(VALUE_CHARACTERS_MAX),
    }
}

/// The columns of an alarm that are numbers, each name once.
pub fn numbers(alarm: &Alarm) -> Vec<(String, f64)> {
    let Summary::Fields(fields) = summary(alarm) else { return Vec::new() };
    let mut numbers: Vec<(String, f64)> = Vec::new();
    for Field { name, value } in fields {
        let is_new = !name.is_empty() && numbers.iter().all(|(other, _)| *other != name);
        let number = value.parse::<f64>().ok().filter(|it| is_new && it.is_finite());
        numbers.extend(number.map(|number| (name, number)));
    }
    numbers
}

/// Leaves out a column that repeats the sensor's name, unless it is the only one.
fn summary(alarm: &Alarm) -> Summary {
    let mut summary = Summary::of(alarm.value.as_bytes(), alarm.value.len());
    let is_name = |field: &Field| match field.value.strip_suffix('…') {
        Some(start) => alarm.sensor.starts_with(start),
        None => field.value == alarm.sensor && field.value.parse::<f64>().is_err(),
    };
    if let Summary::Fields(fields) = &mut summary
        && !fields.iter().all(is_name)
    {
        fields.retain(|field| !is_name(field));
    }
    summary
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::status::health;
    use serde_json::json;

    /// A healthy gateway with a warm freezer, and an open safe whose name is markup.
    pub fn alarmed() -> Status {
        let alarm = |query: &str, sensor: &str, value: serde_json::Value| {
            json!({ "query": query, "output": query, "sensor": sensor,
                    "value": value.to_string(), "since_ms": 1_800_000_000_000_i64 })
        };
        let warm = alarm("warm", "walk-in", json!({ "key": "walk-in", "temperature": -9.5 }));
        let open = alarm("open", "<safe>\u{1b}[2J", json!({ "door": "<ajar>" }));
        let query = |name| json!({ "name": name, "output": name, "may_have_alarm": true });
        let status = json!({
            "phase": "serving", "serving": true, "queries": [query("open"), query("warm")],
            "raised_alarms": {
                "raised": [warm, open], "raised_count": 2, "cleared": [open], "is_known": true,
            },
        });
        Status::from_json(status).expect("it parses")
    }

    #[test]
    fn an_alarm_is_no_problem_of_the_gateway() {
        assert!(health::problems(&alarmed()).is_empty());
    }

    #[test]
    fn a_client_learns_nothing_about_the_alarms_of_a_topic_that_it_may_not_read() {
        let seen = |status: &Status| {
            serde_json::to_string(&status.visible_alarms(&|topic| topic == "warm")).expect("JSON")
        };
        let mut closed = alarmed();
        closed.raised_alarms.raised.pop();
        closed.raised_alarms.raised_count = 1;
        closed.raised_alarms.cleared.clear();
        assert_eq!(seen(&alarmed()), seen(&closed));
        assert!(seen(&closed).contains("walk-in"));
    }

    #[test]
    fn an_empty_list_is_in_doubt_if_it_is_unknown_or_restricted() {
        let doubt = |status: &Status| status.visible_alarms(&|_| true).doubt();
        let mut status = alarmed();
        status.queries.push(QueryStatus { output: "means".into(), ..QueryStatus::default() });
        status.restrict_alarms(&|topic| topic != "means");
        assert_eq!(doubt(&status), None);
        status.restrict_alarms(&|_| false);
        assert!(doubt(&status).is_some_and(|it| it.contains("may read")));
        let older = Status::from_json(json!({ "phase": "serving" })).expect("it parses");
        assert!(doubt(&older).is_some_and(|it| it.contains("cannot tell")));
    }

    #[test]
    fn a_value_omits_the_name_of_its_sensor() {
        let long = "plant/hall-2/line-14/freezer/walk-in/probe";
        for (sensor, value, line) in [
            ("a", json!({ "key": "a", "bar": 9 }), "bar=9"),
            (long, json!({ "key": long, "bar": 9 }), "bar=9"),
            ("9", json!({ "bar": 9, "unit": "kPa" }), "bar=9 unit=kPa"),
        ] {
            let alarm =
                Alarm { sensor: sensor.into(), value: value.to_string(), ..Alarm::default() };
            assert_eq!(value_line(&alarm), line);
            assert_eq!(numbers(&alarm), [("bar".to_string(), 9.0)]);
        }
    }
}
