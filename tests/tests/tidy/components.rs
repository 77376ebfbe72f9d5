//! The MQTT broker's components own their state: it is private, and there is not much of it.

use super::{product_code, report};

const FIELDS_MAX: usize = 15;

const COMPONENTS: [&str; 12] = [
    "Hub",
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
    let mut files = product_code("bridge/src/mqtt");
    // A packet is called `Auth` too.
    files.retain(|(file, _)| !file.starts_with("packet"));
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
    let files = product_code("bridge/src").into_iter();
    let outside =
        files.filter(|(file, code)| code.contains("impl Hub ") && !file.starts_with("mqtt/hub"));
    report("impl Hub", outside.map(|(file, _)| file.display().to_string()).collect());
}
