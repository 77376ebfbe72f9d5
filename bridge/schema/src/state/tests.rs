//! Tests of the fold, on records as we and other registries write them.

#![allow(clippy::unwrap_used)]

use weir_protocol::rng::Rng;

use super::*;
use crate::format::SchemaType;

/// Stored data: these bytes must stay readable, and the keys must never change.
const GOLDEN: [(&str, Option<&str>); 8] = [
    (
        r#"{"keytype":"SCHEMA","subject":"t","version":1,"magic":1}"#,
        Some(r#"{"subject":"t","version":1,"id":7,"schema":"\"int\"","deleted":false}"#),
    ),
    (
        r#"{"keytype":"CONFIG","subject":null,"magic":0}"#,
        Some(r#"{"compatibilityLevel":"FULL_TRANSITIVE"}"#),
    ),
    (r#"{"keytype":"MODE","subject":"t","magic":0}"#, Some(r#"{"mode":"IMPORT","subject":"t"}"#)),
    (
        r#"{"keytype":"DELETE_SUBJECT","subject":"t","magic":0}"#,
        Some(r#"{"subject":"t","version":1}"#),
    ),
    (
        r#"{"keytype":"NOOP","subject":"weir.highest-id.v1","magic":0}"#,
        Some(r#"{"id":9,"subject":"weir.highest-id.v1"}"#),
    ),
    (r#"{"keytype":"SCHEMA","subject":"t","version":2,"magic":1}"#, None),
    (r#"{"keytype":"CONFIG","subject":"t","magic":0}"#, None),
    (r#"{"keytype":"NOOP","magic":0}"#, None),
];

fn fold(records: &[(&str, Option<&str>)]) -> State {
    let mut state = State::default();
    for (key, value) in records {
        state.apply(key.as_bytes(), value.map(str::as_bytes));
    }
    state
}

fn entry(subject: &str, id: u32, text: &str, references: &[&str]) -> Entry {
    let reference = |to: &&str| Reference { name: (*to).into(), subject: (*to).into(), version: 1 };
    let references = references.iter().map(reference).collect();
    let definition = Definition { text: text.into(), references, ..Definition::default() };
    Entry { guid: None, subject: subject.into(), version: 1, id, definition, deleted: false }
}

fn with(entries: impl IntoIterator<Item = Entry>) -> State {
    let mut state = State::default();
    for record in entries.into_iter().map(|entry| Record::schema(&entry)) {
        state.apply(&record.key, record.value.as_deref());
    }
    state
}

#[test]
fn records_have_the_stored_format() {
    let config = Config { compatibility_level: Some(Level::FullTransitive), ..Config::default() };
    let records = [
        Record::schema(&entry("t", 7, "\"int\"", &[])),
        Record::config(None, Some(&config)),
        Record::mode(Some("t"), Some(Mode::Import)),
        Record::delete_subject("t", 1),
        Record::highest_id(9),
        Record::hard_delete("t", 2),
        Record::config(Some("t"), None),
    ];
    for (record, (key, value)) in records.iter().zip(GOLDEN) {
        assert_eq!(record.key, key);
        assert_eq!(record.value.as_deref(), value.map(str::as_bytes));
    }
    let state = fold(&GOLDEN);
    assert_eq!(state.definition(7).unwrap().text, "\"int\"");
    assert!(state.version("t", 1).unwrap().is_deleted);
    assert_eq!((state.config(None), state.mode(Some("t"))), (Some(&config), Some(Mode::Import)));
    assert_eq!(state.highest_id(), 9);
}

#[test]
fn unknown_fields_and_records_of_other_registries_are_tolerated() {
    let value = r#"{"subject":"p","version":3,"id":4,"guid":"g","ts":1,"schemaType":"PROTOBUF",
        "references":null,"metadata":null,"schema":"message A {}"}"#;
    let state = fold(&[
        (r#"{"subject":"p","version":3,"magic":1,"keytype":"SCHEMA"}"#, Some(value)),
        (r#"{"keytype":"CONTEXT","tenant":"default","context":".a","magic":0}"#, Some("{}")),
        (r#"{"keytype":"SCHEMA","subject":"x","version":1,"magic":1}"#, Some(r#"{"id":20}"#)),
        ("not JSON", Some("neither")),
    ]);
    let latest = state.latest_version("p").unwrap();
    assert_eq!(state.schema(latest.id).unwrap().unwrap().definition.kind, SchemaType::Protobuf);
    assert_eq!((state.version_count(), state.highest_id()), (1, 20));
}

#[test]
fn clearing_a_subject_drops_only_what_was_soft_deleted() {
    let mut state = with([entry("t", 1, "a", &[]), entry("u", 2, "b", &[])]);
    state.apply(GOLDEN[3].0.as_bytes(), GOLDEN[3].1.map(str::as_bytes));
    state.apply(br#"{"keytype":"CLEAR_SUBJECT","subject":null,"magic":0}"#, Some(b"{}"));
    assert_eq!(state.subjects().map(|(subject, _)| subject).collect::<Vec<_>>(), ["u"]);
}

#[test]
fn a_foreign_record_does_not_change_the_meaning_of_an_id() {
    let first = entry("m", 1, "first", &[]);
    let state = with([
        entry(":.other:m", 1, "in a context", &[]),
        first.clone(),
        entry("a", 1, "second", &[]),
        Entry { deleted: true, ..first },
    ]);
    assert_eq!(state.definition(1).unwrap().text, "first");
}

#[test]
fn imports_come_once_with_dependencies_first_even_in_a_cycle() {
    let state = with([
        entry("base", 1, "", &["left"]),
        entry("left", 2, "", &["base"]),
        entry("right", 3, "", &["base"]),
        entry("top", 4, "", &["left", "right"]),
        entry("dangling", 5, "", &["missing"]),
    ]);
    let imports = state.schema(4).unwrap().unwrap().imports;
    let names: Vec<&str> = imports.iter().map(|(reference, _)| reference.name.as_str()).collect();
    assert_eq!(names, ["base", "left", "right"]);
    assert!(state.schema(5).unwrap().is_err());
}

#[test]
fn a_chain_of_references_is_limited() {
    let link = |n: u32| entry(&n.to_string(), n, "", &[&(n - 1).to_string()]);
    let state = with((1..=101).map(link).chain([entry("0", 1000, "", &[])]));
    assert_eq!(state.schema(100).unwrap().unwrap().imports.len(), REFERENCES_MAX);
    assert!(state.schema(101).unwrap().unwrap_err().0.contains("more than 100"));
}

#[test]
fn subjects_share_the_text_of_a_schema() {
    let state = with([entry("a", 1, "text", &[]), entry("b", 1, "text", &[])]);
    let definition = |subject| &state.version(subject, 1).unwrap().definition;
    assert!(Arc::ptr_eq(definition("a"), definition("b")));
}

#[test]
fn damaged_records_leave_the_state_consistent() {
    let (mut rng, mut state) = (Rng::new(1), State::default());
    for (key, value) in GOLDEN.iter().cycle().take(4000) {
        let mut parts = [key.as_bytes().to_vec(), value.unwrap_or_default().as_bytes().to_vec()];
        let damaged = usize::from(rng.percent(60));
        rng.mutate(&mut parts[damaged]);
        state.apply(&parts[0], Some(&parts[1]));
    }
    assert!(state.all_versions().all(|(_, version)| state.definition(version.id).is_some()));
}
