//! Every file that a user writes gives the same result however an editor saved it, or a message
//! that names the cause.

use std::fs;
use std::process::Command;
use std::time::Duration;
use weir_tests::tools::{Output, command, run, run_with_input};
use weir_tests::{Gateway, Site, release_binary, wait_for};

/// Turns clean text into the bytes of a file.
type Save = fn(&str) -> Vec<u8>;

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.replace('\n', "\r\n").encode_utf16().flat_map(order).collect()
}

const WAYS: [(&str, Save); 8] = [
    ("clean", |text| text.into()),
    ("crlf", |text| text.replace('\n', "\r\n").into()),
    ("cr", |text| text.replace('\n', "\r").into()),
    ("bom", |text| format!("\u{feff}{text}").into()),
    ("utf16le", |text| utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)),
    ("utf16be", |text| utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
    ("utf16-unmarked", |text| utf16(text, u16::to_le_bytes)),
    ("space", |text| text.replace('\n', " \n").into()),
];

/// Each reader asserts that it gets the clean result from a file saved in the named way.
const READERS: [fn(&Gateway, &str, Save); 4] =
    [configurations, mosquitto_files, passwords, records];

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let mut gateway = Gateway::new("text-files");
    for key in ["password_file", "acl_file"] {
        let path = gateway.folder().join(key);
        fs::write(&path, "").unwrap();
        gateway = gateway.set(&format!("auth.{key}={}", path.display()));
    }
    gateway.start();
    fs::write(gateway.folder().join("admin"), "correct horse").unwrap();
    run_with_input(&mut weir(&gateway, "user add admin"), b"correct horse").success();
    for (way, save) in WAYS {
        READERS.iter().for_each(|read| read(&gateway, way, save));
    }
    cluster_secrets();
}

fn weir(gateway: &Gateway, line: &str) -> Command {
    let mut command = Command::new(release_binary());
    command.args(line.split(' ')).current_dir(gateway.folder());
    command.env("WEIR_BOOTSTRAP", gateway.bootstrap());
    command
}

fn as_admin(gateway: &Gateway, line: &str, input: &[u8]) -> Output {
    let mut command = weir(gateway, line);
    run_with_input(command.env("WEIR_USER", "admin").env("WEIR_PASSWORD_FILE", "admin"), input)
}

fn configurations(gateway: &Gateway, way: &str, save: Save) {
    let write =
        |name: &str, text: &str| fs::write(gateway.folder().join(name), save(text)).unwrap();
    write("saved.toml", "# Pumpenhaus Süd\n[node]\nid = 7\n");
    let checked = run(&mut weir(gateway, "config check --config saved.toml")).success();
    assert!(checked.contains("node 7"), "{way}: {checked}");
    write("saved.conf", "# A comment\nlistener 1999 127.0.0.1\npid_file /run/pid\n");
    let report = run(&mut weir(gateway, "config import saved.conf --force -o out.toml")).success();
    let toml = fs::read_to_string(gateway.folder().join("out.toml")).unwrap();
    assert!(toml.contains("127.0.0.1:1999") && report.contains(":3: pid_file"), "{way}: {toml}");
}

fn mosquitto_files(gateway: &Gateway, way: &str, save: Save) {
    let (folder, user) = (gateway.folder(), format!("device-{way}"));
    run(command(&format!("mosquitto_passwd -b -c hashed {user} secret")).current_dir(folder))
        .success();
    let hashed = fs::read_to_string(folder.join("hashed")).unwrap();
    fs::write(folder.join("password_file"), save(&format!("# Users\n{hashed}"))).unwrap();
    fs::write(folder.join("acl_file"), save(&format!("# Rules\nuser {user}\ntopic t\n"))).unwrap();
    let publish = format!(
        "mosquitto_pub -d -V 5 -h 127.0.0.1 -p {} -u {user} -P secret -q 1 -t t -m x",
        gateway.mqtt_port
    );
    wait_for(&format!("{user} may publish"), Duration::from_secs(60), || {
        let printed = run(&mut command(&publish)).stdout;
        (printed.contains("RC:0)") || printed.contains("RC:16)")).then_some(())
    });
}

fn passwords(gateway: &Gateway, way: &str, save: Save) {
    let saved = save("correct horse\n");
    fs::write(gateway.folder().join("saved"), &saved).unwrap();
    let log_in = |user: &str, file: &str| {
        run(weir(gateway, "topic list").env("WEIR_USER", user).env("WEIR_PASSWORD_FILE", file))
    };
    let added = as_admin(gateway, &format!("user add {way}"), &saved);
    assert_eq!(added.code, Some(0), "{way}: {}", added.stderr);
    let logged_in = log_in(way, "saved");
    assert_eq!(logged_in.code, Some(0), "{way}: {}", logged_in.stderr);
    // A password may end with a space, so that is kept and pointed out.
    for output in [added, logged_in] {
        assert_eq!(output.stderr.contains("trailing space"), way == "space", "{}", output.stderr);
    }
    if way != "space" {
        log_in(way, "admin").success();
    }
}

fn records(gateway: &Gateway, way: &str, save: Save) {
    let produced = as_admin(gateway, &format!("produce {way} -K :"), &save("pump:1\nfan:2\n"));
    if way.starts_with("utf16") {
        assert!(produced.code == Some(1) && produced.stderr.contains("UTF-16"), "{way}");
        return;
    }
    produced.success();
    let read = as_admin(gateway, &format!("consume {way} --from-beginning --count 2 --key"), b"");
    // Spaces are part of a record.
    let expected = if way == "space" { "pump\t1 \nfan\t2 \n" } else { "pump\t1\nfan\t2\n" };
    assert_eq!(read.success(), expected, "{way}");
}

/// A new site forms only when all of its voters are connected.
fn cluster_secrets() {
    let groups: &[[usize; 3]] = &[[7, 0, 4], [5, 3, 2], [6, 1, 7]];
    for ways in &groups[..if weir_tests::long() { 3 } else { 1 }] {
        let mut site = Site::new("text-files-site", 3);
        for (number, way) in (1..).zip(ways) {
            let gateway = site.gateway(number);
            let toml = fs::read_to_string(gateway.folder().join("weir.toml")).unwrap();
            let path = toml.split("secret_file = \"").nth(1).unwrap().split('"').next().unwrap();
            fs::write(path, WAYS[*way].1("a secret that is\nsaved in two lines\n")).unwrap();
        }
        site.start_all();
    }
}
