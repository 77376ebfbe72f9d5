//! Builds the type graph from schema text, by the rules of `Schema.parse` and `ParseContext` in
//! Apache Avro 1.12.1.
//!
//! Field defaults are not checked here. Confluent's `avro.validate.defaults` is off by default, so
//! registries hold many schemas such as `"type":"string","default":null`. The encoder reports an
//! invalid default when a payload needs it. Namespaces and aliases may hold any character, as in
//! Confluent's `AvroSchemaUtils.validateNames`: Debezium, for one, puts hyphens in namespaces.

use std::collections::{HashMap, HashSet};

use super::super::{DEPTH_MAX, SCHEMA_BYTES_MAX};
use super::logical::Logical;
use super::print::{check_limits, java_double};
use super::tree::{Json, Syntax};
use super::types::{Field, Id, Kind, Name, NameList, Properties, Type, Types};
use super::types::{join_name, split_name};
use super::{Avro, Import, Invalid, excerpt};

/// The most text in a schema's references, which bounds the memory of one parsed schema.
const IMPORT_BYTES_MAX: usize = 4 * SCHEMA_BYTES_MAX;
/// Every type stores its full name, so a long namespace would multiply the memory of a schema.
const NAME_BYTES_MAX: usize = 512;

const TYPE_KEYS: [&str; 10] =
    ["doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases"];
const FIELD_KEYS: [&str; 6] = ["default", "doc", "name", "order", "type", "aliases"];

struct Parser {
    /// Starts with the primitives, in the order of [`Kind::PRIMITIVES`].
    types: Types,
    ids: HashMap<String, Id>,
    /// Named types that are used but not yet completely defined.
    pending: HashSet<Id>,
}

impl Avro {
    pub fn parse(text: &str, imports: &[Import<'_>]) -> Result<Avro, Invalid> {
        let import_bytes: usize = imports.iter().map(|import| import.text.len()).sum();
        if import_bytes > IMPORT_BYTES_MAX {
            let reason = format!("the references are longer than {IMPORT_BYTES_MAX} bytes in all");
            return Err(Invalid(reason));
        }
        let types = Kind::PRIMITIVES.map(Type::plain).into();
        let mut parser = Parser { types, ids: HashMap::new(), pending: HashSet::new() };
        let mut imported = Vec::new();
        for Import { name, text } in imports {
            let in_reference = |why| Invalid(format!("in the reference {name}: {why}"));
            imported.push(parser.parse(text).map_err(in_reference)?);
        }
        let root = parser.parse(text).map_err(Invalid)?;
        let text_bytes = text.len() + import_bytes;
        parser.types.shrink_to_fit();
        let schema = Avro { types: parser.types, root, imported, text_bytes };
        check_limits(&schema).map_err(Invalid)?;
        Ok(schema)
    }
}

impl Parser {
    /// Parses a schema, which may use the named types of those parsed before it.
    fn parse(&mut self, text: &str) -> Result<Id, String> {
        let json = Json::parse(text, Syntax::Schema)
            .map_err(|why| format!("the schema is not valid JSON: {why}"))?;
        let root = self.any(&json, "", 0)?;
        match self.pending.iter().min() {
            Some(&id) => Err(format!("the type \"{}\" is not defined", self.types[id].full_name())),
            None => Ok(root),
        }
    }

    fn any(&mut self, json: &Json<'_>, namespace: &str, depth: usize) -> Result<Id, String> {
        let keyword = match json {
            Json::String(name) => return self.reference(name, namespace),
            Json::Array(branches) => return self.union(branches, namespace, depth),
            Json::Object(_) => required_text(json, "type")?,
            _ => return Err(format!("expected a type, got {}", json.summary())),
        };
        if depth >= DEPTH_MAX && matches!(keyword, "record" | "error" | "array" | "map") {
            return Err(format!("the schema is nested more than {DEPTH_MAX} levels deep"));
        }
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => return self.named(json, namespace, depth),
            "array" => Kind::Array(self.any(required(json, "items")?, namespace, depth + 1)?),
            "map" => Kind::Map(self.any(required(json, "values")?, namespace, depth + 1)?),
            _ => match Kind::primitive(keyword) {
                Some((_, kind)) => kind,
                None => return self.reference(keyword, namespace),
            },
        };
        Ok(self.add(annotated(kind, None, json)))
    }

    fn add(&mut self, new: Type) -> Id {
        self.types.push(new);
        self.types.len() - 1
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Result<Id, String> {
        if let Some((id, _)) = Kind::primitive(name) {
            return Ok(id);
        }
        let full = full_name(name, namespace)?;
        let existing = self.ids.get(&full).or_else(|| self.ids.get(name)).copied();
        Ok(existing.unwrap_or_else(|| self.declare(&full)))
    }

    /// Returns the id of a named type, which may be defined later.
    fn declare(&mut self, full: &str) -> Id {
        if let Some(&id) = self.ids.get(full) {
            return id;
        }
        let name = Name { full: full.into(), aliases: Vec::new(), doc: None };
        let id = self.add(Type { name: Some(Box::new(name)), ..Type::plain(Kind::Null) });
        self.ids.insert(full.into(), id);
        self.pending.insert(id);
        id
    }

    fn union(&mut self, list: &[Json<'_>], namespace: &str, depth: usize) -> Result<Id, String> {
        let mut branches = Vec::with_capacity(list.len());
        for branch in list {
            if matches!(branch, Json::Array(_)) {
                return Err("a union cannot directly contain another union".into());
            }
            branches.push(self.any(branch, namespace, depth)?);
        }
        let mut seen = HashSet::new();
        let mut names = branches.iter().map(|&id| self.types[id].full_name());
        if let Some(name) = names.find(|name| !seen.insert(*name)) {
            return Err(format!("a union contains {name} twice"));
        }
        Ok(self.add(Type::plain(Kind::Union(branches))))
    }

    fn named(&mut self, json: &Json<'_>, enclosing: &str, depth: usize) -> Result<Id, String> {
        let name = name(json, enclosing)?;
        let id = self.declare(&name.full);
        let kind = match required_text(json, "type")? {
            "enum" => enumeration(json),
            "fixed" => fixed(json),
            _ => self.record(json, name.namespace(), depth + 1),
        };
        // Only the innermost type is named, which is enough to find the place.
        let kind = kind.map_err(|why| match why.starts_with("in ") {
            true => why,
            false => format!("in {}: {why}", name.full),
        })?;
        let new = annotated(kind, Some(name), json);
        if self.pending.remove(&id) {
            self.types[id] = new;
        } else if !self.is_same(&self.types[id], &new) {
            return Err(format!("the type {} has two different definitions", new.full_name()));
        }
        Ok(id)
    }

    fn record(&mut self, json: &Json<'_>, namespace: &str, depth: usize) -> Result<Kind, String> {
        let list = required_array(json, "fields")?;
        let mut names = Vec::with_capacity(list.len());
        let mut fields = Vec::with_capacity(list.len());
        for json in list {
            let name = identifier(required_text(json, "name")?)?;
            let of_type = json.get("type").ok_or_else(|| format!("field {name} has no type"))?;
            let id = self.any(of_type, namespace, depth)?;
            fields.push(self.field(json, id).map_err(|why| format!("field {name}: {why}"))?);
            names.push(name.to_owned());
        }
        let names = NameList::new(names).map_err(|name| format!("two fields are named {name}"))?;
        Ok(Kind::Record { names, fields, is_error: text(json, "type") == Some("error") })
    }

    fn field(&self, json: &Json<'_>, id: Id) -> Result<Field, String> {
        let order = json.get("order").map(|order| order.as_str().unwrap_or("").to_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => return Err("the order must be ascending, descending or ignore".into()),
        };
        let default = match (json.get("default"), &self.types[id].kind) {
            (Some(Json::String(text)), Kind::Float | Kind::Double) => {
                Some(java_double(text.trim().parse().map_err(|_| "the default is not a number")?))
            }
            (default, _) => default.map(Json::owned),
        };
        let doc = text(json, "doc").map(str::to_owned);
        let properties = properties(json, &|key| FIELD_KEYS.contains(&key));
        Ok(Field { id, default, doc, order, aliases: aliases(json)?, properties })
    }

    /// Whether a definition repeats an earlier one. Like Java, it ignores docs and aliases.
    fn is_same(&self, a: &Type, b: &Type) -> bool {
        let same = |a: &Id, b: &Id| {
            let (first, second) = (&self.types[*a], &self.types[*b]);
            a == b || first.name.is_none() && second.name.is_none() && self.is_same(first, second)
        };
        let same_field = |(a, b): (&Field, &Field)| {
            same(&a.id, &b.id)
                && (&a.default, a.order) == (&b.default, b.order)
                && same_properties(&a.properties, &b.properties)
        };
        same_properties(&a.properties, &b.properties)
            && match (&a.kind, &b.kind) {
                (Kind::Array(a), Kind::Array(b)) | (Kind::Map(a), Kind::Map(b)) => same(a, b),
                (Kind::Union(a), Kind::Union(b)) => {
                    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
                }
                (Kind::Fixed(a), Kind::Fixed(b)) => a == b,
                (Kind::Enum { symbols: a, .. }, Kind::Enum { symbols: b, .. }) => a == b,
                (Kind::Record { names, fields, .. }, Kind::Record { names: n, fields: f, .. }) => {
                    names == n && fields.iter().zip(f).all(same_field)
                }
                (a, b) => a.keyword() == b.keyword(),
            }
    }
}

fn same_properties(a: &Properties, b: &Properties) -> bool {
    let by_key: HashMap<_, _> = a.iter().map(|(key, value)| (key, value)).collect();
    a.len() == b.len() && b.iter().all(|(key, value)| by_key.get(key) == Some(&value))
}

fn annotated(kind: Kind, name: Option<Name>, json: &Json<'_>) -> Type {
    let is_enum = matches!(kind, Kind::Enum { .. });
    let properties =
        properties(json, &|key| TYPE_KEYS.contains(&key) || is_enum && key == "default");
    Type { logical: Logical::of(&kind, json), kind, name: name.map(Box::new), properties }
}

fn enumeration(json: &Json<'_>) -> Result<Kind, String> {
    let symbol = |json: &Json<'_>| {
        identifier(json.as_str().ok_or("a symbol must be a string")?).map(str::to_owned)
    };
    let symbols = required_array(json, "symbols")?.iter().map(symbol).collect::<Result<_, _>>()?;
    let symbols =
        NameList::new(symbols).map_err(|name| format!("the symbol {name} occurs twice"))?;
    let default = text(json, "default");
    if let Some(default) = default.filter(|default| symbols.position(default).is_none()) {
        return Err(format!("the default \"{}\" is not one of the symbols", excerpt(default)));
    }
    Ok(Kind::Enum { symbols, default: default.map(str::to_owned) })
}

fn fixed(json: &Json<'_>) -> Result<Kind, String> {
    // The limit is that of Java's arrays.
    let size = required(json, "size")?.as_u32().filter(|&size| size <= i32::MAX as u32 - 8);
    Ok(Kind::Fixed(size.ok_or("the size must be a number of bytes below 2 GiB")? as usize))
}

fn name(json: &Json<'_>, enclosing: &str) -> Result<Name, String> {
    let namespace = text(json, "namespace").unwrap_or(enclosing);
    let full = full_name(required_text(json, "name")?, namespace)?;
    let (namespace, short) = split_name(&full, "");
    identifier(short)?;
    if Kind::primitive(&full).is_some() {
        return Err(format!("a type cannot be named {full}"));
    }
    let (written, mut seen) = (aliases(json)?, HashSet::new());
    let aliases = written.iter().filter(|alias| seen.insert(split_name(alias, namespace)));
    let aliases = aliases.cloned().collect();
    Ok(Name { full, aliases, doc: text(json, "doc").map(str::to_owned) })
}

fn full_name(name: &str, namespace: &str) -> Result<String, String> {
    let full = join_name(split_name(name, namespace));
    limited(&full)?;
    Ok(full)
}

/// Checks a name as Java's `NameValidator.UTF_VALIDATOR` does: letters of any script are allowed.
fn identifier(name: &str) -> Result<&str, String> {
    let is_valid = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    if !is_valid {
        let rule = "use letters, digits and underscores, and do not start with a digit";
        return Err(format!("\"{}\" is not a valid name: {rule}", excerpt(name)));
    }
    limited(name)
}

fn limited(name: &str) -> Result<&str, String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("the name {} is longer than {NAME_BYTES_MAX} bytes", excerpt(name)));
    }
    Ok(name)
}

fn aliases(json: &Json<'_>) -> Result<Vec<String>, String> {
    let mut aliases = Vec::new();
    if json.get("aliases").is_some() {
        let mut seen = HashSet::new();
        for alias in required_array(json, "aliases")? {
            let alias = limited(alias.as_str().ok_or("an alias must be a string")?)?;
            if seen.insert(alias) {
                aliases.push(alias.to_owned());
            }
        }
    }
    Ok(aliases)
}

fn properties(json: &Json<'_>, is_reserved: &dyn Fn(&str) -> bool) -> Properties {
    let others = json.members().iter().filter(|(key, _)| !is_reserved(key));
    others.map(|(key, value)| (key.to_string().into(), value.owned())).collect()
}

fn text<'a>(json: &'a Json<'_>, key: &str) -> Option<&'a str> {
    json.get(key)?.as_str()
}

fn required<'a>(json: &'a Json<'a>, key: &str) -> Result<&'a Json<'a>, String> {
    json.get(key).ok_or_else(|| format!("\"{key}\" is missing"))
}

fn required_text<'a>(json: &'a Json<'a>, key: &str) -> Result<&'a str, String> {
    required(json, key)?.as_str().ok_or_else(|| format!("\"{key}\" must be a string"))
}

fn required_array<'a>(json: &'a Json<'a>, key: &str) -> Result<&'a [Json<'a>], String> {
    match required(json, key)? {
        Json::Array(items) => Ok(items),
        _ => Err(format!("\"{key}\" must be an array")),
    }
}
