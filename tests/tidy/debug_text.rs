//! Logs, errors and the status contain sentences, not the `Debug` form of a value.
//!
//! That form is right for text, which it quotes and escapes, and for durations. Types are not
//! visible here, so the rule goes by the placeholder's name. The system tests also check the log of
//! each gateway.

use super::{product_files, report};

/// The names of placeholders that hold text or a duration.
const READABLE: &str = "address chosen client client_id host id key name path pattern port prefix \
                        read recipient subject text topic user word written \
                        wait within COVERAGE_WITHIN ROWS_WITHIN";

/// Paths with further placeholders. `*` stands for any.
const EXCEPTIONS: &[(&str, &str)] = &[
    // Numbers and text.
    ("bridge/schema/src/format", "value other"),
    ("bridge/sql/src/format/decode.rs", "other"),
    ("edge-node/src/http/request/mod.rs", "value"),
    // Turned into words.
    ("bridge/net/src/tls/explain.rs", "variant"),
    ("bridge/schema/src/format/protobuf/compatibility.rs", "new_label old_label"),
    ("bridge/schema/src/format/protobuf/compile.rs", "error"),
    // Compared, and never shown.
    ("bridge/mirror/src/fleet/schedule.rs", "*"),
    ("bridge/sql/src/plan/change.rs", "*"),
    ("edge-node/src/gateway/reload.rs", "one other"),
    // Seen only by developers.
    ("bridge/client/src/centre", "*"),
    ("bridge/packet/src/codec.rs", "*"),
    ("core/examples", "*"),
    ("core/log/src/store/disk.rs", "*"),
    ("edge-node/config/src/manual.rs", "*"),
];

/// Returns the name of each `Debug` placeholder in a line, which is empty for a positional one.
fn placeholders(line: &str) -> Vec<&str> {
    let inner = line.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    inner.filter_map(|(inner, _)| Some(inner.strip_suffix('?')?.split_once(':')?.0)).collect()
}

#[test]
fn only_text_and_durations_are_shown_in_their_debug_form() {
    let mut breaches = Vec::new();
    for (path, text) in product_files("") {
        let exceptions = EXCEPTIONS.iter().filter(|(place, _)| path.starts_with(place));
        let lists = exceptions.map(|(_, names)| *names).chain([READABLE]);
        let allowed: Vec<&str> = lists.flat_map(str::split_whitespace).collect();
        let lines = text.lines().take_while(|line| line.trim() != "#[test]");
        for (number, line) in (1..).zip(lines) {
            let is_allowed = |name| allowed.contains(&name) || allowed.contains(&"*");
            if !placeholders(line).into_iter().all(is_allowed) {
                breaches.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    report("implement Display, or give text a placeholder such as {name:?}", breaches);
}

#[test]
fn the_debug_rule_finds_each_kind_of_placeholder() {
    assert_eq!(placeholders("{a} {:?} {step:#?} {b:>4} {wait:.1?}"), ["", "step", "wait"]);
    assert!(placeholders("Row { id: parse(text)? }").is_empty());
}
