//! Rejects input on which `protox` 0.10 or `prost-reflect` 0.16 would panic, recurse too deeply or
//! use time or memory out of proportion to its size. The limits cover a schema and its imports.

use std::collections::{HashMap, HashSet};

use base64ct::{Base64, Encoding};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::super::DEPTH_MAX;
use super::names::{join, simple_name};
use super::wire;

pub const EDITIONS: &str =
    "Protobuf editions are not supported; use syntax = \"proto2\" or syntax = \"proto3\"";

/// Declarations and option values. Each takes more than a kilobyte while it is compiled.
const ITEMS_MAX: usize = 1 << 16;
/// Steps in the libraries' searches through scopes and lists, each about a nanosecond.
const WORK_MAX: usize = 1 << 27;
const NAME_BYTES_MAX: usize = 1024;
/// The depth of an option's value, and of its name. Together they stay below `prost`'s limit.
const OPTION_DEPTH_MAX: usize = 16;
/// The length of the lists that are searched for each use: extensions, ranges and oneof members.
const LIST_MAX: usize = 1024;
/// `protox` copies the options of an `extensions` statement for each of its ranges.
const RANGES_WITH_OPTIONS_MAX: usize = 8;

#[derive(Default)]
pub struct ComplexityLimits {
    items: usize,
    work: usize,
    named_defaults: usize,
    enum_values_max: usize,
    /// The simple name of the extended message, and the field number.
    extensions: HashSet<(String, i32)>,
}

/// The uninterpreted options of any element of a descriptor.
macro_rules! options {
    ($element:expr) => {
        $element.options.as_ref().map_or(&[][..], |options| &options.uninterpreted_option)
    };
}

/// Counts the declarations and option values of one file, in either of its forms, and estimates
/// the length of their full names. Counting stops where compiling would.
pub fn measure(text: &str) -> (usize, usize) {
    let (mut limits, descriptor) = (ComplexityLimits::default(), Base64::decode_vec(text.trim()));
    let _ = match &descriptor {
        Ok(descriptor) => limits.check_encoded(descriptor),
        Err(_) => limits.check_text(text),
    };
    let bytes = descriptor.as_deref().unwrap_or(text.as_bytes());
    let longest = bytes.split(|byte| !is_word(*byte) && *byte != b'.').map(<[u8]>::len).max();
    (limits.items, NAME_BYTES_MAX.min(2 * longest.unwrap_or(0)))
}

impl ComplexityLimits {
    /// Checks text before it is parsed.
    pub fn check_text(&mut self, text: &str) -> Result<(), String> {
        if Tokens(text.as_bytes()).next() == Some(b"edition") {
            return Err(EDITIONS.into());
        }
        let (mut depth, mut name_bytes, mut ranges) = (0_usize, 0, None);
        for token in Tokens(text.as_bytes()) {
            let is_name = token.iter().all(|byte| is_word(*byte) || *byte == b'.');
            name_bytes = if is_name { name_bytes + token.len() } else { 0 };
            match token {
                b"extensions" => ranges = Some(1),
                b"," => ranges = ranges.map(|count| count + 1),
                b"[" => {
                    let count = ranges.take().unwrap_or(0);
                    at_most(RANGES_WITH_OPTIONS_MAX, "ranges that share options", count)?;
                }
                b";" | b":" | b"=" => ranges = None,
                b"{" => depth += 1,
                b"}" => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.count_items(match token {
                // A map declares a message and two more fields.
                b"<" => 3,
                b"=" | b"}" | b">" | b"[" | b"]" | b"(" | b")" | b"." | b"-" => 0,
                // Separators, and invalid characters, for each of which `protox` keeps an error.
                [byte] if !is_word(*byte) => 1,
                _ => 0,
            })?;
            if depth > DEPTH_MAX {
                return Err(too_deep());
            }
            at_most(NAME_BYTES_MAX, "bytes in a name", name_bytes)?;
        }
        Ok(())
    }

    /// Checks a descriptor before it is decoded.
    pub fn check_encoded(&mut self, descriptor: &[u8]) -> Result<(), String> {
        let mut messages = vec![descriptor];
        let mut count = 0_usize;
        while let Some(message) = messages.pop() {
            // Strings end this loop early, because they are not messages.
            let mut reader = wire::Reader::new(message);
            while let Ok(Some((_, value))) = reader.field() {
                if value.wire_type == wire::DELIMITED {
                    messages.push(value.bytes);
                    count += 1;
                    // A field has its own bytes, a name and a JSON name.
                    self.count_items(usize::from(count.is_multiple_of(3)))?;
                }
            }
        }
        Ok(())
    }

    /// Checks a file before its names and options are resolved.
    pub fn check_file(&mut self, file: &FileDescriptorProto) -> Result<(), String> {
        let mut scope = String::new();
        for part in file.package().split('.').filter(|_| !file.package().is_empty()) {
            scope = self.declare(&scope, part, &[])?;
        }
        self.check_options(&scope, options!(file))?;
        for message in &file.message_type {
            self.check_message(&scope, message, 1)?;
        }
        file.enum_type.iter().try_for_each(|e| self.check_enum(&scope, e))?;
        file.extension.iter().try_for_each(|field| self.check_extension(&scope, field))?;
        for service in &file.service {
            let scope = self.declare(&scope, service.name(), options!(service))?;
            for method in &service.method {
                self.declare(&scope, method.name(), options!(method))?;
                self.look_up(&scope, method.input_type())?;
                self.look_up(&scope, method.output_type())?;
            }
        }
        // Each enum default is found by a linear search.
        self.spend(self.named_defaults.saturating_mul(self.enum_values_max))
    }

    fn check_message(
        &mut self,
        scope: &str,
        message: &DescriptorProto,
        depth: usize,
    ) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let name = self.declare(scope, message.name(), options!(message))?;
        if scope == "google.protobuf" && name.ends_with("Options") {
            return Err(format!("{name} is built in; import google/protobuf/descriptor.proto"));
        }
        let is_map_entry = message.options.as_ref().is_some_and(|options| options.map_entry())
            || options!(message).iter().any(|option| {
                option.name.iter().any(|part| part.name_part == "map_entry" && !part.is_extension)
                    && option.identifier_value() != "false"
            });
        if is_map_entry && !is_valid_map_entry(message) {
            return Err(format!("{name} is not a valid map entry"));
        }
        let reserved = message.reserved_range.iter().map(|r| (r.start(), r.end()));
        let ranges = reserved.chain(message.extension_range.iter().map(|r| (r.start(), r.end())));
        let ranges = ranges.map(|(start, end)| (i64::from(start), i64::from(end) - 1));
        self.check_ranges(&name, ranges.collect(), message.field.len())?;
        for range in &message.extension_range {
            self.check_options(&name, options!(range))?;
        }
        let mut oneof_sizes = HashMap::<i32, usize>::new();
        for field in &message.field {
            self.check_field(&name, field)?;
            if let Some(index) = field.oneof_index {
                *oneof_sizes.entry(index).or_default() += 1;
            }
        }
        at_most(LIST_MAX, "fields in a oneof", oneof_sizes.into_values().max().unwrap_or(0))?;
        for oneof in &message.oneof_decl {
            self.declare(&name, oneof.name(), options!(oneof))?;
        }
        message.extension.iter().try_for_each(|field| self.check_extension(&name, field))?;
        message.enum_type.iter().try_for_each(|e| self.check_enum(&name, e))?;
        message.nested_type.iter().try_for_each(|m| self.check_message(&name, m, depth + 1))
    }

    fn check_enum(&mut self, scope: &str, item: &EnumDescriptorProto) -> Result<(), String> {
        let name = self.declare(scope, item.name(), options!(item))?;
        let count = item.value.len();
        self.enum_values_max = self.enum_values_max.max(count);
        // Values are inserted into a sorted array one at a time.
        self.spend(count.saturating_mul(count / 8))?;
        let ranges = item.reserved_range.iter().map(|r| (r.start().into(), r.end().into()));
        self.check_ranges(&name, ranges.collect(), count)?;
        item.value.iter().try_for_each(|v| self.declare(scope, v.name(), options!(v)).map(drop))
    }

    fn check_extension(&mut self, scope: &str, field: &FieldDescriptorProto) -> Result<(), String> {
        self.check_field(scope, field)?;
        self.look_up(scope, field.extendee())?;
        let (extendee, number) = (simple_name(field.extendee()), field.number());
        if !self.extensions.insert((extendee.into(), number)) {
            return Err(format!("two extensions of {extendee} have the number {number}"));
        }
        at_most(LIST_MAX, "extensions", self.extensions.len())
    }

    fn check_field(&mut self, scope: &str, field: &FieldDescriptorProto) -> Result<(), String> {
        let name = self.declare(scope, field.name(), options!(field))?;
        if !field.type_name().is_empty() {
            self.look_up(&name, field.type_name())?;
            self.named_defaults += usize::from(field.default_value.is_some());
        }
        let group_name = simple_name(field.type_name());
        if field.r#type() == Type::Group && group_name.to_ascii_lowercase() != field.name() {
            return Err(format!("the group {name} is not named after its type"));
        }
        let has_bad_default = match &field.default_value {
            None => false,
            Some(_) if field.label() == Label::Repeated => true,
            Some(default) => field.r#type() == Type::Bytes && !is_escaped(default),
        };
        if has_bad_default {
            return Err(format!("the default value of {name} is not valid"));
        }
        Ok(())
    }

    /// Checks inclusive ranges. Each member of the type is compared with each of them.
    fn check_ranges(
        &mut self,
        name: &str,
        mut ranges: Vec<(i64, i64)>,
        member_count: usize,
    ) -> Result<(), String> {
        at_most(LIST_MAX, "reserved or extension ranges in one type", ranges.len())?;
        ranges.sort_unstable();
        if ranges.iter().any(|(start, end)| start > end) {
            return Err(format!("a range in {name} ends before it starts"));
        }
        if ranges.windows(2).any(|pair| pair[0].1 >= pair[1].0) {
            return Err(format!("reserved or extension ranges overlap in {name}"));
        }
        self.spend(ranges.len() * member_count)
    }

    /// Checks a declaration's name and options, and returns its full name.
    fn declare(
        &mut self,
        scope: &str,
        name: &str,
        options: &[UninterpretedOption],
    ) -> Result<String, String> {
        if !name.bytes().all(is_word) || name.bytes().next().is_none_or(|b| b.is_ascii_digit()) {
            return Err(format!("{name:?} is not a valid name"));
        }
        let full_name = join(scope, name);
        at_most(NAME_BYTES_MAX, "bytes in a name", full_name.len())?;
        self.spend(full_name.len() * 16)?;
        self.check_options(&full_name, options)?;
        Ok(full_name)
    }

    fn check_options(
        &mut self,
        scope: &str,
        options: &[UninterpretedOption],
    ) -> Result<(), String> {
        for option in options {
            let mut depth = 0_usize;
            let is_too_deep = Tokens(option.aggregate_value().as_bytes()).any(|token| {
                match token {
                    b"{" | b"<" | b"[" => depth += 1,
                    b"}" | b">" | b"]" => depth = depth.saturating_sub(1),
                    _ => {}
                }
                depth > OPTION_DEPTH_MAX
            });
            if is_too_deep || option.name.len() > OPTION_DEPTH_MAX {
                return Err(format!("an option is nested more than {OPTION_DEPTH_MAX} deep"));
            }
            for part in &option.name {
                if part.is_extension {
                    self.look_up(scope, &part.name_part)?;
                } else if part.name_part == "uninterpreted_option" {
                    return Err("uninterpreted_option cannot be set as an option".into());
                }
            }
        }
        Ok(())
    }

    /// Accounts for resolving a name, and for printing it, by trying each enclosing scope.
    fn look_up(&mut self, scope: &str, name: &str) -> Result<(), String> {
        let scope_count = scope.split('.').count() + 1;
        self.spend((scope.len() + name.len()).saturating_mul(scope_count * 4))
    }

    fn spend(&mut self, work: usize) -> Result<(), String> {
        self.work = self.work.saturating_add(work);
        if self.work > WORK_MAX {
            return Err("the schema is too complex: it has too many long names or values".into());
        }
        Ok(())
    }

    fn count_items(&mut self, count: usize) -> Result<(), String> {
        self.items += count;
        at_most(ITEMS_MAX, "declarations and options", self.items)
    }
}

fn is_valid_map_entry(message: &DescriptorProto) -> bool {
    let [key, value] = message.field.as_slice() else { return false };
    let is_plain = |field: &FieldDescriptorProto| field.label() == Label::Optional;
    let is_key_type = !matches!(
        key.r#type(),
        Type::Float | Type::Double | Type::Bytes | Type::Message | Type::Group | Type::Enum
    );
    (key.number(), value.number()) == (1, 2)
        && is_plain(key)
        && is_plain(value)
        && is_key_type
        && key.type_name().is_empty()
        && value.r#type() != Type::Group
        && message.oneof_decl.is_empty()
}

/// Whether the default of a `bytes` field is ASCII and has no octal escape above `\377`.
fn is_escaped(default: &str) -> bool {
    let escapes = default.replace(r"\\", "_");
    let overflows = |w: &[u8]| matches!(w, [b'\\', b'4'..=b'7', b'0'..=b'7', b'0'..=b'7']);
    default.is_ascii() && !escapes.as_bytes().windows(4).any(overflows)
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn at_most(limit: usize, what: &str, count: usize) -> Result<(), String> {
    if count > limit { Err(format!("the schema has more than {limit} {what}")) } else { Ok(()) }
}

fn too_deep() -> String {
    format!("the schema is nested more than {DEPTH_MAX} deep")
}

/// Splits text into words, quoted strings and single characters, skipping comments and spaces.
struct Tokens<'a>(&'a [u8]);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            let text = self.0.trim_ascii_start();
            let (length, is_token) = match text {
                [] => return None,
                [b'/', b'/', ..] | [b'#', ..] => (text.iter().position(|b| *b == b'\n'), false),
                [b'/', b'*', rest @ ..] => {
                    (rest.windows(2).position(|pair| pair == b"*/").map(|end| end + 4), false)
                }
                [b'\x0b', ..] => (Some(1), false),
                [quote @ (b'"' | b'\''), rest @ ..] => {
                    let mut is_escaped = false;
                    let end = rest.iter().position(|byte| {
                        let is_end = *byte == b'\n' || (byte == quote && !is_escaped);
                        is_escaped = *byte == b'\\' && !is_escaped;
                        is_end
                    });
                    (end.map(|end| end + 2), true)
                }
                [first, ..] if is_word(*first) => (text.iter().position(|b| !is_word(*b)), true),
                _ => (Some(1), true),
            };
            let (token, rest) = text.split_at(length.unwrap_or(text.len()));
            self.0 = rest;
            if is_token {
                return Some(token);
            }
        }
    }
}
