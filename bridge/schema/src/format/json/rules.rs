//! The rules by which a reader's subschema accepts a writer's.
//!
//! They are those of Confluent's registry ("JSON Schema compatibility rules" in its manual), so a
//! schema that evolves there evolves here. Like there, `format`, `contains`, `propertyNames`,
//! `unevaluated*` and the contents of `if`, `then` and `else` are not compared, and
//! `patternProperties` count only for properties that one side names. Unlike there, a change that
//! is plainly safe is accepted even if it uses other keywords, such as from `maximum: 5` to
//! `exclusiveMaximum: 6`, or merges the alternatives of a union.

use std::mem::discriminant;

use super::compare::{Check, Lazy, Pair};
use super::model::{ANY, Array, Bound, Id, Kind, Number, Object, Size, Text, excerpt};

/// The path of a finding about the pair itself.
const HERE: Lazy<'static> = &String::new;

pub fn apply(check: &mut Check<'_, '_>) {
    let pair = check.pair();
    match (check.writer(pair.writer), check.reader(pair.reader)) {
        (Kind::Never, _) | (_, Kind::Any) => {}
        (Kind::AnyOf(written), Kind::OneOf(read)) if written.len() > 1 && read.len() > 1 => {
            if !check.any(read, |check, member| check.holds(pair.writer, member)) {
                let reason = "the reader's oneOf rejects a value that matches several \
                              alternatives, which the writer's anyOf or list of types allows";
                check.fail(HERE, "COMBINED_TYPE_CHANGED", &|| reason.into());
            }
        }
        (Kind::AnyOf(members) | Kind::OneOf(members), _) => {
            for member in members {
                if !check.visit("") {
                    break;
                }
                check.require(*member, pair.reader, HERE);
            }
        }
        (_, Kind::AllOf(members)) => {
            for member in members {
                if !check.visit("") {
                    break;
                }
                check.require(pair.writer, *member, HERE);
            }
        }
        (_, Kind::AnyOf(members) | Kind::OneOf(members)) => reader_alternatives(check, members),
        (Kind::AllOf(members), _) => writer_constraints(check, members),
        (Kind::Null, Kind::Null)
        | (Kind::Boolean, Kind::Boolean)
        | (Kind::Conditional, Kind::Conditional) => {}
        (Kind::Number(writer), Kind::Number(reader)) => numbers(check, writer, reader),
        (Kind::String(writer), Kind::String(reader)) => strings(check, writer, reader),
        (Kind::Array(writer), Kind::Array(reader)) => arrays(check, writer, reader),
        (Kind::Object(writer), Kind::Object(reader)) => objects(check, writer, reader),
        (Kind::Enum(writer), Kind::Enum(reader)) => enums(check, writer, reader),
        (&Kind::Not(reader), &Kind::Not(writer)) => {
            if !check.holds_pair(Pair { writer, reader, is_swapped: !pair.is_swapped }) {
                let reason = "the reader excludes values that the writer allows";
                check.fail(&|| "/not".into(), "NOT_TYPE_EXTENDED", &|| reason.into());
            }
        }
        (writer, reader) => check.fail(HERE, "TYPE_CHANGED", &|| {
            let (writer, reader) = (writer.describe(), reader.describe());
            format!("the writer allows {writer}, but the reader needs {reader}")
        }),
    }
}

fn reader_alternatives(check: &mut Check<'_, '_>, members: &[Id]) {
    let pair = check.pair();
    let writer = check.writer(pair.writer);
    if check.any(members, |check, member| check.holds(pair.writer, member)) {
        return;
    }
    if let Kind::AllOf(parts) = writer
        && check.any(parts, |check, part| check.holds(part, pair.reader))
    {
        return;
    }
    // If only one alternative is of the right kind, its reasons are the most helpful.
    let mut alike =
        members.iter().filter(|it| discriminant(check.reader(**it)) == discriminant(writer));
    match (alike.next(), alike.next()) {
        (Some(member), None) => check.require(pair.writer, *member, HERE),
        (first, _) => {
            let code = first.map_or("SUM_TYPE_NARROWED", |_| "COMBINED_TYPE_SUBSCHEMAS_CHANGED");
            check.fail(HERE, code, &|| {
                let written = match writer {
                    Kind::Enum(values) => excerpt(&values.join(" or ")),
                    _ => writer.describe().into(),
                };
                format!("the writer allows {written} that no alternative of the reader accepts")
            });
        }
    }
}

/// A value meets all of the writer's constraints, so one of them must imply the reader's.
fn writer_constraints(check: &mut Check<'_, '_>, members: &[Id]) {
    let id = check.pair().reader;
    let reader = check.reader(id);
    if check.any(members, |check, member| check.holds(member, id)) {
        return;
    }
    match members.iter().find(|it| discriminant(check.writer(**it)) == discriminant(reader)) {
        Some(member) => check.require(*member, id, HERE),
        None => check.fail(HERE, "PRODUCT_TYPE_EXTENDED", &|| {
            format!("the reader needs {}, which the writer does not promise", reader.describe())
        }),
    }
}

fn enums(check: &mut Check<'_, '_>, writer: &[String], reader: &[String]) {
    for value in writer {
        if !check.visit(value) {
            break;
        }
        if reader.binary_search(value).is_err() {
            check.fail(HERE, "ENUM_ARRAY_NARROWED", &|| {
                format!("the writer allows the value {}, but the reader does not", excerpt(value))
            });
        }
    }
}

/// Reports a keyword that is stricter in the reader. `change` applies if the writer has it too.
fn stricter<T: std::fmt::Debug>(
    check: &mut Check<'_, '_>,
    (keyword, code, change): (&str, &str, &str),
    writer: Option<T>,
    reader: T,
) {
    let code = format!("{code}_{}", if writer.is_some() { change } else { "ADDED" });
    let show = |value: &T| excerpt(format!("{value:?}").trim_end_matches(".0"));
    check.fail(HERE, &code, &|| {
        let writer = writer.as_ref().map_or("none".into(), show);
        format!("the reader has {keyword} {}, but the writer has {writer}", show(&reader))
    });
}

fn sizes(check: &mut Check<'_, '_>, noun: &str, writer: Size, reader: Size) {
    let names = |end: &str| (format!("{end}{noun}"), format!("{end}_{noun}").to_uppercase());
    if reader.min > writer.min {
        let (keyword, code) = names("min");
        let written = Some(writer.min).filter(|min| *min > 0);
        stricter(check, (&keyword, &code, "INCREASED"), written, reader.min);
    }
    if let Some(max) = reader.max.filter(|max| writer.max.is_none_or(|written| written > *max)) {
        let (keyword, code) = names("max");
        stricter(check, (&keyword, &code, "DECREASED"), writer.max, max);
    }
}

fn strings(check: &mut Check<'_, '_>, writer: &Text, reader: &Text) {
    sizes(check, "Length", writer.length, reader.length);
    if let Some(pattern) = &reader.pattern
        && check.visit(pattern)
        && writer.pattern != reader.pattern
    {
        stricter(check, ("pattern", "PATTERN", "CHANGED"), writer.pattern.as_ref(), pattern);
    }
}

fn numbers(check: &mut Check<'_, '_>, writer: &Number, reader: &Number) {
    if reader.is_integer && !writer.is_integer {
        let reason = "the writer allows any number, but the reader needs an integer";
        check.fail(HERE, "TYPE_NARROWED", &|| reason.into());
    }
    let lower = [("minimum", "MINIMUM"), ("exclusiveMinimum", "EXCLUSIVE_MINIMUM")];
    let upper = [("maximum", "MAXIMUM"), ("exclusiveMaximum", "EXCLUSIVE_MAXIMUM")];
    for (written, read, sign, names, change) in [
        (writer.minimum, reader.minimum, 1.0, lower, "INCREASED"),
        (writer.maximum, reader.maximum, -1.0, upper, "DECREASED"),
    ] {
        let strictness = |bound: Bound| (sign * bound.value, bound.is_exclusive);
        if let Some(read) = read
            && written.is_none_or(|written| strictness(read) > strictness(written))
        {
            let (keyword, code) = names[usize::from(read.is_exclusive)];
            stricter(check, (keyword, code, change), written.map(|it| it.value), read.value);
        }
    }
    if let Some(divisor) = reader.multiple_of {
        // Decimal fractions are inexact: 0.3 / 0.1 is 2.9999999999999996.
        let is_whole = |ratio: f64| (ratio - ratio.round()).abs() < ratio * 4.0 * f64::EPSILON;
        if !writer.multiple_of.is_some_and(|step| step == divisor || is_whole(step / divisor)) {
            stricter(check, ("multipleOf", "MULTIPLE_OF", "CHANGED"), writer.multiple_of, divisor);
        }
    }
}

fn arrays(check: &mut Check<'_, '_>, writer: &Array, reader: &Array) {
    sizes(check, "Items", writer.length, reader.length);
    if reader.is_unique && !writer.is_unique {
        let reason = "the reader needs unique items, but the writer allows duplicates";
        check.fail(HERE, "UNIQUE_ITEMS_ADDED", &|| reason.into());
    }
    for index in 0..writer.prefix.len().max(reader.prefix.len()) {
        if !check.visit("") {
            break;
        }
        let item = |array: &Array| array.prefix.get(index).copied().unwrap_or(array.rest);
        let step: Lazy<'_> = &|| format!("/items/{index}");
        let is_added =
            index >= writer.prefix.len() && matches!(check.writer(writer.rest), Kind::Any);
        if is_added && !check.holds(ANY, item(reader)) {
            let reason = "only the reader restricts this item; the writer allows any value there";
            check.fail(step, "ITEM_ADDED_TO_OPEN_CONTENT_MODEL", &|| reason.into());
        } else {
            check.require(item(writer), item(reader), step);
        }
    }
    check.require(writer.rest, reader.rest, &|| "/items".into());
}

fn objects<'a>(check: &mut Check<'_, 'a>, writer: &'a Object, reader: &'a Object) {
    sizes(check, "Properties", writer.size, reader.size);
    for (name, read) in &reader.properties {
        if !check.visit(name) {
            return;
        }
        let step: Lazy<'_> = &|| format!("/properties/{}", excerpt(name));
        match writer.property(name) {
            Some(written) => check.require(written, *read, step),
            None => added_property(check, writer, (name, *read), step),
        }
        let is_required = |object: &Object| object.required.binary_search(name).is_ok();
        if is_required(reader) && !is_required(writer) && !check.reader_has_default(*read) {
            let reason = "the reader requires this property and has no default for it, but the \
                          writer may omit it";
            check.fail(step, "REQUIRED_ATTRIBUTE_ADDED", &|| reason.into());
        }
    }
    for (name, written) in &writer.properties {
        if !check.visit(name) {
            return;
        }
        if reader.property(name).is_none() {
            removed_property(check, reader, (name, *written));
        }
    }
    let step: Lazy<'_> = &|| "/additionalProperties".into();
    if !matches!(check.reader(reader.additional), Kind::Never) {
        check.require(writer.additional, reader.additional, step);
    } else if !check.holds(writer.additional, reader.additional) {
        let reason = "the writer allows additional properties, but the reader does not";
        check.fail(step, "ADDITIONAL_PROPERTIES_REMOVED", &|| reason.into());
    }
    dependencies(check, writer, reader);
}

/// The schema for a property that an object does not name.
fn unnamed<'a>(check: &mut Check<'_, 'a>, object: &'a Object, name: &str) -> Id {
    for (pattern, id) in &object.patterns {
        if !check.visit("") {
            break;
        }
        if check.matches(pattern, name) {
            return *id;
        }
    }
    object.additional
}

fn added_property<'a>(
    check: &mut Check<'_, 'a>,
    writer: &'a Object,
    (name, read): (&str, Id),
    step: Lazy<'_>,
) {
    let written = unnamed(check, writer, name);
    // For Confluent, an object with patterns is not open, even without `additionalProperties`.
    if (written == ANY && !writer.patterns.is_empty()) || check.holds(written, read) {
        return;
    }
    if matches!(check.writer(written), Kind::Any) {
        check.fail(step, "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", &|| {
            "only the reader has this property. The writer's object is open, so its records may \
             already have a property of this name with any value. Properties can be added to an \
             object that has had \"additionalProperties\": false from its first version"
                .into()
        });
    } else {
        check.fail(step, "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", &|| {
            "only the reader has this property, and it does not accept all that the writer's \
             additionalProperties or patternProperties allow under this name"
                .into()
        });
    }
}

fn removed_property<'a>(
    check: &mut Check<'_, 'a>,
    reader: &'a Object,
    (name, written): (&str, Id),
) {
    let read = unnamed(check, reader, name);
    if check.holds(written, read) {
        return;
    }
    let (code, reason) = if matches!(check.reader(read), Kind::Never) {
        ("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", "the reader allows no additional properties")
    } else {
        (
            "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
            "the reader's additionalProperties or patternProperties do not accept its values",
        )
    };
    let step: Lazy<'_> = &|| format!("/properties/{}", excerpt(name));
    check.fail(step, code, &|| format!("only the writer has this property, and {reason}"));
}

fn dependencies(check: &mut Check<'_, '_>, writer: &Object, reader: &Object) {
    for (name, needed) in &reader.dependent_required {
        if !check.visit(name) {
            return;
        }
        let promised = writer.dependent_required.get(name).map_or(&[][..], Vec::as_slice);
        for other in needed {
            if !check.visit(other) {
                return;
            }
            if promised.binary_search(other).is_err() {
                check.fail(HERE, "DEPENDENCY_ARRAY_EXTENDED", &|| {
                    let (name, other) = (excerpt(name), excerpt(other));
                    format!("only the reader requires {other:?} whenever {name:?} is present")
                });
            }
        }
    }
    for (name, read) in &reader.dependent_schemas {
        if !check.visit(name) {
            return;
        }
        let written = writer.dependent_schemas.get(name).copied().unwrap_or(ANY);
        check.require(written, *read, &|| format!("/dependencies/{}", excerpt(name)));
    }
}
