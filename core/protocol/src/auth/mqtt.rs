//! Permissions on MQTT topics: rules from the site's ACLs and from a Mosquitto ACL file.

use super::sorted::SortedSet;
use super::{
    ACL_FILE, Acl, Client, Decision, Operation, PatternType, Permission, Principal, ResourceType,
};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The MQTT operation being authorized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MqttAction {
    Publish,
    Receive,
}

/// A rule that allows or denies access to MQTT topics.
///
/// In a file, rules without a principal are Mosquitto's `pattern` lines, and a permission from a
/// user's `topic` line overrides a `pattern deny` (`acl_check.c`). Nothing overrides a denial by
/// one of the site's ACLs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MqttRule {
    /// `None` if the rule applies to all clients.
    pub principal: Option<Principal>,
    /// A topic filter. `%u` is replaced by the username and `%c` by the client identifier.
    pub filter: Arc<str>,
    pub publish: bool,
    pub receive: bool,
    pub permission: Permission,
}

impl MqttRule {
    /// Converts the rule to an ACL for listing, with [`ACL_FILE`] as its host.
    pub fn to_acl(&self) -> Acl {
        self.to_acl_for(self.principal.as_ref().map_or("*", Principal::name))
    }

    /// Like [`MqttRule::to_acl`], for a line that several users share.
    pub fn to_acl_for(&self, name: &str) -> Acl {
        Acl {
            resource: ResourceType::MqttTopic,
            pattern: PatternType::Literal,
            name: (*self.filter).into(),
            principal: format!("User:{name}"),
            host: ACL_FILE.into(),
            operation: match (self.publish, self.receive) {
                (true, false) => Operation::Write,
                (false, true) => Operation::Read,
                _ => Operation::All,
            },
            permission: self.permission,
        }
    }

    /// Converts an ACL on an MQTT topic to a rule.
    pub fn of_acl(acl: &Acl) -> MqttRule {
        let name = acl.principal.strip_prefix("User:").unwrap_or(&acl.principal);
        let covers = |operation| acl.permission.covers(acl.operation, operation);
        MqttRule {
            principal: match name {
                "*" => None,
                "ANONYMOUS" => Some(Principal::Anonymous),
                name => Some(Principal::User(name.into())),
            },
            filter: if acl.name == "*" { "#".into() } else { acl.name.as_str().into() },
            publish: covers(Operation::Write),
            receive: covers(Operation::Read),
            permission: acl.permission,
        }
    }

    /// The filter with `%u` and `%c` replaced, in one pass: a name may itself contain `%c`.
    fn filter_for(&self, user: &str, client_id: &str) -> String {
        let mut filter = String::new();
        let mut rest = &*self.filter;
        while let Some(at) = rest.find('%') {
            filter.push_str(&rest[..at]);
            rest = &rest[at..];
            let (with, len) = match rest.as_bytes().get(1) {
                Some(b'u') => (user, 2),
                Some(b'c') => (client_id, 2),
                _ => ("%", 1),
            };
            filter.push_str(with);
            rest = &rest[len..];
        }
        filter.push_str(rest);
        filter
    }
}

/// An MQTT client that is being authorized.
#[derive(Clone, Copy, Debug)]
pub(super) struct Device<'a> {
    pub client: &'a Client<'a>,
    pub client_id: &'a str,
}

impl Device<'_> {
    /// Empty for an anonymous client.
    fn user(&self) -> &str {
        if let Principal::User(name) = self.client.principal { name } else { "" }
    }

    fn has_in_names(&self, characters: &[char]) -> bool {
        self.user().contains(characters) || self.client_id.contains(characters)
    }

    fn scopes(&self) -> [Scope; 2] {
        [Scope::Client(self.client.principal.clone()), Scope::AllClients]
    }
}

/// An index of rules. Each rule is in it twice: under the clients that it is for, and under
/// [`Scope::Any`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct MqttRules(SortedSet<Entry>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    scope: Scope,
    /// The filter, with `+` for each level that has a `%`.
    shape: Arc<str>,
    rule: Arc<Rule>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Client(Principal),
    AllClients,
    /// All rules, to find out whether a topic has any.
    Any,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    rule: MqttRule,
    /// `None` for a line of the file.
    acl: Option<Arc<Acl>>,
}

/// A rule that applies to a device, if its action and filter match.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub rule: &'a MqttRule,
    /// `None` for a line of the file.
    pub acl: Option<&'a Acl>,
    /// The device's name in the file, for a `topic` line.
    pub user: Option<&'a str>,
}

impl MqttRules {
    pub fn of_patterns(lines: &BTreeSet<MqttRule>) -> MqttRules {
        let rules = lines.iter().map(|rule| Rule { rule: rule.clone(), acl: None });
        let mut index = MqttRules::default();
        // A file closes every topic, so its rules are never looked up under `Scope::Any`.
        rules.map(Rule::entries).for_each(|[own, _]| _ = index.0.insert(own));
        index
    }

    pub fn insert_acl(&mut self, acl: Arc<Acl>) {
        Rule::of_acl(acl).entries().into_iter().for_each(|entry| _ = self.0.insert(entry));
    }

    pub fn remove_acl(&mut self, acl: Arc<Acl>) {
        Rule::of_acl(acl).entries().iter().for_each(|entry| _ = self.0.remove(entry));
    }

    pub fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    /// Whether any rule, for any client, matches a topic, or all topics of a filter.
    pub fn has_rule_for(&self, topic: &str) -> bool {
        let shapes = self.shapes(&Scope::Any, topic);
        let mut shapes = shapes.iter().filter(|shape| covers(shape, topic));
        shapes.any(|shape| self.of_shape(&Scope::Any, shape).next().is_some())
    }

    /// The rules for a device that may match a topic; without a topic, all of them.
    pub fn candidates(&self, device: &Device, topic: Option<&str>) -> Vec<Candidate<'_>> {
        let mut found: Vec<&Rule> = Vec::new();
        for scope in &device.scopes() {
            // A name with `/` fills several levels, where a shape has only one.
            match topic.filter(|_| !device.has_in_names(&['/'])) {
                Some(topic) => {
                    for shape in self.shapes(scope, topic) {
                        found.extend(self.of_shape(scope, &shape));
                    }
                }
                None => found.extend(self.from(scope, "").map(|entry| &*entry.rule)),
            }
        }
        let found = found.into_iter();
        found.map(|it| Candidate { rule: &it.rule, acl: it.acl.as_deref(), user: None }).collect()
    }

    fn shapes(&self, scope: &Scope, topic: &str) -> Vec<String> {
        shapes(topic, |start| {
            self.from(scope, start).next().is_some_and(|entry| entry.shape.starts_with(start))
        })
    }

    fn of_shape<'a>(&'a self, scope: &Scope, shape: &str) -> impl Iterator<Item = &'a Rule> {
        let entries = self.from(scope, shape).take_while(move |entry| *entry.shape == *shape);
        entries.map(|entry| &*entry.rule)
    }

    fn from<'a>(&'a self, scope: &Scope, shape: &str) -> impl Iterator<Item = &'a Entry> {
        let entries = self.0.seek(move |entry| (&entry.scope, &*entry.shape) < (scope, shape));
        entries.take_while(move |entry| entry.scope == *scope)
    }
}

/// The shapes that match a topic and may have rules. Walks sorted shapes like a tree.
pub(super) fn shapes(topic: &str, has_prefix: impl Fn(&str) -> bool) -> Vec<String> {
    let mut shapes = Vec::new();
    let mut branches = Vec::from([(String::new(), topic)]);
    while let Some((start, rest)) = branches.pop() {
        if !has_prefix(&start) {
            continue;
        }
        // A leading wildcard does not match a topic that starts with `$` (MQTT-4.7.2-1).
        let has_wildcards = !start.is_empty() || !topic.starts_with('$');
        if has_wildcards {
            shapes.push(format!("{start}#"));
        }
        let split = rest.split_once('/');
        let level = split.map_or(rest, |(level, _)| level);
        let wildcard = (has_wildcards && level != "+").then_some("+");
        for level in [level].into_iter().chain(wildcard) {
            match split {
                Some((_, rest)) => branches.push((format!("{start}{level}/"), rest)),
                None => shapes.extend([format!("{start}{level}"), format!("{start}{level}/#")]),
            }
        }
    }
    shapes
}

/// The rule that decides whether a device may use a topic, if any applies.
pub(super) fn decide<'a>(
    rules: Vec<Candidate<'a>>,
    device: &Device,
    action: MqttAction,
    topic: &str,
) -> Option<Decision<'a>> {
    strongest(rules.into_iter().filter(|rule| {
        rule.filter_for(device, action).is_some_and(|filter| matches(&filter, topic))
    }))
}

/// The rule that denies a device all topics of a filter, or allows it some of them.
pub(super) fn decide_filter<'a>(
    rules: Vec<Candidate<'a>>,
    device: &Device,
    filter: &str,
) -> Option<Decision<'a>> {
    strongest(rules.into_iter().filter(|rule| {
        rule.filter_for(device, MqttAction::Receive).is_some_and(|own| match rule.rule.permission {
            Permission::Deny => covers(&own, filter),
            Permission::Allow => overlap(&own, filter),
        })
    }))
}

/// Denials win, except that Mosquitto tries a user's `topic` lines before any `pattern` line.
fn strongest<'a>(rules: impl Iterator<Item = Candidate<'a>>) -> Option<Decision<'a>> {
    let found = rules.min_by_key(|rule| match rule.rule.permission {
        Permission::Deny if !rule.is_pattern_line() => 0,
        Permission::Allow if rule.acl.is_none() && !rule.is_pattern_line() => 1,
        Permission::Deny => 2,
        Permission::Allow => 3,
    })?;
    Some(found.acl.map_or(Decision::Line(found.rule, found.user.unwrap_or("*")), Decision::Acl))
}

impl Rule {
    fn of_acl(acl: Arc<Acl>) -> Rule {
        Rule { rule: MqttRule::of_acl(&acl), acl: Some(acl) }
    }

    fn entries(self) -> [Entry; 2] {
        let filter = &self.rule.filter;
        let levels = filter.split('/').map(|level| if level.contains('%') { "+" } else { level });
        let shape: Arc<str> = match filter.contains('%') {
            true => levels.collect::<Vec<_>>().join("/").into(),
            false => filter.clone(),
        };
        let own = self.rule.principal.clone().map_or(Scope::AllClients, Scope::Client);
        let rule = Arc::new(self);
        [own, Scope::Any].map(|scope| Entry { scope, shape: shape.clone(), rule: rule.clone() })
    }
}

impl Candidate<'_> {
    fn is_pattern_line(&self) -> bool {
        self.acl.is_none() && self.user.is_none()
    }

    /// The rule's filter for a device; `None` if the rule does not apply to it.
    ///
    /// A name with a wildcard would be a permission for other clients' topics (CVE-2017-7650).
    /// Mosquitto grants such a client nothing by `pattern` lines, not even by those without `%`,
    /// and substitutes names with `/` as they are (`src/security_default.c` of 2.0). An ACL of the
    /// site grants nothing by a name with `/` either, but its denials hold for such a name.
    fn filter_for(&self, device: &Device, action: MqttAction) -> Option<String> {
        let Candidate { rule, acl, .. } = *self;
        let has_action = match action {
            MqttAction::Publish => rule.publish,
            MqttAction::Receive => rule.receive,
        };
        if !has_action || acl.is_some_and(|acl| !device.client.is_named_by(acl)) {
            return None;
        }
        let is_allow = rule.permission == Permission::Allow;
        if is_allow && self.is_pattern_line() && device.has_in_names(&['+', '#']) {
            return None;
        }
        let forbidden: &[char] =
            if is_allow && acl.is_some() { &['+', '#', '/'] } else { &['+', '#'] };
        // Nor does a name open the topics that start with `$`.
        let fits = |variable: &str, name: &str| {
            !rule.filter.contains(variable)
                || !(name.is_empty()
                    || name.contains(forbidden)
                    || name.starts_with('$') && rule.filter.starts_with(variable))
        };
        let (user, client_id) = (device.user(), device.client_id);
        (fits("%u", user) && fits("%c", client_id)).then(|| rule.filter_for(user, client_id))
    }
}

/// Whether a topic filter matches a topic. A leading wildcard does not match a topic that starts
/// with `$` (MQTT-4.7.2-1).
pub fn matches(filter: &str, topic: &str) -> bool {
    !(filter.starts_with(['+', '#']) && topic.starts_with('$')) && covers(filter, topic)
}

/// Whether one filter matches everything that another one does, `$` topics included.
pub fn covers(wide: &str, narrow: &str) -> bool {
    let (mut wide, mut narrow) = (wide.split('/'), narrow.split('/'));
    loop {
        match (wide.next(), narrow.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some("+"), Some(level)) if level != "#" => {}
            (Some(one), Some(other)) if one == other => {}
            _ => return false,
        }
    }
}

/// Whether some topic matches both filters.
fn overlap(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some("+"), Some(_)) | (Some(_), Some("+")) => {}
            (Some(one), Some(other)) if one == other => {}
            _ => return false,
        }
    }
}
