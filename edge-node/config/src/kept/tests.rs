//! Tests of the kept settings, with a directory for each gateway.

use super::*;
use crate::load;

struct Gateway(PathBuf);

impl Gateway {
    /// `DIR` in the file stands for the gateway's directory.
    fn new(name: &str, file: &str) -> Gateway {
        let directory = std::env::temp_dir().join(format!("weir-{name}-{}", std::process::id()));
        fs::create_dir_all(directory.join("data")).unwrap();
        let gateway = Gateway(directory);
        gateway.write("weir.toml", file);
        gateway
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.join(name), text.replace("DIR", self.0.to_str().unwrap())).unwrap();
    }

    fn sources(&self, flags: &[&str]) -> Sources {
        let data = format!("node.data={}", self.0.join("data").display());
        let flags: Vec<String> = flags.iter().map(ToString::to_string).chain([data]).collect();
        Sources::read(Some(&self.0.join("weir.toml")), std::iter::empty(), &flags).unwrap()
    }

    /// The configuration after a start.
    fn start(&self) -> Config {
        self.sources(&[]).forget_superseded().unwrap();
        self.sources(&[]).load().unwrap()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

fn is_shared(key: &str) -> bool {
    Scope::of(key, false) == Scope::Site
}

const FIRST: &str = r#"
node.id = 1
auth = { anonymous = false, password_file = "DIR/users" }
topic_defaults."retention.ms" = 5000
mqtt.rule = [{ filter = "a/\"ü\\/#", topic = "a", key = "{topic}" }]
[[mirror]]
name = "central"
bootstrap = ["centre:9092"]
topics = ["a"]
[[sink]]
name = "chat"
topics = ["a"]
url = "http://chat/$${x}?key=${file:DIR/token}"
"#;

const SECOND: &str = r#"
node.id = 2
auth.anonymous = true
[[mirror]]
name = "other"
bootstrap = ["centre:9092"]
topics = ["b"]
"#;

fn copied(name: &str) -> Gateway {
    let first = Gateway::new(&format!("{name}-1"), FIRST);
    first.write("users", "ann:secret\n");
    first.write("token", "t0k3n");
    let bundle = first.sources(&["mirror.0.topics=a,b"]).export(&is_shared).unwrap();
    assert!(bundle.missing().is_empty());
    let second = Gateway::new(&format!("{name}-2"), SECOND);
    second.sources(&[]).keep(&bundle, &is_shared).unwrap();
    let again = second.sources(&[]).export(&is_shared).unwrap();
    assert!(bundle.keys().eq(again.keys()));
    assert!(bundle.keys().all(|key| bundle.checksum(key) == again.checksum(key)));
    second
}

#[test]
fn a_bundle_brings_its_files_and_replaces_only_the_selected_settings() {
    let second = copied("bundle");
    let config = second.start();
    assert_eq!((config.node.id, config.auth.anonymous), (2, Some(false)));
    assert_eq!(fs::read_to_string(config.auth.password_file.unwrap()).unwrap(), "ann:secret\n");
    assert_eq!(config.topic_defaults["retention.ms"], "5000");
    let [mirror] = &config.mirrors[..] else { panic!("{:?}", config.mirrors) };
    assert_eq!((&*mirror.name, &mirror.topics[..]), ("central", &["a".into(), "b".into()][..]));
    let token = second.0.join("data/settings/sink.chat.url");
    assert_eq!(fs::read_to_string(token).unwrap(), "t0k3n");
}

#[test]
fn an_edit_of_the_gateways_own_file_takes_over_for_good() {
    let second = copied("edit");
    second.write("weir.toml", &format!("topic_defaults.\"retention.ms\" = 7000\n{SECOND}"));
    assert_eq!(second.start().topic_defaults["retention.ms"], "7000");
    second.write("weir.toml", &SECOND.replace("\"b\"", "\"c\""));
    let config = second.start();
    assert!(config.topic_defaults.is_empty() && config.mirrors.len() == 2);
    second.write("weir.toml", "");
    assert_eq!(second.start().auth.anonymous, Some(false));
}

#[test]
fn a_bundle_that_is_invalid_here_changes_nothing() {
    let gateway = Gateway::new("invalid", "tls.certificate = \"DIR/own.pem\"");
    let mut bundle = Bundle::default();
    bundle.set_file("tls.issuer", b"a CA");
    let error = gateway.sources(&[]).keep(&bundle, &is_shared).unwrap_err();
    assert!(error.contains("either issuer or certificate"), "{error}");
    assert_eq!(fs::read_dir(gateway.0.join("data")).unwrap().count(), 0);
}

#[test]
fn version_1_stays_readable() {
    let gateway = Gateway::new("version", "node.id = 1\nkafka.num_partitions = 3");
    let text = "node.id = \"2\"\nauth.acl_file = \"${data}/settings/auth.acl_file\"\n\n\
                kept.version = 1\nkept.replaces.\"node.id\" = \"90f599e3\"\n";
    gateway.write("data/settings.toml", text);
    let config = gateway.start();
    assert_eq!((config.node.id, config.kafka.num_partitions), (2, 3));
    assert_eq!(config.auth.acl_file, Some(gateway.0.join("data/settings/auth.acl_file")));
    gateway.write("data/settings.toml", &text.replace("version = 1", "version = 2"));
    let flags = [format!("node.data={}", gateway.0.join("data").display())];
    assert!(load(None, std::iter::empty(), &flags).unwrap_err().contains("newer release"));
}
