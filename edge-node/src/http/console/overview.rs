//! The overview page: the gateway's problems with their remedies, raised alarms, silent sensors,
//! the flow of its records, its charts and past problems, and its current activity.

pub mod trends;

use super::parts::{facts, rate};
use super::readings::brief;
use super::{Context, Part, Parts, alarms, flow, problems};
use crate::http::status::Snapshot;
use crate::status::health::{self, Problem, Severity};
use crate::status::raised_alarms::VisibleAlarms;
use crate::status::rates::{Counter, Rates};
use crate::status::{Status, excerpt, last_flush, log_bytes, log_free_bytes};
use maud::{Markup, html};
use std::time::Duration;
use trends::Trends;
use weir_admin::text::units::{format_age, format_bytes, format_count, format_seconds};

const DAY_SECONDS: u64 = 86_400;
const PROBLEMS_MAX: usize = 8;
const SUMMARY_CHARACTERS_MAX: usize = 400;
const ALARMS_MAX: usize = 5;
const EPISODES_MAX: usize = 5;

pub async fn page(context: &mut Context<'_>) -> Parts {
    let (silent, sensors) = brief::silent(context).await;
    let (state, snapshot) = (context.state, Snapshot::current(context.state).await);
    let (status, rates, config) =
        (&snapshot.status, state.snapshots.rates(), state.parts.running.config());
    let problems = health::problems(status);
    let trends = Trends::new(context, status, trends::BRIEF);
    let visible = status.visible_alarms(&|topic| context.access.may_read(topic));
    Ok(vec![
        Part::Live(html! {
            h2 { (headline(status, &problems, &visible, silent)) }
            (alarms::brief(&visible, ALARMS_MAX))
            @if let Some(doubt) = visible.doubt() { p.soft { (doubt) } }
            (health(&problems, context.access.is_administrator()))
        }),
        Part::Live(sensors),
        Part::Live(html! {
            section {
                div.heading {
                    h2 { "Flow" }
                    span.soft {
                        "Records per second"
                        @if !state.parts.port.is_standalone() { " on this gateway of the site" }
                    }
                }
                (flow::diagram(status, &config.mqtt, &rates, &problems))
            }
        }),
        Part::Live(trends.section("./", &[trends.backlog(), trends.lag(), trends.written()])),
        Part::Live(problems::section(&state.parts.observer.problem_log().list(), EPISODES_MAX)),
        Part::Live(html! {
            h2.unseen { "This gateway" }
            div.cards {
                (records(&rates))
                (log(&snapshot))
                (clients(&snapshot))
                (gateway(&snapshot))
            }
        }),
    ])
}

fn health(problems: &[Problem], is_administrator: bool) -> Markup {
    let losses = problems.iter().filter(|it| it.is_acknowledgeable && is_administrator).count();
    html! {
        @for problem in problems.iter().take(PROBLEMS_MAX) {
            @let Problem { severity, summary, advice, .. } = problem;
            @let summary = excerpt(summary, SUMMARY_CHARACTERS_MAX);
            @if *severity == Severity::Notice {
                p.soft { (summary) " " (advice) }
            } @else {
                section.problem.bad[*severity == Severity::Critical] {
                    strong { (summary) } " " (advice) " "
                    (super::problems::remedy_link(&problem.label))
                    @if problem.is_acknowledgeable && is_administrator {
                        " " (acknowledge(&problem.label, &problem.name, "Acknowledge"))
                    }
                }
            }
        }
        @if problems.len() > PROBLEMS_MAX {
            p { code { "weir status" } " lists all " (problems.len()) " problems." }
        }
        @if losses > 1 { (acknowledge("", "", &format!("Acknowledge all {losses}"))) }
    }
}

/// An empty label stands for all problems.
fn acknowledge(label: &str, name: &str, text: &str) -> Markup {
    html! {
        form.small method="post" action="./?do=acknowledge" {
            input type="hidden" name="label" value=(label);
            input type="hidden" name="name" value=(name);
            button aria-label=(format!("{text} {label} {name}").trim_end()) { (text) }
        }
    }
}

fn headline(
    status: &Status,
    problems: &[Problem],
    alarms: &VisibleAlarms,
    silent: usize,
) -> String {
    if !health::is_healthy(problems) {
        return "This gateway needs attention.".into();
    }
    let behind = status.mirror.routes.iter().filter_map(|route| {
        let age = Duration::from_millis(route.oldest_waiting_ms.filter(|ms| *ms >= 1_000)?);
        Some(format!(" Mirror {} is {} behind.", route.name, format_age(age)))
    });
    let silence = match silent as u64 {
        0 => None,
        1 => Some("1 sensor is silent".into()),
        count => Some(format!("{} sensors are silent", format_count(count))),
    };
    let mut findings: Vec<String> = alarms.headline().into_iter().chain(silence).collect();
    if findings.is_empty() && !status.queries.is_empty() && alarms.doubt().is_some() {
        findings.push("alarms may be raised".into());
    }
    let verdict = match findings.is_empty() {
        true => "All is well.".into(),
        false => format!("The gateway is healthy, but {}.", findings.join(" and ")),
    };
    format!("{verdict}{}", behind.collect::<String>())
}

fn card(title: &str, number: &str, more: Markup) -> Markup {
    html! { section { h3 { (title) } div.big { (number) } (more) } }
}

fn records(rates: &Rates) -> Markup {
    card(
        "Records per second",
        &rate(rates.of(Counter::Records)),
        facts(&[
            ("published over MQTT", rate(rates.of(Counter::Publishes))),
            ("delivered", rate(rates.of(Counter::Deliveries))),
        ]),
    )
}

fn log(snapshot: &Snapshot) -> Markup {
    let log = &snapshot.status.node.log;
    let all = log_bytes(log);
    let used = all - log_free_bytes(log);
    let flushes = snapshot.rate(|status| status.node.log.flushes as f64);
    let full = snapshot.status.log_full_in_seconds;
    let lasts = log.forecast_days.map_or("–".into(), |days| match days {
        days if days > 36_525 => "over 100 years".into(),
        days if days >= 730 => format!("{} years", days / 365),
        days => format_seconds(days * DAY_SECONDS),
    });
    let [held, forecast] = crate::status::history_spans(log).map(|it| it.unwrap_or("–".into()));
    card(
        "Log",
        &format_bytes(used),
        html! {
            meter #log min="0" max=(all) value=(used) aria-label="Log usage" {}
            (facts(&[
                ("capacity", format_bytes(all)),
                ("history", held),
                ("history at this rate", forecast),
                ("full in", full.map_or("–".into(), format_seconds)),
                ("flushes per second", rate(flushes)),
                ("last flush", last_flush(log).unwrap_or("–".into())),
                ("expected card life", lasts),
            ]))
        },
    )
}

fn clients(snapshot: &Snapshot) -> Markup {
    let status = &snapshot.status;
    let mqtt = status.mqtt.clone().unwrap_or_default();
    let kafka = status.kafka_connections as u64;
    card(
        "Clients",
        &format_count(mqtt.connections + kafka),
        facts(&[
            ("MQTT", format_count(mqtt.connections)),
            ("Kafka", format_count(kafka)),
            ("MQTT sessions", format_count(mqtt.sessions)),
            ("MQTT clients refused", format_count(mqtt.refused)),
        ]),
    )
}

fn gateway(snapshot: &Snapshot) -> Markup {
    let status = &snapshot.status;
    let cpu = snapshot.rate(|status| 100.0 * status.process.cpu_seconds);
    card(
        "Memory",
        &status.process.resident().map_or("–".into(), format_bytes),
        facts(&[
            ("CPU", cpu.map_or("–".into(), |percent| format!("{percent:.0} %"))),
            ("version", status.version.clone()),
            ("cluster", status.node.cluster_id.clone()),
        ]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn all_is_not_well_while_an_alarm_is_or_may_be_raised() {
        let status = crate::status::raised_alarms::tests::alarmed();
        let check = |may_read: bool, silent: usize, finding: &str| {
            let headline = headline(&status, &[], &status.visible_alarms(&|_| may_read), silent);
            assert_eq!(headline, format!("The gateway is healthy, but {finding}."));
        };
        check(true, 0, "2 alarms are raised");
        check(true, 1, "2 alarms are raised and 1 sensor is silent");
        check(false, 0, "alarms may be raised");
    }

    #[test]
    fn a_problem_is_shown_with_its_remedy_and_as_text() {
        let render = |json| {
            let status = Status::from_json(json).expect("it parses");
            let problems = health::problems(&status);
            let headline = headline(&status, &problems, &VisibleAlarms::default(), 0);
            headline + &health(&problems, true).into_string()
        };
        assert_eq!(render(json!({ "phase": "serving" })), "All is well.");
        let sources = [json!({ "name": "plant", "error": "<script>" })];
        let log = json!({ "pressure": "refusing" });
        let page =
            render(json!({ "phase": "serving", "log": log, "mqtt": { "sources": sources } }));
        for words in ["needs attention", "problem bad", "Lower retention.ms", "&lt;script&gt;"] {
            assert!(page.contains(words), "{words}: {page}");
        }
    }
}
