//! Users and ACLs created with `weir user` and `weir acl`, and in files written by Mosquitto's
//! tools.

use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use weir_tests::mqtt::{CONNACK, Mqtt, PUBACK, packet};
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{
    Gateway, Mosquitto, folder, free_port, installed, release_binary, root, skipped, wait_for,
};

/// Runs `weir` as a user whose password is in a file.
fn weir_as(gateway: &Gateway, user: &str, password: &str, args: &[&str]) -> Output {
    let file = gateway.folder().join(format!("password-of-{user}"));
    std::fs::write(&file, format!("{password}\n")).unwrap();
    let mut weir = Command::new(release_binary());
    weir.args(args).args(["--bootstrap", &gateway.bootstrap(), "--user", user]);
    run(weir.env("WEIR_PASSWORD_FILE", file))
}

/// Runs `weir` with a password on its standard input.
fn weir_with(gateway: &Gateway, password: &str, args: &[&str]) -> Output {
    let mut weir = Command::new(release_binary());
    weir.args(args).args(["--bootstrap", &gateway.bootstrap()]);
    run_with_input(&mut weir, format!("{password}\n").as_bytes())
}

#[test]
fn the_first_user_is_the_administrator_and_gives_rights_to_others() {
    let gateway = Gateway::started("users");
    let list = |args: &[&str]| weir_as(&gateway, "root", "first", args).success();
    let added = weir_with(&gateway, "first", &["user", "add", "root"]);
    assert!(added.stderr.contains("root is the administrator"), "{}", added.stderr);
    added.success();

    let refused = weir_with(&gateway, "x", &["user", "add", "device-7"]);
    assert_eq!(refused.code, Some(1));
    assert!(refused.stderr.contains("--user"), "{}", refused.stderr);
    let wrong = weir_as(&gateway, "root", "second", &["user", "list"]);
    assert_eq!(wrong.code, Some(1));
    assert!(wrong.stderr.contains("login") && !wrong.stderr.contains("second"), "{}", wrong.stderr);

    // The login's password is in a file, the new user's on standard input.
    let mut add = Command::new(release_binary());
    add.args(["user", "add", "device-7", "--user", "root", "--bootstrap", &gateway.bootstrap()]);
    add.env("WEIR_PASSWORD_FILE", gateway.folder().join("password-of-root"));
    std::fs::write(gateway.folder().join("password-of-root"), "first").unwrap();
    run_with_input(&mut add, b"wa ter\r\n").success();
    let users: Value = serde_json::from_str(&list(&["user", "list", "--json"])).unwrap();
    let names: Vec<&str> =
        users.as_array().unwrap().iter().map(|u| u["user"].as_str().unwrap()).collect();
    assert_eq!(names, ["device-7", "root"]);
    assert_eq!(
        (&users[0]["administrator"], &users[1]["administrator"]),
        (&false.into(), &true.into())
    );

    list(&["acl", "add", "device-7", "write", "--mqtt", "devices/%u/#"]);
    list(&["acl", "add", "device-7", "read", "--topic", "plant-", "--prefix", "--deny"]);
    list(&["acl", "add", "*", "read", "--topic", "plant-1", "--group", "g"]);
    let table = list(&["acl", "list"]);
    for words in ["devices/%u/#", "deny read", "Kafka topics from", "allow write"] {
        assert!(table.contains(words), "{words}: {table}");
    }
    for (question, answer) in [
        ("read --topic plant-1", "no: deny read on Kafka topics from plant- for device-7"),
        ("read --group g", "yes: allow read on group g for *"),
        ("publish --mqtt devices/device-7/x", "yes: allow write on MQTT topics devices/%u/#"),
        ("publish --mqtt devices/device-8/x", "no: no ACL allows it"),
    ] {
        let words: Vec<&str> =
            ["acl", "check", "device-7"].into_iter().chain(question.split(' ')).collect();
        let found = list(&words);
        assert!(found.starts_with(answer), "{question}: {found}");
    }
    assert_eq!(
        weir_as(&gateway, "device-7", "wa ter", &["consume", "plant-1", "--exit"]).code,
        Some(1)
    );

    let last = weir_as(&gateway, "root", "first", &["user", "remove", "root"]);
    assert!(last.stderr.contains("last administrator"), "{}", last.stderr);
    let removed = list(&["user", "remove", "device-7"]);
    assert!(removed.contains("the ACL that named them"), "{removed}");
    let table = list(&["acl", "list"]);
    assert!(table.contains("deny read") && table.contains("Weir:closed"), "{table}");
    let gone = weir_as(&gateway, "device-7", "wa ter", &["topic", "list"]);
    assert_eq!(gone.code, Some(1));
}

#[test]
fn commands_speak_tls_and_log_in_over_it() {
    let (kafka, http) = (free_port(), free_port());
    let mut gateway = Gateway::new("users-tls")
        .set(&format!("kafka.listen_tls=127.0.0.1:{kafka}"))
        .set(&format!("http.listen_tls=127.0.0.1:{http}"));
    gateway.start();
    weir_with(&gateway, "first", &["user", "add", "root"]).success();
    let password = gateway.folder().join("password");
    std::fs::write(&password, "first").unwrap();
    let weir = |line: &str| {
        let mut weir = Command::new(release_binary());
        weir.args(line.split(' ')).arg("--ca").arg(gateway.data().join("tls/ca.pem"));
        run(weir.env("WEIR_PASSWORD_FILE", &password))
    };
    weir(&format!("user list --user root --bootstrap 127.0.0.1:{kafka}")).success();
    weir(&format!("topic create t --user root --bootstrap SASL_SSL://127.0.0.1:{kafka}")).success();
    weir(&format!("status --user root --http https://127.0.0.1:{http}")).success();
    let wrong = weir(&format!("status --user rot --http 127.0.0.1:{http}"));
    assert!(wrong.stderr.contains("no user rot"), "{}", wrong.stderr);
    let plain = weir(&format!("topic list --bootstrap {}", gateway.bootstrap()));
    assert!(plain.stderr.contains("kafka.listen_tls"), "{}", plain.stderr);
    // Without --ca, the advice names that option, not a mirror's configuration key.
    for line in [
        format!("topic list -b 127.0.0.1:{kafka}"),
        format!("topic list -b ssl://127.0.0.1:{kafka}"),
        format!("demo -b 127.0.0.1:{kafka} --mqtt 127.0.0.1:{}", gateway.mqtt_port),
    ] {
        let error = run(Command::new(release_binary()).args(line.split(' '))).stderr;
        assert!(error.contains(" --ca") && !error.contains("tls = true"), "{line}: {error}");
    }
}

/// A file that `mosquitto_passwd` writes.
struct Passwords(PathBuf);

impl Passwords {
    fn set(&self, user: &str, password: &str) {
        let mut passwd = Command::new("mosquitto_passwd");
        run(passwd.arg("-b").arg(&self.0).args([user, password])).success();
    }
}

/// Whether librdkafka logs in.
fn kcat_logs_in(gateway: &Gateway, mechanism: &str, user: &str, password: &str) -> bool {
    let line = format!(
        "kcat -b {} -L -m 3 -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism={mechanism} \
         -X sasl.username={user} -X sasl.password={password}",
        gateway.bootstrap()
    );
    run(&mut command(&line)).code == Some(0)
}

#[test]
fn users_of_a_mosquitto_password_file_log_in_over_kafka() {
    let gateway = Gateway::new("mosquitto-passwords");
    let passwords = Passwords(gateway.folder().join("passwords"));
    std::fs::write(&passwords.0, "# plant 7\r\n").unwrap();
    passwords.set("ann", "s3cret");
    let setting = format!("auth.password_file={}", passwords.0.display());
    let mut gateway = gateway.set(&setting).set("auth.anonymous=false");
    gateway.start();
    let soon = Duration::from_secs(60);
    let logs_in = |mechanism, user, password| {
        let what = format!("{user} logs in by {mechanism}");
        wait_for(&what, soon, || kcat_logs_in(&gateway, mechanism, user, password).then_some(()));
    };
    logs_in("SCRAM-SHA-512", "ann", "s3cret");
    let password = gateway.folder().join("password");
    std::fs::write(&password, "s3cret").unwrap();
    let mut list = Command::new(release_binary());
    list.args(["topic", "list", "--user", "ann", "-b", &gateway.bootstrap()]);
    let error = run(list.env("WEIR_PASSWORD_FILE", &password)).stderr;
    assert!(error.contains("no SCRAM credentials yet"), "{error}");
    // One login with the password itself makes what other clients want.
    assert!(!kcat_logs_in(&gateway, "SCRAM-SHA-256", "ann", "s3cret"));
    logs_in("PLAIN", "ann", "s3cret");
    logs_in("SCRAM-SHA-256", "ann", "s3cret");
    passwords.set("bob", "hunter2");
    logs_in("SCRAM-SHA-512", "bob", "hunter2");
    passwords.set("ann", "new");
    logs_in("PLAIN", "ann", "new");
    assert!(!kcat_logs_in(&gateway, "SCRAM-SHA-256", "ann", "s3cret"));
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat()
}

#[test]
fn mqtt_js_logs_in_without_telling_its_password() {
    let modules = installed("node").join("npm/node_modules");
    if !modules.exists() {
        return skipped("MQTT.js, which needs npm: see tests/setup/install");
    }
    let gateway = Gateway::new("mqtt-scram");
    let passwords = Passwords(gateway.folder().join("passwords"));
    std::fs::write(&passwords.0, "").unwrap();
    passwords.set("ann", "s3cret");
    let setting = format!("auth.password_file={}", passwords.0.display());
    let mut gateway = gateway.set(&setting).set("auth.anonymous=false");
    gateway.start();
    let answer = |method: &str, password: &str| {
        let mut node = Command::new("node");
        node.env("NODE_PATH", &modules);
        node.arg(root().join("tests/clients/mqtt_scram.js"));
        node.args([&gateway.mqtt_port.to_string(), method, "ann", password]);
        run(&mut node).success().trim().to_string()
    };
    assert_eq!(answer("SCRAM-SHA-512", "s3cret"), "in");
    assert_eq!(answer("SCRAM-SHA-512", "secret"), "134", "bad user name or password");
    assert_eq!(answer("SCRAM-MD5", "s3cret"), "140", "bad authentication method");
}

/// After a power cut, all devices reconnect together. The benchmarks measure how long that takes.
#[test]
fn devices_that_all_log_in_at_once_are_let_in() {
    let count = if weir_tests::long() { 10_000 } else { 300 };
    let gateway = Gateway::new("all-at-once");
    let passwords = gateway.folder().join("passwords");
    let users: String = (0..count).map(|number| format!("d{number}:{number}\n")).collect();
    std::fs::write(&passwords, users).unwrap();
    run(Command::new("mosquitto_passwd").arg("-U").arg(&passwords)).success();
    let own = std::process::id().to_string();
    run(Command::new("prlimit").args(["--pid", &own, "--nofile=20000"])).success();
    let mut gateway = gateway
        .set(&format!("auth.password_file={}", passwords.display()))
        .set("auth.anonymous=false")
        .set("mqtt.connections_max=12000");
    gateway.start();
    for round in ["after a start", "again"] {
        let start = Instant::now();
        let connect = |number: i32| {
            let (user, password) = (format!("d{number}"), number.to_string());
            let head = [&string("MQTT")[..], &[4, 0xc2, 0, 0]].concat();
            let body = [head, string(&user), string(&user), string(&password)].concat();
            let mut device = Mqtt::raw(gateway.mqtt_port, false).unwrap();
            device.send(&packet(0x10, &body)).unwrap();
            device
        };
        let mut devices: Vec<Mqtt> = (0..count).map(connect).collect();
        for device in &mut devices {
            assert_eq!(device.receive().unwrap(), (CONNACK, vec![0, 0]));
        }
        let seconds = start.elapsed().as_secs_f64();
        println!("{count} devices log in, {round}: {seconds:.1} s");
    }
}

/// An MQTT 5 client of a user whose password is his name; the empty name does not log in.
fn device(port: u16, user: &str) -> Mqtt {
    let mut device = Mqtt::raw(port, true).unwrap();
    let flags = if user.is_empty() { 0x02 } else { 0xc2 };
    let mut body = [&string("MQTT")[..], &[5, flags, 0, 0, 0]].concat();
    body.extend(string(&format!("id-{user}")));
    if !user.is_empty() {
        body.extend([string(user), string(user)].concat());
    }
    device.send(&packet(0x10, &body)).unwrap();
    let (first, body) = device.receive().unwrap();
    assert_eq!((first, body[1]), (CONNACK, 0), "{user}: CONNACK {body:?}");
    device
}

const TOPICS: [&str; 12] = [
    "public/a",
    "public/news",
    "plant/1",
    "plant/1/set",
    "plant/secret/x",
    "devices/ann/x",
    "devices/bob/x",
    "devices/ann/x/y",
    "ids/id-bob/q",
    "other",
    "with space/1",
    "end",
];

/// Lists the topics that each user may publish to, and those it receives through `#`.
fn rights_at(port: u16) -> Vec<String> {
    let mut rights = Vec::new();
    for user in ["", "ann", "bob", "root"] {
        let mut device = device(port, user);
        for (id, topic) in (1..).zip(TOPICS) {
            device.publish(topic, b"x", 1, id, false).unwrap();
            if device.expect(PUBACK, id).is_ok() {
                rights.push(format!("{user:?} may publish {topic}"));
            }
        }
    }
    let subscribers = ["", "ann", "bob"].map(|user| {
        let mut device = device(port, user);
        device.send(&packet(0x82, &[0, 1, 0, 0, 1, b'#', 0])).unwrap();
        assert_eq!(device.receive().unwrap().0, 0x90);
        (user, device)
    });
    let mut root = device(port, "root");
    for (id, topic) in (1..).zip(TOPICS) {
        root.publish(topic, b"x", 1, id, false).unwrap();
        root.expect(PUBACK, id).unwrap();
    }
    for (user, mut device) in subscribers {
        loop {
            let (first, body) = device.receive().unwrap();
            assert_eq!(first & 0xf0, 0x30);
            let topic = String::from_utf8(body[2..2 + usize::from(body[1])].to_vec()).unwrap();
            if topic == "end" {
                break;
            }
            rights.push(format!("{user:?} receives {topic}"));
        }
    }
    rights
}

#[test]
fn an_acl_file_gives_the_rights_that_mosquitto_gives() {
    let folder = folder("mosquitto-acl");
    let (passwords, acl) = (Passwords(folder.join("passwords")), folder.join("acl"));
    std::fs::write(&passwords.0, "").unwrap();
    ["ann", "bob", "root"].into_iter().for_each(|user| passwords.set(user, user));
    let rules = "# who does not log in\ntopic read public/#\n\nuser root\ntopic #\n\nuser ann\n\
                 topic read plant/#\ntopic write plant/1/set\ntopic deny plant/secret/#\n\
                 topic readwrite   with space/+\n\npattern write devices/%u/+\n\
                 pattern readwrite ids/%c/#\npattern read end\npattern deny plant/1\n\
                 pattern deny devices/bob/x\nuser bob\ntopic write other\n";
    std::fs::write(&acl, rules).unwrap();
    let (passwords, acl) = (passwords.0.display(), acl.display());
    // By default, Mosquitto switches from root to a user who cannot read the test's directory.
    // Without a queue limit, it closes a connection after the first denied publish.
    let mosquitto = Mosquitto::started(&format!(
        "user root\npassword_file {passwords}\nacl_file {acl}\nmax_queued_messages 1000\n"
    ));
    let mut gateway = Gateway::new("mosquitto-acl")
        .set(&format!("auth.password_file={passwords}"))
        .set(&format!("auth.acl_file={acl}"));
    gateway.start();
    let (wanted, found) = (rights_at(mosquitto.port), rights_at(gateway.mqtt_port));
    assert!(wanted.len() > 20, "{wanted:?}");
    assert_eq!(found, wanted);
    std::fs::remove_dir_all(folder).unwrap();
}

/// Runs `weir user password --data`.
fn reset(data: &Path, user: &str, password: &str) -> Output {
    let mut weir = Command::new(release_binary());
    weir.args(["user", "password", user, "--data"]).arg(data);
    run_with_input(&mut weir, format!("{password}\n").as_bytes())
}

/// The second gateway is an observer, and so never the controller.
#[test]
fn a_forgotten_password_is_reset_through_the_data_directory_of_any_gateway() {
    let peers = [free_port(), free_port()];
    let voters = format!(r#"["1@127.0.0.1:{}"]"#, peers[0]);
    let secret = folder("users-reset").join("secret");
    std::fs::write(&secret, "the secret of the two gateways of this site\n").unwrap();
    std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)).unwrap();
    let mut site = [1, 2].map(|id| {
        let mut gateway = Gateway::new(&format!("users-reset-{id}"))
            .set(&format!("node.id={id}"))
            .set(&format!("cluster.voters={voters}"))
            .set(&format!("cluster.secret_file={}", secret.display()))
            .set(&format!("peer.listen=127.0.0.1:{}", peers[id - 1]));
        gateway.launch();
        gateway
    });
    site.iter_mut().for_each(|it| it.try_serve(Duration::from_secs(60)).unwrap());
    weir_with(&site[0], "forgotten", &["user", "add", "root"]).success();
    let logs_in = |password| weir_as(&site[0], "root", password, &["user", "list"]).code == Some(0);
    wait_for("root logs in", Duration::from_secs(20), || logs_in("forgotten").then_some(()));
    assert_eq!(weir_with(&site[0], "other", &["user", "password", "root"]).code, Some(1));
    for (gateway, password) in site.iter().zip(["first-secret", "second-secret"]) {
        reset(&gateway.data(), "root", password).success();
        wait_for("root logs in", Duration::from_secs(20), || logs_in(password).then_some(()));
        let log = gateway.log();
        assert!(log.contains("password of root was reset") && !log.contains(password), "{log}");
        assert!(
            ["request", "response"]
                .iter()
                .all(|it| !gateway.data().join(format!("reset-{it}")).exists())
        );
    }
    assert!(!logs_in("forgotten"));
}

#[test]
fn a_password_that_cannot_be_reset_is_explained() {
    let gateway = Gateway::new("users-no-reset");
    let passwords = Passwords(gateway.folder().join("passwd"));
    std::fs::write(&passwords.0, "").unwrap();
    passwords.set("ann", "water");
    let mut gateway = gateway.set(&format!("auth.password_file={}", passwords.0.display()));
    gateway.start();
    weir_with(&gateway, "first", &["user", "add", "root"]).success();
    let check = |data: &Path, user: &str, words: &str| {
        let output = reset(data, user, "second");
        assert!(output.code == Some(1) && output.stderr.contains(words), "{output:?}");
    };
    check(&gateway.data(), "ann", "mosquitto_passwd");
    check(&gateway.data(), "admin", "no user admin. Administrators: root");
    check(gateway.folder(), "root", "not the data directory");
    gateway.kill();
    check(&gateway.data(), "root", "nothing was changed");
}
