//! `weir status`, `weir top`, `weir acknowledge` and `weir mirror status`, which use a gateway's
//! status over HTTP.

pub mod alarms;
pub mod gateways;
mod report;

use super::args::{AcknowledgeArgs, HttpTarget, TopArgs};
use super::http::parse;
use super::output::{folded, plain, print, print_folded, print_json, screen};
use super::{Failure, Outcome};
use crate::status::Status;
use crate::status::health::{Acknowledged, NOT_SAVED, Problem, Remedy};
use report::{Earlier, Report};
use serde::Deserialize;
use serde_json::Value;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use weir_net::http::{Method, Request, escaped};

/// Requests the status of a gateway.
pub fn fetch(target: &HttpTarget) -> Result<Status, Failure> {
    read(target.status()?)
}

fn read(status: Value) -> Result<Status, Failure> {
    Status::from_json(status).map_err(|error| {
        Failure::Failed(format!(
            "cannot read the gateway's status: {error}. Use --json to see it as it was sent"
        ))
    })
}

/// With `--json`, prints the response as it is, including fields that this release does not know.
pub fn status(target: &HttpTarget, verbose: bool) -> Outcome {
    if target.json {
        return print_json(&target.status()?);
    }
    print_folded(&Report { status: &fetch(target)?, earlier: None, verbose }.overview())
}

pub fn explain(label: &str) -> Outcome {
    let text = |Remedy { labels, meaning, steps }| {
        format!("{}: {meaning}\nWhat to do: {steps}\n", labels.join(", "))
    };
    match Vec::from_iter(Remedy::of(label).into_iter().map(text)) {
        texts if texts.is_empty() => {
            Err(Failure::Usage(format!("no problem has the label {label}: see weir status")))
        }
        texts => print_folded(&texts.join("\n")),
    }
}

/// A health check for containers, which have no `curl`. `/readyz` fails unless readings are
/// accepted. `/healthz` is for supervisors that restart whatever fails it: a restart cures neither
/// a read-only card nor a full disk, and it interrupts local control.
pub fn check(target: &HttpTarget, path: &str, verdict: &str) -> Outcome {
    target.request(Method::GET, path)?;
    print(verdict)
}

pub fn acknowledge(AcknowledgeArgs { label, name, target, .. }: &AcknowledgeArgs) -> Outcome {
    let [label, name] = [label, name].map(|text| escaped(text.as_deref().unwrap_or_default()));
    let path = format!("/api/v1/problems/acknowledge?label={label}&name={name}");
    let body = target.body_of(Request::new(Method::POST, &path), super::last::RETIRE_TIMEOUT)?;
    if target.json {
        return print_json(&parse::<Value>(&body)?);
    }
    let Acknowledged { acknowledged, saved, pending } = parse(&body)?;
    if acknowledged.is_empty() {
        return print("there is nothing to acknowledge\n");
    }
    let line = |it: &Problem| plain(&format!("acknowledged {}: {}", it.label, it.summary));
    let notice = (!saved).then(|| NOT_SAVED.to_string());
    let pending = pending.iter().map(|id| format!("gateway {id} is told when it can be reached"));
    let lines: Vec<String> = acknowledged.iter().map(line).chain(pending).chain(notice).collect();
    print_folded(&(lines.join("\n") + "\n"))
}

pub fn top(args: &TopArgs, verbose: bool) -> Outcome {
    let interval = Duration::from_secs_f64(args.interval.clamp(0.1, 3_600.0));
    let is_terminal = std::io::stdout().is_terminal();
    let mut previous: Option<(Status, Instant)> = None;
    loop {
        if args.target.json {
            print(&format!("{}\n", args.target.status()?))?;
        } else {
            let (status, now) = (fetch(&args.target)?, Instant::now());
            let earlier = previous
                .as_ref()
                .map(|(status, at)| Earlier { status, seconds: (now - *at).as_secs_f64() });
            let text = Report { status: &status, earlier, verbose }.overview();
            print(&if is_terminal { fit_to_screen(&text) } else { text })?;
            previous = Some((status, now));
        }
        std::thread::sleep(interval);
    }
}

/// Clears the screen and truncates the text, so that its first lines do not scroll away.
fn fit_to_screen(text: &str) -> String {
    let (rows, columns) = screen().unwrap_or((24, 80));
    let text = folded(text, columns);
    let lines: Vec<&str> = text.lines().collect();
    let mut out = String::from("\x1b[H\x1b[2J");
    if lines.len() < rows {
        return out + &text;
    }
    let shown = rows.saturating_sub(2);
    lines[..shown].iter().for_each(|line| out += &format!("{line}\n"));
    out + &format!("({} more lines; weir status shows them all)\n", lines.len() - shown)
}

pub fn mirrors(target: &HttpTarget) -> Outcome {
    /// The mirrors' part of the status, with any fields that this release does not know.
    #[derive(Deserialize)]
    struct Raw {
        #[serde(default)]
        mirror: Value,
    }
    if target.json {
        return print_json(&target.get::<Raw>("/api/v1/status")?.mirror);
    }
    let status = fetch(target)?;
    if status.mirror.routes.is_empty() {
        return print("there is no [[mirror]] in the configuration\n");
    }
    print_folded(&report::mirrors_only(&status))
}
