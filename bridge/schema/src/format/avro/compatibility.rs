//! Decides whether one schema can read what another wrote, by the rules of Java's
//! `SchemaCompatibility`. Logical types play no part in them.
//!
//! Each pair of a reader's and a writer's type is examined once and depends on other pairs. A pair
//! is compatible unless a failure spreads to it. This needs no recursion, so cycles and long chains
//! of named types cost neither stack nor exponential time.

use std::collections::{HashMap, VecDeque};

use super::types::{Field, Id, Kind, NameList, Type, split_name};
use super::{Avro, excerpt};

/// Bound the memory and the time of a comparison, which are quadratic for contrived schemas.
const PAIRS_MAX: usize = 100_000;
const STEPS_MAX: usize = 10_000_000;

/// A step compares two names. Storing a dependency or a fault counts as this many.
const STEPS_PER_ENTRY: usize = 20;

const PROBLEMS_MAX: usize = 100;

/// The memory of a pair, and the most that a step adds.
const PAIR_BYTES: usize = 400;
const STEP_BYTES: usize = 4;

impl Avro {
    /// Returns `None` if the comparison needs more than `bytes_max` of memory.
    pub fn problems_within(&self, writer: &Avro, bytes_max: usize) -> Option<Vec<String>> {
        let mut graph = Graph { reader: &self.types, writer: &writer.types, ..Graph::default() };
        graph.pair((self.root, writer.root));
        let mut next = 0;
        while next < graph.pairs.len() {
            graph.examine(next);
            if graph.pairs.len() > PAIRS_MAX || graph.steps > STEPS_MAX {
                return Some(vec!["The schemas are too complex to compare".into()]);
            }
            if graph.pairs.len() * PAIR_BYTES + graph.steps * STEP_BYTES > bytes_max {
                return None;
            }
            next += 1;
        }
        graph.spread_failures();
        Some(graph.explain())
    }
}

#[derive(Default)]
struct Graph<'a> {
    reader: &'a [Type],
    writer: &'a [Type],
    /// The pair of the two roots comes first.
    pairs: Vec<Pair<'a>>,
    positions: HashMap<(Id, Id), usize>,
    steps: usize,
}

#[derive(Default)]
struct Pair<'a> {
    ids: (Id, Id),
    faults: Vec<Fault<'a>>,
    children: Vec<(Step<'a>, usize)>,
    parents: Vec<usize>,
    /// The number of children that may still fail: the spare branches of a reader's union.
    spares: usize,
    has_failed: bool,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    Item,
    Branch,
}

#[derive(Clone, Copy)]
enum Fault<'a> {
    Type,
    Name,
    Branch,
    Size { read: usize, written: usize },
    Symbols { read: &'a NameList, written: &'a NameList },
    NoDefault(&'a str),
    Ambiguous(&'a str),
}

impl<'a> Graph<'a> {
    fn pair(&mut self, ids: (Id, Id)) -> usize {
        *self.positions.entry(ids).or_insert_with(|| {
            self.pairs.push(Pair { ids, ..Pair::default() });
            self.pairs.len() - 1
        })
    }

    fn depend(&mut self, at: usize, step: Step<'a>, ids: (Id, Id)) {
        self.steps += STEPS_PER_ENTRY;
        let child = self.pair(ids);
        self.pairs[at].children.push((step, child));
        self.pairs[child].parents.push(at);
    }

    fn fail(&mut self, at: usize, fault: Fault<'a>) {
        self.steps += STEPS_PER_ENTRY;
        self.pairs[at].faults.push(fault);
        self.pairs[at].has_failed = true;
    }

    fn examine(&mut self, at: usize) {
        let (reader_id, writer_id) = self.pairs[at].ids;
        let (reader, writer) = (&self.reader[reader_id], &self.writer[writer_id]);
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                return branches
                    .iter()
                    .for_each(|&id| self.depend(at, Step::Branch, (reader_id, id)));
            }
            (Kind::Union(branches), _) => return self.choose_branch(at, branches, writer_id),
            (read, written) if !kinds_match(read, written) => return self.fail(at, Fault::Type),
            _ => {}
        }
        if !self.names_match(reader, writer) {
            self.fail(at, Fault::Name);
        }
        match (&reader.kind, &writer.kind) {
            (Kind::Array(read), Kind::Array(written)) | (Kind::Map(read), Kind::Map(written)) => {
                self.depend(at, Step::Item, (*read, *written));
            }
            (&Kind::Fixed(read), &Kind::Fixed(written)) if read != written => {
                self.fail(at, Fault::Size { read, written });
            }
            (Kind::Enum { symbols: read, default: None }, Kind::Enum { symbols: written, .. }) => {
                self.steps += written.all().len();
                if missing_symbols(read, written).next().is_some() {
                    self.fail(at, Fault::Symbols { read, written });
                }
            }
            (Kind::Record { names, fields, .. }, Kind::Record { names: n, fields: f, .. }) => {
                for (name, field) in names.all().iter().zip(fields) {
                    self.match_field(at, (name, field), (n, f));
                }
            }
            _ => {}
        }
    }

    fn choose_branch(&mut self, at: usize, branches: &[Id], writer_id: Id) {
        let writer = &self.writer[writer_id];
        self.steps += branches.len();
        for &id in branches {
            let branch = &self.reader[id];
            if kinds_match(&branch.kind, &writer.kind) && self.names_match(branch, writer) {
                self.depend(at, Step::Branch, (id, writer_id));
            }
        }
        match self.pairs[at].children.len().checked_sub(1) {
            Some(spares) => self.pairs[at].spares = spares,
            None => self.fail(at, Fault::Branch),
        }
    }

    fn match_field(&mut self, at: usize, read: (&'a str, &Field), written: (&NameList, &[Field])) {
        let ((name, field), (names, fields)) = (read, written);
        self.steps += 1 + field.aliases.len();
        let candidates = [name].into_iter().chain(field.aliases.iter().map(String::as_str));
        let mut matches = candidates.filter_map(|name| names.position(name));
        match (matches.next(), matches.next()) {
            (Some(only), None) => self.depend(at, Step::Field(name), (field.id, fields[only].id)),
            (Some(_), Some(_)) => self.fail(at, Fault::Ambiguous(name)),
            (None, _) if field.default.is_none() => self.fail(at, Fault::NoDefault(name)),
            (None, _) => {}
        }
    }

    /// Namespaces are ignored, except that an alias must match the writer's full name.
    fn names_match(&mut self, reader: &Type, writer: &Type) -> bool {
        let Some(name) = &reader.name else { return true };
        self.steps += name.aliases.len();
        let written = split_name(writer.full_name(), "");
        // In Java, an alias without a namespace never matches if its type has one.
        let can_alias = !written.0.is_empty() || name.namespace().is_empty();
        reader.short_name() == written.1
            || can_alias && name.split_aliases().any(|alias| alias == written)
    }

    fn spread_failures(&mut self) {
        let mut failed: Vec<_> =
            (0..self.pairs.len()).filter(|&at| self.pairs[at].has_failed).collect();
        while let Some(at) = failed.pop() {
            for parent in std::mem::take(&mut self.pairs[at].parents) {
                let pair = &mut self.pairs[parent];
                if pair.spares > 0 {
                    pair.spares -= 1;
                } else if !std::mem::replace(&mut pair.has_failed, true) {
                    failed.push(parent);
                }
            }
        }
    }

    /// Reports the faults that make the root fail, the outermost first. A named type is reported
    /// once, however many fields use it.
    fn explain(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut is_seen = vec![false; self.pairs.len()];
        is_seen[0] = true;
        let mut queue = VecDeque::from([(0, String::new())]);
        while let Some((at, path)) = queue.pop_front() {
            let pair = &self.pairs[at];
            let faults = pair.faults.iter().take(PROBLEMS_MAX - problems.len());
            problems.extend(faults.map(|&fault| self.describe(fault, pair.ids, &path)));
            for &(step, at) in pair.children.iter().filter(|_| pair.has_failed) {
                let child = &self.pairs[at];
                // Primitives are shared, so their pairs are reported for each field.
                let is_primitive =
                    child.children.is_empty() && self.reader[child.ids.0].name.is_none();
                if child.has_failed && (!is_seen[at] || is_primitive && queue.len() < PROBLEMS_MAX)
                {
                    is_seen[at] = true;
                    queue.push_back((at, extend(&path, step)));
                }
            }
        }
        problems
    }

    /// The constant at the end is the name that Java and Confluent's messages have for the fault.
    fn describe(&self, fault: Fault<'_>, (reader, writer): (Id, Id), path: &str) -> String {
        let (reader, writer) = (self.reader[reader].summary(), self.writer[writer].summary());
        let path = match fault {
            Fault::NoDefault(name) | Fault::Ambiguous(name) => &extend(path, Step::Field(name)),
            _ => path,
        };
        let problem = match fault {
            Fault::Type => format!("is written as {writer} but read as {reader} (TYPE_MISMATCH)"),
            Fault::Name => format!(
                "is written as {writer} but read as {reader}, which has no alias for that name \
                 (NAME_MISMATCH)"
            ),
            Fault::Branch => format!(
                "can be written as {writer}, which the reader's union lacks (MISSING_UNION_BRANCH)"
            ),
            Fault::Size { read, written } => {
                format!("is written as {written} bytes but read as {read} (FIXED_SIZE_MISMATCH)")
            }
            Fault::Symbols { read, written } => format!(
                "can be written as {}, which the reader's {reader} lacks, and that enum has no \
                 default (MISSING_ENUM_SYMBOLS)",
                excerpt(&missing_symbols(read, written).take(80).collect::<Vec<_>>().join(", "))
            ),
            Fault::NoDefault(_) => "is missing from the writer's schema and has no default in the \
                                    reader's (READER_FIELD_MISSING_DEFAULT_VALUE)"
                .into(),
            Fault::Ambiguous(_) => {
                "matches the writer's fields more than once, by its name and its aliases".into()
            }
        };
        match path {
            "" => format!("The value {problem}"),
            _ => format!("The field '{path}' {problem}"),
        }
    }
}

/// Appends a step to a path, and drops the start of a very long one.
fn extend(path: &str, step: Step<'_>) -> String {
    let path = match path.char_indices().nth_back(200) {
        Some((at, _)) => &format!("...{}", &path[at..]),
        None => path,
    };
    match step {
        Step::Field(name) if path.is_empty() => name.into(),
        Step::Field(name) => format!("{path}.{name}"),
        Step::Item => format!("{path}[]"),
        Step::Branch => path.into(),
    }
}

fn missing_symbols<'a>(read: &NameList, written: &'a NameList) -> impl Iterator<Item = &'a str> {
    written.all().iter().map(String::as_str).filter(|symbol| read.position(symbol).is_none())
}

/// Whether the kinds are the same, or the written one can be promoted (Avro specification 1.12,
/// "Schema Resolution").
fn kinds_match(read: &Kind, written: &Kind) -> bool {
    use Kind::{Bytes, Double, Float, Int, Long, String};
    read.keyword() == written.keyword()
        || matches!(
            (written, read),
            (Int, Long | Float | Double)
                | (Long, Float | Double)
                | (Float, Double)
                | (String, Bytes)
                | (Bytes, String)
        )
}
