//! Tests which parts of the settings a backup holds in the clear, and what a restore makes of them.

use super::*;
use std::fs;
use std::path::PathBuf;

const STATION: &str = r#"
auth = { anonymous = false, password_file = "DIR/hush-users", acl_file = "DIR/acl" }
tls.certificate = "DIR/hush-both.pem"
flash.path = "/dev/mmcblk0p3"
connect.url = "http://me:hush@worker"
[[mirror]]
name = "up"
bootstrap = ["centre"]
topics = ["t"]
tls = true
ca = "DIR/ca.pem"
sasl = "PLAIN"
username = "u"
password_file = "DIR/hush-password"
[[sink]]
name = "chat"
topics = ["t"]
url = "http://chat/hook/hush"
header.Authorization = "Bearer ${file:DIR/hush-token}"
[[sink]]
name = "pager"
topics = ["t"]
url = "http://pager"
format = "text"
body = "token=hush&text={value}"
"#;

/// A directory with the files of [`STATION`], in which those named `hush-*` are secret.
struct Board(PathBuf);

impl Board {
    fn new(name: &str) -> Board {
        let board = Board(std::env::temp_dir().join(format!("weir-{name}-{}", std::process::id())));
        fs::create_dir_all(board.0.join("old")).unwrap();
        for (name, text) in [
            ("users", "ann:hush"),
            ("both.pem", "hush -----BEGIN EC PRIVATE KEY-----"),
            ("password", "hush"),
            ("token", "hush"),
        ] {
            fs::write(board.0.join("old").join(name), text).unwrap();
        }
        fs::write(board.0.join("old/acl"), "user ann").unwrap();
        fs::write(board.0.join("old/ca.pem"), "a CA").unwrap();
        board
    }

    fn sources(&self, text: &str) -> Sources {
        let flags = [format!("node.data={}", self.0.join("data").display())];
        let old = format!("{}/", self.0.join("old").display());
        let file =
            Some(("weir.toml".into(), text.replace("DIR/hush-", &old).replace("DIR/", &old)));
        Sources { file, ..Sources::read(None, std::iter::empty(), &flags).unwrap() }
    }

    fn save(&self, text: &str) -> (Saved, Secrets) {
        let mut saved = self.sources(text).save().unwrap();
        let secrets = self.sources(text).save_secrets(&mut saved).unwrap();
        (saved, secrets)
    }

    /// Loses the old files, and returns the restored configuration and the keys that lack anything.
    fn restore(&self, mut saved: Saved, own: &str) -> (Config, Vec<String>) {
        for name in ["old", "data"] {
            let _ = fs::remove_dir_all(self.0.join(name));
        }
        let missing = saved.prepare(&self.0.join("data"));
        fs::create_dir(self.0.join("data")).unwrap();
        self.sources(own).restore(&saved).unwrap();
        let keys = missing.iter().map(|line| line.split(':').next().unwrap().into()).collect();
        (self.sources(own).load().unwrap(), keys)
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

fn value<'c>(config: &'c Config, key: &str) -> &'c str {
    &config.settings().iter().find(|it| it.key == key).expect(key).value
}

fn content(config: &Config, key: &str) -> String {
    fs::read_to_string(value(config, key)).unwrap()
}

#[test]
fn the_public_part_has_no_secret_and_its_restore_names_each_one() {
    let board = Board::new("saved-public");
    let (saved, _) = board.save(STATION);
    assert!(!saved.bundle.settings.values().any(|it| it.contains("hush")));
    let files = saved.bundle.files().unwrap();
    assert_eq!(files.iter().map(|it| it.0).collect::<Vec<_>>(), ["auth.acl_file", "mirror.up.ca"]);
    let (config, missing) = board.restore(saved, "");
    let expected = "auth.password_file connect.url mirror.up.password_file \
                    sink.chat.header.Authorization sink.chat.url sink.pager.body tls.certificate";
    assert_eq!(missing.join(" "), expected);
    assert_eq!((config.auth.anonymous, &config.auth.password_file), (Some(false), &None));
    assert_eq!((&config.tls.certificate, &config.flash.path), (&None, &None));
    assert_eq!(content(&config, "auth.acl_file"), "user ann");
    assert_eq!((config.mirrors.len(), config.sinks.len()), (1, 1));
    assert!(value(&config, "sink.chat.url").ends_with("/data/settings/sink.chat.url}"));
}

#[test]
fn with_the_secrets_nothing_is_missing_also_in_a_second_generation() {
    let board = Board::new("saved-whole");
    for text in [STATION, ""] {
        let (mut saved, secrets) = board.save(text);
        saved.add_secrets(secrets);
        let (config, missing) = board.restore(saved, "");
        assert!(missing.is_empty(), "{missing:?}");
        assert_eq!(content(&config, "auth.password_file"), "ann:hush");
        assert_eq!(content(&config, "mirror.up.password_file"), "hush");
        assert_eq!(value(&config, "sink.chat.url"), "http://chat/***");
        assert_eq!(config.sinks[1].body.as_deref(), Some("token=hush&text={value}"));
    }
}

#[test]
fn an_earlier_secret_is_not_used_for_a_changed_setting() {
    let board = Board::new("saved-stale");
    let (_, secrets) = board.save(STATION);
    let (mut saved, _) = board.save(&STATION.replace("centre", "elsewhere"));
    assert_eq!(saved.secret_keys_beyond(secrets.checksums()), ["mirror.up.password_file"]);
    saved.add_secrets(secrets);
    let (config, missing) = board.restore(saved, "");
    assert_eq!(missing, ["mirror.up.password_file"]);
    assert_eq!(config.mirrors[0].bootstrap, ["elsewhere:9092"]);
}

#[test]
fn only_complete_settings_replace_those_of_the_new_file() {
    let board = Board::new("saved-own");
    let (saved, _) = board.save(STATION);
    let own = "auth.anonymous = true\nsink = [{ name = 'chat', topics = ['t'], url = 'http://b' }]";
    let (config, _) = board.restore(saved, own);
    assert_eq!((config.auth.anonymous, value(&config, "sink.chat.url")), (Some(false), "http://b"));
}

#[test]
fn a_renamed_mirror_is_not_restored_beside_itself_but_a_later_one_is_added() {
    let board = Board::new("saved-renamed");
    let own = "mirror = [{ name = 'new', bootstrap = ['centre'], topics = ['t'] }]";
    // The file at the restore, and at the first start.
    for (named, first, mirrors) in [(own, own, 1), ("", own, 1), ("", "", 2)] {
        let _ = fs::remove_dir_all(board.0.join("data"));
        board.restore(board.save(STATION).0, named);
        board.sources(first).forget_superseded().unwrap();
        let config = board.sources(own).load().unwrap();
        assert_eq!((config.mirrors.len(), config.sinks.len()), (mirrors, 1), "{named}, {first}");
    }
}

#[test]
fn a_secret_in_a_section_that_is_given_as_text_stays_out() {
    let flags = ["name=s", "topics=t", "url=http://h", "header={ key = 'hush' }"];
    let flags = flags.map(|flag| format!("sink.0.{flag}"));
    let saved = Sources::read(None, std::iter::empty(), &flags).unwrap().save().unwrap();
    assert_eq!(saved.bundle.keys().count(), 0);
    assert_eq!(saved.secret_keys_beyond(&BTreeMap::new()), ["sink.s.header.key"]);
}
