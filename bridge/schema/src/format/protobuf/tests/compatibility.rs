//! Verdicts on changes to a schema.

use super::*;

/// Checks the only problem, if any, that a reader has with a writer.
fn check(writer: &Protobuf, reader: &Protobuf, change: Option<&str>) {
    let problems = reader.problems_reading(writer);
    let changes: Vec<_> = problems.iter().filter_map(|p| p.rsplit(['(', ')']).nth(1)).collect();
    assert_eq!(changes, change.as_slice(), "{problems:?}");
}

#[test]
fn changes_to_fields_get_confluents_verdicts() {
    let schema = |fields| {
        proto3(&format!("message M {{ {fields} }} message A {{}} message B {{}} enum E {{ Z=0; }}"))
    };
    for (writer, reader, change) in [
        ("bool a = 1;", "string b = 2;", None),
        ("uint64 a = 1; bytes b = 2;", "E x = 1; repeated string y = 2;", None),
        ("int32 a = 1;", "sint32 a = 1;", Some("FIELD_SCALAR_KIND_CHANGED")),
        ("oneof o { float a = 1; }", "double a = 1;", Some("FIELD_SCALAR_KIND_CHANGED")),
        ("bytes a = 1;", "A a = 1;", Some("FIELD_KIND_CHANGED")),
        ("A a = 1;", "B a = 1;", Some("FIELD_NAMED_TYPE_CHANGED")),
        ("map<int32, M> a = 1;", "map<int64, M> renamed = 1;", None),
        ("map<int32, A> a = 1;", "map<int32, B> a = 1;", Some("FIELD_NAMED_TYPE_CHANGED")),
        ("map<int32, A> a = 1;", "repeated A a = 1;", Some("FIELD_KIND_CHANGED")),
        ("optional E a = 1;", "repeated E a = 1;", Some("FIELD_NUMERIC_LABEL_CHANGED")),
        ("optional E a = 1; E b = 2;", "optional E b = 2;", None),
        ("message N {}", "", Some("MESSAGE_REMOVED")),
        ("A a = 1;", "oneof o { A a = 1; B b = 2; }", None),
        ("oneof o { A a = 1; B b = 2; }", "oneof o { A a = 1; }", Some("ONEOF_FIELD_REMOVED")),
        ("A a=1; B b=2;", "oneof o { A a=1; B b=2; }", Some("MULTIPLE_FIELDS_MOVED_TO_ONEOF")),
        (
            "A a=1; oneof o { B b=2; }",
            "oneof o {A a=1; B b=2;}",
            Some("FIELD_MOVED_TO_EXISTING_ONEOF"),
        ),
    ] {
        check(&schema(writer), &schema(reader), change);
    }
}

#[test]
fn required_fields_and_the_package_must_stay() {
    let (without, with) = (parse("message M {}"), parse("message M { required bool a = 1; }"));
    check(&without, &with, Some("REQUIRED_FIELD_ADDED"));
    check(&with, &without, Some("REQUIRED_FIELD_REMOVED"));
    check(&without, &parse("package p; message M {}"), Some("PACKAGE_CHANGED"));
}

#[test]
fn imported_messages_are_compared_by_their_fields() {
    let schema = |package: &str, kind: &str| {
        let text = format!("package {package}; message T {{ optional {kind} n = 1; }}");
        let root = format!("import 't'; message M {{ optional {package}.T t = 1; }}");
        Protobuf::parse(&root, &[Import { name: "t", text: &text }]).unwrap()
    };
    check(&schema("a", "int32"), &schema("b", "int64"), None);
    assert_eq!(
        schema("a", "string").problems_reading(&schema("a", "int32")),
        ["field T.n = 1 is read as string but written as int32 (FIELD_SCALAR_KIND_CHANGED)"]
    );
}
