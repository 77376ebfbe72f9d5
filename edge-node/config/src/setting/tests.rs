//! Tests the list of effective settings: keys, spellings, origins and secrets.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::Sources;

const MIRROR: &str = "[[mirror]]\nname = 'up'\nbootstrap = ['h']\ntopics = ['t']\n";
const SINK: &str = "[[sink]]\nname = 's'\ntopics = ['t']\n";
const SOURCE: &str = "[[mqtt.source]]\nname = 'z'\nfilters = ['#']\n";

fn sources(text: &str) -> Sources {
    let mut sources = Sources::read(None, std::iter::empty(), &[]).unwrap();
    sources.file = Some(("weir.toml".into(), text.into()));
    sources
}

fn find(config: &Config, key: &str) -> Setting {
    config.settings().iter().find(|it| it.key == key).expect(key).clone()
}

fn setting(text: &str, key: &str) -> Setting {
    find(&sources(text).load().unwrap(), key)
}

#[test]
fn each_setting_has_the_origin_that_wins() {
    let text = "[fleet]\nname = 'a'\norder_keys = 'k'\norders_may_set = ['mirror']\n";
    let mut sources = sources(&format!("{text}[node]\nid = 2\nrack = 'r'\n{MIRROR}"));
    sources.environment = vec![("WEIR_NODE_ID".into(), "3".into())];
    sources.flags = vec!["mirror.0.prefix={site}.".into()];
    let config = sources.load_with("mirror = [{ name = 'up', priority = 7 }]").unwrap();
    for (key, value, origin) in [
        ("kafka.idle_max", "10min", Origin::Default),
        ("fleet.mirror", "up", Origin::Default),
        ("node.rack", "r", Origin::File { name: "weir.toml".into(), line: 7 }),
        ("node.id", "3", Origin::Environment("WEIR_NODE_ID".into())),
        ("mirror.up.prefix", "a.", Origin::Flag),
        ("mirror.up.priority", "7", Origin::Order),
    ] {
        let found = find(&config, key);
        assert_eq!((&*found.value, found.origin), (value, origin), "{key}");
    }
}

#[test]
fn equal_values_have_one_spelling() {
    let rules =
        "[[mqtt.rule]]\nfilter = 'a'\ntopic = 'a'\n[[mqtt.rule]]\nfilter = 'b'\ntopic = 'b'";
    for (text, key, value) in [
        ("cluster.replace_after = '60m'", "cluster.replace_after", "1h"),
        ("flash.flush_window = '1.5ms'", "flash.flush_window", "1500us"),
        ("flash.bytes = '1024 mib'", "flash.bytes", "1GiB"),
        ("flash.slot_bytes = 65536", "flash.slot_bytes", "64KiB"),
        ("flash.flushes_per_second = 0", "flash.flushes_per_second", "unlimited"),
        ("flash.card_tbw = '30.0'", "flash.card_tbw", "30"),
        ("mqtt.packet_bytes_max = 4097", "mqtt.packet_bytes_max", "4097"),
        ("mqtt.listen = 'mqtt://:1883'", "mqtt.listen", "0.0.0.0:1883"),
        ("mqtt.listen = ''", "mqtt.listen", "off"),
        ("cluster.voters = '1@a'", "cluster.voters", r#"["1@a:9093"]"#),
        ("node.roles = ['voter', 'broker']", "node.roles", r#"["broker", "voter"]"#),
        ("http.host_names = ['b', 'a']", "http.host_names", r#"["a", "b"]"#),
        ("topic_defaults.'retention.ms' = 5", "topic_defaults.retention.ms", "5"),
        (rules, "mqtt.rule.2.filter", "b"),
        (MIRROR, "mirror.up.bootstrap", r#"["h:9092"]"#),
        (MIRROR, "mirror.up.linger_ms", "500"),
        (&format!("{MIRROR}linger_ms = '2s'"), "mirror.up.linger_ms", "2000"),
        (&format!("{SOURCE}url = 'tcp://h'"), "mqtt.source.z.url", "mqtt://h:1883"),
        (&format!("{SINK}url = 'http://h'\nmethod = 'put'"), "sink.s.method", "PUT"),
    ] {
        assert_eq!(setting(text, key).value, value, "{text}");
    }
}

#[test]
fn a_reload_leaves_the_values_that_it_cannot_apply_pending() {
    let load = |text: &str| sources(text).load().unwrap();
    let old = format!("kafka.listen = ':1'\ntopic_defaults.'retention.ms' = 5\n{MIRROR}");
    let mut config = load(&old);
    let is_applied = |key: &str| key.starts_with("mirror.") || key.starts_with("sink.");
    let new = format!("kafka.listen = ':2'\nnode.id = 1\n{SINK}url = 'http://h'");
    config.adopt_settings(&load(&new), &is_applied);
    let pending = format!("{:?}", config.pending_settings());
    assert_eq!(pending, "[kafka.listen = 0.0.0.0:2, topic_defaults.retention.ms = ]");
    assert_eq!(find(&config, "kafka.listen").value, "0.0.0.0:1");
    assert_eq!(find(&config, "topic_defaults.retention.ms").value, "5");
    assert_eq!(find(&config, "sink.s.url").value, "http://h");
    assert_eq!(find(&config, "node.id").origin.kind(), "file");
    assert!(!config.settings().iter().any(|it| it.key.starts_with("mirror.")));
    config.adopt_settings(&load(&old), &is_applied);
    assert!(config.pending_settings().is_empty());
}

#[test]
fn secrets_are_hidden_but_can_be_compared() {
    let url = |url: &str| (format!("{SINK}url = '{url}'"), "sink.s.url");
    let sink = |line: &str, key| (format!("{SINK}url = 'http://h'\n{line}"), key);
    let source = |lines: &str, key| (format!("{SOURCE}{lines}"), key);
    let oauth = "sasl = 'OAUTHBEARER'\nusername = 'u'\npassword_file = 'p'\noauth_url";
    let oauth = format!("{MIRROR}{oauth} = 'https://h/token?k=hush'");
    for ((text, key), value) in [
        (url("https://h:1/hook/hush"), "https://h:1/***"),
        (url("https://h?p=hush"), "https://h/***"),
        (url("https://me:hush@h"), "https://***@h"),
        (url("https://hush:${file:/a/b}@h/"), "https://***@h"),
        (sink("header.X-Api = 'hush'", "sink.s.header.x-api"), "***"),
        (sink("header.a = '${A}hush${B}'", "sink.s.header.a"), "***"),
        (sink("format = 'text'\nbody = 'token=hush&text={value}'", "sink.s.body"), "***"),
        (source("url = 'wss://h/mqtt?sig=hush'", "mqtt.source.z.url"), "wss://h/mqtt?***"),
        (source("url = 'mqtt://h'\nusername = 'hush'", "mqtt.source.z.username"), "***"),
        (("connect.url = 'me:hush@h/c'".into(), "connect.url"), "***@h/c"),
        (("schemas.upstream = 'http://h?hush'".into(), "schemas.upstream"), "http://h?***"),
        ((oauth, "mirror.up.oauth_url"), "https://h/token?***"),
    ] {
        let config = sources(&text).load().unwrap();
        assert!(!format!("{:?}", config.settings()).contains("hush"), "{text}");
        let [one, same, other] =
            [&text, &text, &text.replace("hush", "mute")].map(|text| setting(text, key));
        assert_eq!([&one.value, &other.value], [value; 2]);
        assert!(one.has_same_value(&same) && !one.has_same_value(&other), "{text}");
        assert_eq!(one.fingerprint(b"k"), same.fingerprint(b"k"));
        assert_ne!(one.fingerprint(b"k"), other.fingerprint(b"k"));
        assert_ne!(one.fingerprint(b"k"), one.fingerprint(b"l"));
    }
    let (text, key) = url("${file:/etc/weir/chat-url}");
    assert_eq!(setting(&text, key).value, "${file:/etc/weir/chat-url}");
    let (text, key) = sink("header.a = 'Bearer ${TOKEN}'", "sink.s.header.a");
    assert_eq!(setting(&text, key).value, "Bearer ${TOKEN}");
}
