//! Checks the keywords of a schema and builds its graph, with a queue instead of recursion.
//!
//! As in Confluent's registry, unknown keywords are allowed, and a definition is checked only if
//! something refers to it.

use std::collections::{BTreeMap, HashMap};

use super::Invalid;
use super::document::{Json, Style};
use super::model::excerpt;
use super::model::{ANY, Array, Bound, Graph, Id, Kind, NEVER, Node, Number, Object, Size, Text};
use super::resolve::{Draft, Located, Resolver};

/// Bounds the memory for a schema together with all that it uses of its references.
const NODES_MAX: usize = 200_000;

const TYPES: [&str; 7] = ["array", "boolean", "integer", "null", "number", "object", "string"];

/// A schema without `type` is compared as the type that its keywords apply to.
const IMPLIED_TYPES: [(&str, &[&str]); 4] = [
    ("array", &["items", "prefixItems", "additionalItems", "minItems", "maxItems", "uniqueItems"]),
    ("number", &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]),
    ("string", &["minLength", "maxLength", "pattern"]),
    (
        "object",
        &[
            "properties",
            "required",
            "additionalProperties",
            "patternProperties",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
        ],
    ),
];

/// Keywords whose subschema must be valid, but is not compared.
const UNCOMPARED: [&str; 7] = [
    "if",
    "then",
    "else",
    "contains",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
];

struct Compiler<'a> {
    resolver: Resolver<'a>,
    nodes: Vec<Node>,
    /// The subschemas that have a node, by address.
    ids: HashMap<usize, Id>,
    /// Every such subschema, in the order in which they are compiled.
    queue: Vec<(Id, Located<'a>)>,
}

/// An invalid value, and the predicate of a sentence about it.
struct Fault<'a>(&'a Json, String);

type Checked<'a, T> = Result<T, Fault<'a>>;

pub fn compile(schema: &Json, imports: &[(&str, Json)]) -> Result<Graph, Invalid> {
    let (resolver, root) = Resolver::new(schema, imports)?;
    let nodes = [Kind::Any, Kind::Never].map(|kind| Node { kind, has_default: false }).into();
    let compiler = Compiler { resolver, nodes, ids: HashMap::new(), queue: Vec::new() };
    compiler.run(root).map_err(|Fault(value, why)| {
        let mut documents = imports.iter().map(|(name, json)| (*name, json)).chain([("", schema)]);
        let path = documents.find_map(|(name, it)| Some(format!("{name}#{}", it.path_to(value)?)));
        let path = path.filter(|path| path != "#").unwrap_or_else(|| "the schema".into());
        Invalid(format!("{} {why}", excerpt(&path)))
    })
}

impl<'a> Compiler<'a> {
    fn run(mut self, root: Located<'a>) -> Checked<'a, Graph> {
        let root_id = self.subschema(root, root.json)?;
        let mut done = 0;
        while let Some(&(id, at)) = self.queue.get(done) {
            let kind = self.kind(at)?;
            self.nodes[id as usize] = Node { kind, has_default: at.json.get("default").is_some() };
            if self.nodes.len() > NODES_MAX {
                return Err(Fault(root.json, format!("has more than {NODES_MAX} subschemas")));
            }
            done += 1;
        }
        Graph::new(self.nodes, root_id).map_err(|id| {
            let at = self.queue.iter().find(|(other, _)| *other == id).map_or(root, |(_, at)| *at);
            Fault(at.json, "is a $ref that leads only to itself".into())
        })
    }

    /// Returns the node of a subschema, and queues it if it is new.
    fn subschema(&mut self, parent: Located<'a>, json: &'a Json) -> Checked<'a, Id> {
        match json {
            Json::Bool(is_any) => return Ok(if *is_any { ANY } else { NEVER }),
            Json::Object(members) if members.is_empty() => return Ok(ANY),
            Json::Object(_) => {}
            _ => return Err(must_be(json, "an object or a boolean")),
        }
        if let Some(id) = self.ids.get(&json.address()) {
            return Ok(*id);
        }
        let id = self.add(Kind::Any);
        self.ids.insert(json.address(), id);
        self.queue.push((id, self.resolver.enter(parent, json)));
        Ok(id)
    }

    fn add(&mut self, kind: Kind) -> Id {
        self.nodes.push(Node { kind, has_default: false });
        (self.nodes.len() - 1) as Id
    }

    fn kind(&mut self, at: Located<'a>) -> Checked<'a, Kind> {
        let json = at.json;
        let mut parts = Vec::new();
        let is_recent = matches!(self.resolver.draft(at), Draft::Of2019 | Draft::Of2020);
        // Dynamic references are compared by their static target.
        for key in ["$ref", "$recursiveRef", "$dynamicRef"] {
            if let Some(value) = json.get(key).filter(|_| is_recent || key == "$ref") {
                let reference = self.reference(at, value)?;
                if !is_recent {
                    // Up to draft 7, the keywords beside a `$ref` are ignored.
                    return Ok(reference);
                }
                parts.push(reference);
            }
        }
        for key in ["$schema", "$id", "title", "description", "format"] {
            json.get(key).map(string).transpose()?;
        }
        for key in ["definitions", "$defs"] {
            json.get(key).map(object).transpose()?;
        }
        for key in UNCOMPARED {
            self.optional(at, key)?;
        }
        self.types(at, &mut parts)?;
        let canonical = |value: &Json| value.text(Style::Canonical);
        if let Some(value) = json.get("enum") {
            let mut values: Vec<_> = array(value)?.iter().map(canonical).collect();
            values.sort_unstable();
            parts.push(Kind::Enum(values.into()));
        }
        parts.extend(json.get("const").map(|value| Kind::Enum([canonical(value)].into())));
        let combinators: [(_, fn(_) -> _); 3] =
            [("allOf", Kind::AllOf), ("anyOf", Kind::AnyOf), ("oneOf", Kind::OneOf)];
        for (key, combine) in combinators {
            if let Some(value) = json.get(key) {
                parts.push(combine(self.list(at, value)?));
            }
        }
        if let Some(value) = json.get("not") {
            parts.push(Kind::Not(self.subschema(at, value)?));
        }
        parts.extend(json.get("if").map(|_| Kind::Conditional));
        Ok(self.combine(parts, Kind::AllOf))
    }

    fn combine(&mut self, mut parts: Vec<Kind>, combine: fn(Box<[Id]>) -> Kind) -> Kind {
        if parts.len() > 1 {
            return combine(parts.into_iter().map(|part| self.add(part)).collect());
        }
        parts.pop().unwrap_or(Kind::Any)
    }

    fn reference(&mut self, at: Located<'a>, value: &'a Json) -> Checked<'a, Kind> {
        let uri = string(value)?;
        let Some(target) = self.resolver.resolve(at, uri) else {
            let place = if uri.starts_with('#') {
                "which does not exist"
            } else {
                "which is not in the schema or its references. A $ref is never fetched: register \
                 the other schema and add a reference with this name"
            };
            return Err(Fault(value, format!("refers to {text:?}, {place}", text = excerpt(uri))));
        };
        Ok(Kind::Reference(self.subschema(target, target.json)?))
    }

    fn types(&mut self, at: Located<'a>, parts: &mut Vec<Kind>) -> Checked<'a, ()> {
        let Some(value) = at.json.get("type") else {
            for (name, keywords) in IMPLIED_TYPES {
                if keywords.iter().any(|key| at.json.get(key).is_some()) {
                    parts.push(self.of_type(at, name)?);
                }
            }
            return Ok(());
        };
        let listed =
            if value.items().is_empty() { std::slice::from_ref(value) } else { value.items() };
        let mut names = Vec::new();
        for item in listed {
            let name = item.as_str().filter(|name| TYPES.contains(name));
            names.push(name.ok_or_else(|| must_be(item, &format!("one of {}", TYPES.join(", "))))?);
        }
        names.sort_unstable();
        names.dedup();
        let kinds = names.iter().map(|name| self.of_type(at, name)).collect::<Result<_, _>>()?;
        parts.push(self.combine(kinds, Kind::AnyOf));
        Ok(())
    }

    fn of_type(&mut self, at: Located<'a>, name: &str) -> Checked<'a, Kind> {
        let json = at.json;
        Ok(match name {
            "null" => Kind::Null,
            "boolean" => Kind::Boolean,
            "array" => Kind::Array(self.array(at)?.into()),
            "object" => Kind::Object(self.object(at)?.into()),
            "string" => {
                let pattern = json.get("pattern").map(|it| pattern(it, string(it)?)).transpose()?;
                Kind::String(Text { length: size(json, "minLength", "maxLength")?, pattern }.into())
            }
            _ => {
                let draft = self.resolver.draft(at);
                let positive = |it: &'a Json| {
                    it.as_f64().filter(|n| *n > 0.0).ok_or_else(|| must_be(it, "greater than 0"))
                };
                Kind::Number(Box::new(Number {
                    is_integer: name == "integer",
                    minimum: bound(json, draft, ["minimum", "exclusiveMinimum"], f64::gt)?,
                    maximum: bound(json, draft, ["maximum", "exclusiveMaximum"], f64::lt)?,
                    multiple_of: json.get("multipleOf").map(positive).transpose()?,
                }))
            }
        })
    }

    fn array(&mut self, at: Located<'a>) -> Checked<'a, Array> {
        let json = at.json;
        let (prefix, rest) = match json.get("items") {
            _ if self.resolver.draft(at) == Draft::Of2020 => (json.get("prefixItems"), "items"),
            tuple @ (Some(Json::Array(_)) | None) => (tuple, "additionalItems"),
            Some(_) => (None, "items"),
        };
        Ok(Array {
            prefix: prefix.map(|it| self.list(at, it)).transpose()?.unwrap_or_default(),
            rest: self.optional(at, rest)?,
            length: size(json, "minItems", "maxItems")?,
            is_unique: match json.get("uniqueItems") {
                None => false,
                Some(Json::Bool(is_unique)) => *is_unique,
                Some(other) => return Err(must_be(other, "a boolean")),
            },
        })
    }

    fn object(&mut self, at: Located<'a>) -> Checked<'a, Object> {
        let json = at.json;
        let members = |key| json.get(key).map_or(Ok(&[][..]), |it| object(it).map(Json::members));
        let mut result = Object {
            properties: Vec::new(),
            patterns: Vec::new(),
            additional: self.optional(at, "additionalProperties")?,
            required: json.get("required").map(names).transpose()?.unwrap_or_default(),
            dependent_required: BTreeMap::new(),
            dependent_schemas: BTreeMap::new(),
            size: size(json, "minProperties", "maxProperties")?,
        };
        for it in members("properties")? {
            result.properties.push((it.key.to_string(), self.subschema(at, &it.value)?));
        }
        for it in members("patternProperties")? {
            result.patterns.push((pattern(&it.value, &it.key)?, self.subschema(at, &it.value)?));
        }
        for key in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for it in members(key)? {
                let (name, is_array) = (it.key.to_string(), matches!(it.value, Json::Array(_)));
                if key == "dependentRequired" || (key == "dependencies" && is_array) {
                    result.dependent_required.insert(name, names(&it.value)?);
                } else {
                    result.dependent_schemas.insert(name, self.subschema(at, &it.value)?);
                }
            }
        }
        Ok(result)
    }

    fn optional(&mut self, at: Located<'a>, key: &str) -> Checked<'a, Id> {
        at.json.get(key).map_or(Ok(ANY), |value| self.subschema(at, value))
    }

    fn list(&mut self, at: Located<'a>, value: &'a Json) -> Checked<'a, Box<[Id]>> {
        array(value)?.iter().map(|item| self.subschema(at, item)).collect()
    }
}

fn must_be<'a>(value: &'a Json, expected: &str) -> Fault<'a> {
    Fault(value, format!("must be {expected}, not {}", excerpt(&value.text(Style::Written))))
}

fn string(value: &Json) -> Checked<'_, &str> {
    value.as_str().ok_or_else(|| must_be(value, "a string"))
}

fn array(value: &Json) -> Checked<'_, &[Json]> {
    if let Json::Array(items) = value { Ok(items) } else { Err(must_be(value, "an array")) }
}

fn object(value: &Json) -> Checked<'_, &Json> {
    if let Json::Object(_) = value { Ok(value) } else { Err(must_be(value, "an object")) }
}

/// Reads a list of property names and sorts it.
fn names(value: &Json) -> Checked<'_, Vec<String>> {
    let names = array(value)?.iter().map(|name| string(name).map(String::from));
    let mut names = names.collect::<Result<Vec<_>, _>>()?;
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

fn size<'a>(schema: &'a Json, min: &str, max: &str) -> Checked<'a, Size> {
    let count = |value: &'a Json| match value.as_f64() {
        Some(count) if count >= 0.0 && count.fract() == 0.0 => Ok(count as u64),
        _ => Err(must_be(value, "an integer that is not negative")),
    };
    let min = schema.get(min).map_or(Ok(0), count)?;
    Ok(Size { min, max: schema.get(max).map(count).transpose()? })
}

/// Returns the stricter of an inclusive and an exclusive bound.
fn bound<'a>(
    schema: &'a Json,
    draft: Draft,
    [inclusive, exclusive]: [&str; 2],
    is_stricter: fn(&f64, &f64) -> bool,
) -> Checked<'a, Option<Bound>> {
    let number = |value: &'a Json| value.as_f64().ok_or_else(|| must_be(value, "a number"));
    let inclusive = schema.get(inclusive).map(number).transpose()?;
    let (value, is_exclusive) = match (schema.get(exclusive), draft) {
        (None, _) => (inclusive, false),
        (Some(Json::Bool(flag)), Draft::Four | Draft::Unstated) => (inclusive, *flag),
        (Some(other), Draft::Four) => return Err(must_be(other, "a boolean in draft 4")),
        (Some(value), _) => match number(value)? {
            limit if inclusive.is_some_and(|it| is_stricter(&it, &limit)) => (inclusive, false),
            limit => (Some(limit), true),
        },
    };
    Ok(value.map(|value| Bound { value, is_exclusive }))
}

/// Checks only that groups and classes are closed: the rest of the syntax differs between the
/// languages of the clients, and has look-arounds, which our regex library would reject.
fn pattern<'a>(at: &'a Json, text: &str) -> Checked<'a, String> {
    let (mut groups, mut is_in_class, mut is_escaped) = (0i64, false, false);
    for byte in text.bytes() {
        match byte {
            _ if groups < 0 => break,
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'[' | b']' => is_in_class = byte == b'[',
            b'(' if !is_in_class => groups += 1,
            b')' if !is_in_class => groups -= 1,
            _ => {}
        }
    }
    if groups != 0 || is_in_class || is_escaped {
        let text = excerpt(text);
        return Err(Fault(at, format!("has the invalid regular expression {text:?}")));
    }
    Ok(text.into())
}
