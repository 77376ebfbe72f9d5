//! Tests the words and the requests of messages.

use super::super::condition::Id;
use super::super::message::Origin;
use super::super::zone::Zone;
use super::*;

const NOON_MS: i64 = 1_782_900_000_000;

fn event(kind: Kind, name: &str, subject: &str, detail: &str) -> Event {
    let id = Id { kind, name: name.into(), subject: subject.into() };
    let latest =
        Condition { id, detail: detail.into(), is_urgent: true, since_ms: NOON_MS, ended_ms: None };
    Event { latest, count: 1, first_ms: NOON_MS }
}

fn render(form: Form, events: &[Event]) -> Rendered {
    let origin = Origin { site: "dairy".into(), gateway: Some(2) };
    let zone = Zone::named("Europe/Berlin").expect("the zone exists");
    form.render(&Message::new(&origin, events, None, &zone))
}

fn parsed(form: Form, events: &[Event]) -> Value {
    serde_json::from_str(&render(form, events).body).expect("the body is JSON")
}

fn header<'a>(rendered: &'a Rendered, name: &str) -> &'a str {
    &rendered.headers.iter().find(|(it, _)| *it == name).expect("the header is set").1
}

#[test]
fn a_message_names_the_site_the_sensor_the_value_and_the_local_time() {
    let value = r#"{"ALARM":true,"key":"freezer","temperature":-9.5}"#;
    let mut alarm = event(Kind::Alarm, "too_warm", "freezer", value);
    let raised = render(Form::Ntfy, &[alarm.clone()]);
    assert_eq!(header(&raised, "title"), "dairy: Alarm too_warm raised for freezer");
    assert_eq!(header(&raised, "priority"), "high");
    let line = "Alarm too_warm raised for freezer, since 2026-07-01 12:00:00 CEST";
    assert_eq!(raised.body, format!("{line}: temperature = -9.5"));

    (alarm.latest.ended_ms, alarm.count) = (Some(NOON_MS + 60_000), 7);
    let problem = event(Kind::Problem, "DISK FULL", "", "The disk is full.");
    let both = parsed(Form::Json, &[alarm, problem]);
    assert_eq!(both["title"], "dairy: 1 problem started, 1 alarm cleared");
    let text = "Problem DISK FULL started on gateway 2, since 2026-07-01 12:00:00 CEST: The disk \
                is full.\nAlarm too_warm cleared for freezer at 2026-07-01 12:01:00 CEST (began \
                2026-07-01 12:00:00 CEST, 7 times). It was: temperature = -9.5";
    assert_eq!(both["text"], text);
    let cleared = &both["events"][1];
    assert!(cleared["active"] == false && cleared["detail"]["temperature"] == -9.5, "{cleared}");
}

#[test]
fn text_from_a_device_stays_text() {
    let sensor = "Kühl\r\nX: <!channel> [a](http://b) {{{DATE(2017-02-14T06:00:00Z)}}";
    let events = [event(Kind::Alarm, "q", sensor, r#"{"v":"<@U1>\n\u202e"}"#)];
    let ntfy = render(Form::Ntfy, &events);
    let encoded = header(&ntfy, "title").trim_start_matches("=?UTF-8?B?").trim_end_matches("?=");
    let title = Base64::decode_vec(encoded).expect("the title is base64");
    assert!(title.starts_with("dairy: Alarm q raised for Kühl  X: <!channel>".as_bytes()));
    assert!(!ntfy.body.contains(['\r', '\n', '\u{202e}']), "{}", ntfy.body);
    let disguised = render(Form::Ntfy, &[event(Kind::Alarm, "q", "=?UTF-8?Q?=0A?=", "")]);
    assert!(header(&disguised, "title").starts_with("=?UTF-8?B?"));

    let slack = render(Form::Slack, &events).body;
    assert!(!slack.contains(['<', '>']) && slack.contains("&lt;!channel&gt;"), "{slack}");
    assert_eq!(parsed(Form::Slack, &events)["blocks"][1]["text"]["type"], "plain_text");

    let teams = parsed(Form::Teams, &events);
    let run = &teams["attachments"][0]["content"]["body"][1]["inlines"][0];
    let text = run["text"].as_str().expect("it has text");
    assert!(run["type"] == "TextRun" && text.contains("[a](http://b)") && !text.contains("{{"));
}

#[test]
fn any_number_of_events_fits_each_service_and_hides_no_other_query() {
    for (filler, length) in [("a", 1), ("&", 999), ("🧊", 999)] {
        let text = filler.repeat(length);
        let alarm = |at| event(Kind::Alarm, &text, &format!("{text}{at}"), &text);
        let mut events: Vec<Event> = (0..1_000).map(alarm).collect();
        events.push(event(Kind::Alarm, "z_fire", "hall", ""));
        for events in [&events[..1], &events[..]] {
            assert!(render(Form::Ntfy, events).body.len() <= 4_096);
            assert!(render(Form::Teams, events).body.len() <= 20_000);
            for block in parsed(Form::Slack, events)["blocks"].as_array().expect("a list") {
                assert!(block["text"]["text"].as_str().expect("text").chars().count() <= 3_000);
            }
        }
        let all = render(Form::Ntfy, &events);
        assert_eq!(header(&all, "title"), "dairy: 1001 alarms raised");
        assert!(all.body.ends_with(" more") && (length > 1 || all.body.contains("z_fire")));
    }
}
