//! Reads `[schemas]`: the schema registry.

use super::Config;
use super::address::{Address, LISTEN};
use super::section::Section;
use super::security::listen_tls;
use weir_mirror::Direction;
use weir_schema::{Settings, TOPIC};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schemas {
    pub listen: Option<Address>,
    pub listen_tls: Option<Address>,
    pub registry: Settings,
}

/// Returns `None` if the registry is off, which it is unless it has a listener.
pub fn schemas(mut section: Section) -> Option<Schemas> {
    let listen = section.listener("listen", LISTEN, None);
    let listen_tls = listen_tls(&mut section, "listen_tls", ("listen", listen.as_ref()));
    let first_id = section.integer_or("first_id", 1..=i64::from(i32::MAX), 1);
    let upstream = super::upstream::upstream(&mut section);
    let registry = Settings { first_id, upstream };
    section.finish();
    (listen.is_some() || listen_tls.is_some()).then_some(Schemas { listen, listen_tls, registry })
}

/// Reports a use of the registry's topic in `[mqtt]`.
pub fn conflict(config: &Config) -> Option<String> {
    let mqtt = &config.mqtt;
    let rules = mqtt.rule.iter().map(|rule| &rule.topic).chain([&mqtt.default_topic]);
    let mut topics = rules.chain(mqtt.downlink.iter().map(|downlink| &downlink.topic));
    (config.schemas.is_some() && topics.any(|it| it == TOPIC)).then(|| {
        format!(
            "the topic {TOPIC} belongs to the schema registry, so [mqtt] cannot use it: choose \
             another topic"
        )
    })
}

impl Config {
    /// Warns of mirrors that send a rule's records with ids that only this site knows.
    pub fn schema_id_warnings(&self) -> Vec<String> {
        if self.schemas.as_ref().is_none_or(|schemas| schemas.registry.upstream.is_some()) {
            return Vec::new();
        }
        let upward = self.mirrors.iter().filter(|route| route.direction == Direction::Up);
        let warnings = upward.filter_map(|route| {
            let (filter, mut rules) = (route.filter().ok()?, self.mqtt.rule.iter());
            let rule = rules.find(|it| it.subject.is_some() && filter.matches(&it.topic))?;
            Some(format!(
                "mirror {} sends {} with schema ids that this site assigns. The centre may decode \
                 the records with another schema: set schemas.upstream",
                route.name, rule.topic
            ))
        });
        warnings.collect()
    }
}
