//! Reads one section of the configuration. Each getter declares a key and validates its value. Any
//! key that is left over is an error, which suggests the closest valid key.

mod listing;

use super::address::{Address, Style};
use super::setting::{Setting, spell_bytes, spell_duration, spell_list, spell_set};
use super::tree::{Kind, Source, Table, Value, reparse};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use weir_admin::text::units;
use weir_protocol::small::SmallMap;

/// All errors so far, so that one run reports every problem.
pub type Errors = Rc<RefCell<Vec<String>>>;

pub struct Section {
    /// The section's name, as in `kafka` or `mirror[0]`. Empty for the root.
    path: String,
    /// The section's name in the list of settings, as in `kafka` or `mirror.central`.
    label: String,
    /// The location of the section's start.
    source: Option<Source>,
    values: Table,
    known: Vec<&'static str>,
    /// The source of each key that has been read.
    sources: SmallMap<&'static str, Source>,
    has_errors: Cell<bool>,
    errors: Errors,
    /// The settings that all sections have read so far.
    listed: Rc<RefCell<Vec<Setting>>>,
}

impl Section {
    pub fn root(values: Table, errors: Errors) -> Section {
        let (path, label, source, known, sources, has_errors, listed) = Default::default();
        Section { path, label, source, values, known, sources, has_errors, errors, listed }
    }

    fn child(&self, path: String, label: String) -> Section {
        let empty = Section::root(Table::new(), self.errors.clone());
        Section { path, label, listed: self.listed.clone(), ..empty }
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_string() } else { format!("{}.{key}", self.path) }
    }

    /// Takes a key's value, and lists the key.
    fn take(&mut self, key: &'static str) -> Option<Value> {
        let value = self.take_unlisted(key);
        self.list(key, value.as_ref().map(|value| &value.source));
        value
    }

    fn take_unlisted(&mut self, key: &'static str) -> Option<Value> {
        self.known.push(key);
        let value = self.values.remove(key)?;
        self.sources.insert(key, value.source.clone());
        Some(value)
    }

    /// Reports an invalid value.
    fn report_invalid(&self, key: &str, source: &Source, expected: &str, found: &str) {
        let path = self.path_of(key);
        self.report(format!("{source}: {path} must be {expected}, not {found}"));
    }

    /// Reports a problem in this section.
    ///
    /// If the message, or a part of it after a colon, starts with a key that is set here, the error
    /// points to that key's line. Otherwise it points to the start of the section.
    pub fn fail(&self, message: &str) {
        let subjects = message.split(": ").filter_map(|part| part.split(' ').next());
        let mut keys = subjects.filter_map(|subject| subject.rsplit('.').next());
        let source = keys.find_map(|key| self.sources.get(key)).or(self.source.as_ref());
        let at = source.map_or(String::new(), |source| format!("{source}: "));
        self.report(format!("{at}{}: {message}", self.path));
    }

    /// Reports the result of validating the section as a whole, unless the section has an error
    /// already: the default that replaced an invalid value would cause misleading errors.
    pub fn check(&self, result: Result<(), String>) {
        if let (Err(message), false) = (result, self.has_errors.get()) {
            self.fail(&message);
        }
    }

    fn report(&self, error: String) {
        self.has_errors.set(true);
        self.errors.borrow_mut().push(error);
    }

    /// Reads a value with a custom syntax. `expected` completes "must be ...".
    pub fn text<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        self.explained(key, expected, |text| parse(text).ok_or_else(String::new))
    }

    /// Like [`Section::text`], but a non-empty error is added to the message as the reason.
    fn explained<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let mut value = None;
        self.scalar(key, expected, &mut |text| parse(text).map(|parsed| value = Some(parsed)));
        value
    }

    /// Passes the text of a key to `parse` if the key is set, and reports any error.
    fn scalar(
        &mut self,
        key: &'static str,
        expected: &str,
        parse: &mut dyn FnMut(&str) -> Result<(), String>,
    ) {
        let Some(Value { kind, source }) = self.take(key) else { return };
        let Some(text) = kind.text() else {
            return self.report_invalid(key, &source, expected, kind.name());
        };
        let text = self.shown(key, unquote(&text));
        if let Err(why) = parse(text) {
            let colon = if why.is_empty() { "" } else { ": " };
            self.report_invalid(key, &source, expected, &format!("\"{text}\"{colon}{why}"));
        }
    }

    pub fn address(&mut self, key: &'static str, style: Style) -> Option<Address> {
        let expected = "an address in the form \"host:port\"";
        let address = self.explained(key, expected, |text| Address::read(text, style))?;
        Some(self.shown(key, address))
    }

    /// Reads a listener's address. Returns `None` if it is switched off.
    pub fn listener(
        &mut self,
        key: &'static str,
        style: Style,
        default: Option<Address>,
    ) -> Option<Address> {
        let expected = "an address in the form \"host:port\", or \"off\"";
        let address = self.explained(key, expected, |text| match text {
            "off" | "" => Ok(None),
            text => Address::read(text, style).map(Some),
        });
        self.show(key, &"off");
        Some(self.shown(key, address.unwrap_or(default)?))
    }

    /// Reads one of several names, and returns the value that goes with it.
    pub fn choice<T: Copy>(&mut self, key: &'static str, values: &[(&str, T)]) -> Option<T> {
        let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
        self.position(key, &names).map(|at| values[at].1)
    }

    fn position(&mut self, key: &'static str, names: &[&str]) -> Option<usize> {
        let (last, others) = names.split_last()?;
        let expected = format!("\"{}\" or \"{last}\"", others.join("\", \""));
        self.text(key, &expected, |text| names.iter().position(|name| *name == text))
    }

    pub fn string(&mut self, key: &'static str) -> Option<String> {
        let Value { kind, source } = self.take(key)?;
        let (Kind::Raw(text) | Kind::String(text)) = &kind else {
            self.report_invalid(key, &source, "a string", kind.name());
            return None;
        };
        Some(self.shown(key, unquote(text).to_string()))
    }

    /// Reads a string. An empty one counts as unset.
    pub fn non_empty(&mut self, key: &'static str) -> Option<String> {
        self.string(key).filter(|text| !text.is_empty())
    }

    /// Reads a string that must be set into `field`. `missing` is the error otherwise.
    pub fn require(&mut self, key: &'static str, field: &mut String, missing: &str) {
        match self.string(key) {
            Some(text) => *field = text,
            None => self.fail(missing),
        }
    }

    /// Reads a path. An empty one counts as unset.
    pub fn path(&mut self, key: &'static str) -> Option<PathBuf> {
        self.non_empty(key).map(PathBuf::from)
    }

    pub fn integer(&mut self, key: &'static str, range: RangeInclusive<i64>) -> Option<i64> {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        let parse = |text: &str| text.parse().ok().filter(|n| range.contains(n));
        self.text(key, &expected, parse).map(|number| self.shown(key, number))
    }

    /// Reads a list of integers, or a single one.
    pub fn integers(&mut self, key: &'static str, range: RangeInclusive<u16>) -> Option<Vec<u16>> {
        let Value { kind, source } = self.take(key)?;
        let text = |kind: &Kind| kind.text().map_or(kind.name().to_string(), String::from);
        let list = match kind {
            Kind::Array(items) => items.iter().map(|item| text(&item.kind) + ",").collect(),
            other => text(&other),
        };
        let items = list.split([',', '[', ']']).map(str::trim).filter(|item| !item.is_empty());
        let parse = |item: &str| {
            let number = item.parse().ok().filter(|number| range.contains(number));
            if number.is_none() {
                let expected = format!("numbers from {} to {}", range.start(), range.end());
                self.report_invalid(key, &source, &expected, item);
            }
            number
        };
        let numbers: Vec<u16> = items.map(parse).collect::<Option<_>>()?;
        let texts: Vec<String> = numbers.iter().map(u16::to_string).collect();
        self.show(key, &spell_set(&texts).replace('"', ""));
        Some(numbers)
    }

    pub fn float(&mut self, key: &'static str, range: RangeInclusive<f64>) -> Option<f64> {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        let parse = |text: &str| text.parse().ok().filter(|n| range.contains(n));
        self.text(key, &expected, parse).map(|number| self.shown(key, number))
    }

    pub fn boolean(&mut self, key: &'static str) -> Option<bool> {
        self.text(key, "true or false", |text| text.parse().ok())
    }

    /// A size such as "8GiB", within bounds in bytes.
    pub fn bytes(&mut self, key: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        let [start, end] = [*range.start(), *range.end()].map(units::format_bytes);
        let bounds = match *range.end() {
            u64::MAX => format!("of at least {start}"),
            _ => format!("from {start} to {end}"),
        };
        let expected = format!("a size {bounds}, such as \"8GiB\"");
        self.text(key, &expected, |text| units::parse_bytes(text).filter(|n| range.contains(n)))
            .inspect(|bytes| self.show(key, &spell_bytes(*bytes)))
    }

    /// A duration such as "30s", within bounds.
    pub fn duration(
        &mut self,
        key: &'static str,
        range: RangeInclusive<Duration>,
    ) -> Option<Duration> {
        let show = |wait: &Duration| if wait.is_zero() { "0s".into() } else { format!("{wait:?}") };
        let [min, max] = [range.start(), range.end()].map(show);
        let expected = format!("a duration from {min} to {max}, such as \"30s\"");
        self.text(key, &expected, |text| units::parse_duration(text).filter(|d| range.contains(d)))
            .inspect(|duration| self.show(key, &spell_duration(*duration)))
    }

    /// Milliseconds up to `max`, as a number or as a duration such as "30s".
    pub fn milliseconds(&mut self, key: &'static str, max: Duration) -> Option<u64> {
        let expected = format!("a number of milliseconds from 0 to {}", max.as_millis());
        self.text(key, &expected, |text| {
            let bare = text.parse().ok().map(Duration::from_millis);
            let duration = bare.or_else(|| units::parse_duration(text))?;
            (duration <= max).then_some(duration.as_millis() as u64)
        })
        .map(|number| self.shown(key, number))
    }

    /// Reads a list of strings, or a single string. Flags and variables may separate items with
    /// commas.
    pub fn strings(&mut self, key: &'static str) -> Option<Vec<String>> {
        let value = self.take(key)?;
        self.items(key, value).inspect(|items| self.show(key, &spell_list(items)))
    }

    fn items(&self, key: &str, Value { kind, source }: Value) -> Option<Vec<String>> {
        let items = match kind {
            Kind::Array(items) => items,
            Kind::Raw(text) => match reparse(&text, &source) {
                Some(Kind::Array(items)) => items,
                _ => return Some(text.split(',').map(|part| part.trim().to_string()).collect()),
            },
            Kind::String(text) => return Some(vec![text]),
            other => {
                self.report_invalid(key, &source, "a list of strings", other.name());
                return None;
            }
        };
        let mut strings = Vec::new();
        for item in items {
            match item.kind {
                Kind::String(text) => strings.push(text),
                other => self.report_invalid(key, &source, "a list of strings", other.name()),
            }
        }
        Some(strings)
    }

    /// Reads a nested section, which is empty if it is missing.
    pub fn section(&mut self, key: &'static str) -> Section {
        let mut section = self.child(self.path_of(key), self.listed_key(key));
        let Some(Value { kind, source }) = self.take_unlisted(key) else { return section };
        let expected = format!("a section [{}]", section.path);
        match expand(kind, &source) {
            Kind::Table(values) => section.values = values,
            other => self.report_invalid(key, &source, &expected, other.name()),
        }
        Section { source: Some(source), ..section }
    }

    /// A list of sections, as in `[[mirror]]`.
    pub fn sections(&mut self, key: &'static str) -> Vec<Section> {
        let path = self.path_of(key);
        let Some(Value { kind, source }) = self.take_unlisted(key) else { return Vec::new() };
        let expected = format!("a list of sections [[{path}]]");
        let kind = expand(kind, &source);
        let Kind::Array(items) = kind else {
            self.report_invalid(key, &source, &expected, kind.name());
            return Vec::new();
        };
        let mut sections = Vec::new();
        for (index, item) in items.into_iter().enumerate() {
            match item.kind {
                Kind::Table(values) => {
                    let name = values.get("name").and_then(|name| name.kind.text());
                    let name = name.unwrap_or_else(|| (index + 1).to_string());
                    let label = self.listed_key(&format!("{key}.{}", unquote(&name)));
                    let section = self.child(format!("{path}[{index}]"), label);
                    sections.push(Section { source: Some(item.source), values, ..section });
                }
                other => self.report_invalid(key, &item.source, &expected, other.name()),
            }
        }
        sections
    }

    /// Reads a section with arbitrary keys, such as Kafka's topic configs. `check` validates each
    /// key and value, and `public` returns the part of a value that is no secret.
    pub fn into_strings(
        mut self,
        check: fn(&str, &str) -> Result<(), String>,
        public: fn(&str) -> String,
    ) -> BTreeMap<String, String> {
        let mut strings = BTreeMap::new();
        for (key, Value { kind, source }) in std::mem::take(&mut self.values) {
            let Some(text) = kind.text() else {
                let found = kind.name();
                let hint = format!("{found} (a key with dots needs quotes: write \"{key}...\")");
                self.report_invalid(&key, &source, "a string or a number", &hint);
                continue;
            };
            if let Err(sentence) = check(&key, &text) {
                let error = format!("{source}: {}: {sentence}", self.path_of(&key));
                self.errors.borrow_mut().push(error);
            }
            // The names of HTTP headers ignore case.
            let is_header = self.path.ends_with(".header");
            let name = if is_header { key.to_ascii_lowercase() } else { key.clone() };
            self.list(&name, Some(&source));
            self.show(&name, &text.trim());
            self.hide(&name, public);
            strings.insert(key, text);
        }
        strings
    }

    /// Reports the keys that no getter has read as unknown.
    pub fn finish(self) {
        for (key, value) in &self.values {
            let path = self.path_of(key);
            let known: Vec<String> = self.known.iter().map(|known| self.path_of(known)).collect();
            let hint = nearest(&path, &known);
            let error = format!("{}: unknown key \"{path}\"{hint}", value.source);
            self.errors.borrow_mut().push(error);
        }
    }
}

/// `; did you mean "..."?`, or all valid keys if none is close.
pub fn nearest(key: &str, known: &[String]) -> String {
    let near = known.iter().min_by_key(|known| strsim::damerau_levenshtein(key, known));
    match near {
        Some(near) if strsim::jaro_winkler(key, near) > 0.85 => {
            format!("; did you mean \"{near}\"?")
        }
        Some(_) => format!("; valid keys are {}", known.join(", ")),
        None => String::new(),
    }
}

/// Reads the text of a variable or flag as TOML, if it is that.
pub fn expand(kind: Kind, source: &Source) -> Kind {
    match kind {
        Kind::Raw(text) => reparse(&text, source).unwrap_or(Kind::Raw(text)),
        kind => kind,
    }
}

/// Flags may quote a string as TOML does.
fn unquote(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text)
}
