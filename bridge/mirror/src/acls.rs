//! The ACLs that a route needs at the other cluster.

use serde::Serialize;
use weir_client::matches_pattern;

use crate::pattern::{alternatives, names};
use crate::progress::Lane;
use crate::settings::{Direction, Partitioning, Route};
use crate::status::RouteStatus;
use crate::store::{notes_group, site_prefix};

/// A resource, and the operations that must be allowed on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Right {
    /// The resource type as `kafka-acls` spells it: `transactional-id`, `group` or `topic`.
    pub resource: &'static str,
    pub name: String,
    /// Whether `name` is a prefix rather than a literal name.
    pub is_prefix: bool,
    pub operations: &'static [&'static str],
    pub why: &'static str,
}

/// The operations on a topic, and the reason for them.
pub(crate) type TopicAccess = (&'static [&'static str], &'static str);

const TOPIC: TopicAccess = (
    &["Create", "Describe", "DescribeConfigs", "Alter", "Read", "Write"],
    "creating topics, adding partitions and producing",
);

/// Kafka requires Read on a topic from a group that commits offsets for it.
const SHARED_TOPIC: TopicAccess = (
    &["Create", "Describe", "DescribeConfigs", "Read", "Write"],
    "producing to a shared topic, and creating it if it is missing",
);

const READ: TopicAccess = (&["Describe", "Read"], "finding and fetching records");

const RECEIPTS: TopicAccess = (
    &["Create", "Describe", "Write"],
    "writing receipts, and creating their topic if it is missing",
);

/// Returns the minimal ACLs for a running route.
///
/// The transactional id and the group are prefixes, because a route on a copied card appends a
/// suffix to its identity.
pub fn rights(route: &RouteStatus) -> Vec<Right> {
    if route.direction == Direction::Down {
        return downward_rights(
            &route.topics,
            route.commands_group.clone(),
            route.receipts.clone(),
        );
    }
    let mut rights = identity_rights(&route.transactional_id, route.transactional);
    if route.shared {
        rights.extend(topic_rights(&Route {
            topics: route.topics.clone(),
            prefix: route.prefix.clone(),
            partition: Partitioning::Site,
            ..Route::default()
        }));
        return rights;
    }
    let topics: Vec<(String, bool)> = match route.prefix.as_str() {
        "" => route.topics.iter().flat_map(|it| alternatives(it)).flat_map(with_backfill).collect(),
        prefix => vec![(prefix.to_string(), true)],
    };
    rights.extend(topics.into_iter().map(|topic| topic_right(topic, TOPIC)));
    rights
}

/// The ACLs that a new route of a named site needs, from its configuration alone.
///
/// The transactional id and the group are given by the prefix that all routes of the site share,
/// because the rest of them contains a cluster id that is drawn at the first boot.
pub fn site_rights(route: &Route) -> Vec<Right> {
    if route.direction == Direction::Down {
        let group = may_have_commands(route).then(|| notes_group(route.site.as_deref()));
        return downward_rights(&route.topics, group, route.receipts.clone());
    }
    let mut rights = match &route.site {
        Some(site) => identity_rights(&site_prefix(site), route.transactional),
        None => Vec::new(),
    };
    rights.extend(topic_rights(route));
    rights
}

fn topic_rights(route: &Route) -> Vec<Right> {
    let (is_shared, mut rights) = (route.partition == Partitioning::Site, Vec::new());
    let mut topics: Vec<(String, bool)> = Vec::new();
    if !route.prefix.is_empty() && !is_shared {
        topics.push((route.prefix.clone(), true));
    } else {
        for (name, is_prefix) in route.topics.iter().flat_map(|pattern| names(pattern)) {
            if name == "*" && !route.prefix.is_empty() {
                topics.push((route.prefix.clone(), true));
                continue;
            }
            topics.extend(with_backfill((format!("{}{name}", route.prefix), is_prefix)));
        }
    }
    for topic in topics {
        let right = topic_right(topic, if is_shared { SHARED_TOPIC } else { TOPIC });
        if !rights.contains(&right) {
            rights.push(right);
        }
    }
    rights
}

/// Adds the backfill topic of a literal name. A route needs it in any order, because an earlier
/// order may have left a backlog, and copies there that are checked and verified.
fn with_backfill((name, is_prefix): (String, bool)) -> impl Iterator<Item = (String, bool)> {
    let backfill = (!is_prefix && name != "*").then(|| (Lane::Backfill.topic(&name), false));
    backfill.into_iter().chain([(name, is_prefix)])
}

/// A warning if the site's ACLs would also cover the topics of a site with a longer name, as the
/// prefix `pump1` covers `pump10`. Only a dot is safe after the name, since no name contains one.
pub fn site_rights_warning(route: &Route) -> Option<String> {
    let site = route.site.as_deref()?;
    let is_open = |right: &Right| {
        let ending = right.name.rsplit('.').next().unwrap_or_default();
        right.resource == "topic" && right.is_prefix && ending.contains(site)
    };
    let right = site_rights(route).into_iter().find(is_open)?;
    let advice = match route.direction {
        Direction::Up => "prefix = \"{site}.\"",
        Direction::Down => "topics = ['{site}\\..*']",
    };
    Some(format!(
        "mirror {}: an ACL for the topics that start with {prefix:?} can also cover those of a \
         site with a longer name. Put a dot after the name, as in {advice}",
        route.name,
        prefix = right.name
    ))
}

pub(crate) fn identity_rights(prefix: &str, is_transactional: bool) -> Vec<Right> {
    let right = |resource, operations, why| Right {
        resource,
        name: prefix.into(),
        is_prefix: true,
        operations,
        why,
    };
    let group = right("group", &["Read"], "storing the position on the target");
    let id = right("transactional-id", &["Describe", "Write"], "exactly-once delivery");
    if is_transactional { vec![id, group] } else { vec![group] }
}

/// A downward route keeps its positions at the site, so it needs a group only for commands.
fn downward_rights(
    patterns: &[String],
    group: Option<String>,
    receipts: Option<String>,
) -> Vec<Right> {
    let topics = patterns.iter().flat_map(|it| names(it)).map(|topic| topic_right(topic, READ));
    let why = "keeping a new or restored card from repeating commands";
    let group = group.map(|name| Right {
        resource: "group",
        name,
        is_prefix: false,
        operations: &["Read"],
        why,
    });
    topics.chain(group).chain(receipts.map(|name| topic_right((name, false), RECEIPTS))).collect()
}

pub(crate) fn topic_right(
    (name, is_prefix): (String, bool),
    (operations, why): TopicAccess,
) -> Right {
    Right { resource: "topic", name, is_prefix, operations, why }
}

/// Whether a downlink may read a topic that a route writes.
pub(crate) fn may_have_commands(route: &Route) -> bool {
    let is_read = |(name, is_prefix): (String, bool)| {
        let local = format!("{}{}", route.prefix, name.trim_start_matches('*'));
        route.downlinks.iter().any(|(pattern, _)| {
            let start = pattern.split('*').next().unwrap_or_default();
            matches_pattern(pattern, &local)
                || (is_prefix || name == "*")
                    && (start.starts_with(&local) || start != pattern && local.starts_with(start))
        })
    };
    route.direction == Direction::Down && route.topics.iter().flat_map(|it| names(it)).any(is_read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_needs_acls_only_for_the_topics_it_may_write() {
        let route = |topics: &[&str], prefix: &str| RouteStatus {
            topics: topics.iter().map(|topic| topic.to_string()).collect(),
            prefix: prefix.into(),
            transactional: true,
            transactional_id: "weir.site.central".into(),
            ..RouteStatus::default()
        };
        let named = |route: &RouteStatus| -> Vec<(String, bool)> {
            let rights = rights(route).into_iter().filter(|right| right.resource == "topic");
            rights.map(|right| (right.name, right.is_prefix)).collect()
        };
        assert_eq!(named(&route(&["a", "b.*"], "gw1.")), [("gw1.".to_string(), true)]);
        let topics = ["plant-a", "plant-.*|mills?", "(a|b)"];
        let expected = [
            ("plant-a.backfill", false),
            ("plant-a", false),
            ("plant-", true),
            ("mill", true),
            ("*", false),
        ];
        let expected = expected.map(|(name, is_prefix)| (name.to_string(), is_prefix));
        assert_eq!(named(&route(&topics, "")), expected);
        let down = route(&["gw1.commands", r"gw1\.set-.*"], "centre.");
        let down = RouteStatus { direction: Direction::Down, ..down };
        assert_eq!(named(&down), [("gw1.commands".into(), false), ("gw1.set-".into(), true)]);
        assert!(rights(&down).iter().all(|right| right.operations == ["Describe", "Read"]));
        let plain = RouteStatus { transactional: false, ..route(&["a"], "") };
        let resources: Vec<&str> = rights(&plain).iter().map(|right| right.resource).collect();
        assert_eq!(resources, ["group", "topic", "topic"], "a and its backfill topic");
    }

    #[test]
    fn a_named_site_gets_nothing_of_a_site_with_a_longer_name() {
        let route = |prefix: &str, partition| Route {
            site: Some("pump1".into()),
            topics: vec!["sensors".into(), r"plant\..*".into()],
            prefix: prefix.into(),
            partition,
            ..Route::default()
        };
        let names = |route: &Route| -> Vec<String> {
            let star = |right: &Right| if right.is_prefix { "*" } else { "" };
            site_rights(route).iter().map(|it| format!("{}{}", it.name, star(it))).collect()
        };
        let (own, shared) = (route("pump1.", Partitioning::Source), route("", Partitioning::Site));
        assert_eq!(names(&own), ["weir.site.pump1.*", "weir.site.pump1.*", "pump1.*"]);
        assert_eq!(names(&shared)[2..], ["sensors.backfill", "sensors", "plant.*"]);
        assert!(site_rights(&shared).iter().all(|right| !right.operations.contains(&"Alter")));
        for (prefix, warns) in [("pump1.", false), ("pump1", true), ("eu.pump1-", true)] {
            let warning = site_rights_warning(&route(prefix, Partitioning::Source));
            assert_eq!(warning.is_some(), warns, "{prefix}");
        }
    }
}
