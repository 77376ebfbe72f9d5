//! Ways around the login that must stay closed: a start, a damaged log, a proxy on the gateway, and
//! the files in the data directory.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use weir_tests::site::WHOLE;
use weir_tests::tools::{Background, Output, run, run_with_input};
use weir_tests::{Gateway, Site, free_port, release_binary, wait_for};

const BACKUP: &str = "/api/v1/backup";
const STATUS: &str = "/api/v1/status";
/// `chief:water`, as a proxy with TLS passes it on.
const LOGIN: &str = "Authorization: Basic Y2hpZWY6d2F0ZXI=\r\nX-Forwarded-Proto: https\r\n";

/// Runs a command with this standard input; as `chief` if `logs_in`.
fn weir(gateway: &Gateway, line: &str, input: &str, logs_in: bool) -> Output {
    let mut command = Command::new(release_binary());
    command.args(line.split(' ')).env("WEIR_BOOTSTRAP", gateway.bootstrap());
    if logs_in {
        let file = gateway.folder().join("password");
        fs::write(&file, "water").unwrap();
        command.env("WEIR_USER", "chief").env("WEIR_PASSWORD_FILE", file);
    }
    run_with_input(&mut command, input.as_bytes())
}

fn add_administrator(gateway: &Gateway) {
    weir(gateway, "user add chief", "water", false).success();
}

/// The status code of a GET with these header lines; `None` while nothing answers.
fn code(gateway: &Gateway, path: &str, headers: &str) -> Option<u16> {
    let mut stream = TcpStream::connect((&*gateway.host, gateway.http_port)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: weir\r\n{headers}Connection: close\r\n\r\n")
        .ok()?;
    let mut line = [0; 12];
    stream.read_exact(&mut line).ok()?;
    std::str::from_utf8(&line[9..]).ok()?.parse().ok()
}

/// Requests a backup without a login, without a pause, until the gateway has answered by its users.
fn check_backup_stays_closed(gateway: &Gateway) {
    let since = std::time::Instant::now();
    loop {
        match code(gateway, BACKUP, "") {
            Some(403) => break,
            None | Some(503) => assert!(since.elapsed() < WHOLE, "the users are never loaded"),
            other => panic!("a backup without a login: {other:?}"),
        }
    }
    assert_eq!(code(gateway, BACKUP, LOGIN), Some(200));
}

#[test]
fn a_gateway_is_closed_from_the_first_moment_of_its_start() {
    let mut gateway = Gateway::started("closed-start");
    add_administrator(&gateway);
    for _ in 0..5 {
        gateway.kill();
        gateway.launch();
        check_backup_stays_closed(&gateway);
    }
}

#[test]
fn a_gateway_without_its_site_keeps_its_users_and_a_new_card_serves_nobody() {
    let mut site = Site::new("closed-alone", 3).started();
    add_administrator(site.gateway(1));
    (1..=3).for_each(|number| {
        let gateway = site.gateway(number);
        wait_for("it is closed", WHOLE, || (code(gateway, BACKUP, "")? == 403).then_some(()));
    });
    site.kill_all();
    site.gateway(3).launch();
    check_backup_stays_closed(site.gateway(3));

    site.kill(3);
    site.wipe(3);
    let new = site.gateway(3);
    new.launch();
    assert_eq!(wait_for("it answers", WHOLE, || code(new, "/healthz", "")), 200);
    for path in [BACKUP, STATUS, "/readyz"] {
        assert_eq!(code(new, path, "X-Forwarded-For: 192.0.2.7\r\n"), Some(503), "{path}");
    }
    assert_eq!(code(new, BACKUP, ""), Some(503));
    (1..=2).for_each(|number| site.gateway(number).launch());
    check_backup_stays_closed(site.gateway(3));
}

/// Makes flushes so slow that a starting gateway asks to register before it can queue its repairs.
fn with_slow_flushes(gateway: Gateway) -> Gateway {
    let strace = "strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=fdatasync \
                  -e inject=fdatasync:delay_exit=600000";
    let mut probe = weir_tests::tools::command(&format!("{strace} true"));
    if !probe.status().is_ok_and(|status| status.success()) {
        weir_tests::skipped("damaged metadata on a slow disk: strace does not work here");
        return gateway;
    }
    let words = strace.split_whitespace().map(Into::into);
    gateway.emulated(words.chain([release_binary().into()]).collect())
}

#[test]
fn damage_to_the_metadata_opens_nothing() {
    let mut gateway = Gateway::started("closed-damage");
    add_administrator(&gateway);
    weir(&gateway, "acl add chief all --topic payroll", "", true).success();
    weir(&gateway, "topic create later", "", true).success();
    gateway.stop();
    gateway.rot("User:chief");
    gateway.rot("payroll");
    // The first entries of the metadata, too: they hold the gateway's registration.
    gateway.rot("127.0.0.1");
    let mut gateway = with_slow_flushes(gateway);
    gateway.launch();
    let since = std::time::Instant::now();
    while code(&gateway, "/readyz", "") != Some(200) {
        assert!(since.elapsed() < WHOLE, "it never becomes ready");
        assert_ne!(code(&gateway, BACKUP, ""), Some(200), "a backup without a login");
    }
    check_backup_stays_closed(&gateway);
    gateway.try_serve(WHOLE).unwrap();
    assert!(gateway.log().contains("restoring them from the copy"), "{}", gateway.log());

    // The log itself has them again.
    gateway.stop();
    let mut gateway = gateway.emulated(vec![release_binary().into()]);
    fs::remove_file(gateway.data().join("access.copy")).unwrap();
    gateway.start();
    check_backup_stays_closed(&gateway);
    assert!(weir(&gateway, "acl list", "", true).success().contains("payroll"));
}

#[test]
fn a_gateway_that_has_lost_its_administrator_and_the_copy_requires_a_login() {
    let mut gateway = Gateway::started("closed-no-copy");
    weir(&gateway, "topic create earlier", "", false).success();
    add_administrator(&gateway);
    weir(&gateway, "user add device", "secret", true).success();
    gateway.stop();
    gateway.rot("User:chief");
    fs::remove_file(gateway.data().join("access.copy")).unwrap();
    for _ in 0..2 {
        gateway.start();
        assert_eq!(code(&gateway, BACKUP, "X-Forwarded-For: 192.0.2.7\r\n"), Some(401));
        gateway.stop();
    }
    gateway.start();
    weir(&gateway, "acl add device all --cluster", "", false).success();
    assert_eq!(code(&gateway, BACKUP, ""), Some(403));
}

/// Starts nginx in front of the console, with these lines beside `proxy_pass`; returns its port.
fn nginx(gateway: &Gateway, lines: &str) -> (Background, u16) {
    let (folder, port, to) = (gateway.folder().display(), free_port(), gateway.http_port);
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = kinds.map(|kind| format!("{kind}_temp_path {folder}/nginx;")).concat();
    let config = format!(
        "daemon off; master_process off; pid {folder}/nginx.pid; events {{}} \
         http {{ access_log off; {paths} server {{ listen 127.0.0.1:{port}; \
         location / {{ proxy_pass http://127.0.0.1:{to}; {lines} }} }} }}"
    );
    let file = format!("{folder}/nginx.conf");
    fs::write(&file, config).unwrap();
    let args = ["-e", &format!("{folder}/nginx.log"), "-c", &file];
    let running = Background::new(Command::new("/usr/sbin/nginx").args(args));
    wait_for("nginx listens", WHOLE, || TcpStream::connect(("127.0.0.1", port)).ok());
    (running, port)
}

fn curl(port: u16, path: &str, args: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-s", "-o", "/dev/null", "-w", "%{http_code}"]).args(args);
    run(curl.arg(format!("http://127.0.0.1:{port}{path}"))).success()
}

#[test]
fn a_visitor_behind_a_proxy_is_not_on_the_gateway() {
    let mut gateway = Gateway::new("closed-proxy").set("auth.anonymous=false");
    gateway.start();
    let (add, form) = ("/api/v1/users/chief/add", ["-d", "password=water"]);
    for lines in ["", "proxy_http_version 1.1; proxy_set_header Connection \"\";"] {
        let (_nginx, port) = nginx(&gateway, lines);
        assert_eq!([curl(port, STATUS, &[]), curl(port, add, &form)], ["401"; 2], "{lines}");
        assert_eq!(curl(port, "/healthz", &[]), "200");
    }
    gateway.weir(&["status"]).success();
    assert_eq!(curl(gateway.http_port, add, &form), "200");

    let login = ["-u", "chief:water"];
    assert_eq!(curl(gateway.http_port, STATUS, &login), "200");
    for (lines, expected) in [("", "403"), ("proxy_set_header X-Forwarded-Proto https;", "200")] {
        let (_nginx, port) = nginx(&gateway, lines);
        assert_eq!(curl(port, STATUS, &login), expected, "{lines}");
    }
}

#[test]
fn a_proxy_with_its_own_login_serves_an_open_gateway_and_opens_no_closed_one() {
    let gateway = Gateway::started("closed-proxy-login");
    let (users, jar) = (gateway.folder().join("users"), gateway.folder().join("cookies"));
    fs::write(&users, "ann:{PLAIN}proxy\n").unwrap();
    let basic = format!("auth_basic plant; auth_basic_user_file {};", users.display());
    let (login, jar) = (["-u", "ann:proxy"], jar.display().to_string());
    {
        let (_nginx, port) = nginx(&gateway, &basic);
        assert_eq!([curl(port, "/metrics", &login), curl(port, "/", &login)], ["200"; 2]);
        let json = ["-H", "Content-Type: application/json", "-d", r#"{"partitions": 2}"#];
        assert_eq!(curl(port, "/api/v1/topics/a/create", &[&login[..], &json].concat()), "200");
    }
    add_administrator(&gateway);
    let (_nginx, port) =
        nginx(&gateway, &format!("{basic} proxy_set_header Forwarded proto=https;"));
    assert_eq!(curl(port, BACKUP, &login), "401");
    let form = ["-d", "username=chief&password=water", "-c", &jar];
    assert_eq!(curl(port, "/login", &[&login[..], &form].concat()), "303");
    // The cookie is marked Secure, and this proxy only claims to use TLS.
    let cookies = fs::read_to_string(&jar).unwrap();
    let cookie = format!("weir={}", cookies.trim_end().rsplit('\t').next().unwrap());
    assert_eq!(curl(port, BACKUP, &[&login[..], &["-b", &cookie]].concat()), "200");
}

#[test]
fn other_users_of_the_machine_cannot_read_a_log() {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let mut gateway = Gateway::started("closed-files");
    let (log, folder) = (gateway.data().join("flash.log"), gateway.folder().to_path_buf());
    let path = |name: &str| folder.join(name).display().to_string();
    gateway.weir(&["backup", &path("backup")]).success();
    gateway.weir(&["restore", &path("backup"), "--data", &path("restored")]).success();
    gateway.weir(&["log", "format", &path("formatted"), "--bytes", "64MiB"]).success();
    add_administrator(&gateway);
    gateway.stop();
    for name in ["data/flash.log", "data/access.copy", "restored/flash.log", "formatted"] {
        assert_eq!(mode(&folder.join(name)), 0o600, "{name}");
    }
    // As earlier releases left it.
    fs::set_permissions(&log, fs::Permissions::from_mode(0o644)).unwrap();
    gateway.start();
    assert_eq!(mode(&log), 0o640);
}

#[test]
fn the_longest_password_works_everywhere_and_a_longer_one_is_rejected() {
    let gateway = Gateway::started("closed-password");
    let (longest, port) = ("%".repeat(4_096), gateway.http_port);
    let rejected = weir(&gateway, "user add ann", &format!("{longest}x\n"), false);
    assert!(rejected.stderr.contains("longer than 4096 bytes"), "{}", rejected.stderr);
    let form = format!("password={longest}x");
    assert_ne!(curl(port, "/api/v1/users/ann/add", &["--data-urlencode", &form]), "200");

    weir(&gateway, "user add ann", &format!("{longest}\r\n"), false).success();
    assert_eq!(curl(port, BACKUP, &["-u", &format!("ann:{longest}")]), "200");
    let form = ["-d", "username=ann", "--data-urlencode", &format!("password={longest}")];
    assert_eq!(curl(port, "/login", &form), "303");
    let mut publish = Command::new("mosquitto_pub");
    publish.args(["-p", &gateway.mqtt_port.to_string(), "-u", "ann", "-P", &longest]);
    run(publish.args(["-t", "a", "-m", "1", "-q", "1"])).success();
}
