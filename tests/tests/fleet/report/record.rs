//! The status record as untrusted input.

use bytes::Bytes;
use weir_mirror::fleet::record::{
    Alarm, Invalid, Problem, Report, Severity, Signed, SiteKey, VALUE_BYTES_MAX, decode, parse,
};

fn parsed(signed: &Signed) -> Result<Report, Invalid> {
    let header =
        |(name, value): &(&str, String)| (name.to_string(), Some(Bytes::from(value.clone())));
    parse(signed.key.as_bytes(), &signed.value, &signed.headers.each_ref().map(header))
}

#[test]
fn a_record_is_accepted_only_as_it_was_signed() {
    let (key, other) = (SiteKey::from_seed(&[1; 32]), SiteKey::from_seed(&[2; 32]));
    let report = Report { format: 1, site: "a".into(), next_seconds: 300, ..Report::default() };
    let signed = key.sign(report.clone());
    assert_eq!(parsed(&signed), Ok(report.clone()));
    for at in 0..signed.value.len() {
        let mut changed = signed.clone();
        changed.value[at] ^= 1;
        assert!(parsed(&changed).is_err(), "{at}");
        assert_eq!(decode(signed.key.as_bytes(), &signed.value[..at]), Err(Invalid::Malformed));
    }
    let stolen = Signed { key: signed.key.clone(), ..other.sign(report) };
    assert_eq!(parsed(&stolen), Err(Invalid::WrongKey));
    assert_eq!(parsed(&key.sign_value("b", signed.value.clone())), Err(Invalid::WrongKey));
    assert_eq!(parse(signed.key.as_bytes(), &signed.value, &[]), Err(Invalid::Unsigned));
}

#[test]
fn both_installed_versions_are_reported_in_full() {
    let versions = "0.4.0+git20270101060000.4299f93b12 on 0.4.0+git20261226163030.f7e6813600";
    let value = format!(
        r#"{{"format":1,"site":"a","next_seconds":1,"orders":{{"installed":"{versions}"}}}}"#
    );
    let report = parsed(&SiteKey::from_seed(&[1; 32]).sign_value("a", value.into())).unwrap();
    assert_eq!(report.orders.unwrap().installed.as_deref(), Some(versions));
}

#[test]
fn unknown_fields_are_ignored_and_everything_else_has_a_limit() {
    let key = SiteKey::from_seed(&[1; 32]);
    let value = |text: &str| parsed(&key.sign_value("a", text.into()));
    assert_eq!(value(r#"{"format":2,"site":[]}"#), Err(Invalid::Newer(2)));
    assert_eq!(value(&" ".repeat(9_000)), Err(Invalid::TooLarge(9_000)));
    let deep = format!("{{\"format\":1,\"labels\":{}", "[".repeat(5_000));
    for text in ["", "[1]", "{}", r#"{"format":1,"site":"a","next_seconds":1e99}"#, &deep] {
        assert_eq!(value(text), Err(Invalid::Malformed), "{text}");
    }
    let report = value(
        r#"{"format":1,"site":"a","next_seconds":1,"new":{},"version":"\u001b[2J\u202e",
            "problems":[{"severity":"dire"},{},{},{},{},{},{},{},{},{}]}"#,
    );
    let Report { version, problems, problems_omitted, .. } = report.unwrap();
    assert_eq!(
        (&*version, problems[0].severity, problems_omitted),
        (" [2J ", Severity::Warning, 2)
    );

    // Quotes double in JSON.
    let long = "\"".repeat(1_000);
    let problem = Problem { label: long.clone(), summary: long.clone(), ..Problem::default() };
    let alarm =
        Alarm { query: long.clone(), sensor: long.clone(), value: long.clone(), since_ms: 1 };
    let largest = key.sign(Report {
        site: "a".repeat(63),
        next_seconds: 1,
        labels: (0..100).map(|number| (format!("{number:063}"), long.clone())).collect(),
        problems: vec![problem; 100],
        alarms: vec![alarm; 100],
        silent_names: vec!["é".repeat(1_000); 100],
        ..Report::default()
    });
    assert!(largest.value.len() < VALUE_BYTES_MAX && parsed(&largest).is_ok());
}
