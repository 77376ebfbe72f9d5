//! The ACLs for the topics and the transactions of questions.

use super::orders::{Policy, answers_topic, pulled_topic};
use crate::acls::{Right, TopicAccess, identity_rights, site_rights, topic_right};
use crate::pattern::names;
use crate::settings::Route;
use crate::store::site_prefix;

const ANSWERS: TopicAccess =
    (&["Create", "Describe", "Read", "Write"], "answering questions, and resuming pulls");

const PULLED: TopicAccess =
    (&["Create", "Describe", "DescribeConfigs", "Write"], "copying the records that are pulled");

/// The ACLs that a site needs to answer questions through a route, unless the route's cover them.
pub fn question_rights(route: &Route, site: &str, policy: &Policy) -> Vec<Right> {
    let mut rights = Vec::new();
    if policy.allows_questions() {
        rights.push(topic_right((answers_topic(site), false), ANSWERS));
    }
    if policy.allows("read") {
        let pulled = |(name, is_prefix): (String, bool)| match is_prefix || name == "*" {
            true => (format!("{site}.{}", name.trim_start_matches('*')), true),
            false => (pulled_topic(site, &name), false),
        };
        let topics = policy.readable.iter().flat_map(|it| names(it)).map(pulled);
        rights.extend(topics.map(|topic| topic_right(topic, PULLED)));
        let id = identity_rights(&site_prefix(site), route.transactional);
        rights.extend(id.into_iter().filter(|right| right.resource != "group"));
    }
    let own = site_rights(route);
    let covers = |own: &Right, right: &Right| {
        own.is_prefix
            && own.resource == right.resource
            && right.name.starts_with(&own.name)
            && right.operations.iter().all(|it| own.operations.contains(it))
    };
    rights.retain(|right| !own.iter().any(|own| covers(own, right)));
    rights
}
