//! Turns a message into the request that a service expects, in which all text stays text.
//!
//! | service | limit | text stays text because | when it is busy |
//! |---|---|---|---|
//! | ntfy | 4,096 bytes | Markdown is off by default | 429, without `Retry-After` |
//! | Slack | 3,000 characters a block | it is `plain_text`, with `&<>` escaped | 429 |
//! | Teams | 28 KB | a `TextRun` has no Markdown | 429; for old connectors, in a 200 |
//!
//! Sources: docs.ntfy.sh/publish and ntfy's `maybeDecodeHeader`; api.slack.com/docs/rate-limits and
//! docs.slack.dev/reference/block-kit/composition-objects/text-object; on learn.microsoft.com,
//! `connectors/teams`, `adaptive-cards/schema-explorer/text-run`,
//! `adaptive-cards/authoring-cards/text-features`, and Teams' "Create and send messages".

#[cfg(test)]
mod tests;

use base64ct::{Base64, Encoding};
use serde_json::{Value, json};

use super::condition::{Condition, Event, Kind};
use super::message::Message;

/// The limit for the lines of a message. The longest single line is within every limit above.
const LINES_BYTES_MAX: usize = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Ntfy,
    Slack,
    /// An Adaptive Card, for the workflow trigger "When a Teams webhook request is received".
    Teams,
    Json,
}

pub(super) struct Rendered {
    pub headers: Vec<(&'static str, String)>,
    pub body: String,
}

impl Form {
    pub(super) fn render(self, message: &Message) -> Rendered {
        let body = match self {
            Form::Ntfy => return ntfy(message),
            Form::Slack => slack(message),
            Form::Teams => teams(message),
            Form::Json => json(message),
        };
        Rendered { headers: Vec::new(), body: body.to_string() }
    }

    /// Whether the body of a successful response says that the message was dropped.
    pub(super) fn is_refusal(self, body: &[u8]) -> bool {
        self == Form::Teams && String::from_utf8_lossy(body).contains("returned HTTP error")
    }
}

fn ntfy(message: &Message) -> Rendered {
    // ntfy decodes RFC 2047 in every header, so a title that looks encoded is encoded too.
    let title = match message.title.is_ascii() && !message.title.contains("=?") {
        true => message.title.clone(),
        false => format!("=?UTF-8?B?{}?=", Base64::encode_string(message.title.as_bytes())),
    };
    let active = || message.events.iter().filter(|event| event.latest.is_active());
    let priority = if active().any(|event| event.latest.is_urgent) { "high" } else { "default" };
    let tag = if active().next().is_some() { "warning" } else { "white_check_mark" };
    let headers = vec![
        ("content-type", "text/plain; charset=utf-8".into()),
        ("title", title),
        ("priority", priority.into()),
        ("tags", tag.into()),
    ];
    Rendered { headers, body: fitting(message, str::to_string).join("\n") }
}

fn slack(message: &Message) -> Value {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let (title, lines) = (escape(&message.title), fitting(message, escape).join("\n"));
    let section = |text: &str| {
        let text = json!({ "type": "plain_text", "text": text, "emoji": false });
        json!({ "type": "section", "text": text })
    };
    // `text` is what a phone shows in its notification.
    json!({ "text": title, "mrkdwn": false, "blocks": [section(&title), section(&lines)] })
}

fn teams(message: &Message) -> Value {
    // A card evaluates `{{DATE(…)}}` and `{{TIME(…)}}` in any text.
    let escape = |text: &str| text.replace("{{", "{ { ");
    let block = |text: String, weight: &str| {
        let run = json!({ "type": "TextRun", "text": text, "weight": weight });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let mut body = vec![block(escape(&message.title), "Bolder")];
    body.extend(fitting(message, escape).into_iter().map(|line| block(line, "Default")));
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "body": body,
    });
    let kind = "application/vnd.microsoft.card.adaptive";
    let attachment = json!({ "contentType": kind, "contentUrl": null, "content": card });
    json!({ "type": "message", "attachments": [attachment] })
}

/// The keys are a published interface.
fn json(message: &Message) -> Value {
    let event = |Event { latest, count, first_ms }: &Event| {
        let Condition { id, detail, is_urgent, ended_ms, .. } = latest;
        let (kind, detail) = match id.kind {
            Kind::Alarm => {
                ("alarm", serde_json::from_str(detail).unwrap_or_else(|_| json!(detail)))
            }
            Kind::Silence => ("silent_site", json!(detail)),
            Kind::Problem | Kind::SiteProblem => ("problem", json!(detail)),
        };
        json!({
            "kind": kind,
            "name": id.name,
            "subject": id.subject,
            "active": latest.is_active(),
            "urgent": is_urgent,
            "detail": detail,
            "since_ms": first_ms,
            "ended_ms": ended_ms,
            "count": count,
        })
    };
    json!({
        "site": message.origin.site,
        "gateway": message.origin.gateway,
        "title": message.title,
        "text": fitting(message, str::to_string).join("\n"),
        "events": message.events.iter().copied().map(event).collect::<Vec<_>>(),
    })
}

/// Escapes as many lines as fit, and counts the rest.
fn fitting(message: &Message, escape: fn(&str) -> String) -> Vec<String> {
    let (mut lines, mut bytes) = (Vec::new(), 0);
    for line in message.lines.iter().map(|line| escape(line)) {
        bytes += line.len() + 1;
        if bytes > LINES_BYTES_MAX && !lines.is_empty() {
            lines.push(format!("… and {} more", message.lines.len() - lines.len()));
            break;
        }
        lines.push(line);
    }
    lines
}
