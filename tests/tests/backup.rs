//! Backups of a running gateway, and gateways restored from them.

use serde_json::Value;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use weir_client::{Acks, LATEST};
use weir_tests::numbered::{batch, client, create_with, numbers, produce, records};
use weir_tests::tools::{Output, run, run_with_input};
use weir_tests::{Gateway, folder, free_port, release_binary, root, wait_for};

const PARTITIONS: i32 = 2;
/// In a batch of the load: 5 MB/s, which the log of these tests holds for ten seconds.
const CHURN_RECORDS: u32 = 300;

fn backup(gateway: &Gateway, to: &Path) -> Value {
    let text = gateway.weir(&["backup", to.to_str().unwrap(), "--json"]).success();
    serde_json::from_str(&text).unwrap()
}

fn restore(from: &Path, to: &Path, more: &[&str]) -> Output {
    run(Command::new(release_binary()).arg("restore").arg(from).arg("--data").arg(to).args(more))
}

/// The log end offset of each partition.
fn ends(gateway: &Gateway) -> Vec<i64> {
    let client = client(&gateway.bootstrap());
    let asked: Vec<_> = (0..PARTITIONS).map(|index| ("numbers".into(), index, LATEST)).collect();
    let found = smol::block_on(client.list_offsets(&asked)).unwrap();
    found.iter().map(|found| found.offset).collect()
}

/// While producers write, and the log is reused again and again.
#[test]
fn a_backup_has_all_that_was_acknowledged_before_it_began() {
    let mut gateway = Gateway::new("backup").set("flash.bytes=64MiB");
    gateway.start();
    let small = ["--config", "retention.bytes=4MiB", "--partitions", "1"];
    gateway.weir(&[&["topic", "create", "churn"][..], &small].concat()).success();
    let (bootstrap, stop) = (gateway.bootstrap(), Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let churn = std::thread::spawn(move || {
        let client = client(&bootstrap);
        while !stopped.load(Relaxed) {
            let records = batch(0..CHURN_RECORDS, true);
            smol::block_on(client.produce("churn", 0, records, Acks::Leader)).unwrap();
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let bootstrap = gateway.bootstrap();
    let load = std::thread::spawn(move || {
        smol::block_on(async {
            let client = client(&bootstrap);
            // A log that gets full takes none of them.
            let forever = [("retention.ms", "-1")];
            create_with(&client, "numbers", PARTITIONS, &forever).await;
            produce(&client, "numbers", PARTITIONS, 20_000, Duration::from_millis(20)).await;
        });
    });
    let numbers_end = || gateway.weir(&["topic", "describe", "numbers", "--json"]).code == Some(0);
    wait_for("there are numbers", Duration::from_secs(60), || {
        (numbers_end() && ends(&gateway)[0] > 1_000).then_some(())
    });
    let consume = ["consume", "numbers", "--group", "panel", "--from-beginning", "--count", "500"];
    gateway.weir(&consume).success();

    let copy = folder("backup-copy");
    assert_eq!(backup(&gateway, &copy)["damaged"], false);
    let known = ends(&gateway);
    stop.store(true, Relaxed);
    churn.join().unwrap();
    backup(&gateway, &copy);
    let last = backup(&gateway, &copy);
    assert!(last["copied_bytes"].as_u64() < last["bytes"].as_u64(), "{last}");
    load.join().unwrap();
    gateway.kill();

    let data = folder("backup-restored").join("data");
    restore(&copy, &data, &["--node", "7"]).success();
    let restored = Gateway::new("backup-new").in_folder(&data).set("flash.bytes=128MiB");
    let mut restored = restored.set("node.id=7");
    restored.start();
    assert!(restored.log().contains("the log has grown from 64 MiB to 128 MiB"));
    let client = client(&restored.bootstrap());
    for (partition, known) in (0..).zip(known) {
        let found = numbers(&smol::block_on(records(&client, "numbers", partition)));
        assert!(found.len() as i64 >= known, "{} of {known}", found.len());
        assert!(found.iter().copied().eq(0..found.len() as u32), "each once, in order");
    }
    let group = restored.weir(&["group", "describe", "panel"]).success();
    assert!(group.contains("numbers"), "{group}");
    let status = restored.status();
    assert_eq!(status["log"]["damaged_groups"], 0, "{}", status["log"]);
    assert_eq!((&status["log"]["slots"], &status["node"]), (&30.into(), &7.into()));
    restored.weir(&["produce", "numbers", "--value", "one more"]).success();
}

#[test]
fn what_is_no_whole_backup_is_refused_with_its_reason() {
    let (gateway, other) = (Gateway::started("backup-one"), Gateway::started("backup-other"));
    gateway.weir(&["produce", "t", "--value", "1"]).success();
    let copy = folder("backup-bad");
    let refused = |output: Output, words: &str| {
        assert!(output.code == Some(1) && output.stderr.contains(words), "{}", output.stderr);
    };
    let data = folder("backup-refused");
    refused(restore(&copy, &data, &[]), "there is no backup in");
    backup(&gateway, &copy);
    refused(other.weir(&["backup", copy.to_str().unwrap()]), "the backup of another gateway");
    refused(other.weir(&["backup", gateway.folder().to_str().unwrap()]), "holds other files");
    refused(restore(&copy, &gateway.data(), &[]), "is not empty");

    let slots = copy.join("slots");
    let file = fs::read_dir(&slots).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[1..]).unwrap();
    refused(restore(&copy, &data, &[]), "is incomplete");
    // A corrupt file is copied again.
    let rotten: Vec<u8> = bytes.iter().map(|byte| byte ^ 1).collect();
    fs::write(&file, rotten).unwrap();
    assert_eq!(backup(&gateway, &copy)["damaged"], false);
    assert!(restore(&copy, &data, &[]).success().contains("weir serve --data"));

    let manifest = copy.join("backup.json");
    let text = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, text.replace("\"version\":", "\"version\":9")).unwrap();
    refused(restore(&copy, &folder("backup-newer"), &[]), "newer weir");
    fs::write(&manifest, text.replace("\"gateways\":1", "\"gateways\":3")).unwrap();
    refused(restore(&copy, &folder("backup-site"), &[]), "the others refill it");
}

#[test]
fn damage_on_the_gateway_does_not_replace_the_intact_files_of_an_earlier_backup() {
    let mut gateway = Gateway::new("backup-rot").set("flash.bytes=64MiB");
    gateway.start();
    let copy = folder("backup-rot-copy");
    // These fill a slot, whose footer is written with the last one.
    let first = format!("first-reading{}", "x".repeat(900_000));
    for _ in 0..6 {
        let mut producer = Command::new(release_binary());
        producer.args(["produce", "t", "--bootstrap", &gateway.bootstrap()]);
        run_with_input(&mut producer, first.as_bytes()).success();
    }
    assert_eq!(backup(&gateway, &copy)["damaged"], false);
    gateway.weir(&["produce", "t", "--value", "second-reading"]).success();
    gateway.rot("first-reading");
    gateway.rot("second-reading");
    let said = gateway.weir(&["backup", copy.to_str().unwrap()]).success();
    assert!(said.contains("damaged: ") && !said.contains("offsets 0 to"), "{said}");
}

/// Forwards one request to a gateway. It fails like one whose card cannot read the log at `bad`.
fn forward(client: &TcpStream, port: u16, bad: (u64, u64)) -> io::Result<()> {
    let lines = BufReader::new(client).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head[0].split(' ').nth(1).unwrap();
    let numbers: Vec<u64> = path.split(['/', '?', '=', '&']).flat_map(str::parse).collect();
    if let [slot, _, at, bytes] = numbers[..]
        && slot == bad.0
        && (at..at + bytes).contains(&bad.1)
    {
        return write!(&mut &*client, "HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n");
    }
    let mut gateway = TcpStream::connect(("127.0.0.1", port))?;
    let request = format!("{}\r\nConnection: close\r\n\r\n", head.join("\r\n"));
    gateway.write_all(request.as_bytes())?;
    io::copy(&mut gateway, &mut &*client).map(drop)
}

#[test]
fn a_block_that_the_card_cannot_read_costs_a_new_backup_only_its_records() {
    let (gateway, earlier) = (Gateway::started("backup-eio"), folder("backup-eio-earlier"));
    for value in ["first-reading", "second-reading", "third-reading"] {
        gateway.weir(&["produce", "t", "--value", value]).success();
    }
    backup(&gateway, &earlier);
    let log = fs::read(gateway.data().join("flash.log")).unwrap();
    let at = log.windows(14).position(|it| it == b"second-reading").unwrap() as u64;
    let slot_bytes = gateway.status()["log"]["slot_bytes"].as_u64().unwrap();
    let (bad, port) = ((at / slot_bytes - 2, at % slot_bytes), gateway.http_port);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().try_for_each(|it| forward(&it?, port, bad)));
    let back_up = |to: &Path| {
        run(Command::new(release_binary()).args(["backup", "--http", &address]).arg(to))
    };
    let refused = back_up(&earlier);
    assert!(refused.code == Some(1) && refused.stderr.contains("empty directory"), "{refused:?}");
    let copy = folder("backup-eio-copy");
    let said = back_up(&copy).success();
    assert!(said.contains("could not read 1 block") && said.contains("offsets 1 to 1"), "{said}");
}

const NEW_CA: &str = "generated a new CA";

/// Starts a gateway with a generated CA. Also returns the address of its API over TLS.
fn with_tls(name: &str) -> (Gateway, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let gateway = Gateway::new(name).set("flash.bytes=64MiB");
    let mut gateway = gateway.set(&format!("http.listen_tls={address}"));
    gateway.start();
    (gateway, address)
}

/// Writes a file into a gateway's directory, and returns its path.
fn file(gateway: &Gateway, name: &str, text: &str) -> String {
    let path = gateway.folder().join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().into()
}

fn json(output: Output) -> Value {
    serde_json::from_str(&output.success()).unwrap()
}

#[test]
fn keys_are_restored_only_with_their_passphrase() {
    let (mut gateway, address) = with_tls("backup-keys");
    let (right, wrong) = (file(&gateway, "right", "wa ter\n"), file(&gateway, "wrong", "water"));
    let (copy, data) = (gateway.folder().join("copy"), gateway.data());
    let read = |name: &str| fs::read_to_string(data.join("tls").join(name)).unwrap();
    // The gateway reissues its certificate, for the same key, when another test adds an address.
    let keys = || {
        let server = read("server.pem");
        let (_, key) = server.split_once("-----END CERTIFICATE-----").unwrap();
        assert!(key.contains("PRIVATE KEY"), "{server}");
        [read("ca.pem"), read("ca.key"), key.into()]
    };
    let before = keys();
    let ca = file(&gateway, "ca.pem", &before[0]);
    let with_keys = ["backup", copy.to_str().unwrap(), "--keys", "--passphrase-file", &right];
    gateway.weir(&[&with_keys[..], &["--http", &address, "--ca", &ca]].concat()).success();
    assert_eq!(backup(&gateway, &copy)["keys"], true, "a later backup keeps them");
    gateway.kill();
    fs::remove_dir_all(&data).unwrap();

    for (options, words) in
        [(&["--passphrase-file", &wrong][..], "passphrase is wrong"), (&[], "--passphrase-file")]
    {
        let rejected = restore(&copy, &data, options);
        assert!(rejected.code == Some(1) && rejected.stderr.contains(words), "{rejected:?}");
        assert!(!data.exists());
    }
    let bare = json(restore(&copy, &gateway.folder().join("bare"), &["--without-keys", "--json"]));
    assert_eq!((&bare["keys"], &bare["ca_missing"]), (&false.into(), &true.into()));
    let restored = json(restore(&copy, &data, &["--passphrase-file", &right, "--json"]));
    assert_eq!((&restored["keys"], &restored["ca_missing"]), (&true.into(), &false.into()));
    assert_eq!(fs::metadata(data.join("tls/ca.key")).unwrap().permissions().mode() & 0o077, 0);
    assert_eq!(keys(), before);
    gateway.start();
    assert_eq!(keys(), before);
    gateway.weir(&["status", "--http", &address, "--ca", &ca]).success();
    assert!(!gateway.log().contains(NEW_CA), "{}", gateway.log());
}

#[test]
fn a_lost_ca_is_reported_by_the_backup_the_restore_and_the_start() {
    let (mut gateway, _) = with_tls("backup-no-keys");
    let (copy, data) = (gateway.folder().join("copy"), gateway.data());
    assert!(gateway.weir(&["backup", copy.to_str().unwrap()]).success().contains("--keys"));
    let warnings = |gateway: &Gateway| {
        gateway.log().lines().filter(|it| it.contains(" WARN ") && it.contains(NEW_CA)).count()
    };
    assert_eq!(warnings(&gateway), 0);
    gateway.kill();
    fs::remove_dir_all(data.join("tls")).unwrap();
    gateway.start();
    assert_eq!(warnings(&gateway), 1);
    gateway.kill();
    fs::remove_dir_all(&data).unwrap();
    assert!(restore(&copy, &data, &[]).stderr.contains("lock out its TLS devices"));
    gateway.start();
    assert_eq!(warnings(&gateway), 2);
}

#[test]
fn a_restore_warns_of_a_ca_only_if_there_may_have_been_one() {
    let gateway = Gateway::started("backup-no-ca");
    let copy = gateway.folder().join("copy");
    backup(&gateway, &copy);
    let warning = |name: &str| restore(&copy, &gateway.folder().join(name), &[]).stderr;
    assert_eq!(warning("current"), "");
    let manifest = fs::read_to_string(copy.join("backup.json")).unwrap();
    fs::write(copy.join("backup.json"), manifest.replace(r#""ca":"","#, "")).unwrap();
    assert!(warning("earlier").contains("If the gateway had a generated CA"));
}

#[test]
fn keys_are_not_sent_through_an_unencrypted_proxy_or_without_a_login() {
    let (gateway, _) = with_tls("backup-keys-proxy");
    for (header, words) in
        [("X-Forwarded-For: 192.0.2.7", "only over TLS"), ("X-Forwarded-Proto: https", "login")]
    {
        let mut stream = TcpStream::connect(("127.0.0.1", gateway.http_port)).unwrap();
        let head = format!("Host: localhost\r\n{header}\r\nConnection: close");
        write!(stream, "GET /api/v1/backup/keys HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        let response = io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.1 403") && response.contains(words), "{response}");
    }
}

/// The fixture is the `keys.json` of a backup whose passphrase is "water".
#[test]
fn keys_of_version_1_are_restored() {
    let (gateway, _) = with_tls("backup-keys-1");
    let (copy, data) = (gateway.folder().join("copy"), gateway.folder().join("restored"));
    backup(&gateway, &copy);
    let keys = fs::read_to_string(root().join("tests/tests/released/backup-keys-1.json")).unwrap();
    let options = ["--passphrase-file", &file(&gateway, "passphrase", "water")];
    fs::write(copy.join("keys.json"), keys.replace("\"version\":1", "\"version\":2")).unwrap();
    assert!(restore(&copy, &data, &options).stderr.contains("newer weir"));
    fs::write(copy.join("keys.json"), keys).unwrap();
    let restored = restore(&copy, &data, &options);
    assert!(restored.stderr.contains("older than the gateway's last CA"), "{restored:?}");
    for name in ["ca.key", "server.pem", "server-rsa.pem"] {
        assert!(fs::read_to_string(data.join("tls").join(name)).unwrap().contains("PRIVATE KEY"));
    }
}

/// Starts a gateway whose sink has secrets in its URL, in a file and in a variable.
fn station(name: &str, port: u16) -> Gateway {
    let gateway = Gateway::new(name).set("flash.bytes=64MiB").env("KEY", "hush-key");
    let token = file(&gateway, "token", "hush-token");
    let mut gateway = gateway.config(&format!(
        "[[sink]]\nname = 'on-call'\ntopics = ['alarms']\n\
         url = 'http://127.0.0.1:{port}/hush-path'\n\
         header = {{ Authorization = 'Bearer ${{file:{token}}}', X-Key = '${{KEY}}' }}\n"
    ));
    gateway.start();
    gateway.weir(&["topic", "create", "alarms"]).success();
    gateway
}

/// Returns the head of the request with which the gateway's sink posts a new record.
fn posted(gateway: &Gateway, server: &TcpListener) -> String {
    gateway.weir(&["produce", "alarms", "--value", "1"]).success();
    server.set_nonblocking(true).unwrap();
    let (stream, _) = wait_for("a request", Duration::from_secs(60), || server.accept().ok());
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_restored_station_posts_with_its_secrets_and_without_its_old_files() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let old = station("backup-settings", server.local_addr().unwrap().port());
    let mut new = Gateway::new("backup-settings-new").set("flash.bytes=64MiB");
    let (copy, passphrase) = (new.folder().join("copy"), file(&new, "passphrase", "water"));
    let options = ["--passphrase-file", &passphrase, "--json"];
    old.weir(&[&["backup", copy.to_str().unwrap(), "--keys"], &options[..]].concat()).success();
    let later = backup(&old, &copy);
    assert_eq!(later["settings_missing"], Value::Array(vec![]), "a later backup keeps them");
    for name in ["settings.json", "secrets.json"] {
        assert!(!fs::read_to_string(copy.join(name)).unwrap().contains("hush"));
    }
    fs::remove_file(old.folder().join("token")).unwrap();
    drop(old);

    let wrong = restore(&copy, &new.data(), &["--passphrase-file", &file(&new, "wrong", "wine")]);
    assert!(wrong.stderr.contains("passphrase is wrong") && !new.data().exists(), "{wrong:?}");
    let bare = json(restore(&copy, &new.folder().join("bare"), &["--without-keys", "--json"]));
    assert_eq!(bare["settings_missing"].as_array().unwrap().len(), 3, "{bare}");
    let restored = json(restore(&copy, &new.data(), &options));
    assert_eq!(restored["settings_missing"], Value::Array(vec![]));
    new.start();
    let head = posted(&new, &server);
    for secret in ["POST /hush-path", "Bearer hush-token", "hush-key"] {
        assert!(head.contains(secret), "{head}");
    }
}

#[test]
fn a_restore_names_the_settings_that_it_cannot_bring_back() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = server.local_addr().unwrap().port();
    let mut gateway = station("backup-settings-missing", port);
    let (copy, data) = (gateway.folder().join("copy"), gateway.data());
    let said = gateway.weir(&["backup", copy.to_str().unwrap()]).success();
    assert!(said.contains("sink.on-call.url: add --keys"), "{said}");
    gateway.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::remove_file(gateway.folder().join("weir.toml")).unwrap();

    let said = restore(&copy, &data, &[]).success();
    let url = data.join("settings/sink.on-call.url");
    assert!(said.contains(url.to_str().unwrap()) && said.contains("variable KEY"), "{said}");
    fs::write(url, format!("http://127.0.0.1:{port}/again")).unwrap();
    gateway.start();
    assert!(posted(&gateway, &server).starts_with("POST /again"));

    let other = gateway.folder().join("other");
    fs::write(copy.join("settings.json"), "{").unwrap();
    let damaged = restore(&copy, &other, &[]);
    assert!(damaged.stderr.contains("--without-settings") && !other.exists(), "{damaged:?}");
    assert_eq!(json(restore(&copy, &other, &["--without-settings", "--json"]))["settings"], false);
    fs::remove_file(copy.join("settings.json")).unwrap();
    let earlier = restore(&copy, &gateway.folder().join("earlier"), &[]).success();
    assert!(earlier.contains("has no settings") && earlier.contains("weir.toml"), "{earlier}");
}

/// The fixtures are from a backup whose passphrase is "water". They have every kind of secret.
#[test]
fn settings_of_version_1_are_restored() {
    let gateway = Gateway::started("backup-settings-1");
    let (copy, data) = (gateway.folder().join("copy"), gateway.folder().join("restored"));
    backup(&gateway, &copy);
    for name in ["settings", "secrets"] {
        let fixture = root().join(format!("tests/tests/released/backup-{name}-1.json"));
        fs::copy(fixture, copy.join(format!("{name}.json"))).unwrap();
    }
    let bare = json(restore(&copy, &gateway.folder().join("bare"), &["--without-keys", "--json"]));
    assert_eq!(bare["settings_missing"].as_array().unwrap().len(), 6, "{bare}");
    let passphrase = file(&gateway, "passphrase", "water");
    let own = file(&gateway, "new.toml", "flash.bytes = '1GiB'");
    let options = ["--passphrase-file", &passphrase, "--config", &own, "--node", "4"];
    assert!(!restore(&copy, &data, &options).success().contains("warning"));
    let shown = gateway.weir(&["config", "show", &own, "--data", data.to_str().unwrap()]).success();
    for (key, value) in [("node.id", "4"), ("flash.bytes", "32MiB"), ("sink.pager.body", "***")] {
        assert!(shown.lines().any(|it| it.starts_with(key) && it.ends_with(value)), "{shown}");
    }
    let key = fs::read_to_string(data.join("settings/sink.chat.header.X-Key")).unwrap();
    assert_eq!(key, "hush-key");
}
