//! Selects the raised alarms that a fleet report lists, and what it may say about each.

use crate::config::Config;
use crate::status::Status;
use crate::status::raised_alarms::value_line;
use weir_client::TopicFilter;
use weir_mirror::fleet::record::{ALARMS_MAX, Alarm, Report};
use weir_mirror::{Direction, Route};
use weir_protocol::small::OrderBy;
use weir_sql::QueryStatus;

/// The topics that are mirrored to the centre of the reports, which may know their contents.
/// `reporting` is the route that the site reports through.
pub fn public_topics(config: &Config, reporting: &Route) -> Vec<TopicFilter> {
    let is_to_centre = |route: &&Route| {
        route.direction == Direction::Up
            && route.bootstrap.iter().any(|it| reporting.bootstrap.contains(it))
    };
    config.mirrors.iter().filter(is_to_centre).flat_map(Route::filter).collect()
}

/// Adds the newest alarms. Many alarms of one query must not displace that of another.
pub fn add(report: &mut Report, status: &Status, public: &[TopicFilter]) {
    let alarms = &status.raised_alarms;
    let count = u32::try_from(alarms.raised_count).unwrap_or(u32::MAX);
    report.alarms_raised = (alarms.is_known || count > 0).then_some(count);
    let raised = &alarms.raised;
    let is_repeat = |at: usize| raised[..at].iter().any(|it| it.query == raised[at].query);
    let mut ranked: Vec<(bool, usize)> = (0..raised.len()).map(|at| (is_repeat(at), at)).collect();
    ranked.order_by_key(|rank| *rank);
    ranked.truncate(ALARMS_MAX);
    ranked.order_by_key(|(_, at)| *at);
    let is_mirrored = |topic: &str| public.iter().any(|it| it.matches(topic));
    let derived = derived_topics(&status.queries, &is_mirrored);
    for alarm in ranked.into_iter().map(|(_, at)| &raised[at]) {
        let mut listed =
            Alarm { query: alarm.query.clone(), since_ms: alarm.since_ms, ..Alarm::default() };
        if is_mirrored(&alarm.output) || derived.contains(&&*alarm.output) {
            listed.sensor.clone_from(&alarm.sensor);
            listed.value = value_line(alarm);
        }
        report.alarms.push(listed);
    }
}

/// The result topics that hold nothing but what follows from mirrored topics.
fn derived_topics<'a>(
    queries: &'a [QueryStatus],
    is_mirrored: &dyn Fn(&str) -> bool,
) -> Vec<&'a str> {
    let mut derived: Vec<&str> = Vec::new();
    loop {
        let is_public = |topic: &String| derived.contains(&topic.as_str()) || is_mirrored(topic);
        let next = queries.iter().find(|query| {
            !derived.contains(&&*query.output)
                && !query.inputs.is_empty()
                && query.inputs.iter().all(is_public)
        });
        let Some(query) = next else { return derived };
        derived.push(&query.output);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::raised_alarms::tests::alarmed;

    fn report_of(status: &Status, mirrored: &str) -> Report {
        let mut report = Report::default();
        add(&mut report, status, &[TopicFilter::new(&[mirrored.into()]).expect("a pattern")]);
        report
    }

    #[test]
    fn a_sensor_and_its_value_leave_the_site_only_if_their_records_do() {
        let mut status = alarmed();
        status.queries[0].inputs = vec!["sensors".into(), "vault".into()];
        status.queries[1].inputs = vec!["means".into()];
        let inputs = vec!["sensors".into()];
        status.queries.push(QueryStatus { output: "means".into(), inputs, ..Default::default() });
        for (mirrored, values) in [
            ("sensors", ["temperature=-9.5", ""]),
            ("open", ["", "door=<ajar>"]),
            ("other", ["", ""]),
        ] {
            let alarms = report_of(&status, mirrored).alarms;
            assert!(alarms.iter().map(|it| &it.value).eq(values), "{mirrored}: {alarms:?}");
            assert!(alarms.iter().all(|it| it.sensor.is_empty() == it.value.is_empty()));
        }
    }

    #[test]
    fn many_alarms_of_one_query_do_not_displace_another_and_unknown_is_not_zero() {
        let mut status = alarmed();
        let alarms = &mut status.raised_alarms;
        alarms.raised.splice(..0, vec![alarms.raised[0].clone(); 50]);
        alarms.raised_count = 700;
        let report = report_of(&status, ".*");
        assert_eq!((report.alarms_raised, report.alarms.len()), (Some(700), ALARMS_MAX));
        assert_eq!(report.alarms[ALARMS_MAX - 1].query, "open");
        assert_eq!(report_of(&Status::default(), ".*").alarms_raised, None);
    }
}
