//! Metrics for the gateway's problems, its losses, safe mode and the memory budget.

use super::Page;
use crate::status::Status;
use crate::status::health::{self, Problem};
use serde::Serialize;

pub fn problems(page: &mut Page, status: &Status) {
    let problems = health::problems(status);
    page.gauge("weir_healthy", "1 while there is no warning and no critical problem.")
        .is(u8::from(health::is_healthy(&problems)));
    let mut metric = page.gauge("weir_problem", "Problems that weir status shows.");
    for (at, problem) in problems.iter().enumerate() {
        let Problem { severity, label, kind, name, .. } = problem;
        let is_same = |it: &&Problem| {
            (&it.label, it.severity, it.kind, &it.name) == (label, *severity, *kind, name)
        };
        if !problems[..at].iter().any(|it| is_same(&it)) {
            let (severity, kind) = (word(severity), word(kind));
            metric.with(
                &[("label", label), ("severity", &severity), ("kind", &kind), ("name", name)],
                problems[at..].iter().filter(is_same).count(),
            );
        }
    }
}

/// MQTT messages that were not stored or not passed on.
pub fn mqtt_losses(page: &mut Page, status: &Status) {
    let Some(mqtt) = &status.mqtt else { return };
    let help = "Messages dropped or refused because storage accepted no writes.";
    page.counter("weir_mqtt_unstored_total", help).is(mqtt.unstored);
    page.counter("weir_mqtt_rejected_total", "Messages that their topic rejected.")
        .is(mqtt.rejected);
    page.counter("weir_mqtt_not_retained_total", "Retained publishes that were not retained.")
        .is(mqtt.not_retained);
    page.counter("weir_mqtt_downlink_missed_total", "Records that downlinks have missed.")
        .is(mqtt.downlink_missed);
}

pub fn memory(page: &mut Page, status: &Status) {
    let help = "1 while queries, sinks and the registry are paused after crashes.";
    page.gauge("weir_safe_mode", help).is(u8::from(status.safe_mode.is_some()));
    let Some(budget) = &status.memory_budget else { return };
    let help = "Memory that queries, sinks, exports and the registry share.";
    page.gauge("weir_memory_budget_bytes", help).is(budget.limit_bytes);
    page.gauge("weir_memory_budget_reserved_bytes", "The part of that memory that is in use.")
        .is(budget.reserved_bytes);
    page.gauge("weir_memory_budget_waiting", "Reservations that are waiting for memory.")
        .is(budget.waiting);
    page.counter("weir_memory_budget_refusals_total", "Reservations that were refused.")
        .is(budget.refusals);
}

/// Spells an enum's variant as in the JSON.
fn word(variant: &impl Serialize) -> String {
    let json = serde_json::to_value(variant).unwrap_or_default();
    json.as_str().unwrap_or_default().into()
}
