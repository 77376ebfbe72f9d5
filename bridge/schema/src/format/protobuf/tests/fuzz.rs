//! Seeded fuzzing: printing is stable, and no mutation of a schema or a record causes a panic.

use base64ct::{Base64, Encoding};
use weir_protocol::rng::Rng;

use super::records::{JSON, SCHEMA};
use super::*;

/// Runs a case for each seed, and names the seed that fails.
fn for_seeds(count: u64, case: impl Fn(&mut Rng)) {
    let factor = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 100 } else { 1 };
    for seed in 0..count * factor {
        let run = std::panic::AssertUnwindSafe(|| case(&mut Rng::new(seed)));
        assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
    }
}

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Generates the body of a message. Names repeat on each level, so that they hide each other.
fn body(rng: &mut Rng, is_proto3: bool, depth: u32) -> String {
    let mut text = String::new();
    let mut names = vec!["A", "B", "p"];
    for index in 0..rng.below(6) {
        let number = rng.below(9) * 10 + index + 1;
        let kind = pick(rng, &["int32", "bytes", "double", "A", "B", ".p.A", ".p.B", ".p.E"]);
        let label = pick(rng, &["optional", "repeated", if is_proto3 { "" } else { "required" }]);
        let options = pick(rng, &["", "", "[deprecated = true]"]);
        let field = format!("f_{index} = {number} {options};");
        text += &match rng.below(7) {
            0 => format!("map<string, {kind}> {field}"),
            1 => format!("oneof o{index} {{ {kind} {field} bool g{index} = 1{number}0; }}"),
            2 => format!("reserved {number}; reserved 'r{index}';"),
            3 if depth > 0 && !is_proto3 => {
                format!("{label} group G{index} = {number} {{ {} }}", body(rng, false, depth - 1))
            }
            4 | 5 if depth > 0 && !names.is_empty() => {
                let name = names.swap_remove(rng.below(names.len() as u64) as usize);
                format!("message {name} {{ {} }}", body(rng, is_proto3, depth - 1))
            }
            _ => format!("{label} {kind} {field}"),
        };
    }
    text
}

#[test]
fn generated_schemas_print_stably() {
    for_seeds(40, |rng| {
        let syntax = pick(rng, &["proto2", "proto3"]);
        let [a, b] = [2, 1].map(|depth| body(rng, syntax == "proto3", depth));
        assert_stable(&parse(&format!(
            "syntax = '{syntax}'; package p; enum E {{ Z = 0; N = -1; }}
            message B {{ {b} }} message A {{ {a} }}"
        )));
    });
}

#[test]
fn mutated_schemas_are_rejected_or_print_stably() {
    let texts = [PROTO3, PROTO2, SCHEMA];
    let descriptors = texts.map(|text| Base64::decode_vec(&parse(text).serialized()).unwrap());
    for_seeds(150, |rng| {
        let index = rng.below(3) as usize;
        let text = if rng.percent(50) {
            let mut bytes = descriptors[index].clone();
            if rng.percent(30) {
                rng.mutate(&mut bytes);
            } else {
                let position = rng.below(bytes.len() as u64) as usize;
                bytes[position] ^= 1 << rng.below(5);
            }
            Base64::encode_string(&bytes)
        } else if rng.percent(30) {
            let mut bytes = texts[index].as_bytes().to_vec();
            rng.mutate(&mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        } else {
            let mut words: Vec<_> = texts[index].split_whitespace().collect();
            let position = rng.below(words.len() as u64) as usize;
            words[position] = pick(rng, &words);
            words.join(" ")
        };
        if let Ok(schema) = Protobuf::parse(&text, &[]) {
            assert_stable(&schema);
        }
    });
}

#[test]
fn mutated_records_are_rejected_or_give_valid_json() {
    let schema = parse(SCHEMA);
    let record = schema.encode(JSON.as_bytes(), None).unwrap();
    for_seeds(1000, |rng| {
        let (mut record, mut json) = (record.clone(), JSON.as_bytes().to_vec());
        rng.mutate(&mut record);
        if let Ok(json) = schema.decode(&record) {
            serde_json::from_str::<serde_json::Value>(&json).unwrap();
        }
        rng.mutate(&mut json);
        if let Ok(record) = schema.encode(&json, None) {
            schema.decode(&record).unwrap();
        }
    });
}
