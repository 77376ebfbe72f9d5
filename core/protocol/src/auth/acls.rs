//! The ACLs of a site, sorted so that lookups by resource and user take logarithmic time.

use super::mqtt::MqttRules;
use super::sorted::SortedSet;
use super::{Acl, PatternType, Permission, ResourceType};
use alloc::sync::Arc;

/// A set of ACLs. Copies share their memory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acls {
    sorted: SortedSet<Arc<Acl>>,
    mqtt: MqttRules,
    administrators_count: usize,
    topic_denials_count: usize,
}

impl Acls {
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates by resource type, pattern type, name and principal.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.sorted.iter().map(|acl| &**acl)
    }

    pub fn contains(&self, acl: &Acl) -> bool {
        self.sorted.seek(|other| **other < *acl).next().is_some_and(|found| **found == *acl)
    }

    /// The ACLs that `other` does not have.
    pub fn difference<'a>(&'a self, other: &'a Acls) -> impl Iterator<Item = &'a Acl> {
        self.iter().filter(|acl| !other.contains(acl))
    }

    pub fn insert(&mut self, acl: Acl) {
        let acl = Arc::new(acl);
        if self.sorted.insert(acl.clone()) {
            self.administrators_count += usize::from(acl.makes_administrator());
            self.topic_denials_count += usize::from(is_topic_denial(&acl));
            if acl.resource == ResourceType::MqttTopic {
                self.mqtt.insert_acl(acl);
            }
        }
    }

    pub fn remove(&mut self, acl: &Acl) {
        let acl = Arc::new(acl.clone());
        if self.sorted.remove(&acl) {
            self.administrators_count -= usize::from(acl.makes_administrator());
            self.topic_denials_count -= usize::from(is_topic_denial(&acl));
            if acl.resource == ResourceType::MqttTopic {
                self.mqtt.remove_acl(acl);
            }
        }
    }

    /// The number of ACLs that make an administrator.
    pub fn administrators_count(&self) -> usize {
        self.administrators_count
    }

    /// The ACLs with exactly this resource pattern.
    pub fn of_pattern<'a>(
        &'a self,
        resource: ResourceType,
        pattern: PatternType,
        name: &str,
    ) -> impl Iterator<Item = &'a Acl> {
        let key = (resource, pattern, name.as_bytes());
        self.from(key).take_while(move |acl| key_of(acl) == key)
    }

    /// The ACLs of a resource type.
    pub fn of_type(&self, resource: ResourceType) -> impl Iterator<Item = &Acl> {
        let all = self.from((resource, PatternType::Literal, b""));
        all.take_while(move |acl| acl.resource == resource)
    }

    pub(super) fn has_topic_denials(&self) -> bool {
        self.topic_denials_count > 0
    }

    pub(super) fn mqtt(&self) -> &MqttRules {
        &self.mqtt
    }

    /// The first ACL of each pattern that matches a resource: its name, `*`, and its prefixes.
    pub(super) fn patterns<'a>(
        &'a self,
        resource: ResourceType,
        name: &str,
    ) -> impl Iterator<Item = &'a Acl> {
        let literal = move |name| self.of_pattern(resource, PatternType::Literal, name).next();
        let (bytes, mut len) = (name.as_bytes(), 1);
        let prefixed = core::iter::from_fn(move || {
            loop {
                let start = bytes.get(..len)?;
                let next = self.from((resource, PatternType::Prefixed, start)).next()?;
                let (its_resource, _, prefix) = key_of(next);
                if its_resource != resource || !prefix.starts_with(start) {
                    return None;
                }
                // A shorter prefix of the name would have been sorted before this one.
                let common = prefix.iter().zip(bytes).take_while(|(a, b)| a == b).count();
                len = common + 1;
                if common == prefix.len() {
                    return Some(next);
                }
            }
        });
        [name, "*"].into_iter().filter_map(literal).chain(prefixed)
    }

    /// The ACLs for a user, and for `*`, that have the same resource pattern as `first`.
    pub(super) fn of_user<'a>(
        &'a self,
        first: &'a Acl,
        user: &str,
    ) -> impl Iterator<Item = &'a Acl> {
        let key = key_of(first);
        [user, "*"].into_iter().flat_map(move |user| {
            let order = move |acl: &Acl| {
                let principal = || acl.principal.bytes().cmp("User:".bytes().chain(user.bytes()));
                key_of(acl).cmp(&key).then_with(principal)
            };
            let found = self.sorted.seek(move |acl| order(acl).is_lt()).map(|acl| &**acl);
            found.take_while(move |acl| order(acl).is_eq())
        })
    }

    fn from<'a>(&'a self, key: Key) -> impl Iterator<Item = &'a Acl> {
        self.sorted.seek(move |acl| key_of(acl) < key).map(|acl| &**acl)
    }
}

impl FromIterator<Acl> for Acls {
    fn from_iter<I: IntoIterator<Item = Acl>>(all: I) -> Acls {
        let mut acls = Acls::default();
        all.into_iter().for_each(|acl| acls.insert(acl));
        acls
    }
}

/// A resource pattern, ordered as [`Acl`] is.
type Key<'a> = (ResourceType, PatternType, &'a [u8]);

fn key_of(acl: &Acl) -> Key<'_> {
    (acl.resource, acl.pattern, acl.name.as_bytes())
}

fn is_topic_denial(acl: &Acl) -> bool {
    acl.resource == ResourceType::Topic
        && acl.permission == Permission::Deny
        && !acl.is_placeholder()
}
