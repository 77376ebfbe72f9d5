//! Reads `[[sink]]`.

use super::login;
use super::section::Section;
use super::setting::{spell_set, without_path, without_text, without_token};
use std::time::Duration;
use weir_client::StartAt;
use weir_sink::notify::{Form, Notify};
use weir_sink::{Database, Format, SecretText, Settings};

const SINKS_MAX: usize = 64;
const WAIT_MAX: Duration = Duration::from_secs(600);
const FORMATS: [(&str, Format); 4] = [
    ("json", Format::Json),
    ("ndjson", Format::Ndjson),
    ("line", Format::Line),
    ("text", Format::Text),
];
const DATABASES: [(&str, Database); 5] = [
    ("influxdb1", Database::InfluxDb),
    ("influxdb2", Database::InfluxDb),
    ("influxdb3", Database::InfluxDb),
    ("victoriametrics", Database::VictoriaMetrics),
    ("questdb", Database::QuestDb),
];
const FORMS: [(&str, Form); 4] =
    [("ntfy", Form::Ntfy), ("slack", Form::Slack), ("teams", Form::Teams), ("json", Form::Json)];
const EVENTS: [&str; 2] = ["alarms", "problems"];

pub fn sinks(sections: Vec<Section>) -> Vec<Settings> {
    let mut sinks = Vec::new();
    for mut section in sections {
        let name = section.string("name").unwrap_or_default();
        let mut sink = Settings { name, ..Settings::default() };
        sink.topics = section.unordered("topics");
        let starts = [("earliest", StartAt::Earliest), ("latest", StartAt::Latest)];
        sink.start = section.choice_or("start", &starts, sink.start);
        sink.retention_waits = section.boolean_or("retention_waits", sink.retention_waits);
        sink.notify = notify(&mut section);
        request(&mut section, &mut sink);
        batches(&mut section, &mut sink);
        section.check(sink.check(&sinks));
        if sinks.len() == SINKS_MAX {
            section.fail(&format!("a gateway can have at most {SINKS_MAX} sinks"));
        }
        section.finish();
        sinks.push(sink);
    }
    sinks
}

fn notify(section: &mut Section) -> Option<Notify> {
    let form = section.choice("notify", &FORMS);
    let (events, time_zone) = (section.strings("events"), section.non_empty("time_zone"));
    let Some(form) = form else {
        if events.is_some() || time_zone.is_some() {
            section.check(Err("events and time_zone apply only to a sink with notify".into()));
        }
        return None;
    };
    let events = events.unwrap_or_else(|| EVENTS.map(String::from).into());
    section.show("events", &spell_set(&events));
    if events.is_empty() || events.iter().any(|it| !EVENTS.contains(&it.as_str())) {
        section.fail("events must list \"alarms\", \"problems\" or both");
    }
    let [sends_alarms, sends_problems] = EVENTS.map(|name| events.iter().any(|it| it == name));
    Some(Notify { form, sends_alarms, sends_problems, time_zone })
}

fn request(section: &mut Section, sink: &mut Settings) {
    sink.url = SecretText::new(section.string("url").unwrap_or_default());
    section.hide("url", without_path);
    let uses_put = section.text("method", "\"POST\" or \"PUT\"", |text| {
        let is_put = text.eq_ignore_ascii_case("PUT");
        (is_put || text.eq_ignore_ascii_case("POST")).then_some(is_put)
    });
    sink.uses_put = uses_put.unwrap_or(false);
    section.show("method", &if sink.uses_put { "PUT" } else { "POST" });
    let headers = section.section("header").into_strings(|_, _| Ok(()), without_text);
    sink.headers = headers.into_iter().map(|(name, text)| (name, SecretText::new(text))).collect();
    sink.login = login::password(section, ["username", "password_file"]);
    sink.tls = login::tls_files(section, true).unwrap_or_default();
    sink.proxy = login::proxy(section);
    sink.body = section.string("body");
    section.hide("body", without_token);
    sink.success_statuses = section.integers("success_statuses", 200..=599).unwrap_or_default();
    sink.database = section.choice("database", &DATABASES);
    let by_body = Format::of_body(sink.body.as_deref());
    sink.format =
        section.choice_or("format", &FORMATS, sink.database.map_or(by_body, |_| Format::Line));
    sink.gzip = section.boolean_or("gzip", sink.gzip);
}

fn batches(section: &mut Section, sink: &mut Settings) {
    sink.batch_records = section.integer_or("batch_records", 1..=100_000, sink.batch_records);
    sink.batch_bytes = section.bytes_or("batch_bytes", 1 << 10..=4 << 20, sink.batch_bytes);
    let mut wait = |key, default: Duration| {
        Duration::from_millis(section.milliseconds_or(key, WAIT_MAX, default.as_millis() as u64))
    };
    sink.linger = wait("linger_ms", sink.linger);
    sink.request_timeout = wait("request_timeout_ms", sink.request_timeout);
    sink.bytes_per_second = section.bytes_or("bytes_per_second", 0..=u64::MAX, 0);
}
