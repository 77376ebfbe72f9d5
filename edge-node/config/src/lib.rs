//! Loads the configuration from `weir.toml`, the environment and `--set`, in that order.

mod address;
mod bridge;
mod cluster;
mod connect;
pub mod credentials;
mod enrolment;
mod environment;
mod flash;
mod fleet;
mod footprint;
pub mod kept;
pub mod layer;
mod login;
#[cfg(test)]
mod manual;
mod mirror;
mod queries;
pub mod report;
mod schemas;
mod section;
mod security;
mod setting;
mod sink;
mod tree;
mod upstream;

#[cfg(test)]
mod tests;

pub use address::{Address, Style};
pub use cluster::{Cluster, Roles};
pub use enrolment::{Enrolment, UNNAMED};
pub use schemas::Schemas;
pub use security::{Auth, Tls};
pub use setting::{Origin, Setting};

use address::{KAFKA, LISTEN};
pub use flash::{Flash, Flushes};
use footprint::Footprint;
use section::{Errors, Section, nearest};
use setting::Settings;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tree::{Source, Table};
use weir_admin::connectors::Connect;
use weir_client::MqttTopic;
use weir_core::metadata::configs;
use weir_mirror::Route;
use weir_mqtt::settings;
use weir_net::text;
use weir_protocol::small::OrderBy;

const DEFAULT_DATA: &str = "weir-data";

#[derive(Clone, Debug)]
pub struct Config {
    /// Whether the file has a key or a section.
    pub has_file_settings: bool,
    pub node: Node,
    pub cluster: Cluster,
    pub kafka: Kafka,
    pub mqtt: settings::Mqtt,
    pub mirrors: Vec<Route>,
    /// `None` unless the site has a name.
    pub fleet: Option<weir_mirror::fleet::Settings>,
    /// While this is set and the site has no name, there are no mirrors either.
    pub enrolment: Option<Enrolment>,
    pub sinks: Vec<weir_sink::Settings>,
    pub http: Http,
    pub connect: Option<Connect>,
    /// `None` when the registry is off.
    pub schemas: Option<Schemas>,
    pub queries: weir_sql::Settings,
    pub tls: Tls,
    pub auth: Auth,
    pub flash: Flash,
    pub topic_defaults: BTreeMap<String, String>,
    settings: Settings,
}

#[derive(Clone, Debug)]
pub struct Node {
    pub id: i32,
    pub data: PathBuf,
    pub roles: Roles,
    pub rack: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Kafka {
    pub listen: Address,
    /// The address of the TLS listener.
    pub listen_tls: Option<Address>,
    /// The address advertised to clients. Defaults to the listener's.
    pub advertise: Option<Address>,
    /// The address advertised to the clients of `listen_tls`.
    pub advertise_tls: Option<Address>,
    pub connections_max: usize,
    pub idle_max: Duration,
    pub num_partitions: i32,
    /// Defaults to the number of gateways, up to 3.
    pub default_replication_factor: Option<i16>,
    pub auto_create_topics: bool,
}

#[derive(Clone, Debug)]
pub struct Http {
    /// `None` when it is "off".
    pub listen: Option<Address>,
    pub listen_tls: Option<Address>,
    /// Host names that browsers may use in addition to the gateway's own, such as a proxy's.
    pub host_names: Vec<String>,
}

impl Config {
    /// The memory that the configuration needs, compared with the available memory.
    pub fn footprint(&self) -> Footprint {
        Footprint::new(self, weir_machine::memory::available())
    }

    /// A message for each MQTT rule or downlink that an earlier one shadows.
    pub fn rule_warnings(&self) -> Vec<String> {
        let shadowed = self.mqtt.shadowed().into_iter();
        let shadowed = shadowed.map(|it| format!("{it}. {}", weir_mqtt::Shadowed::ADVICE));
        let sinks = self.sinks.iter().map(|it| ("sink", &it.name, &it.topics));
        let mirrors = self.mirrors.iter().map(|it| ("mirror", &it.name, &it.topics));
        let mixed_up = sinks.chain(mirrors).filter_map(|(kind, name, patterns)| {
            let pattern = patterns.iter().find(|it| MqttTopic::recognize_pattern(it).is_some())?;
            Some(format!(
                "{kind} {name} never matches {pattern:?}, which is {}. Write topics = [\"{}\"], \
                 or give those messages a topic of their own with an [[mqtt.rule]]",
                MqttTopic::EXPLANATION,
                self.mqtt.default_topic
            ))
        });
        shadowed.chain(mixed_up).collect()
    }

    /// Logs the risks of the configuration, such as a lack of memory. It is used all the same,
    /// because an upgrade must not stop a gateway.
    pub fn log_warnings(&self) {
        let warnings = self.schema_id_warnings().into_iter().chain(self.rule_warnings());
        warnings.for_each(|warning| log::warn!("{warning}"));
        if let Some(shortfall) = self.footprint().shortfall() {
            log::warn!(
                "the configuration does not fit the memory: {shortfall}. Under load, work may \
                 wait or the gateway may crash. weir config check shows the sum"
            );
        }
    }

    /// The settings and the route of a site that reports.
    pub fn reporting(&self) -> Option<(&weir_mirror::fleet::Settings, &Route)> {
        let settings = self.fleet.as_ref()?;
        let route = self.mirrors.iter().find(|it| Some(&it.name) == settings.mirror.as_ref())?;
        Some((settings, route))
    }

    /// Whether a listener needs a certificate.
    pub fn uses_tls(&self) -> bool {
        let mqtt = [&self.mqtt.listen_tls, &self.mqtt.websocket_tls];
        self.kafka.listen_tls.is_some()
            || self.http.listen_tls.is_some()
            || self.schemas.as_ref().is_some_and(|schemas| schemas.listen_tls.is_some())
            || mqtt.into_iter().any(|listen| !listen.is_empty())
    }
}

/// Reads the configuration. The error lists every problem, one per line.
pub fn load(
    file: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
    flags: &[String],
) -> Result<Config, String> {
    Sources::read(file, environment, flags)?.load()
}

/// A gateway's own settings, as they were when they were read.
#[derive(Clone)]
pub struct Sources {
    /// The file's name and text.
    file: Option<(String, String)>,
    environment: Vec<(String, String)>,
    flags: Vec<String>,
    /// The text of [`kept::FILE`].
    kept: Option<String>,
}

impl Sources {
    pub fn read(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
        flags: &[String],
    ) -> Result<Sources, String> {
        let environment = environment.filter(|(name, _)| name.starts_with("WEIR_")).collect();
        let file = file.map(read_file).transpose()?;
        let own = Sources { file, environment, flags: flags.into(), kept: None };
        Ok(Sources { kept: own.read_kept()?, ..own })
    }

    pub fn load(&self) -> Result<Config, String> {
        let (values, has_file_settings) = self.values()?;
        Ok(Config { has_file_settings, ..read(values)? })
    }

    /// Also returns whether the file has a key or a section.
    fn values(&self) -> Result<(Table, bool), String> {
        let (mut values, has_file_settings) = self.own_values()?;
        self.apply_kept(&mut values)?;
        Ok((values, has_file_settings))
    }

    /// The same without the settings that are kept in the data directory.
    fn own_values(&self) -> Result<(Table, bool), String> {
        let parsed = self.file.as_ref().map(|(name, text)| tree::parse(name, text));
        let mut values = parsed.transpose()?.unwrap_or_default();
        let has_file_settings = !values.is_empty();
        environment::set_all(&mut values, self.environment.iter().cloned())?;
        for flag in &self.flags {
            let invalid =
                || format!("--set {flag}: expected KEY=VALUE, such as kafka.listen=:9092");
            let (key, text) = flag.split_once('=').ok_or_else(invalid)?;
            tree::set(&mut values, key.trim(), text.trim(), Source::Flag(key.to_string()))?;
        }
        Ok((values, has_file_settings))
    }
}

/// Reads a file that holds only the connection keys of a mirror, for commands that log in to a
/// central cluster.
///
/// Returns a route that has only its brokers, TLS, login and proxy. The error lists every problem.
pub fn load_login(path: &Path) -> Result<Route, String> {
    let errors = Errors::default();
    let (name, text) = read_file(path)?;
    let mut section = Section::root(tree::parse(&name, &text)?, errors.clone());
    let mut route = Route::default();
    mirror::connection(&mut section, &mut route);
    section.finish();
    // The top level has no name to put in front of a message.
    let errors = errors.take().join("\n").replace(": : ", ": ");
    match errors.strip_prefix(": ") {
        Some(message) => Err(format!("{}: {message}", path.display())),
        None if errors.is_empty() => Ok(route),
        None => Err(errors),
    }
}

/// Returns the file's name and text.
fn read_file(path: &Path) -> Result<(String, String), String> {
    let name = path.display().to_string();
    // Parsing takes many times the size of the text.
    let bytes_max = (weir_machine::memory::available() / 64).clamp(1 << 20, 16 << 20);
    let text = text::read(path, bytes_max).map_err(|why| format!("cannot read {name}: {why}"))?;
    Ok((name, text))
}

fn read(mut values: Table) -> Result<Config, String> {
    enrolment::prepare(&mut values);
    let errors = Errors::default();
    let mut root = Section::root(values, errors.clone());
    let (mut node, configured) = node(root.section("node"));
    let (roles, cluster) =
        cluster::cluster(root.section("cluster"), root.section("peer"), node.id, configured);
    node.roles = roles;
    root.show("node.roles", &roles);
    let schemas = schemas::schemas(root.section("schemas"));
    let mut fleet = root.section("fleet");
    let (name, login) = (fleet::name(&mut fleet, &cluster), enrolment::login(&mut fleet));
    let site = name.clone().or(login.as_ref().map(|_| UNNAMED.into()));
    let mqtt = bridge::mqtt(root.section("mqtt"), schemas.is_some());
    let (sections, uplink) = (root.sections("mirror"), root.section("uplink"));
    let mut mirrors = mirror::routes(sections, uplink, site.as_deref(), &mqtt.downlink);
    let mut config = Config {
        has_file_settings: false,
        node,
        cluster,
        kafka: kafka(root.section("kafka")),
        mqtt,
        fleet: fleet::fleet(fleet, site, &mut mirrors),
        mirrors,
        enrolment: None,
        sinks: sink::sinks(root.sections("sink")),
        http: http(root.section("http")),
        connect: connect::connect(root.section("connect")),
        schemas,
        queries: queries::queries(root.section("queries")),
        tls: security::tls(root.section("tls")),
        auth: security::auth(root.section("auth")),
        flash: flash::flash(root.section("flash")),
        topic_defaults: root.section("topic_defaults").into_strings(topic_config, str::to_string),
        settings: Settings::new(root.take_settings()),
    };
    root.finish();
    let mut errors = errors.take();
    let bridges = !config.mirrors.is_empty() || !config.mqtt.source.is_empty();
    for (is_configured, what, sections) in [
        (bridges, "mirrors or sources", "[[mirror]] and [[mqtt.source]]"),
        (!config.sinks.is_empty(), "sinks", "[[sink]]"),
        (config.schemas.is_some(), "the schema registry", "[schemas]"),
    ] {
        if is_configured && !config.node.roles.broker {
            errors.push(format!(
                "a witness stores no records, so it cannot run {what}: remove {sections}, or add \
                 \"broker\" to node.roles"
            ));
        }
    }
    errors.extend(schemas::conflict(&config));
    errors.extend(login.and_then(|login| login.apply(&mut config, name.is_some()).err()));
    // In the order of the file's lines.
    errors.order_by_key(|error| error.split(':').nth(1)?.parse::<usize>().ok());
    if errors.is_empty() { Ok(config) } else { Err(errors.join("\n")) }
}

fn topic_config(name: &str, value: &str) -> Result<(), String> {
    let known: Vec<String> = configs::DEFINITIONS.iter().map(|d| d.name.to_string()).collect();
    if !known.iter().any(|known| known == name) {
        return Err(format!("unknown topic config{}", nearest(name, &known)));
    }
    configs::validate(name, value)
}

/// Also returns the configured roles. The effective roles depend on `[cluster]`.
fn node(mut section: Section) -> (Node, Option<Roles>) {
    let id = section.integer_or("id", 0..=i64::from(i32::MAX), 1);
    let data = section.string_or("data", DEFAULT_DATA);
    let rack = section.string("rack");
    let configured = cluster::roles(&mut section);
    section.finish();
    let roles = Roles { broker: true, voter: true };
    (Node { id, data: data.into(), roles, rack }, configured)
}

fn kafka(mut section: Section) -> Kafka {
    let hour = Duration::from_secs(3_600);
    let listen = section.address_or("listen", LISTEN, Address::loopback(9092));
    let clients = Style { port: Some(listen.port), ..KAFKA };
    let listen_tls = security::listen_tls(&mut section, "listen_tls", ("listen", Some(&listen)));
    let kafka = Kafka {
        advertise_tls: security::advertise_tls(&mut section, listen_tls.as_ref()),
        listen_tls,
        listen,
        advertise: section.address("advertise", clients),
        connections_max: section.integer_or("connections_max", 1..=100_000, 2_000),
        idle_max: section.duration_or(
            "idle_max",
            Duration::from_secs(10)..=24 * hour,
            Duration::from_secs(600),
        ),
        num_partitions: section.integer_or("num_partitions", 1..=1_000, 1),
        default_replication_factor: section
            .integer("default_replication_factor", 1..=9)
            .map(|factor| factor as i16),
        auto_create_topics: section.boolean_or("auto_create_topics", true),
    };
    section.finish();
    kafka
}

fn http(mut section: Section) -> Http {
    let listen = section.listener("listen", LISTEN, Some(Address::loopback(8080)));
    let listen_tls = security::listen_tls(&mut section, "listen_tls", ("listen", listen.as_ref()));
    let host_names = section.unordered("host_names");
    section.finish();
    Http { listen, listen_tls, host_names }
}
