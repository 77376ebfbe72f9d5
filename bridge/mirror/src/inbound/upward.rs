//! Recognises the topics at the centre that this site's own upward routes write.

use weir_client::TopicFilter;
use weir_protocol::types::is_reserved;

use crate::acls::may_have_commands;
use crate::pattern::literal;
use crate::progress::BACKFILL_SUFFIX;
use crate::settings::{Direction, Route};
use crate::status::Handle;

/// The upward routes of the site, as one downward route sees them.
pub(crate) struct Upward {
    routes: Vec<(Route, TopicFilter)>,
    bootstrap: Vec<String>,
    statuses: Handle,
}

impl Upward {
    pub fn new(down: &Route, routes: &[Route], statuses: Handle) -> Upward {
        let upward = routes.iter().filter(|route| route.direction == Direction::Up);
        let routes = upward.filter_map(|route| Some((route.clone(), route.filter().ok()?)));
        Upward { routes: routes.collect(), bootstrap: down.bootstrap.clone(), statuses }
    }

    /// The routes that would write a topic of this name, each with the local topic that it reads.
    pub fn writers<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = (&'a Route, &'a str)> {
        let names = [Some(topic), topic.strip_suffix(BACKFILL_SUFFIX)].into_iter().flatten();
        names.flat_map(|name| {
            self.routes.iter().filter_map(move |(route, filter)| {
                let source = name.strip_prefix(&route.prefix)?;
                filter.matches(source).then_some((route, source))
            })
        })
    }

    /// The local topics of which a topic of this cluster would be the copy under the site's prefix.
    pub fn sources<'a>(&'a self, topic: &'a str, cluster: &str) -> Vec<&'a str> {
        // A shared topic also has the records of other sites.
        let is_prefixed =
            |(route, _): &(&Route, &str)| !route.prefix.is_empty() && route.shared_site().is_none();
        let writers = self.writers(topic).filter(is_prefixed);
        writers.filter(|(route, _)| self.sends_to(route, cluster)).map(|(_, name)| name).collect()
    }

    /// Whether a named site has an upward route with the same login at the same cluster. A new card
    /// of such a site needs the ACL for its groups anyway.
    pub fn shares_login(&self, down: &Route) -> bool {
        let is_same = |up: &Route| {
            (&up.bootstrap, &up.sasl, &up.tls) == (&down.bootstrap, &down.sasl, &down.tls)
        };
        down.site.is_some() && self.routes.iter().any(|(up, _)| is_same(up))
    }

    fn sends_to(&self, route: &Route, cluster: &str) -> bool {
        let statuses = self.statuses.snapshot().routes;
        let status = statuses.iter().find(|status| status.name == route.name);
        route.bootstrap.iter().any(|address| self.bootstrap.contains(address))
            || status.is_some_and(|status| status.target_cluster.as_deref() == Some(cluster))
    }
}

/// Checks a downward route, on its own and against the routes before it in the configuration. A
/// route of either direction must also fit the memory that those leave for patterns.
pub fn check_downward(route: &Route, earlier: &[Route]) -> Result<(), String> {
    check_patterns(route, earlier)?;
    if route.direction != Direction::Down {
        return Ok(());
    }
    let local = |pattern: &String| literal(pattern).map(|name| format!("{}{name}", route.prefix));
    let why = if is_reserved(&route.prefix) {
        "prefix must not start with \"__\", which is reserved for the gateway's own topics".into()
    } else if let Some(name) = route.topics.iter().filter_map(local).find(|it| is_reserved(it)) {
        format!("topics would write {name}, but names that start with \"__\" are reserved")
    } else if route.linger_ms.is_some() {
        "linger_ms has no effect with direction = \"down\", which copies records immediately".into()
    } else if route.receipts.is_some() && !may_have_commands(route) {
        "receipts requires an [[mqtt.downlink]] for the topics that the mirror writes".into()
    } else if let Some(other) = earlier.iter().find(|other| copies_the_same(route, other)) {
        format!(
            "topics overlap those of mirror {}, so each record would be copied twice into the \
             same topic: change the patterns or the prefix",
            other.name
        )
    } else {
        return Ok(());
    };
    Err(format!("mirror {}: {why}", route.name))
}

fn check_patterns(route: &Route, earlier: &[Route]) -> Result<(), String> {
    let bytes =
        TopicFilter::memory_bytes(&mut earlier.iter().chain([route]).flat_map(|it| &it.topics));
    let name = &route.name;
    bytes
        .map(drop)
        .map_err(|why| format!("mirror {name}: topics of this and the earlier mirrors {why}"))
}

fn copies_the_same(route: &Route, other: &Route) -> bool {
    let covers = |one: &Route, other: &Route| {
        let filter = one.filter().unwrap_or_default();
        let matches = |it: &String| literal(it).is_some_and(|name| filter.matches(&name));
        other.topics.iter().any(|pattern| one.topics.contains(pattern) || matches(pattern))
    };
    other.direction == Direction::Down
        && other.prefix == route.prefix
        && other.bootstrap.iter().any(|address| route.bootstrap.contains(address))
        && (covers(route, other) || covers(other, route))
}
