//! Prints a schema as Confluent's registry does, which is Java's `Schema.toString`.
//!
//! The normalized form (Confluent's `AvroSchemaUtils.toNormalizedString`) has the same layout, but
//! sorts properties and aliases, omits empty docs of types, and writes the default of a float or a
//! double with a fraction.

use super::super::{DEPTH_MAX, SCHEMA_BYTES_MAX, non_finite};
use super::Avro;
use super::logical::Logical;
use super::tree::{Json, Member, is_integer, quote};
use super::types::{Field, Id, Kind, Name, Type, Types, join_name, split_name};
use weir_protocol::small::OrderBy;

impl Avro {
    pub fn text(&self, is_normalized: bool) -> String {
        Printer::run(self, is_normalized).out
    }
}

/// Checks that the printed text can be parsed again. It can be deeper and longer than the original,
/// because each type is defined where it is first used, as are the inner types of references.
pub fn check_limits(schema: &Avro) -> Result<(), String> {
    let printer = Printer::run(schema, false);
    if printer.is_too_deep {
        Err(format!("the schema is nested more than {DEPTH_MAX} levels deep"))
    } else if printer.out.len() > SCHEMA_BYTES_MAX {
        Err(format!("the schema is longer than {SCHEMA_BYTES_MAX} bytes when printed"))
    } else {
        Ok(())
    }
}

/// Formats a number like Java's `Double.toString`.
pub fn java_double(value: f64) -> Json<'static> {
    if !value.is_finite() {
        return Json::String(non_finite(value).into());
    }
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return Json::Number(format!("{value:?}").into());
    }
    let text = format!("{value:E}");
    Json::Number(if text.contains('.') { text } else { text.replace('E', ".0E") }.into())
}

struct Printer<'a> {
    types: &'a Types,
    is_normalized: bool,
    is_defined: Vec<bool>,
    is_too_deep: bool,
    out: String,
}

impl<'a> Printer<'a> {
    fn run(schema: &'a Avro, is_normalized: bool) -> Printer<'a> {
        let types = &schema.types;
        let mut is_defined = vec![false; types.len()];
        schema.imported.iter().for_each(|&id| is_defined[id] = true);
        let out = String::new();
        let mut printer = Printer { types, is_normalized, is_defined, is_too_deep: false, out };
        printer.any(schema.root, "", 0);
        printer
    }

    fn any(&mut self, id: Id, namespace: &str, depth: usize) {
        let this = &self.types[id];
        if this.name.is_some() && std::mem::replace(&mut self.is_defined[id], true) {
            self.reference(split_name(this.full_name(), ""), namespace);
        } else if let Kind::Union(branches) = &this.kind {
            self.list(branches, |printer, &branch| printer.any(branch, namespace, depth));
        } else if this.kind.is_container() && depth >= DEPTH_MAX {
            self.is_too_deep = true;
        } else if this.name.is_some() || this.kind.is_container() || !this.properties.is_empty() {
            self.definition(this, namespace, depth + 1);
        } else {
            quote(this.kind.keyword(), &mut self.out);
        }
    }

    fn reference(&mut self, (namespace, short): (&str, &str), enclosing: &str) {
        let is_keyword = Kind::primitive(short).is_some()
            || ["record", "enum", "array", "map", "union", "fixed"].contains(&short);
        let namespace = if namespace == enclosing && !is_keyword { "" } else { namespace };
        quote(&join_name((namespace, short)), &mut self.out);
    }

    fn definition(&mut self, this: &Type, enclosing: &str, depth: usize) {
        let is_error = matches!(this.kind, Kind::Record { is_error: true, .. });
        let keyword = if is_error && !self.is_normalized { "error" } else { this.kind.keyword() };
        self.out.push_str("{\"type\":");
        quote(keyword, &mut self.out);
        let namespace = this.name.as_ref().map_or(enclosing, |name| name.namespace());
        if let Some(name) = &this.name {
            self.text("name", Some(this.short_name()));
            self.text("namespace", (namespace != enclosing).then_some(namespace));
            let doc = name.doc.as_deref();
            self.text("doc", doc.filter(|doc| !(doc.is_empty() && self.is_normalized)));
        }
        match &this.kind {
            Kind::Array(items) => self.key("items").any(*items, namespace, depth),
            Kind::Map(values) => self.key("values").any(*values, namespace, depth),
            Kind::Fixed(size) => self.key("size").out.push_str(&size.to_string()),
            Kind::Enum { symbols, default } => {
                self.key("symbols").list(symbols.all(), |p, symbol| quote(symbol, &mut p.out));
                self.text("default", default.as_deref());
            }
            Kind::Record { names, fields, .. } => {
                let fields = names.all().iter().zip(fields);
                self.key("fields").list(fields, |printer, (name, field)| {
                    printer.out.push_str("{\"name\":");
                    quote(name, &mut printer.out);
                    printer.key("type").any(field.id, namespace, depth);
                    printer.field_attributes(field);
                    printer.out.push('}');
                });
            }
            _ => {}
        }
        self.properties(&this.properties, this.logical);
        if let Some(name) = this.name.as_ref().filter(|name| !name.aliases.is_empty()) {
            self.type_aliases(name);
        }
        self.out.push('}');
    }

    fn type_aliases(&mut self, name: &Name) {
        let namespace = name.namespace();
        let mut aliases: Vec<_> = name.split_aliases().collect();
        if self.is_normalized {
            fn full<'a>((space, short): (&'a str, &'a str)) -> impl Iterator<Item = u8> {
                space.bytes().chain([b'.']).chain(short.bytes()).skip(usize::from(space.is_empty()))
            }
            aliases.order_by(|a, b| full(*a).cmp(full(*b)));
        }
        self.key("aliases").list(aliases, |printer, alias| printer.reference(alias, namespace));
    }

    fn field_attributes(&mut self, field: &Field) {
        self.text("doc", field.doc.as_deref());
        if let Some(default) = &field.default {
            let of_type = self.is_normalized.then_some(field.id);
            self.key("default").value(default, of_type);
        }
        self.text("order", field.order);
        if !field.aliases.is_empty() {
            let mut aliases: Vec<_> = field.aliases.iter().collect();
            if self.is_normalized {
                aliases.sort();
            }
            self.key("aliases").list(aliases, |printer, alias| quote(alias, &mut printer.out));
        }
        self.properties(&field.properties, None);
    }

    fn properties(&mut self, properties: &[Member<'_>], logical: Option<Logical>) {
        let first: &[&str] = match logical {
            Some(Logical::Decimal { scale: 0, .. }) => &["logicalType", "precision"],
            Some(Logical::Decimal { .. }) => &["logicalType", "precision", "scale"],
            Some(_) => &["logicalType"],
            None => &[],
        };
        for (key, value) in self.ordered(properties, first) {
            self.key(key).value(value, None);
        }
    }

    fn ordered<'m>(&self, members: &'m [Member<'m>], first: &[&str]) -> Vec<&'m Member<'m>> {
        let mut members: Vec<_> = members.iter().collect();
        if self.is_normalized {
            members.order_by_key(|&(key, _)| (!first.contains(&key.as_ref()), key));
        }
        members
    }

    /// Prints a property or a default. With a type, numbers are converted to it.
    fn value(&mut self, json: &Json<'_>, of_type: Option<Id>) {
        let types = self.types;
        let kind = match of_type.map(|id| &types[id].kind) {
            Some(Kind::Union(branches)) => branches.first().map(|&id| &types[id].kind),
            kind => kind,
        };
        let inner = |key: &str| match kind? {
            Kind::Array(id) | Kind::Map(id) => Some(*id),
            Kind::Record { names, fields, .. } => Some(fields[names.position(key)?].id),
            _ => None,
        };
        match json {
            Json::Null => self.out.push_str("null"),
            Json::Bool(value) => self.out.push_str(if *value { "true" } else { "false" }),
            Json::Number(digits) => self.number(digits, kind),
            Json::String(text) => quote(text, &mut self.out),
            Json::Array(items) => self.list(items, |printer, item| printer.value(item, inner(""))),
            Json::Object(members) => {
                self.out.push('{');
                for (key, value) in self.ordered(members, &[]) {
                    self.key(key).value(value, inner(key));
                }
                self.out.push('}');
            }
        }
    }

    fn number(&mut self, digits: &str, kind: Option<&Kind>) {
        if is_integer(digits) && !matches!(kind, Some(Kind::Float | Kind::Double)) {
            return self.out.push_str(if digits == "-0" { "0" } else { digits });
        }
        match java_double(digits.parse().unwrap_or(f64::NAN)) {
            Json::Number(digits) => self.out.push_str(&digits),
            text => self.value(&text, None),
        }
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, print: impl Fn(&mut Self, T)) {
        self.out.push('[');
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            print(self, item);
        }
        self.out.push(']');
    }

    fn text(&mut self, key: &str, text: Option<&str>) {
        if let Some(text) = text {
            quote(text, &mut self.key(key).out);
        }
    }

    fn key(&mut self, key: &str) -> &mut Self {
        if !self.out.ends_with('{') {
            self.out.push(',');
        }
        quote(key, &mut self.out);
        self.out.push(':');
        self
    }
}
