//! `weir connector` against a real Kafka Connect worker, and the HTTP client of commands and of the
//! gateway against slow servers, proxies and TLS ports.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use weir_tests::tools::Background;
use weir_tests::{Gateway, folder, free_port, kafka, wait_for};

#[test]
fn connectors_are_seen_changed_and_restarted_from_the_gateway() {
    let (port, place) = (free_port(), folder("connect"));
    let mut gateway = Gateway::new("connect-gateway");
    gateway = gateway.set(&format!("connect.url=http://127.0.0.1:{port}"));
    gateway.start();
    let away = gateway.weir(&["connector", "list"]);
    assert!(away.stderr.contains("Kafka Connect: cannot reach 127.0.0.1"), "{}", away.stderr);
    gateway.weir(&["produce", "readings", "--value", "21.5"]).success();

    let (worker, archive, out) = (place.join("worker"), place.join("archive"), place.join("out"));
    let text = "org.apache.kafka.connect.storage.StringConverter";
    let lines = format!(
        "bootstrap.servers={}\nkey.converter={text}\nvalue.converter={text}\n\
         offset.storage.file.filename={}\nlisteners=http://127.0.0.1:{port}\n",
        gateway.bootstrap(),
        place.join("offsets").display()
    );
    fs::write(&worker, lines).unwrap();
    let lines = format!(
        "name=archive\nconnector.class=FileStreamSink\ntasks.max=1\ntopics=readings\nfile={}\n\
         consumer.override.auto.offset.reset=earliest\n",
        out.display()
    );
    fs::write(&archive, lines).unwrap();
    let mut connect = kafka::script();
    connect.args(["connect", "org.apache.kafka.connect.cli.ConnectStandalone"]);
    let _worker = Background::new(connect.args([&worker, &archive]));

    let list = || gateway.weir(&["connector", "list"]).stdout;
    let shows = |words: &str| {
        wait_for(words, Duration::from_secs(100), || list().contains(words).then_some(()));
    };
    let tell = |args: &[&str]| gateway.weir(&[&["connector"], args].concat()).success();
    shows("running  1 of 1 running");
    wait_for("the reading in the file", Duration::from_secs(60), || {
        fs::read_to_string(&out).ok().filter(|text| text == "21.5\n")
    });
    tell(&["pause", "archive"]);
    shows("paused");
    tell(&["resume", "archive"]);
    shows("running  1 of 1 run");
    assert!(tell(&["config", "archive"]).contains("topics = readings"));
    let page = |path: &str| gateway.http(path).unwrap().1;
    assert!(page("/connectors").contains("1 of 1 run"));
    assert!(page("/connectors?name=archive").contains("<dt>topics</dt><dd>readings</dd>"));
    // A folder is no file to write to: the task fails, and says why.
    tell(&["config", "archive", "--set", &format!("file={}", place.display())]);
    shows("archive: org.apache.kafka.connect.errors.ConnectException");
    tell(&["config", "archive", "--set", &format!("file={}", out.display())]);
    tell(&["restart", "archive"]);
    shows("running  1 of 1 run");
    let unknown = gateway.weir(&["connector", "pause", "nope"]);
    assert!(unknown.code == Some(1) && unknown.stderr.contains("nope"), "{}", unknown.stderr);
}

/// Starts a server that responds to every request with `body`, in chunks and after an informational
/// response. It takes `put_delay` for a PUT. Returns its port and the requests it receives.
fn chunked_server(body: &'static str, put_delay: Duration) -> (u16, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, (sender, requests)) = (listener.local_addr().unwrap().port(), channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let (mut reader, mut request) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut request).unwrap() > "\r\n".len() {}
            let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: "));
            let length = length.map_or(0, |length| length.parse().unwrap());
            reader.take(length).read_to_string(&mut request).unwrap();
            if request.starts_with("PUT") {
                std::thread::sleep(put_delay);
            }
            sender.send(request).ok();
            let chunks: String = body.chars().map(|c| format!("1\r\n{c}\r\n")).collect();
            let head = "HTTP/1.1 103 Early Hints\r\n\r\n\
                        HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            stream.write_all(format!("{head}{chunks}0\r\n\r\n").as_bytes()).unwrap();
        }
    });
    (port, requests)
}

#[test]
fn a_slow_worker_behind_a_proxy_with_a_login_is_reconfigured() {
    // Longer than a command waits for any other response.
    let (port, requests) = chunked_server(r#"{"name":"db","old":"1"}"#, Duration::from_secs(11));
    let password = folder("connect-password").join("password");
    fs::write(&password, "b\n").unwrap();
    let mut gateway = Gateway::new("connect-proxy")
        .set(&format!("connect.url=http://localhost:{port}/connect/"))
        .set("connect.username=a")
        .set(&format!("connect.password_file={}", password.display()));
    gateway.start();
    let args = ["connector", "config", "d b", "--set", "query=a=1&b", "--set", "old="];
    assert_eq!(gateway.weir(&args).success(), "d b: altered\n");
    let put = requests.try_iter().last().unwrap();
    assert!(put.starts_with("PUT /connect/connectors/d%20b/config HTTP/1.1\r\n"), "{put}");
    assert!(put.contains("Authorization: Basic YTpi\r\n"), "{put}");
    assert!(put.ends_with(r#"{"name":"db","query":"a=1&b"}"#), "{put}");
}

#[test]
fn a_command_reads_chunks_from_a_proxy_with_a_path() {
    let (port, requests) = chunked_server("[]", Duration::ZERO);
    let url = format!("http://localhost:{port}/gw1");
    let listed = Gateway::new("connect-chunks").weir(&["connector", "list", "--http", &url]);
    assert_eq!(listed.success(), "no connectors yet\n");
    assert!(requests.recv().unwrap().starts_with("GET /gw1/api/v1/connectors HTTP/1.1\r\n"));
}

#[test]
fn a_tls_error_names_the_option_or_key_that_fixes_it() {
    let port = free_port();
    let mut secure = Gateway::new("connect-tls").set(&format!("http.listen_tls=127.0.0.1:{port}"));
    secure.start();
    let (address, ca) = (format!("127.0.0.1:{port}"), secure.data().join("tls/ca.pem"));
    let ca = ca.to_str().unwrap();
    let status = |args: &[&str]| secure.weir(&[&["status"], args].concat());
    status(&["--http", &address, "--ca", ca]).success();
    let plain = status(&["--http", &address]).stderr;
    assert!(plain.contains("--ca"), "{plain}");
    let wrong_port = status(&["--ca", ca]).stderr;
    assert!(wrong_port.contains("http.listen_tls"), "{wrong_port}");

    // The other gateway stands in for a worker: a 404 from it shows that the handshake succeeded.
    let other = weir_tests::pki::Pki::new(&folder("connect-ca")).ca();
    for (ca, expected) in [(other.to_str().unwrap(), "connect.ca"), (ca, "responded with 404")] {
        let mut gateway = Gateway::new("connect-tls-client")
            .set(&format!("connect.url=https://{address}/none"))
            .set(&format!("connect.ca={ca}"));
        gateway.start();
        let error = gateway.weir(&["connector", "list"]).stderr;
        assert!(error.contains(expected), "{error}");
    }
}
