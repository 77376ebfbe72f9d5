//! Orders reach real gateways through Apache Kafka, where operators and sites have only the ACLs of
//! `weir fleet acls`.

mod asking;
mod changes;
mod commands;
mod figures;
mod lockout;
mod queries;
mod releases;
mod site_secret;
mod standing;
mod trials;

use crate::fleet::harness::{LIMIT, Link, centre};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use weir_tests::tools::{self, Output};
use weir_tests::{Gateway, folder, release_binary, wait_for};

const ORDERS: &str = weir_client::reserved::FLEET_ORDERS;

/// An operator with a login, the key `key`, and sites whose names start with the operator's.
struct Operator {
    name: &'static str,
    folder: PathBuf,
    link: Link,
}

impl Operator {
    fn new(name: &'static str) -> Operator {
        let operator = Operator { name, folder: folder(name), link: centre().link() };
        centre().fleet(&["init"]).success();
        centre().fleet(&["acls", "--operator", name, "--apply"]).success();
        centre().add_users(&[name]);
        operator.write("login", centre().login(&centre().tls_bootstrap(), name));
        operator.write("keys", operator.make_key("key"));
        operator
    }

    /// Returns the public key.
    fn make_key(&self, name: &str) -> String {
        self.keygen(&["-t", "ed25519", "-N", "", "-f", name]);
        fs::read_to_string(self.folder.join(format!("{name}.pub"))).unwrap()
    }

    fn keygen(&self, args: &[&str]) {
        tools::run(Command::new("ssh-keygen").args(args).current_dir(&self.folder)).success();
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.folder.join(name), content).unwrap();
    }

    /// A gateway that is not started yet. `more` follows the keys of its mirror.
    fn gateway(&self, site: &str, more: &str) -> Gateway {
        let (team, keys) = (self.name, self.folder.join("keys"));
        let name = format!("{team}-{site}");
        let gateway = Gateway::new(&name).set("flash.bytes=64MiB").config(&format!(
            "[fleet]\nname = {name:?}\ninterval = '1s'\nlabels.team = {team:?}\n\
             order_keys = {keys:?}\norders_may_set = ['mirror', 'uplink', 'kafka', 'queries', \
             'release', 'commands']\n[[mirror]]\nname = 'central'\ntopics = ['readings']\n\
             prefix = '{{site}}.'\n{}{more}\n",
            centre().login(&self.link.bootstrap(), "{site}")
        ));
        let (config, run) = (gateway.folder().join("weir.toml"), gateway.folder().join("run"));
        centre().fleet(&["acls", &name, "--apply", "-c", config.to_str().unwrap()]).success();
        centre().add_users(&[&name]);
        fs::create_dir(&run).unwrap();
        let run = run.to_str().unwrap();
        gateway.env("GATEWAY_RUN", run).env("RUNTIME_DIRECTORY", run)
    }

    fn started(&self, site: &str, more: &str) -> Gateway {
        let mut gateway = self.gateway(site, more);
        start(&mut gateway);
        gateway
    }

    /// Runs `weir fleet` in the operator's directory.
    fn fleet(&self, line: &str) -> Output {
        let mut command = Command::new(release_binary().canonicalize().unwrap());
        command.args(["fleet", "--login", "login"]).args(line.split(' '));
        tools::run(command.current_dir(&self.folder))
    }

    /// Signs and sends an order for the sites that a pattern selects.
    fn order(&self, sites: &str, line: &str) -> Output {
        self.fleet(&format!("{line} --key key --yes --site {}-{sites}", self.name))
    }

    /// Like [`Operator::order`], but returns the serial without waiting.
    fn send(&self, sites: &str, line: &str) -> u64 {
        let sent = self.order(sites, &format!("{line} --no-wait --json")).success();
        serde_json::from_str::<Value>(&sent).unwrap()["serial"].as_u64().unwrap()
    }

    /// Waits until `weir fleet show` prints a text.
    fn await_shown(&self, site: &str, text: &str) {
        poll(text, || {
            let shown = self.fleet(&format!("show {}-{site}", self.name)).stdout;
            shown.split_whitespace().collect::<Vec<_>>().join(" ").contains(text).then_some(())
        });
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            fs::remove_dir_all(&self.folder).unwrap();
        }
    }
}

/// Starts a gateway with an empty card, and waits until the centre knows it.
fn start(gateway: &mut Gateway) {
    gateway.start();
    gateway.weir(&["topic", "create", "readings"]).success();
    await_status(gateway, "a report", |it| it["fleet"]["reports"].as_u64() > Some(0));
}

fn poll<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    wait_for(what, LIMIT, || {
        found().or_else(|| {
            std::thread::sleep(Duration::from_millis(300));
            None
        })
    })
}

/// Waits for a status, also across restarts.
fn await_status(gateway: &Gateway, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    poll(what, || {
        let (_, body) = gateway.http("/api/v1/status").filter(|(code, _)| *code == 200)?;
        serde_json::from_str(&body).ok().filter(&is_wanted)
    })
}

fn await_orders(gateway: &Gateway, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    await_status(gateway, what, |it| is_wanted(&it["fleet"]["orders"]))["fleet"]["orders"].take()
}

fn priority(gateway: &Gateway) -> i64 {
    poll("the mirror", || gateway.status()["mirror"]["routes"][0]["priority"].as_i64())
}

fn mirror(keys: &str) -> String {
    format!("[[mirror]]\nname = 'central'\n{keys}\n")
}

fn partition(site: &str) -> i32 {
    weir_client::partition_of_key(site.as_bytes(), 8) as i32
}

#[track_caller]
fn check(output: Output, code: i32, texts: &[&str]) {
    let has = |text: &&str| output.stdout.contains(text) || output.stderr.contains(text);
    assert!(output.code == Some(code) && texts.iter().all(has), "{texts:?} in {output:?}");
}
