//! Encoding and decoding of records.

use prost::Message;
use prost_reflect::DynamicMessage;

use super::super::{compile, wire};
use super::*;

pub const SCHEMA: &str = "syntax = 'proto3'; package p;
    import 'google/protobuf/any.proto'; import 'google/protobuf/duration.proto';
    import 'google/protobuf/field_mask.proto'; import 'google/protobuf/struct.proto';
    import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
    message All { int32 small_int = 1; uint64 big = 2; sint64 signed = 3; sfixed32 fixed = 4;
        float ratio = 5; repeated double values = 6; bytes raw = 7; Unit unit = 8;
        map<int32, Inner> inners = 9; oneof choice { bool flag = 10; string text = 11; }
        google.protobuf.Timestamp at = 12; google.protobuf.Duration took = 13;
        google.protobuf.Struct extra = 14; google.protobuf.Int32Value maybe = 15;
        google.protobuf.FieldMask mask = 16; repeated google.protobuf.Any any = 17; }
    message Inner { string name = 1; Inner next = 2; repeated int32 list = 3 [packed = false]; }
    enum Unit { NONE = 0; BAR = 1; }";

pub const JSON: &str = concat!(
    r#"{"small_int":-1,"big":"18446744073709551615","signed":"-9223372036854775808","fixed":-2,"#,
    r#""ratio":0.1,"values":[1e300,"-Infinity",-0.0],"raw":"/+8=","unit":"BAR","#,
    r#""inners":{"-3":{"name":"é\"","list":[0,1]}},"flag":false,"#,
    r#""at":"9999-12-31T23:59:59.120Z","took":"-0.000001s","extra":{"a":[null,1.5,"x",true,{}]},"#,
    r#""maybe":0,"mask":"smallInt,a.b","any":[{"@type":"t/p.Inner","name":"n","list":[]},"#,
    r#"{"@type":"t/google.protobuf.Duration","value":"1s"}]}"#
);

fn round_trip(schema: &Protobuf, json: &str) -> String {
    schema.decode(&schema.encode(json.as_bytes(), None).unwrap()).unwrap()
}

#[test]
fn every_type_round_trips_and_agrees_with_prost_reflect() {
    let schema = parse(SCHEMA);
    assert_eq!(round_trip(&schema, JSON), JSON);
    // `prost-reflect` honors `packed = false` only when it is given a descriptor.
    let file = compile::compile(&schema.serialized(), &[]).unwrap();
    let message = file.descriptor().messages().next().unwrap();
    let text = r#"small_int: -1 big: 18446744073709551615 signed: -9223372036854775808 fixed: -2
        ratio: 0.1 values: [1e300, -inf, -0.0] raw: "\377\357" unit: BAR
        inners { key: -3 value { name: "é\"" list: [0, 1] } } flag: false
        at { seconds: 253402300799 nanos: 120000000 } took { nanos: -1000 }
        extra { fields { key: "a" value { list_value { values: [{ null_value: NULL_VALUE },
            { number_value: 1.5 }, { string_value: "x" }, { bool_value: true },
            { struct_value {} }] } } } }
        maybe {} mask { paths: ["small_int", "a.b"] } any { type_url: "t/p.Inner" value: "\n\1n" }
        any { type_url: "t/google.protobuf.Duration" value: "\10\1" }"#;
    let expected = DynamicMessage::parse_text_format(message, text).unwrap().encode_to_vec();
    assert_eq!(schema.encode(JSON.as_bytes(), None).unwrap(), [vec![0], expected].concat());
}

#[test]
fn other_spellings_are_accepted_and_defaults_are_shown() {
    let json = r#"{"smallInt": "1.5e1", "big": 9007199254740993.0, "raw": "_-8", "unit": 7,
        "text": null, "at": "1970-01-01T01:00:00.5+01:00"}"#;
    let expected = concat!(
        r#"{"small_int":15,"big":"9007199254740993","signed":"0","fixed":0,"ratio":0.0,"#,
        r#""values":[],"raw":"/+8=","unit":7,"inners":{},"at":"1970-01-01T00:00:00.500Z","any":[]}"#
    );
    assert_eq!(round_trip(&parse(SCHEMA), json), expected);
}

#[test]
fn a_value_that_does_not_fit_is_reported_with_its_field() {
    let schema = parse(SCHEMA);
    for (json, reason) in [
        ("{} x", "the payload is not valid JSON"),
        ("[]", "expected an object, found an array"),
        (r#"{"nope":1}"#, "field nope: p.All has no such field"),
        (r#"{"smallInt":2147483648}"#, "field small_int: expected a value of type int32, found 2"),
        (r#"{"smallInt":1,"small_int":1}"#, "field small_int: it is given under both"),
        (r#"{"big":1.5}"#, "field big: expected"),
        (r#"{"ratio":1e39}"#, "field ratio: expected"),
        (r#"{"values":[1,null]}"#, "field values[1]: expected"),
        (r#"{"unit":"PSI"}"#, "field unit: expected a value of type p.Unit"),
        (r#"{"inners":{"1":{"next":{"name":5}}}}"#, r#"field inners["1"].next.name: expected"#),
        (r#"{"flag":true,"text":""}"#, "field text: flag is also set"),
        (r#"{"at":"2026-02-30T00:00:00Z"}"#, "field at: expected an RFC 3339"),
    ] {
        let error = schema.encode(json.as_bytes(), None).unwrap_err().0;
        assert!(error.starts_with(reason), "{json}: {error}");
    }
}

#[test]
fn proto2_has_required_fields_groups_extensions_and_closed_enums() {
    let schema = parse(PROTO2);
    let json = r#"{"id":"0","line":[{"state":"OPEN"}],"[Order.note]":"n"}"#;
    assert_eq!(round_trip(&schema, json), json);
    let error = |json: &str| schema.encode(json.as_bytes(), None).unwrap_err().0;
    assert_eq!(error(r#"{"id":null}"#), "field id: it is required but missing");
    assert!(error(r#"{"id":1,"line":[{"state":2}]}"#).starts_with("field line[0].state"));
}

#[test]
fn message_indexes_select_the_message() {
    let schema = parse(SCHEMA);
    for name in ["Inner", "p.Inner", ".p.Inner"] {
        assert_eq!(schema.encode(br#"{"name":"a"}"#, Some(name)).unwrap(), b"\x02\x02\n\x01a");
    }
    assert!(schema.encode(b"{}", Some("google.protobuf.Any")).is_err());
    // An unknown field, a packed list, and a message in two parts.
    let record = b"\x02\x02\x78\x01\x1a\x02\x05\x06\x12\x03\n\x01a\x12\x02\x18\x07";
    let json = r#"{"name":"","next":{"name":"a","list":[7]},"list":[5,6]}"#;
    assert_eq!(schema.decode(record).unwrap(), json);
    for record in [&b""[..], b"\x02\x04", b"\x01", b"\x04\x02\x00"] {
        assert!(schema.decode(record).unwrap_err().0.contains("message indexes"));
    }
}

#[test]
fn deep_values_are_rejected() {
    let schema = parse(SCHEMA);
    let json = format!("{}{{}}{}", r#"{"next":"#.repeat(1000), "}".repeat(1000));
    assert!(schema.encode(json.as_bytes(), Some("Inner")).unwrap_err().0.contains("nested"));
    let mut any = Vec::new();
    for _ in 0..1000 {
        let inner = std::mem::take(&mut any);
        wire::put_bytes(&mut any, 1, b"t/google.protobuf.Any");
        wire::put_bytes(&mut any, 2, &inner);
    }
    let mut record = vec![0];
    wire::put_bytes(&mut record, 17, &any);
    assert!(schema.decode(&record).unwrap_err().0.contains("nested"));
}
