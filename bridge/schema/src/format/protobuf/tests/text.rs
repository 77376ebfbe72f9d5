//! Parsing, printing, imports and limits.

use base64ct::{Base64, Encoding};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;

use super::*;

#[test]
fn text_and_descriptor_print_the_same_layout() {
    for text in [PROTO3, PROTO2] {
        let schema = parse(&format!("// Comments are dropped.\n{}", text.replace('\n', " ")));
        assert_eq!(schema.text(false), text);
        assert_stable(&schema);
    }
}

#[test]
fn normalizing_removes_differences_of_order_and_spelling() {
    let one =
        proto3("package p; message A { E e = 2; int32 n = 1; } enum E { X = 0; Z = 2; Y=1; }");
    let two = proto3("package p; enum E { X = 0; Y=1; Z=2; } message A { int32 n = 1; p.E e=2; }");
    assert_ne!(one.text(false), two.text(false));
    assert_eq!(one.text(true), two.text(true));
    assert!(one.text(true).contains("  int32 n = 1;\n  .p.E e = 2;\n"));
}

#[test]
fn hidden_types_and_types_named_like_keywords_keep_their_meaning() {
    let schema =
        proto3("message B {} message bool {} message A { message B {} .B b=1; .bool c=2; }");
    assert!(schema.text(false).contains("  .B b = 1;\n  .bool c = 2;\n"));
    assert_stable(&schema);
}

#[test]
fn nested_messages_keep_their_indexes_among_map_entries() {
    let schema = proto3("message A { message B {} map<int32, B> m = 1; message C {} }");
    for copy in [parse(&schema.text(false)), parse(&schema.text(true))] {
        assert_eq!(copy.encode(b"{}", Some("A.B")).unwrap(), [4, 0, 0]);
        assert_eq!(copy.encode(b"{}", Some("A.C")).unwrap(), [4, 0, 4]);
    }
}

#[test]
fn imports_come_only_from_references_and_built_in_files() {
    let import = |name, text| Import { name, text };
    let leaf = proto3("message Leaf {}").serialized();
    let chain =
        [import("c", &leaf), import("b", "import public 'c';"), import("a", "import public 'b';")];
    let user = "import 'a'; message M { optional Leaf leaf = 1; }";
    Protobuf::parse(user, &chain).unwrap();
    assert_rejected(user, &[chain[0], import("a", "import 'c';")], "Leaf");
    assert_rejected(user, &[import("a", "import 'a';")], "circular");
    assert_rejected(user, &[import("a", "{}")], "in the import \"a\"");
    assert_rejected("import 'Cargo.toml';", &[], "not among the schema's references");
    proto3("import 'confluent/types/decimal.proto'; message M { confluent.type.Decimal d = 1; }");
}

#[test]
fn a_dense_graph_of_public_imports_is_resolved() {
    let names: Vec<_> = (0..60).map(|index| format!("f{index}")).collect();
    let imports_of = |names: &[String]| -> String {
        names.iter().map(|name| format!("import public '{name}';")).collect()
    };
    let texts: Vec<_> = (0..names.len()).map(|index| imports_of(&names[..index]) + ";").collect();
    let imports: Vec<_> =
        names.iter().zip(&texts).map(|(name, text)| Import { name, text }).collect();
    Protobuf::parse(&imports_of(&names), &imports).unwrap();
}

#[test]
fn invalid_and_oversized_schemas_are_rejected_with_a_reason() {
    let check = |text: &str, reason| assert_rejected(text, &[], reason);
    let meta = "import 'confluent/meta.proto'; option (confluent.file_meta)";
    check(" ", "empty");
    check("/* new */ edition = \"2023\";", "editions are not supported");
    check("syntax = 'proto3';\nmessage {", "line 2:9");
    check("message A { optional B b = 1; }", "'B'");
    check("message A { optional bool a = 1; optional bool b = 1; }", "'1'");
    check("message A { reserved 1 to 5, 5; }", "overlap");
    check("message A { option map_entry = true; }", "not a valid map entry");
    check("package google.protobuf; message FileOptions {}", "built in");
    check(&format!("{PROTO2} extend Order {{ optional bool b = 100; }}"), "two extensions");
    check(&"message A {".repeat(10_000), "nested more than");
    check(&"message A { x } ".repeat(1000), "line 1");
    check(&format!("{meta} = {{ {} }};", "a <".repeat(10_000)), "nested more than");
    check(&format!("{meta}{} = 1;", ".a".repeat(100)), "nested more than");
    check(&format!("extend {}a {{}}", "a . ".repeat(1000)), "bytes in a name");
    check(&format!("message A {{ extensions {}1 [a = 1]; }}", "1,".repeat(99)), "share options");
    check(&";".repeat(70_000), "declarations");
    check(&"@".repeat(70_000), "declarations");
}

#[test]
fn a_descriptor_that_text_cannot_express_is_rejected() {
    let check = |change: fn(&mut FileDescriptorProto), reason| {
        let bytes = Base64::decode_vec(&parse(PROTO2).serialized()).unwrap();
        let mut file = FileDescriptorProto::decode(&*bytes).unwrap();
        change(&mut file);
        assert_rejected(&Base64::encode_string(&file.encode_to_vec()), &[], reason);
    };
    check(|file| file.syntax = Some("editions".into()), "editions are not supported");
    check(|file| file.package = Some("a; message B {}".into()), "not a valid name");
    check(|file| file.message_type[0].field[1].default_value = Some(r"\777".into()), "default");
    check(|file| file.message_type[0].field[1].default_value = Some(r"\x1é".into()), "default");
    check(|file| file.message_type[0].field[3].name = Some("other".into()), "group");
}
