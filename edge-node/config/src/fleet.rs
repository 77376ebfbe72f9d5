//! Reads `[fleet]`, and replaces `{site}` in the settings of mirrors.

use super::Cluster;
use super::section::{Section, nearest};
use super::setting::spell_duration;
use std::time::Duration;
use weir_admin::text::units::parse_duration;
use weir_client::TopicFilter;
use weir_mirror::fleet::Settings;
use weir_mirror::fleet::orders::Policy;
use weir_mirror::fleet::record::{LABELS_MAX, check_label, check_name};
use weir_mirror::{Direction, Route};

const INTERVAL: Duration = Duration::from_secs(300);
const INTERVAL_MAX: Duration = Duration::from_secs(86_400);
const CONFIRM_WITHIN: Duration = Duration::from_secs(600);

pub const SITE: &str = "{site}";

/// Reads the site's name. An invalid one is reported and replaced, so that it does not cause an
/// error in every mirror as well.
pub fn name(section: &mut Section, cluster: &Cluster) -> Option<String> {
    let written = section.string("name")?;
    let host = weir_machine::name();
    let name = written.replace("{hostname}", host.split('.').next().unwrap_or_default());
    if name != written && cluster.voters.len() > 1 {
        section.fail("name cannot contain {hostname}: all gateways of a site need the same name");
    }
    section.show("name", &name);
    let Err(why) = check_name(&name) else { return Some(name) };
    let origin = if name == written { String::new() } else { format!(" (from {written:?})") };
    section.fail(&format!("name {name:?}{origin} is invalid: {why}"));
    Some("invalid".into())
}

/// Reads the rest of the section.
pub fn fleet(mut section: Section, name: Option<String>, routes: &mut [Route]) -> Option<Settings> {
    let labels = section.section("labels").into_strings(check_label, str::to_string);
    if labels.len() > LABELS_MAX {
        section.fail(&format!("labels has {} entries; the limit is {LABELS_MAX}", labels.len()));
    }
    let interval = section.text("interval", "a duration from 1s to 24h, such as \"5m\"", |text| {
        parse_duration(text).filter(|it| (Duration::from_secs(1)..=INTERVAL_MAX).contains(it))
    });
    section.show("interval", &spell_duration(interval.unwrap_or(INTERVAL)));
    let sensor_timeout =
        section.duration("sensor_timeout", Duration::from_secs(1)..=INTERVAL_MAX * 30);
    let chosen = section.string("mirror");
    let has_keys = chosen.is_some() || interval.or(sensor_timeout).is_some() || !labels.is_empty();
    let orders = policy(&mut section);
    let readable = section.strings("readable");
    if let Err(why) = TopicFilter::new(readable.as_deref().unwrap_or_default()) {
        section.fail(&format!("readable {why}"));
    }
    if name.is_none() && (has_keys || orders.is_some()) {
        let message = "the site needs a name, such as name = \"pump-07\" or name = \"{hostname}\"";
        section.check(Err(message.into()));
    }
    let settings = name.map(|name| {
        let mirror = mirror(chosen, routes).inspect_err(|why| section.fail(why));
        let (mirror, interval) = (mirror.unwrap_or_default(), interval.unwrap_or(INTERVAL));
        section.show("mirror", &mirror.as_deref().unwrap_or_default());
        let orders = orders.map(|policy| {
            let readable = readable.unwrap_or_else(|| mirrored(routes, mirror.as_deref()));
            Policy { readable, ..policy }
        });
        if orders.as_ref().is_some_and(Policy::allows_questions) {
            routes.iter_mut().for_each(|route| route.answers_as = Some(name.clone()));
        }
        Settings { name, labels, mirror, interval, sensor_timeout, orders }
    });
    section.finish();
    settings
}

fn policy(section: &mut Section) -> Option<Policy> {
    let keys = section.path("order_keys");
    let mut may_set = section.unordered("orders_may_set");
    may_set.retain(|entry| !entry.is_empty());
    for why in may_set.iter().filter_map(|entry| super::layer::check_permission(entry).err()) {
        section.fail(&format!("orders_may_set {why}"));
    }
    let range = Duration::from_secs(2)..=INTERVAL_MAX;
    let confirm_within = section.duration_or("confirm_within", range, CONFIRM_WITHIN);
    Some(Policy { keys: keys?, may_set, confirm_within, readable: Vec::new() })
}

/// The patterns of the topics that go to the same cluster as the reports.
fn mirrored(routes: &[Route], reporter: Option<&str>) -> Vec<String> {
    let centre = routes.iter().find(|route| Some(&*route.name) == reporter);
    let leads_there = |route: &&Route| {
        route.direction == Direction::Up
            && centre.is_some_and(|it| it.bootstrap.iter().any(|it| route.bootstrap.contains(it)))
    };
    routes.iter().filter(leads_there).flat_map(|route| route.topics.clone()).collect()
}

/// Returns the name of the route to report through.
fn mirror(chosen: Option<String>, routes: &[Route]) -> Result<Option<String>, String> {
    if let Some(chosen) = chosen {
        let names: Vec<String> = routes.iter().map(|route| route.name.clone()).collect();
        if names.contains(&chosen) {
            return Ok(Some(chosen));
        }
        let hint = nearest(&chosen, &names).replace("valid keys", "the mirrors");
        return Err(format!("mirror {chosen:?} is not the name of a [[mirror]]{hint}"));
    }
    let upward = routes.iter().filter(|route| route.direction == Direction::Up);
    match &upward.map(|route| route.name.as_str()).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [only] => Ok(Some((*only).into())),
        several => Err(format!(
            "there are several upward mirrors ({}): choose the one to report through, such as \
             mirror = \"{}\"",
            several.join(", "),
            several[0]
        )),
    }
}

/// Replaces `{site}` in the value of a mirror's `key`.
pub fn with_site(section: &Section, key: &str, text: &str, site: Option<&str>) -> String {
    if site.is_none() && text.contains(SITE) {
        section.fail(&format!("{key} contains {SITE}, but the site has no name: set fleet.name"));
    }
    text.replace(SITE, site.unwrap_or("site"))
}
