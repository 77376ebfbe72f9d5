//! The table of a schema's messages and of the types that they use, prepared for fast lookups.

use std::collections::HashMap;

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{EnumDescriptor, FileDescriptor, Kind, MessageDescriptor, Syntax};
use weir_protocol::bytes::put_varlong;
use weir_protocol::small::OrderBy;

use super::print::scalar_name;
use super::wire;

#[derive(Debug)]
pub struct Types {
    package: Box<str>,
    /// The schema's top-level messages come first, in the order of their declarations.
    messages: Vec<Message>,
    top_level_count: usize,
    enums: Vec<Enum>,
    message_ids: HashMap<Box<str>, usize>,
}

#[derive(Debug)]
pub struct Message {
    pub full_name: Box<str>,
    /// The name without the package.
    pub local_name: Box<str>,
    /// Fields and extensions, sorted by number.
    pub fields: Vec<Field>,
    /// Both spellings of each field's name with its position in `fields`.
    positions: HashMap<Box<str>, usize>,
    /// The positions of the fields that JSON shows even when a record omits them.
    pub implicit: Vec<usize>,
    pub required: Vec<usize>,
    pub oneofs: Vec<Box<str>>,
    pub nested: Vec<usize>,
    pub form: Form,
    /// The encoded message indexes that start a record. Empty for an imported message.
    pub indexes: Vec<u8>,
}

/// A message's form in JSON (<https://protobuf.dev/programming-guides/json/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Object,
    MapEntry,
    /// The value of its only field: the wrappers, `Struct` and `ListValue`.
    Transparent,
    Any,
    Duration,
    FieldMask,
    Timestamp,
    Value,
}

#[derive(Debug)]
pub struct Field {
    /// For an extension, the full name in square brackets.
    pub name: Box<str>,
    pub number: u32,
    pub kind: Type,
    /// The id of the message or the enum, if `kind` is one of those.
    pub type_id: usize,
    /// The label as written: none in a oneof, or on a plain proto3 field.
    pub label: Option<Label>,
    pub oneof: Option<usize>,
    pub is_packed: bool,
}

#[derive(Debug)]
pub struct Enum {
    pub full_name: Box<str>,
    pub names: HashMap<i32, Box<str>>,
    pub numbers: HashMap<Box<str>, i32>,
    /// A proto2 enum accepts only the numbers that it declares.
    pub is_closed: bool,
}

/// Gives ids to types as they are found, so that long chains of types need no recursion.
#[derive(Default)]
struct Builder {
    found: Vec<MessageDescriptor>,
    message_ids: HashMap<Box<str>, usize>,
    enums: Vec<Enum>,
    enum_ids: HashMap<Box<str>, usize>,
}

impl Types {
    pub fn new(file: &FileDescriptor) -> Types {
        let mut builder = Builder::default();
        for message in file.messages() {
            builder.message_id(message);
        }
        let top_level_count = builder.found.len();
        let mut messages = Vec::new();
        while let Some(next) = builder.found.get(messages.len()).cloned() {
            messages.push(builder.message(&next, file));
        }
        messages.shrink_to_fit();
        let Builder { enums, message_ids, .. } = builder;
        Types { package: file.package_name().into(), messages, top_level_count, enums, message_ids }
    }

    pub fn package(&self) -> &str {
        &self.package
    }

    pub fn top_level(&self) -> Vec<usize> {
        (0..self.top_level_count).collect()
    }

    /// Finds a message by its position in the file, or in the message that contains it.
    pub fn child(&self, parent: Option<&Message>, index: usize) -> Option<&Message> {
        match parent {
            None => self.messages[..self.top_level_count].get(index),
            Some(parent) => parent.nested.get(index).map(|id| self.message(*id)),
        }
    }

    pub fn message(&self, id: usize) -> &Message {
        &self.messages[id]
    }

    pub fn message_named(&self, full_name: &str) -> Option<&Message> {
        self.message_ids.get(full_name).map(|id| self.message(*id))
    }

    pub fn message_of(&self, field: &Field) -> Option<&Message> {
        matches!(field.kind, Type::Message | Type::Group).then(|| self.message(field.type_id))
    }

    pub fn enum_of(&self, field: &Field) -> &Enum {
        &self.enums[field.type_id]
    }

    /// Returns the key and the value of a map field.
    pub fn map_of(&self, field: &Field) -> Option<(&Field, &Field)> {
        let entry = self.message_of(field).filter(|message| message.form == Form::MapEntry)?;
        match entry.fields.as_slice() {
            [key, value] if field.is_repeated() => Some((key, value)),
            _ => None,
        }
    }

    /// Returns a field's type for an error message.
    pub fn type_name(&self, field: &Field) -> String {
        match (self.map_of(field), self.message_of(field)) {
            (Some((k, v)), _) => format!("map<{}, {}>", self.type_name(k), self.type_name(v)),
            (None, Some(message)) => message.full_name.to_string(),
            (None, None) if field.kind == Type::Enum => self.enum_of(field).full_name.to_string(),
            (None, None) => scalar_name(field.kind),
        }
    }
}

impl Message {
    pub fn position_of_number(&self, number: u32) -> Option<usize> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok()
    }

    pub fn position_of_name(&self, name: &str) -> Option<usize> {
        self.positions.get(name).copied()
    }
}

impl Field {
    pub fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }

    pub fn is_extension(&self) -> bool {
        self.name.starts_with('[')
    }

    /// Whether a default value differs from no value, and is therefore written.
    pub fn has_presence(&self) -> bool {
        match self.label {
            Some(label) => label != Label::Repeated,
            None => self.oneof.is_some() || self.kind == Type::Message || self.is_extension(),
        }
    }

    pub fn wire_type(&self) -> u8 {
        match self.kind {
            Type::Double | Type::Fixed64 | Type::Sfixed64 => wire::FIXED64,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => wire::FIXED32,
            Type::String | Type::Bytes | Type::Message => wire::DELIMITED,
            Type::Group => wire::GROUP_START,
            _ => wire::VARINT,
        }
    }

    pub fn is_numeric(&self) -> bool {
        matches!(self.wire_type(), wire::VARINT | wire::FIXED32 | wire::FIXED64)
    }
}

impl Enum {
    /// Whether this is the enum whose only value is `null` in JSON.
    pub fn is_null(&self) -> bool {
        &*self.full_name == "google.protobuf.NullValue"
    }
}

impl Builder {
    fn message(&mut self, message: &MessageDescriptor, root: &FileDescriptor) -> Message {
        let file = message.parent_file();
        let mut named = Vec::new();
        for f in message.fields() {
            let field = self.field(f.name(), f.field_descriptor_proto(), f.kind(), &file);
            named.push((field, f.json_name().into()));
        }
        for f in message.extensions() {
            let (name, file) = (f.json_name(), f.parent_file());
            named
                .push((self.field(name, f.field_descriptor_proto(), f.kind(), &file), name.into()));
        }
        named.order_by_key(|(field, _)| field.number);
        let (fields, json_names): (Vec<Field>, Vec<Box<str>>) = named.into_iter().unzip();
        // A name from the .proto wins over another field's JSON name, because decoding prints it.
        let names = fields.iter().map(|field| field.name.clone());
        let positions = json_names.into_iter().zip(0..).chain(names.zip(0..)).collect();
        let select = |is_selected: fn(&Field) -> bool| {
            (0..fields.len()).filter(|position| is_selected(&fields[*position])).collect()
        };
        let full_name = message.full_name();
        Message {
            full_name: full_name.into(),
            local_name: full_name[file.package_name().len()..].trim_start_matches('.').into(),
            positions,
            implicit: select(|field| !field.has_presence() && !field.is_extension()),
            required: select(|field| field.label == Some(Label::Required)),
            fields,
            oneofs: message.oneofs().map(|oneof| oneof.name().into()).collect(),
            nested: message.child_messages().map(|child| self.message_id(child)).collect(),
            form: form(message),
            indexes: if file == *root { indexes(message) } else { Vec::new() },
        }
    }

    fn field(
        &mut self,
        name: &str,
        proto: &FieldDescriptorProto,
        kind: Kind,
        file: &FileDescriptor,
    ) -> Field {
        let is_proto3 = file.syntax() == Syntax::Proto3;
        let oneof =
            proto.oneof_index.filter(|_| !proto.proto3_optional() && proto.extendee.is_none());
        let is_implied = oneof.is_some() || (is_proto3 && !proto.proto3_optional());
        let (kind, type_id) = match kind {
            Kind::Message(message) => (proto.r#type(), self.message_id(message)),
            Kind::Enum(item) => (Type::Enum, self.enum_id(&item)),
            _ => (proto.r#type(), 0),
        };
        Field {
            name: name.into(),
            number: proto.number().unsigned_abs(),
            kind,
            type_id,
            label: Some(proto.label()).filter(|label| *label != Label::Optional || !is_implied),
            oneof: oneof.and_then(|index| usize::try_from(index).ok()),
            is_packed: proto.options.as_ref().and_then(|o| o.packed).unwrap_or(is_proto3),
        }
    }

    fn message_id(&mut self, message: MessageDescriptor) -> usize {
        *self.message_ids.entry(message.full_name().into()).or_insert_with(|| {
            self.found.push(message);
            self.found.len() - 1
        })
    }

    fn enum_id(&mut self, item: &EnumDescriptor) -> usize {
        *self.enum_ids.entry(item.full_name().into()).or_insert_with(|| {
            let values = item.enum_descriptor_proto().value.iter();
            self.enums.push(Enum {
                full_name: item.full_name().into(),
                // The first of several aliases is inserted last, and so it is kept.
                names: values.clone().rev().map(|v| (v.number(), v.name().into())).collect(),
                numbers: values.map(|v| (v.name().into(), v.number())).collect(),
                is_closed: item.parent_file().syntax() == Syntax::Proto2,
            });
            self.enums.len() - 1
        })
    }
}

fn form(message: &MessageDescriptor) -> Form {
    let file = message.parent_file();
    match (file.name(), message.name()) {
        _ if message.is_map_entry() => Form::MapEntry,
        ("google/protobuf/any.proto", _) => Form::Any,
        ("google/protobuf/duration.proto", _) => Form::Duration,
        ("google/protobuf/field_mask.proto", _) => Form::FieldMask,
        ("google/protobuf/timestamp.proto", _) => Form::Timestamp,
        ("google/protobuf/struct.proto", "Value") => Form::Value,
        ("google/protobuf/struct.proto" | "google/protobuf/wrappers.proto", _) => Form::Transparent,
        _ => Form::Object,
    }
}

/// Encodes a message's position as in Confluent's wire format: a count and one index for each
/// level, as zigzag varints. A single zero stands for the first message.
fn indexes(message: &MessageDescriptor) -> Vec<u8> {
    // A descriptor's path alternates between field numbers and indexes.
    let path: Vec<i32> = message.path().iter().copied().skip(1).step_by(2).collect();
    if path == [0] {
        return vec![0];
    }
    let mut bytes = Vec::new();
    put_varlong(&mut bytes, path.len() as i64);
    for index in path {
        put_varlong(&mut bytes, index.into());
    }
    bytes
}
