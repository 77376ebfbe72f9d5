//! Prints a descriptor as `.proto` text in the layout of Confluent's registry, without comments.
//!
//! The normalized form also sorts imports, options, fields, enum values and ranges, and spells out
//! type names. Messages are never reordered, because records name their message by its position.
//! A map or a group also takes a position among the nested messages, so a nested message that was
//! declared before such a field is printed before it, not at the end as Confluent does.

use std::collections::{HashMap, HashSet, VecDeque};

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor,
    ServiceDescriptor, Syntax, Value,
};
use weir_protocol::small::OrderBy;

use super::compile::Compiled;
use super::names::{Names, camel_case, join};
use super::options::{self, enclose, indent, quote};

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

struct Printer {
    names: Names,
    is_proto3: bool,
    is_normalized: bool,
}

/// A field of a message, or an extension.
struct Field {
    proto: FieldDescriptorProto,
    kind: Kind,
    options: DynamicMessage,
    default: Option<Value>,
}

/// The messages of a file or a message that are still to be printed.
struct Scope {
    name: String,
    messages: VecDeque<MessageDescriptor>,
    /// The full names of the map entries and groups, which their fields declare.
    inline: HashSet<String>,
}

pub fn print(compiled: &Compiled, is_normalized: bool) -> String {
    let file = compiled.descriptor();
    let is_proto3 = file.syntax() == Syntax::Proto3;
    let printer = Printer { names: Names::new(file, is_normalized), is_proto3, is_normalized };
    let package = file.package_name();
    let mut head = format!("syntax = \"proto{}\";\n", if is_proto3 { 3 } else { 2 });
    if !package.is_empty() {
        head += &format!("package {package};\n");
    }

    let header = compiled.header();
    let imports = (0..).zip(&header.dependency).map(|(index, path)| {
        let is_public = header.public_dependency.contains(&index);
        let weak = if header.weak_dependency.contains(&index) { "weak " } else { "" };
        let modifier = if is_public { "public " } else { weak };
        ((is_public, path), format!("import {modifier}{};\n", quote(path.as_bytes())))
    });

    let extensions: Vec<_> = file.extensions().map(Field::of_extension).collect();
    let mut scope = Scope::new(package, file.messages(), extensions.iter());
    let mut types = printer.messages_before_inline(&mut scope);
    types.extend(file.enums().map(|item| printer.enumeration(&item)));
    let extends = printer.extends(&mut scope, extensions) + &printer.messages_left(&mut scope);
    let mut sections = vec![
        head,
        printer.in_order(imports),
        printer.option_lines(package, &file.options()),
        types,
        extends,
        file.services().map(|service| printer.service(&service)).collect(),
    ];
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

impl Printer {
    fn message_body(&self, message: &MessageDescriptor) -> String {
        let (name, proto) = (message.full_name(), message.descriptor_proto());
        let declared = proto.field.iter().filter_map(|f| message.get_field_by_name(f.name()));
        let mut fields: Vec<_> = declared.map(Field::of_message).collect();
        if self.is_normalized {
            fields.order_by_key(|field| field.proto.number());
        }
        let extensions: Vec<_> = message.child_extensions().map(Field::of_extension).collect();
        let mut scope =
            Scope::new(name, message.child_messages(), fields.iter().chain(&extensions));

        let mut plain = String::new();
        let mut oneofs = HashMap::<i32, Vec<&Field>>::new();
        for field in &fields {
            if let Some(index) = field.oneof_index() {
                oneofs.entry(index).or_default().push(field);
            } else {
                plain += &self.messages_before(&mut scope, &[field]);
                plain += &self.field(&scope, field);
            }
        }
        let oneofs = self.oneofs(&mut scope, message, oneofs);
        let extends = self.extends(&mut scope, extensions);
        let mut nested = self.messages_left(&mut scope);
        nested.extend(message.child_enums().map(|item| self.enumeration(&item)));

        let reserved = proto.reserved_range.iter().map(|r| (r.start(), r.end() - 1));
        let extension_ranges = proto.extension_range.iter().map(|r| (r.start(), r.end() - 1));
        block(&[
            self.ranges("reserved", reserved, FIELD_NUMBER_MAX)
                + &self.reserved_names(&proto.reserved_name),
            self.option_lines(name, &message.options()),
            plain,
            oneofs,
            self.ranges("extensions", extension_ranges, FIELD_NUMBER_MAX),
            extends,
            nested,
        ])
    }

    fn oneofs(
        &self,
        scope: &mut Scope,
        message: &MessageDescriptor,
        mut members: HashMap<i32, Vec<&Field>>,
    ) -> String {
        let with_members = |(index, oneof)| Some((oneof, members.remove(&index)?));
        let mut oneofs: Vec<_> = (0..).zip(message.oneofs()).filter_map(with_members).collect();
        if self.is_normalized {
            oneofs.order_by_key(|(_, fields)| fields.first().map(|field| field.proto.number()));
        }
        let mut text = String::new();
        for (oneof, fields) in oneofs {
            text += &self.messages_before(scope, &fields);
            let options = self.option_lines(&scope.name, &oneof.options());
            let fields = fields.iter().map(|field| self.field(scope, field)).collect();
            text += &format!("oneof {} {}\n", oneof.name(), block(&[options, fields]));
        }
        text
    }

    fn extends(&self, scope: &mut Scope, mut extensions: Vec<Field>) -> String {
        if self.is_normalized {
            extensions.order_by_key(|field| (field.proto.extendee.clone(), field.proto.number()));
        }
        let mut text = String::new();
        let extensions: Vec<_> = extensions.iter().collect();
        for fields in extensions.chunk_by(|a, b| a.proto.extendee == b.proto.extendee) {
            text += &self.messages_before(scope, fields);
            let extendee = self.names.of_type(&scope.name, fields[0].proto.extendee());
            let fields = fields.iter().map(|field| self.field(scope, field)).collect();
            text += &format!("extend {extendee} {}\n", block(&[fields]));
        }
        text
    }

    /// Prints the messages whose positions come before the maps and groups among some fields.
    fn messages_before(&self, scope: &mut Scope, fields: &[&Field]) -> String {
        let mut text = String::new();
        for field in fields {
            if field.inline_message(&scope.name).is_some() {
                text += &self.messages_before_inline(scope);
                scope.messages.pop_front();
            }
        }
        text
    }

    fn messages_before_inline(&self, scope: &mut Scope) -> String {
        let is_inline = |message: &MessageDescriptor| scope.inline.contains(message.full_name());
        let count = scope.messages.iter().take_while(|message| !is_inline(message)).count();
        let print =
            |m: MessageDescriptor| format!("message {} {}\n", m.name(), self.message_body(&m));
        scope.messages.drain(..count).map(print).collect()
    }

    fn messages_left(&self, scope: &mut Scope) -> String {
        scope.messages.retain(|message| !scope.inline.contains(message.full_name()));
        self.messages_before_inline(scope)
    }

    fn field(&self, scope: &Scope, field: &Field) -> String {
        let proto = &field.proto;
        let label = match proto.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.oneof_index().is_some() => "",
            Label::Optional if self.is_proto3 && !proto.proto3_optional() => "",
            Label::Optional => "optional ",
        };
        let mut options = options::assignments(&field.options, &self.names, &scope.name);
        if let Some(default) = &field.default {
            let literal = match field.kind {
                Kind::Enum(_) => proto.default_value().into(),
                _ => options::literals(&field.kind, default).concat(),
            };
            options.push(format!("default = {literal}"));
        }
        if proto.extendee.is_none() && proto.json_name() != camel_case(proto.name()) {
            options.push(format!("json_name = {}", quote(proto.json_name().as_bytes())));
        }
        let (name, tail) = (proto.name(), format!("{}{}", proto.number(), self.brackets(options)));
        match field.inline_message(&scope.name) {
            Some(group) if proto.r#type() == Type::Group => {
                format!("{label}group {} = {tail} {}\n", group.name(), self.message_body(group))
            }
            Some(entry) => {
                let types = entry.descriptor_proto().field.iter();
                let types: Vec<_> = types.map(|f| self.type_name(&scope.name, f)).collect();
                format!("map<{}> {name} = {tail};\n", types.join(", "))
            }
            None => format!("{label}{} {name} = {tail};\n", self.type_name(&scope.name, proto)),
        }
    }

    fn type_name(&self, scope: &str, field: &FieldDescriptorProto) -> String {
        match field.type_name() {
            "" => scalar_name(field.r#type()),
            name => self.names.of_type(scope, name),
        }
    }

    fn enumeration(&self, item: &EnumDescriptor) -> String {
        let (name, proto) = (item.full_name(), item.enum_descriptor_proto());
        let values = proto.value.iter().filter_map(|value| {
            let options = item.get_value_by_name(value.name())?.options();
            let options = self.brackets(options::assignments(&options, &self.names, name));
            let (name, number) = (value.name(), value.number());
            // In proto3 the zero must stay first, even before negative values.
            let order = (self.is_proto3 && number != 0, number, name);
            Some((order, format!("{name} = {number}{options};\n")))
        });
        let reserved = proto.reserved_range.iter().map(|range| (range.start(), range.end()));
        let body = self.ranges("reserved", reserved, i32::MAX)
            + &self.reserved_names(&proto.reserved_name)
            + &self.option_lines(name, &item.options())
            + &self.in_order(values);
        format!("enum {} {}\n", item.name(), block(&[body]))
    }

    fn service(&self, service: &ServiceDescriptor) -> String {
        let scope = service.full_name();
        let argument = |is_stream, message: MessageDescriptor| {
            let stream = if is_stream { "stream " } else { "" };
            format!("({stream}{})", self.names.of_type(scope, message.full_name()))
        };
        let methods = service.methods().map(|method| {
            let input = argument(method.is_client_streaming(), method.input());
            let output = argument(method.is_server_streaming(), method.output());
            let mut options = self.option_lines(scope, &method.options());
            if !options.is_empty() {
                options = format!(" {}", block(&[options]));
            }
            format!("rpc {} {input} returns {output}{options};\n", method.name())
        });
        let body = block(&[self.option_lines(scope, &service.options()), methods.collect()]);
        format!("service {} {body}\n", service.name())
    }

    fn ranges(&self, keyword: &str, ranges: impl Iterator<Item = (i32, i32)>, max: i32) -> String {
        self.in_order(ranges.map(|(first, last)| match last {
            _ if last == first => (first, format!("{keyword} {first};\n")),
            _ if last >= max => (first, format!("{keyword} {first} to max;\n")),
            _ => (first, format!("{keyword} {first} to {last};\n")),
        }))
    }

    fn reserved_names(&self, names: &[String]) -> String {
        self.in_order(names.iter().map(|n| (n, format!("reserved {};\n", quote(n.as_bytes())))))
    }

    fn option_lines(&self, scope: &str, options: &DynamicMessage) -> String {
        let options = self.sorted_options(options::assignments(options, &self.names, scope));
        options.iter().map(|option| format!("option {option};\n")).collect()
    }

    fn brackets(&self, options: Vec<String>) -> String {
        match self.sorted_options(options).as_slice() {
            [] => String::new(),
            [option] => format!(" [{option}]"),
            options => format!(" {}", enclose('[', options, ']')),
        }
    }

    /// Sorts by name only, so that the values of a repeated option keep their order.
    fn sorted_options(&self, mut options: Vec<String>) -> Vec<String> {
        if self.is_normalized {
            options.sort_by_cached_key(|option| {
                option.trim_start_matches('(').split(' ').next().map(String::from)
            });
        }
        options
    }

    /// Joins lines, sorted by their keys in the normalized form.
    fn in_order<K: Ord>(&self, lines: impl Iterator<Item = (K, String)>) -> String {
        let mut lines: Vec<_> = lines.collect();
        if self.is_normalized {
            lines.sort_unstable();
        }
        lines.into_iter().map(|(_, line)| line).collect()
    }
}

impl Field {
    fn of_message(field: FieldDescriptor) -> Field {
        let proto = field.field_descriptor_proto().clone();
        let default = proto.default_value.as_ref().map(|_| Value::default_value_for_field(&field));
        let proto = FieldDescriptorProto { extendee: None, ..proto };
        Field { proto, kind: field.kind(), options: field.options(), default }
    }

    fn of_extension(field: ExtensionDescriptor) -> Field {
        let proto = field.field_descriptor_proto().clone();
        let default = proto.default_value.as_ref();
        let default = default.map(|_| Value::default_value_for_extension(&field));
        Field { proto, kind: field.kind(), options: field.options(), default }
    }

    /// The field's oneof, unless that only stands for `optional` in proto3.
    fn oneof_index(&self) -> Option<i32> {
        self.proto.oneof_index.filter(|_| !self.proto.proto3_optional())
    }

    /// The message that this field declares, if it can be written as a map or a group.
    fn inline_message(&self, scope: &str) -> Option<&MessageDescriptor> {
        let (proto, message) = (&self.proto, self.kind.as_message()?);
        let is_map = message.is_map_entry()
            && proto.label() == Label::Repeated
            && proto.extendee.is_none()
            && message.name() == camel_case(&format!("_{}_Entry", proto.name()));
        let is_inline = is_map || proto.r#type() == Type::Group;
        (is_inline && message.full_name() == join(scope, message.name())).then_some(message)
    }
}

impl Scope {
    fn new<'a>(
        name: &str,
        messages: impl Iterator<Item = MessageDescriptor>,
        fields: impl Iterator<Item = &'a Field>,
    ) -> Scope {
        let inline = fields.filter_map(|field| field.inline_message(name));
        let inline = inline.map(|message| message.full_name().to_string()).collect();
        Scope { name: name.into(), messages: messages.collect(), inline }
    }
}

/// Puts sections between braces, with a blank line between any two.
fn block(sections: &[String]) -> String {
    let sections = sections.iter().filter(|section| !section.is_empty());
    format!("{{{}}}", sections.flat_map(|s| ["\n".into(), indent(s)]).collect::<String>())
}

pub fn scalar_name(scalar: Type) -> String {
    scalar.as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase()
}
