//! Finds the target of a `$ref` in the schema itself or in its references. URIs are only names
//! here: nothing is fetched.

use std::collections::HashMap;

use super::Invalid;
use super::document::Json;

/// These two bound the memory for URIs, each of which may repeat a long base.
const URI_BYTES_MAX: usize = 2048;
const RESOURCES_MAX: usize = 10_000;

/// Stands in for the meta-schemas, which need no reference.
static META_SCHEMA: Json = Json::Bool(true);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draft {
    /// No `$schema`, or an unknown one: draft 7, but draft 4's exclusive bounds are accepted too.
    Unstated,
    Four,
    SixOrSeven,
    Of2019,
    Of2020,
}

/// A value, and the resource against whose URI its references are resolved.
#[derive(Clone, Copy)]
pub struct Located<'a> {
    pub json: &'a Json,
    resource: usize,
}

/// A document, or a subschema with an `$id` of its own.
struct Resource<'a> {
    json: &'a Json,
    uri: String,
    draft: Draft,
}

#[derive(Default)]
pub struct Resolver<'a> {
    resources: Vec<Resource<'a>>,
    by_uri: HashMap<String, usize>,
    by_address: HashMap<usize, usize>,
    anchors: HashMap<(usize, &'a str), &'a Json>,
}

impl Draft {
    fn of(schema: &Json) -> Option<Draft> {
        let uri = schema.get("$schema")?.as_str()?;
        let drafts = [
            ("/draft-04/", Draft::Four),
            ("/draft-06/", Draft::SixOrSeven),
            ("/draft-07/", Draft::SixOrSeven),
            ("/draft/2019-09/", Draft::Of2019),
            ("/draft/2020-12/", Draft::Of2020),
        ];
        drafts.into_iter().find(|(part, _)| uri.contains(part)).map(|(_, draft)| draft)
    }
}

impl<'a> Resolver<'a> {
    /// Also returns the root of the schema.
    pub fn new(
        schema: &'a Json,
        imports: &'a [(&str, Json)],
    ) -> Result<(Resolver<'a>, Located<'a>), Invalid> {
        let mut resolver = Resolver::default();
        let root = resolver.add_document(schema, "", Draft::Unstated)?;
        let draft = resolver.draft(root);
        let base = resolver.resources[root.resource].uri.clone();
        for (name, json) in imports {
            let name = name.trim_end_matches('#');
            let import = resolver.add_document(json, name, draft)?;
            // The name of a reference takes precedence over an `$id`.
            resolver.by_uri.insert(join("", name), import.resource);
            resolver.by_uri.entry(join(&base, name)).or_insert(import.resource);
        }
        Ok((resolver, root))
    }

    pub fn draft(&self, at: Located<'a>) -> Draft {
        self.resources[at.resource].draft
    }

    /// Locates a value inside another one.
    pub fn enter(&self, parent: Located<'a>, json: &'a Json) -> Located<'a> {
        let resource = self.by_address.get(&json.address()).copied();
        Located { json, resource: resource.unwrap_or(parent.resource) }
    }

    pub fn resolve(&self, from: Located<'a>, reference: &str) -> Option<Located<'a>> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let resource = if uri.is_empty() {
            from.resource
        } else {
            let absolute = join(&self.resources[from.resource].uri, uri);
            match self.by_uri.get(&absolute).or_else(|| self.by_uri.get(&join("", uri))) {
                Some(resource) => *resource,
                None if is_meta_schema(uri) => return Some(self.enter(from, &META_SCHEMA)),
                None => return None,
            }
        };
        let root = Located { json: self.resources[resource].json, resource };
        let anchor = || Some(self.enter(root, self.anchors.get(&(resource, fragment))?));
        self.follow(root, &percent_decoded(fragment)).or_else(anchor)
    }

    /// Follows a JSON pointer (RFC 6901).
    fn follow(&self, root: Located<'a>, pointer: &str) -> Option<Located<'a>> {
        if pointer.is_empty() {
            return Some(root);
        }
        pointer.strip_prefix('/')?.split('/').try_fold(root, |at, token| {
            let member = at.json.get(&token.replace("~1", "/").replace("~0", "~"));
            let child = member.or_else(|| at.json.items().get(token.parse::<usize>().ok()?))?;
            Some(self.enter(at, child))
        })
    }

    fn add_document(
        &mut self,
        json: &'a Json,
        name: &str,
        draft: Draft,
    ) -> Result<Located<'a>, Invalid> {
        let draft = Draft::of(json).unwrap_or(draft);
        let document = Located { json, resource: self.add_resource(json, name.into(), draft)? };
        self.scan(document)?;
        Ok(self.enter(document, json))
    }

    fn add_resource(
        &mut self,
        json: &'a Json,
        uri: String,
        draft: Draft,
    ) -> Result<usize, Invalid> {
        if uri.len() > URI_BYTES_MAX {
            return Err(Invalid(format!("an $id is longer than {URI_BYTES_MAX} bytes")));
        }
        let index = self.resources.len();
        if index == RESOURCES_MAX {
            return Err(Invalid(format!("more than {RESOURCES_MAX} subschemas have an $id")));
        }
        self.by_uri.entry(uri.clone()).or_insert(index);
        self.by_address.insert(json.address(), index);
        self.resources.push(Resource { json, uri, draft });
        Ok(index)
    }

    /// Records every `$id` and anchor. Recurses as deep as the document is nested.
    fn scan(&mut self, mut at: Located<'a>) -> Result<(), Invalid> {
        let (json, draft) = (at.json, self.draft(at));
        let string = |key| json.get(key).and_then(Json::as_str);
        if let Some(id) = string(if draft == Draft::Four { "id" } else { "$id" }) {
            let (uri, anchor) = id.split_once('#').unwrap_or((id, ""));
            let base = &self.resources[at.resource].uri;
            let uri = if uri.is_empty() { base.clone() } else { join(base, uri) };
            if uri != *base {
                at.resource = self.add_resource(json, uri, Draft::of(json).unwrap_or(draft))?;
            }
            self.anchors.entry((at.resource, anchor)).or_insert(json);
        }
        for anchor in ["$anchor", "$dynamicAnchor"].into_iter().filter_map(string) {
            self.anchors.entry((at.resource, anchor)).or_insert(json);
        }
        for member in json.members() {
            match &*member.key {
                "const" | "default" | "enum" | "examples" => {}
                "$defs" | "definitions" | "dependencies" | "dependentSchemas"
                | "patternProperties" | "properties" => {
                    for named in member.value.members() {
                        self.scan(Located { json: &named.value, ..at })?;
                    }
                }
                _ => self.scan(Located { json: &member.value, ..at })?,
            }
        }
        json.items().iter().try_for_each(|json| self.scan(Located { json, ..at }))
    }
}

fn is_meta_schema(uri: &str) -> bool {
    let rest = uri.strip_prefix("http://").or_else(|| uri.strip_prefix("https://"));
    rest.is_some_and(|rest| rest.starts_with("json-schema.org/draft"))
}

/// Resolves a URI against a base (RFC 3986, section 5.2). The base may be relative, too.
fn join(base: &str, uri: &str) -> String {
    if uri.split('/').next().is_some_and(|first| first.contains(':')) {
        return uri.into();
    }
    let (origin, base_path) = match base.split_once("://") {
        Some((scheme, _)) if uri.starts_with("//") => return format!("{scheme}:{uri}"),
        Some((scheme, rest)) => {
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            (format!("{scheme}://{host}/"), path)
        }
        None => (String::new(), base),
    };
    let mut segments = Vec::new();
    if let Some((directory, _)) = base_path.rsplit_once('/').filter(|_| !uri.starts_with('/')) {
        segments.extend(directory.split('/'));
    }
    for segment in uri.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    origin + &segments.join("/")
}

fn percent_decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part.split_at_checked(2);
        let escape = escape.and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
