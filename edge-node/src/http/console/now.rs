//! Whether all is well, what to do if not, and what the gateway does at the moment.

use super::super::status::{Look, Status};
use super::parts::{curve, facts, rate};
use super::{Ask, Part, Parts};
use crate::text::units::{format_age, format_bytes, format_count};
use maud::{Markup, html};
use std::time::Duration;
use weir_bridge::mirror::State;
use weir_core::log::Pressure;
use weir_core::node::Phase;

const DAY_SECONDS: u64 = 86_400;

struct Problem {
    is_bad: bool,
    what: String,
    remedy: String,
}

pub async fn page(ask: &mut Ask<'_>) -> Parts {
    let look = Look::at(ask.state).await;
    let problems = problems(&look.status);
    let values = ask.state.curve.values();
    Ok(vec![
        Part::Live(html! {
            h2 { (headline(&look.status, &problems)) }
            @for Problem { is_bad, what, remedy } in &problems {
                section.problem.bad[*is_bad] { strong { (what) } " " (remedy) }
            }
        }),
        Part::Live(html! {
            div.cards {
                (records(&look, &values)) (log(&look)) (clients(&look)) (gateway(&look))
            }
        }),
    ])
}

fn headline(status: &Status, problems: &[Problem]) -> String {
    if !problems.is_empty() {
        return "Something needs a look.".into();
    }
    let behind = status.mirror.routes.iter().filter_map(|route| {
        let age = Duration::from_millis(route.oldest_waiting_ms?);
        Some(format!(" {} is {} behind.", route.name, format_age(age)))
    });
    format!("All is well.{}", behind.collect::<String>())
}

fn problems(status: &Status) -> Vec<Problem> {
    let mut found = of_log(status);
    let mut add = |is_bad, what: String, remedy: &str| {
        found.push(Problem { is_bad, what, remedy: remedy.into() });
    };
    match status.node.phase {
        Phase::Serving => {}
        Phase::Fenced => add(
            true,
            "The card takes no more writes.".into(),
            "Copy the data folder, and replace the card.",
        ),
        phase => add(
            true,
            format!("The gateway does not serve clients: {phase:?}.").to_lowercase(),
            "On a site it waits for a majority of the gateways: see Site.",
        ),
    }
    if !status.node.controller_reachable {
        add(
            true,
            "The controller is unreachable: this gateway has given up its leaderships.".into(),
            "See Site for gateways that are away.",
        );
    }
    if !status.node.clock_trusted {
        add(false, "The clock may be wrong.".into(), "Let the gateway reach a time server (NTP).");
    }
    for route in &status.mirror.routes {
        if let State::BackingOff { reason, .. } = &route.state {
            let what = format!("The mirror {} cannot send: {reason}.", route.name);
            add(false, what, "It retries by itself.");
        }
    }
    if let Some(seconds) = status.log_full_in_seconds.filter(|seconds| *seconds < DAY_SECONDS) {
        let full_in = format_age(Duration::from_secs(seconds));
        let what = format!("The log is full in {full_in} at the rate of the last hour.");
        add(false, what, "Lower retention.ms, or give the gateway a larger log (flash.bytes).");
    }
    let Some(mqtt) = &status.mqtt else { return found };
    for source in mqtt.sources.iter().filter(|it| !it.connected && !it.standby) {
        let why = source.error.as_deref().unwrap_or("It reconnects by itself.");
        add(false, format!("The MQTT source {} is not connected.", source.name), why);
    }
    if mqtt.overtaken > 0 {
        let records = format_count(mqtt.overtaken);
        add(
            false,
            format!("MQTT sessions have lost {records} messages that were waiting for them."),
            "Raise mqtt.session_queue_bytes or mqtt.session_queue_seconds, or enlarge the log.",
        );
    }
    found
}

/// What is wrong with the flash log.
fn of_log(status: &Status) -> Vec<Problem> {
    let log = &status.node.log;
    let days = log.forecast_days.filter(|days| *days < 365).unwrap_or(0);
    let failures = format_count(log.write_failures);
    [
        (
            log.disk_full,
            true,
            "Other files have filled the disk: producers are refused.".to_string(),
            "Make room on it.",
        ),
        (
            log.pressure == Pressure::Refusing,
            true,
            "The log is full: producers are refused.".into(),
            "Lower retention.ms, or delete a topic.",
        ),
        (
            log.pressure == Pressure::Expiring,
            true,
            "The log is almost full: the oldest records expire early.".into(),
            "Lower retention.ms, or give the gateway a larger log.",
        ),
        (
            log.pressure == Pressure::Low,
            false,
            "The log is getting full.".into(),
            "Soon the oldest records expire early.",
        ),
        (
            log.damaged_ranges > 0,
            true,
            format!("{} ranges of records are damaged.", log.damaged_ranges),
            "weir log check names them; the card may be failing.",
        ),
        (
            log.write_failures > 0,
            true,
            format!("The card has refused {failures} writes."),
            "Replace it soon.",
        ),
        (
            days > 0,
            false,
            format!("The card lasts {days} days at this rate."),
            "Set flash.card_tbw, or plan a new one.",
        ),
    ]
    .into_iter()
    .filter(|(is_so, ..)| *is_so)
    .map(|(_, is_bad, what, remedy)| Problem { is_bad, what, remedy: remedy.into() })
    .collect()
}

fn card(title: &str, number: &str, more: Markup) -> Markup {
    html! { section { h3 { (title) } div.big { (number) } (more) } }
}

fn records(look: &Look, values: &[f64]) -> Markup {
    let ends = |status: &Status| {
        let topics = status.node.topics.iter().filter(|topic| !topic.internal);
        topics.flat_map(|topic| &topic.partitions).map(|it| it.log_end as f64).sum()
    };
    let publishes = |status: &Status| {
        status.mqtt.as_ref().map_or(0.0, |mqtt| mqtt.publishes.iter().sum::<u64>() as f64)
    };
    let delivered = |status: &Status| status.mqtt.as_ref().map_or(0.0, |it| it.delivered as f64);
    let most = values.iter().copied().fold(0.0, f64::max);
    card(
        "Records a second",
        &rate(look.rate(ends)),
        html! {
            (facts(&[
                ("published over MQTT", rate(look.rate(publishes))),
                ("delivered", rate(look.rate(delivered))),
            ]))
            @if values.len() > 1 {
                (curve(values, "Bytes of records a second in the last hour"))
                p.soft {
                    "bytes a second in the last hour, " (format_bytes(most as u64)) " at most"
                }
            }
        },
    )
}

fn log(look: &Look) -> Markup {
    let log = &look.status.node.log;
    let all = u64::from(log.slots) * log.slot_bytes;
    let used = all - u64::from(log.slots_free) * log.slot_bytes;
    let full = look.status.log_full_in_seconds.map(Duration::from_secs);
    let lasts = log.forecast_days.map_or("unknown yet".into(), |days| match days {
        days if days > 36_525 => "over 100 years".into(),
        days if days >= 730 => format!("{} years", days / 365),
        days => format_age(Duration::from_secs(days * DAY_SECONDS)),
    });
    card(
        "Log",
        &format_bytes(used),
        html! {
            meter min="0" max=(all) value=(used) aria-label="How full the log is" {}
            (facts(&[
                ("of", format_bytes(all)),
                ("full in", full.map_or("–".into(), format_age)),
                ("flushes a second", rate(look.rate(|status| status.node.log.flushes as f64))),
                ("last flush", format!("{:.1} ms", log.flush_ns_last as f64 / 1e6)),
                ("the card lasts", lasts),
            ]))
        },
    )
}

fn clients(look: &Look) -> Markup {
    let status = &look.status;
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

fn gateway(look: &Look) -> Markup {
    let status = &look.status;
    let cpu = look.rate(|status| 100.0 * status.process.cpu_seconds);
    card(
        "Memory",
        &format_bytes(status.process.resident_bytes),
        facts(&[
            ("CPU", cpu.map_or("–".into(), |percent| format!("{percent:.0} %"))),
            ("version", status.version.into()),
            ("cluster", status.node.cluster_id.clone()),
        ]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_is_told_with_what_to_do() {
        let mut status = Status::default();
        status.node.phase = Phase::Serving;
        status.node.clock_trusted = true;
        status.node.controller_reachable = true;
        assert_eq!(headline(&status, &problems(&status)), "All is well.");
        status.node.log.pressure = Pressure::Refusing;
        let found = problems(&status);
        assert!(found.len() == 1 && found[0].is_bad && found[0].remedy.contains("retention.ms"));
        assert_eq!(headline(&status, &found), "Something needs a look.");
    }
}
