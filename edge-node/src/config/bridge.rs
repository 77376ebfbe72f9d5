//! Reads the bridge's settings: `[mqtt]` with its rules, sources and downlinks.

use super::address::{Address, KAFKA, LISTEN, Style};
use super::login;
use super::section::Section;
use super::security::listen_tls;
use weir_mqtt::settings as bridge;

pub fn mqtt(mut section: Section, has_registry: bool) -> bridge::Mqtt {
    let mut mqtt = bridge::Mqtt::default();
    let text = |address: Option<Address>| address.map_or(String::new(), |it| it.to_string());
    let listen = section.address_or_off("listen", LISTEN);
    let websocket = section.address_or_off("websocket", LISTEN);
    let plain = listen.as_ref().and_then(Option::as_ref);
    mqtt.listen_tls = text(listen_tls(&mut section, "listen_tls", ("listen", plain)));
    let plain = websocket.as_ref().and_then(Option::as_ref);
    mqtt.websocket_tls = text(listen_tls(&mut section, "websocket_tls", ("websocket", plain)));
    if let Some(listen) = listen {
        mqtt.listen = text(listen);
    }
    mqtt.websocket = text(websocket.flatten());
    fn number<T: TryFrom<i64>>(section: &mut Section, key: &'static str, max: i64, field: &mut T) {
        let value = section.integer(key, 1..=max).and_then(|value| T::try_from(value).ok());
        if let Some(value) = value {
            *field = value;
        }
    }
    number(&mut section, "connections_max", 1_000_000, &mut mqtt.connections_max);
    number(&mut section, "receive_maximum", 65_535, &mut mqtt.receive_maximum);
    number(&mut section, "topic_alias_maximum", 65_535, &mut mqtt.topic_alias_maximum);
    if let Some(seconds) = section.integer("keep_alive_max", 0..=65_535) {
        mqtt.keep_alive_max = seconds as u16;
    }
    number(&mut section, "session_expiry_max", 4_294_967_295, &mut mqtt.session_expiry_max);
    number(&mut section, "sessions_max", 10_000_000, &mut mqtt.sessions_max);
    number(&mut section, "session_queue_seconds", 4_294_967_295, &mut mqtt.session_queue_seconds);
    if let Some(bytes) = section.bytes("session_queue_bytes", 1 << 10..=1 << 40) {
        mqtt.session_queue_bytes = bytes;
    }
    number(&mut section, "retained_max", 100_000_000, &mut mqtt.retained_max);
    number(&mut section, "topics_max", 10_000, &mut mqtt.topics_max);
    number(&mut section, "default_partitions", 1_000, &mut mqtt.default_partitions);
    if let Some(bytes) = section.bytes("packet_bytes_max", 256..=16 << 20) {
        mqtt.packet_bytes_max = bytes as u32;
    }
    if let Some(topic) = section.string("default_topic") {
        mqtt.default_topic = topic;
    }
    // Rules, sources and downlinks are checked one by one, so that each error has its own line.
    if let Err(message) = mqtt.check() {
        section.fail(&message);
    }
    for rule in section.sections("rule") {
        mqtt.rule.push(mqtt_rule(rule, &mqtt.rule, has_registry));
    }
    mqtt.source = section.sections("source").into_iter().map(mqtt_source).collect();
    mqtt.downlink = section.sections("downlink").into_iter().map(mqtt_downlink).collect();
    section.finish();
    mqtt
}

fn mqtt_rule(mut section: Section, earlier: &[bridge::Rule], has_registry: bool) -> bridge::Rule {
    let mut rule = bridge::Rule::default();
    match section.string("filter") {
        Some(filter) => rule.filter = filter,
        None => section.fail("needs a filter, such as \"plant/{line}/+/temp\""),
    }
    match section.string("topic") {
        Some(topic) => rule.topic = topic,
        None => section.fail("needs a topic, such as \"temperatures\""),
    }
    if let Some(key) = section.string("key") {
        rule.key = key;
    }
    if let Some(partitions) = section.integer("partitions", 1..=1_000) {
        rule.partitions = partitions as u32;
    }
    rule.subject = section.string("subject");
    rule.message = section.string("message");
    rule.dead_letter = section.string("dead_letter");
    rule.keep_original = section.boolean("keep_original").unwrap_or(rule.keep_original);
    if rule.subject.is_some() && !has_registry {
        section.fail("subject needs the schema registry: set listen or listen_tls in [schemas]");
    }
    section.check(rule.check(earlier).map_err(|why| format!("{why} (filter \"{}\")", rule.filter)));
    section.finish();
    rule
}

fn mqtt_downlink(mut section: Section) -> bridge::Downlink {
    let mut downlink = bridge::Downlink::default();
    match section.string("topic") {
        Some(topic) => downlink.topic = topic,
        None => section.fail("needs a topic, such as \"commands\""),
    }
    match section.string("to") {
        Some(to) => downlink.to = to,
        None => section.fail("needs an MQTT topic in \"to\", such as \"site/{key}/set\""),
    }
    if let Some(qos) = section.integer("qos", 0..=2) {
        downlink.qos = qos as u8;
    }
    downlink.retain = section.boolean("retain").unwrap_or(false);
    let topic = &downlink.topic;
    section.check(downlink.check().map_err(|why| format!("{why} (topic \"{topic}\")")));
    section.finish();
    downlink
}

fn mqtt_source(mut section: Section) -> bridge::Source {
    let mut source = bridge::Source::default();
    match section.string("name").filter(|name| !name.is_empty()) {
        Some(name) => source.name = name,
        None => section.fail("needs a name, such as \"zigbee\""),
    }
    let plain = Style { schemes: &["mqtt", "tcp"], port: Some(1883), ..KAFKA };
    let tls = Style { schemes: &["mqtts", "ssl", "tls"], port: Some(8883), ..KAFKA };
    let url = section.text("url", "an address, such as \"mqtt://127.0.0.1:1884\"", |text| {
        let address = Address::read(text, tls).ok().filter(|_| text.contains("://"));
        let plain = || Address::read(text, plain).ok().map(|address| (false, address));
        address.map(|address| (true, address)).or_else(plain)
    });
    let has_tls = url.as_ref().is_some_and(|(has_tls, _)| *has_tls);
    match url {
        Some((_, address)) if has_tls => source.url = format!("mqtts://{address}"),
        Some((_, address)) => source.url = format!("mqtt://{address}"),
        None => section.fail("needs a url, such as \"mqtt://127.0.0.1:1884\""),
    }
    source.tls = login::tls_files(&mut section, has_tls).unwrap_or_default();
    source.filters = section.strings("filters").unwrap_or_default();
    source.publish = section.strings("publish").unwrap_or_default();
    source.topics = section.strings("topics").unwrap_or_default();
    if source.filters.is_empty() && source.publish.is_empty() && source.topics.is_empty() {
        section.fail("needs filters, such as [\"zigbee2mqtt/#\"], or else publish or topics");
    }
    source.prefix = section.string("prefix").unwrap_or_default();
    source.remote_prefix = section.string("remote_prefix").unwrap_or_default();
    if let Some(qos) = section.integer("qos", 0..=2) {
        source.qos = qos as u8;
    }
    source.retain = section.boolean("retain").unwrap_or(source.retain);
    if let Some(bytes) = section.bytes("packet_bytes_max", 16..=256 << 20) {
        source.packet_bytes_max = bytes as u32;
    }
    let version = |text: &str| matches!(text, "3.1.1" | "5").then(|| text.to_string());
    if let Some(version) = section.text("version", "\"3.1.1\" or \"5\"", version) {
        source.version = version;
    }
    if let Some(seconds) = section.integer("keep_alive", 1..=65_535) {
        source.keep_alive = seconds as u16;
    }
    source.client_id = section.string("client_id").unwrap_or_default();
    source.username = section.string("username").unwrap_or_default();
    source.password_file = section.string("password_file").unwrap_or_default();
    section.check(source.check());
    section.finish();
    source
}
