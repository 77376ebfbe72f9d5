//! The schema registry's pages: the subjects, and one subject's versions and their differences.

use super::parts::{checkbox, choice, facts, field, required, table};
use super::{Context, Part, Parts};
use crate::http::api::schemas::run;
use crate::http::request::Query;
use crate::http::{BUSY, UNREAD_BYTES_MAX};
use maud::{Markup, html};
use weir_admin::schemas::{Details, Schemas, Version, type_name};
use weir_client::escaped;
use weir_schema::format::SchemaType;

const TYPES: [(&str, &str); 3] =
    [("avro", "Avro"), ("protobuf", "Protobuf"), ("json", "JSON Schema")];

pub async fn page(context: &mut Context<'_>) -> Parts {
    let Some(registry) = context.state.parts.bridge.registry() else {
        return Ok(vec![Part::Still(html! {
            section {
                h2 { "Schemas" }
                p {
                    "The schema registry is off. To validate and decode records with Avro, "
                    "Protobuf or JSON Schema, set " code { "schemas.listen = \"127.0.0.1:8081\"" }
                    " in " code { "weir.toml" } " and restart the gateway."
                }
            }
        })]);
    };
    let (query, form) = (context.query, &context.memory.form);
    // Takes no turn, since the request that has it may be waiting for the memory of this result.
    let has_room =
        || (context.state.unread_bytes.get() < UNREAD_BYTES_MAX).then_some(()).ok_or(BUSY);
    let may_change = context.access.is_administrator();
    let Some(subject) = query.get("name") else {
        let (subjects, _memory) =
            run(&registry, context.access, async |schemas| schemas.list().await).await?;
        has_room()?;
        let page = html! { (list(&subjects)) @if may_change { (new_version(None, form)) } };
        return Ok(vec![Part::Still(page)]);
    };
    let name = subject.to_string();
    let number = query.number("version")?;
    let against = query.number("against")?;
    let show = async move |schemas: &Schemas<'_>| schemas.show(&name, number, against).await;
    let (details, _memory) = run(&registry, context.access, show).await?;
    has_room()?;
    Ok(vec![Part::Still(html! {
        (version(&details))
        @if may_change { (new_version(Some(&details.shown), form)) (delete(subject)) }
    })])
}

fn list(subjects: &[Version]) -> Markup {
    let rows = html! {
        @for one in subjects {
            tr {
                td { a href=(format!("schemas?name={}", escaped(&one.subject))) { (one.subject) } }
                td { (type_name(one.kind)) }
                td.n { (one.version) }
                td.n { (one.id) }
            }
        }
    };
    html! {
        section {
            h2 { "Schemas" }
            @if subjects.is_empty() { p { "No schemas yet." } }
            @else { (table("Subjects", &["Subject", "Type", "#Latest version", "#Id"], rows)) }
        }
    }
}

fn version(Details { shown, versions, compatibility, difference }: &Details) -> Markup {
    let numbers: Vec<String> = versions.iter().map(u32::to_string).collect();
    let options: Vec<(&str, &str)> = numbers.iter().map(|it| (&**it, &**it)).collect();
    let others = [&[("", "the previous version")], &options[..]].concat();
    let mut pairs = vec![
        ("Type", type_name(shown.kind).to_string()),
        ("Id", shown.id.to_string()),
        ("Compatibility", compatibility.clone()),
    ];
    pairs.extend(shown.references.iter().map(|it| ("Reference", it.to_string())));
    html! {
        section {
            h2 { (shown.subject) ", version " (shown.version) }
            form {
                input type="hidden" name="name" value=(shown.subject);
                (choice("version", "Version", &options, &shown.version.to_string()))
                (choice("against", "Compare with", &others, ""))
                button { "Show" }
            }
            (facts(&pairs))
        }
        @if let Some(difference) = difference {
            section {
                h3 { "Changes from version " (difference.from_version) }
                @if difference.lines.is_empty() { p { "The text is the same." } }
                pre {
                    @for line in &difference.lines {
                        @if line.starts_with('+') { ins { (line) } }
                        @else if line.starts_with('-') { del { (line) } }
                        @else { (line) }
                        "\n"
                    }
                }
            }
        }
        section { h3 { "Schema" } pre { (shown.schema) } }
    }
}

/// The form starts from the version that is shown, and keeps what was typed when it is submitted.
fn new_version(shown: Option<&Version>, form: &Query) -> Markup {
    let kind = shown.map_or("avro", |it| match it.kind {
        SchemaType::Avro => "avro",
        SchemaType::Protobuf => "protobuf",
        SchemaType::Json => "json",
    });
    let references = shown.iter().flat_map(|it| &it.references).map(|it| format!("{it}\n"));
    let references: String = references.collect();
    let action =
        shown.map_or("schemas".into(), |it| format!("schemas?name={}", escaped(&it.subject)));
    html! {
        section {
            h3 { @if shown.is_some() { "New version" } @else { "New subject" } }
            form method="post" action=(action) {
                @if shown.is_none() {
                    (field("name", "Subject", form.get("name").unwrap_or("")))
                }
                (choice("type", "Type", &TYPES, form.get("type").unwrap_or(kind)))
                label.wide {
                    "Schema"
                    textarea name="schema" rows="12" spellcheck="false" required {
                        (form.get("schema").or(shown.map(|it| &*it.schema)).unwrap_or(""))
                    }
                }
                label.wide {
                    "References, one NAME=SUBJECT:VERSION per line"
                    textarea name="reference" rows="2" spellcheck="false" {
                        (form.get("reference").unwrap_or(&references))
                    }
                }
                button name="do" value="check" { "Check compatibility" }
                button name="do" value="add" { "Add" }
            }
        }
    }
}

fn delete(subject: &str) -> Markup {
    html! {
        section {
            h3 { "Delete" }
            form method="post" action=(format!("schemas?name={}&do=delete", escaped(subject))) {
                (required("confirm", "Type the subject's name"))
                (field("version", "Version (empty for all)", ""))
                (checkbox("permanent", "Permanently, so that its records can no longer be decoded"))
                button.danger { "Delete" }
            }
        }
    }
}
