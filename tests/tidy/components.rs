//! The state of the MQTT broker's components is small and private, and the amount of code that can
//! reach all of the node's or the hub's state is limited.

use super::{product_code, product_files, report};

const FIELDS_MAX: usize = 15;
/// Lines in all `impl Node` blocks, including comments and blank lines.
const NODE_LINES_LIMIT: usize = 7_500;
/// The same for `impl Hub`.
const HUB_LINES_LIMIT: usize = 4_000;

const COMPONENTS: [&str; 16] = [
    "Hub",
    "Alone",
    "InSite",
    "Rounds",
    "Commands",
    "Delivery",
    "Connections",
    "SessionStore",
    "TopicMap",
    "Wills",
    "RemoteSessions",
    "Sources",
    "Auth",
    "Stats",
    "Subscriptions",
    "Reads",
];

#[test]
fn components_have_few_fields_and_all_are_private() {
    let mut files = product_code("bridge/mqtt/src");
    // A packet is called `Auth` too, and ingestion is not part of the broker.
    files.retain(|(file, _)| !file.starts_with("packet") && !file.starts_with("ingest"));
    let mut breaches = Vec::new();
    for name in COMPONENTS {
        let head = format!("struct {name} {{\n");
        let body = files.iter().find_map(|(_, code)| code.split_once(&head)?.1.split_once("\n}"));
        let (body, _) = body.unwrap_or_else(|| panic!("there is no struct {name}"));
        let fields: Vec<&str> = body.lines().filter(|line| line.contains(": ")).collect();
        if fields.len() > FIELDS_MAX {
            breaches.push(format!("{name} has {} fields", fields.len()));
        }
        let public = fields.iter().filter(|field| field.trim_start().starts_with("pub"));
        breaches.extend(public.map(|field| format!("{name}: {}", field.trim())));
    }
    report("components", breaches);
}

#[test]
fn only_the_hub_directory_extends_the_hub() {
    let files = product_code("bridge/mqtt/src").into_iter();
    let outside =
        files.filter(|(file, code)| code.contains("impl Hub ") && !file.starts_with("hub"));
    report("impl Hub", outside.map(|(file, _)| file.display().to_string()).collect());
}

fn check_methods(directory: &str, name: &str, limit: usize) {
    let head = format!("\nimpl {name} {{\n");
    let files = product_files(directory);
    let blocks = files.iter().flat_map(|(_, text)| text.split(&head).skip(1));
    let count: usize = blocks.map(|it| it.lines().take_while(|line| *line != "}").count()).sum();
    println!("impl {name}: {count} lines");
    assert!((1..limit).contains(&count), "`impl {name}` has {count} lines");
}

#[test]
fn the_methods_of_the_node_have_under_7_500_lines() {
    check_methods("core/src", "Node", NODE_LINES_LIMIT);
}

#[test]
fn the_methods_of_the_hub_have_under_4_000_lines() {
    check_methods("bridge/mqtt/src", "Hub", HUB_LINES_LIMIT);
}

/// The code that changes the mode may also use the state of a cut and of the site.
#[test]
fn only_the_mode_knows_whether_the_gateway_is_in_a_site() {
    let mut found = Vec::new();
    for (file, code) in product_code("bridge/mqtt/src") {
        let mut words = vec!["Mode::Standalone", "Mode::InSite", "Mode::Alone", "is_standalone"];
        if !file.starts_with("cut/tasks") && !file.starts_with("hub/alone.rs") {
            words.extend([".alone()", "mode.site()", "mode().site()"]);
        }
        words.retain(|word| code.contains(word) && !file.starts_with("mode"));
        found.extend(words.iter().map(|word| format!("{} uses {word}", file.display())));
    }
    report("ask `Mode` what to do", found);
}
