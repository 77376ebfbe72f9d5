//! The contents of `auth.acl_file`.
//!
//! Why lines are numbered: thousands of devices often have the same permissions. Each distinct
//! `topic` line is stored once, a user holds four bytes for each of its own, and a role is stored
//! once for all its users.

use super::mqtt::{Candidate, Device, MqttRules, shapes};
use super::{Acl, MqttRule, Principal};
use crate::small::OrderBy;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// The section with the lines for anonymous clients.
const ANONYMOUS: usize = 0;

// The memory of each item while a file replaces an equal one, without the item's text.
const LINE_BYTES: usize = 272;
const PATTERN_BYTES: usize = 800;
const SECTION_BYTES: usize = 640;
const NUMBER_BYTES: usize = 12;
/// The memory of a line in a DescribeAcls response, without its text.
const LISTED_BYTES: usize = 256;

/// The rules of an ACL file. Clones share them.
#[derive(Clone, Debug, PartialEq)]
pub struct AclFile(Arc<Contents>);

#[derive(Debug, PartialEq)]
struct Contents {
    /// The distinct `topic` lines in order, without principals. Their positions are their numbers.
    lines: Vec<MqttRule>,
    sections: Vec<Section>,
    /// The section of each user.
    users: BTreeMap<Box<str>, usize>,
    patterns: BTreeSet<MqttRule>,
    pattern_index: MqttRules,
    listed_bytes_max: usize,
}

/// The lines of a user, of a role, or of anonymous clients.
#[derive(Debug, Default, PartialEq)]
struct Section {
    /// In order, once the file is complete.
    lines: Vec<u32>,
    /// The sections of the roles that it uses.
    roles: Vec<u32>,
}

/// Collects the lines of a file in their order. The first ones are for anonymous clients.
#[derive(Debug)]
pub struct AclFileBuilder {
    /// Numbered in order of appearance.
    lines: BTreeMap<MqttRule, u32>,
    sections: Vec<Section>,
    users: BTreeMap<Box<str>, usize>,
    roles: BTreeMap<Box<str>, usize>,
    patterns: BTreeSet<MqttRule>,
    current: usize,
    bytes: usize,
}

impl AclFile {
    /// `users` are further names that count as having a `user` line.
    pub fn new(rules: Vec<MqttRule>, users: BTreeSet<String>) -> AclFile {
        let mut builder = AclFileBuilder::default();
        for rule in rules {
            match &rule.principal {
                None => {
                    builder.add_pattern(rule);
                    continue;
                }
                Some(Principal::User(name)) => builder.start_user(name),
                Some(_) => builder.current = ANONYMOUS,
            }
            builder.add_topic(rule);
        }
        users.iter().for_each(|name| builder.start_user(name));
        builder.finish(usize::MAX)
    }

    pub fn has_user(&self, name: &str) -> bool {
        self.0.users.contains_key(name)
    }

    /// The lines for one name as ACLs. As in those, `*` has the `pattern` lines.
    pub fn acls_of(&self, name: &str) -> Vec<Acl> {
        let patterns = self.0.patterns.iter().filter(|_| name == "*");
        let anonymous = (name == Principal::Anonymous.name()).then_some(ANONYMOUS);
        let sections = self.0.users.get(name).copied().into_iter().chain(anonymous);
        let lines = sections.flat_map(|section| self.lines_of(section));
        patterns.chain(lines).map(|rule| rule.to_acl_for(name)).collect()
    }

    /// The lines as ACLs, with roles repeated for each user, as far as they fit the memory. Also
    /// returns whether those are all.
    pub fn acls(&self) -> (Vec<Acl>, bool) {
        let users = self.0.users.iter().map(|(name, section)| (&**name, *section));
        let sections = [(Principal::Anonymous.name(), ANONYMOUS)].into_iter().chain(users);
        let lines = sections.flat_map(|(name, at)| self.lines_of(at).map(move |it| (name, it)));
        let mut acls = Vec::new();
        let mut bytes = 0usize;
        for (name, rule) in self.0.patterns.iter().map(|rule| ("*", rule)).chain(lines) {
            bytes = bytes.saturating_add(LISTED_BYTES + name.len() + rule.filter.len());
            if bytes > self.0.listed_bytes_max {
                return (acls, false);
            }
            acls.push(rule.to_acl_for(name));
        }
        (acls, true)
    }

    /// The rules for a device that may match a topic; without a topic, all of them.
    pub(super) fn candidates(&self, device: &Device, topic: Option<&str>) -> Vec<Candidate<'_>> {
        let Contents { lines, users, pattern_index, .. } = &*self.0;
        let mut found = pattern_index.candidates(device, topic);
        let own = match device.client.principal {
            Principal::User(name) => users.get_key_value(&**name).map(|(it, at)| (&**it, *at)),
            Principal::Anonymous => Some((Principal::Anonymous.name(), ANONYMOUS)),
            Principal::Gateway => None,
        };
        let Some((user, section)) = own else { return found };
        let candidate = |rule| Candidate { rule, acl: None, user: Some(user) };
        let Some(topic) = topic else {
            found.extend(self.lines_of(section).map(candidate));
            return found;
        };
        let first = |text: &str| lines.partition_point(|line| *line.filter < *text);
        let has_prefix =
            |start: &str| lines.get(first(start)).is_some_and(|it| it.filter.starts_with(start));
        let is_own = |number: usize| {
            self.numbers_of(section).any(|it| it.binary_search(&(number as u32)).is_ok())
        };
        for shape in shapes(topic, has_prefix) {
            let same = (first(&shape)..lines.len()).take_while(|at| *lines[*at].filter == *shape);
            found.extend(same.filter(|at| is_own(*at)).map(|at| candidate(&lines[at])));
        }
        found
    }

    /// The distinct lines of a section and of its roles.
    fn lines_of(&self, section: usize) -> impl Iterator<Item = &MqttRule> {
        let mut numbers = BTreeSet::new();
        numbers.extend(self.numbers_of(section).flatten().copied());
        numbers.into_iter().map(|number: u32| &self.0.lines[number as usize])
    }

    fn numbers_of(&self, section: usize) -> impl Iterator<Item = &[u32]> {
        let sections = &self.0.sections;
        let roles = sections[section].roles.iter().map(|role| *role as usize);
        [section].into_iter().chain(roles).map(|at| &sections[at].lines[..])
    }
}

impl Default for AclFileBuilder {
    fn default() -> AclFileBuilder {
        AclFileBuilder {
            lines: BTreeMap::new(),
            sections: Vec::from([Section::default()]),
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            patterns: BTreeSet::new(),
            current: ANONYMOUS,
            bytes: 0,
        }
    }
}

impl AclFileBuilder {
    /// Starts or continues the lines of a user.
    pub fn start_user(&mut self, name: &str) {
        self.current = self.users.get(name).copied().unwrap_or_else(|| self.add_section(name));
        self.users.insert(name.into(), self.current);
    }

    /// Starts or continues the lines of a role.
    pub fn start_role(&mut self, name: &str) {
        self.current = self.roles.get(name).copied().unwrap_or_else(|| self.add_section(name));
        self.roles.insert(name.into(), self.current);
    }

    /// Gives the current user the `topic` lines of a role. Returns false if there is no such role.
    pub fn use_role(&mut self, name: &str) -> bool {
        let Some(role) = self.roles.get(name) else { return false };
        self.sections[self.current].roles.push(*role as u32);
        self.bytes += NUMBER_BYTES;
        true
    }

    /// Adds a line to the current user or role. The rule's principal is ignored.
    pub fn add_topic(&mut self, rule: MqttRule) {
        let next = self.lines.len() as u32;
        let bytes = LINE_BYTES + 2 * rule.filter.len();
        let number = *self.lines.entry(MqttRule { principal: None, ..rule }).or_insert(next);
        self.bytes += NUMBER_BYTES + if number == next { bytes } else { 0 };
        self.sections[self.current].lines.push(number);
    }

    pub fn add_pattern(&mut self, rule: MqttRule) {
        let bytes = PATTERN_BYTES + 4 * rule.filter.len();
        if self.patterns.insert(rule) {
            self.bytes += bytes;
        }
    }

    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(|name| &**name)
    }

    /// The most memory that the lines so far take, which is while they replace an equal file.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// `listed_bytes_max` is the memory that [`AclFile::acls`] may cause a response to take.
    pub fn finish(self, listed_bytes_max: usize) -> AclFile {
        let AclFileBuilder { lines: numbered, mut sections, users, patterns, .. } = self;
        let mut positions = alloc::vec![0; numbered.len()];
        let mut lines = Vec::with_capacity(numbered.len());
        for (line, number) in numbered {
            positions[number as usize] = lines.len() as u32;
            lines.push(line);
        }
        for section in &mut sections {
            section.lines.iter_mut().for_each(|number| *number = positions[*number as usize]);
            for numbers in [&mut section.lines, &mut section.roles] {
                numbers.order_by_key(|number| *number);
                numbers.dedup();
                numbers.shrink_to_fit();
            }
        }
        sections.shrink_to_fit();
        let pattern_index = MqttRules::of_patterns(&patterns);
        let contents =
            Contents { lines, sections, users, patterns, pattern_index, listed_bytes_max };
        AclFile(Arc::new(contents))
    }

    fn add_section(&mut self, name: &str) -> usize {
        self.bytes += SECTION_BYTES + 4 * name.len();
        self.sections.push(Section::default());
        self.sections.len() - 1
    }
}
