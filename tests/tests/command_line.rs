//! The command line as the manual describes it: tables, JSON output and exit codes.

use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;
use weir_protocol::wire::encode_request;
use weir_protocol::wire::fetch::{FetchPartition, FetchRequest, FetchTopic};
use weir_tests::tools::{command, run, run_for, run_with_input, signal};
use weir_tests::{Gateway, release_binary, wait_for};

fn json(gateway: &Gateway, args: &[&str]) -> Value {
    let text = gateway.weir(&[args, &["--json"]].concat()).success();
    serde_json::from_str(&text).unwrap_or_else(|e| panic!("{args:?}: {e}\n{text}"))
}

#[test]
fn topics_are_created_listed_described_and_deleted() {
    let gateway = Gateway::started("cli-topics");
    gateway.weir(&["topic", "create", "readings", "--partitions", "3"]).success();
    let table = gateway.weir(&["topic", "list"]).success();
    assert!(table.lines().any(|l| l.contains("readings") && l.contains('3')), "{table}");
    let again = gateway.weir(&["topic", "create", "readings"]);
    assert_eq!(again.code, Some(1));
    assert!(again.stderr.contains("exists"), "{}", again.stderr);
    let described = json(&gateway, &["topic", "describe", "readings"]);
    assert!(described.to_string().contains("readings"), "{described}");
    gateway.weir(&["topic", "delete", "readings"]).success();
    assert!(!gateway.weir(&["topic", "list"]).success().contains("readings"));
}

#[test]
fn records_are_produced_and_consumed_by_a_group_that_is_described_and_reset() {
    let gateway = Gateway::started("cli-records");
    gateway.weir(&["topic", "create", "t", "--partitions", "2"]).success();
    let mut produce = Command::new(release_binary());
    produce.args(["produce", "t", "--bootstrap", &gateway.bootstrap()]);
    let lines: String = (0..30).map(|i| format!("line {i}\n")).collect();
    run_with_input(&mut produce, lines.as_bytes()).success();
    let consume = ["consume", "t", "--group", "g", "--from-beginning", "--count", "30"];
    let mut got: Vec<String> = gateway.weir(&consume).success().lines().map(String::from).collect();
    let mut want: Vec<String> = lines.lines().map(String::from).collect();
    got.sort();
    want.sort();
    assert_eq!(got, want);
    assert!(gateway.weir(&["group", "list"]).success().contains('g'));
    let described = json(&gateway, &["group", "describe", "g"]).to_string();
    assert!(described.contains("\"lag\":0"), "{described}");
    gateway.weir(&["group", "reset", "g", "--topic", "t", "--to", "earliest"]).success();
    let behind = json(&gateway, &["group", "describe", "g"]);
    let oldest = behind[0]["offsets"][0]["oldest_waiting_ms"].as_u64().unwrap();
    assert!(oldest < 120_000, "{behind}");
    // A scrape leaves out the ages that it cannot read in time.
    wait_for("the metrics have the ages of records", Duration::from_secs(60), || {
        let metrics = gateway.http("/metrics")?.1;
        let ages = metrics.matches("\nweir_group_oldest_waiting_seconds").count();
        (ages == 2 && metrics.contains("weir_topic_newest_record_seconds")).then_some(())
    });
    let consume =
        |count: &str| gateway.weir(&["consume", "t", "--group", "g", "--count", count]).success();
    let both = consume("1") + &consume("29");
    let mut got: Vec<&str> = both.lines().collect();
    got.sort_unstable();
    assert_eq!(got, want, "what was not printed is not committed");
}

/// The first things that users look for: a sensor's latest value, silent sensors, and an hour of
/// readings as a table.
#[test]
fn readings_are_found_in_one_command() {
    let gateway = Gateway::started("cli-last");
    for (topic, value) in [("hall/1/temp", "20"), ("hall/1/temp", "-3.5"), ("hall/2/temp", "=1+1")]
    {
        let line = format!("mosquitto_pub -p {} -q 1 -t {topic} -m {value}", gateway.mqtt_port);
        run(&mut command(&line)).success();
    }
    let last = json(&gateway, &["last", "hall/+/temp"]);
    assert_eq!(last["hall/1/temp"]["value"], "-3.5", "{last}");
    assert_eq!(last.as_object().unwrap().len(), 2);
    gateway.weir(&["produce", "boiler", "--value", "61"]).success();
    assert_eq!(json(&gateway, &["last", "boiler"])["boiler"]["value"], "61", "it has no key");
    gateway.weir(&["topic", "delete", "boiler"]).success();
    let one = gateway.weir(&["last", "hall/2/#"]).success();
    assert!(one.contains("=1+1") && !one.contains("hall/1"), "{one}");
    assert!(gateway.weir(&["last", "--silent", "1h"]).success().contains("no sensor"));

    let table = gateway.weir(&["consume", "--since", "1h", "--format", "csv"]).success();
    let mut lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.remove(0), "time,topic,partition,offset,key,value,mqtt_topic");
    lines.sort_by_key(|line| line.rsplit(',').nth(1));
    let ends = [",'=1+1,hall/2/temp", ",-3.5,hall/1/temp", ",20,hall/1/temp"];
    for (line, end) in lines.iter().zip(ends) {
        assert!(line.contains(",sensors,") && line.ends_with(end), "{table}");
    }
    assert_eq!(lines.len(), 3);
    let before = ["consume", "--since", "2h", "--until", "1h", "--format", "csv"];
    assert_eq!(gateway.weir(&before).success().lines().count(), 1);
    let wrong = gateway.weir(&["consume", "--since", "yesterday"]);
    assert!(wrong.code == Some(2) && wrong.stderr.contains("90min"), "{}", wrong.stderr);
}

/// Files from Windows, binary values, and a bad line in the middle.
#[test]
fn what_is_produced_comes_out_as_it_was_meant() {
    let gateway = Gateway::started("cli-bytes");
    let produce = |topic: &str, args: &[&str], input: &[u8]| {
        let mut produce = Command::new(release_binary());
        produce.args(["produce", topic, "--bootstrap", &gateway.bootstrap()]).args(args);
        run_with_input(&mut produce, input)
    };
    let consume = |topic: &str, args: &[&str]| {
        let mut consume = Command::new(release_binary());
        consume.args(["consume", topic, "--bootstrap", &gateway.bootstrap(), "--exit"]).args(args);
        consume.output().unwrap().stdout
    };
    let windows = "\u{feff}plant/temp:21.5\r\nplant/temp:-3\r\n\r\n".as_bytes();
    produce("keyed", &["-K", ":"], windows).success();
    assert_eq!(consume("keyed", &["--key"]), b"plant/temp\t21.5\nplant/temp\t-3\n");
    produce("keyed", &["--key", "-1", "--value", "-3.5"], b"").success();
    assert_eq!(consume("keyed", &["--key", "--offset", "-1"]), b"-1\t-3.5\n");

    let picture: Vec<u8> = (128..=255).collect();
    produce("pictures", &[], &picture).success();
    assert_eq!(consume("pictures", &[]), [&picture[..], b"\n"].concat());
    let json: Value = serde_json::from_slice(&consume("pictures", &["--json"])).unwrap();
    assert!(json["value_base64"].as_str().unwrap().starts_with("gIGC"), "{json}");

    for (input, words) in [
        (&b"a:1\nb:2\nc3\nd:4\n"[..], &["line 3 has no \":\"", "tail -n +3"][..]),
        (b"a:1\ntemp\xe9rature:2\n", &["line 2", "code page", "tail -n +2"]),
        (b"\xff\xfea\0:\x001\0\n\0", &["line 1", "UTF-16", "iconv"]),
    ] {
        let topic = format!("bad-{}", input.len());
        let stopped = produce(&topic, &["-K", ":"], input);
        assert_eq!(stopped.code, Some(1));
        for word in words {
            assert!(stopped.stderr.contains(word), "{word}: {}", stopped.stderr);
        }
        let written = input.iter().take_while(|byte| **byte != 0xff && **byte != 0xe9);
        let whole = written.filter(|byte| **byte == b'\n').count().min(2);
        assert_eq!(consume(&topic, &[]).iter().filter(|byte| **byte == b'\n').count(), whole);
    }
}

/// Each consumer fetches 8 MiB and reads nothing, like a hung dashboard. Together they may use only
/// part of the memory, and another consumer must still make progress.
#[test]
fn consumers_that_do_not_read_cost_little_and_hold_up_nobody() {
    let gateway = Gateway::started("cli-unread");
    let mut produce = Command::new(release_binary());
    produce.args(["produce", "t", "--bootstrap", &gateway.bootstrap()]);
    run_with_input(&mut produce, [&[b'x'; 999][..], b"\n"].concat().repeat(9_000).as_slice())
        .success();
    let partition = FetchPartition { partition_max_bytes: 8 << 20, ..FetchPartition::default() };
    let topic = FetchTopic { topic: "t".into(), partitions: vec![partition], ..Default::default() };
    let request = FetchRequest { max_bytes: 8 << 20, topics: vec![topic], ..Default::default() };
    let frame: Vec<u8> =
        encode_request(&request, 11, 1, None).0.iter().flatten().copied().collect();
    let held: Vec<TcpStream> = (0..60)
        .map(|_| {
            let mut client = TcpStream::connect(gateway.bootstrap()).unwrap();
            client.write_all(&frame).unwrap();
            client
        })
        .collect();
    let consume = ["consume", "t", "--from-beginning", "--count", "9000"];
    assert_eq!(gateway.weir(&consume).success().lines().count(), 9_000);
    let resident = gateway.status()["process"]["resident_bytes"].as_u64().unwrap();
    assert!(resident < 120 << 20, "{} MiB", resident >> 20);
    drop(held);
}

/// A script that pipes a sensor into `weir produce` sends each line as a batch of its own.
#[test]
fn producing_many_batches_needs_no_more_file_descriptors_than_one() {
    let gateway = Gateway::started("cli-trickle");
    let script = r#"for line in $(seq 100); do echo "$line"; sleep 0.02; done |
        (ulimit -n 40; "$0" produce t --bootstrap "$1")"#;
    let mut shell = Command::new("sh");
    run(shell.args(["-c", script]).arg(release_binary()).arg(gateway.bootstrap())).success();
    let consume = ["consume", "t", "--from-beginning", "--count", "100"];
    assert_eq!(gateway.weir(&consume).success().lines().count(), 100);
}

#[test]
fn an_error_output_that_is_full_changes_no_exit_code() {
    let mut status = Command::new(release_binary());
    status.args(["status", "--http", "127.0.0.1:1"]).stderr(File::create("/dev/full").unwrap());
    assert_eq!(status.status().unwrap().code(), Some(1));
}

#[test]
fn help_is_there_and_wrong_usage_is_two() {
    let weir = |args: &[&str]| run(Command::new(release_binary()).args(args));
    for args in [&["--help"][..], &["serve", "--help"], &["topic", "--help"], &["log", "--help"]] {
        assert!(weir(args).success().len() > 200, "{args:?}");
    }
    assert_eq!(weir(&["frobnicate"]).code, Some(2));
    assert_eq!(weir(&["topic", "create"]).code, Some(2));
    let nobody = weir(&["topic", "list", "--bootstrap", "127.0.0.1:1"]);
    assert_eq!(nobody.code, Some(1));
    assert!(nobody.stderr.contains("127.0.0.1:1"), "{}", nobody.stderr);
}

#[test]
fn metrics_health_and_status_are_served() {
    let gateway = Gateway::started("cli-http");
    run(&mut command(&format!("mosquitto_pub -p {} -t a -m 1 -q 1", gateway.mqtt_port))).success();
    assert_eq!(gateway.http("/healthz").unwrap().0, 200);
    let (code, metrics) = gateway.http("/metrics").unwrap();
    assert_eq!(code, 200);
    for line in metrics.lines().filter(|l| !l.starts_with('#') && !l.is_empty()) {
        let (name, value) = line.rsplit_once(' ').expect("a name and a value");
        assert!(name.starts_with("weir_") || name.starts_with("process_"), "{line}");
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
    assert!(gateway.status().to_string().contains("sensors"));
    assert_eq!(gateway.http("/nothing").unwrap().0, 404);
    let (code, page) = gateway.http("/").unwrap();
    assert!(code == 200 && page.contains("<html"), "{code}");
    assert!(
        !page.contains("http://") && !page.contains("https://"),
        "the console loads nothing else"
    );
}

#[test]
fn a_url_as_curl_sends_it_is_accepted_twice_on_one_connection() {
    let gateway = Gateway::started("cli-same-url");
    let stream = TcpStream::connect(("127.0.0.1", gateway.http_port)).unwrap();
    let lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let mut statuses = lines.filter(|line| line.contains("HTTP/1.1"));
    for _ in 0..2 {
        let request = b"GET /api/v1/topics/sensors/records?where=battery<20 HTTP/1.1\r\n\r\n";
        (&stream).write_all(request).unwrap();
        let status = statuses.next().unwrap();
        assert!(!status.contains("400 Bad"), "{status}");
    }
}

#[test]
fn a_reload_says_what_a_restart_would_change() {
    let mut gateway = Gateway::new("cli-reload").config("");
    gateway.start();
    for (text, said) in [
        ("[http]\nhost_names = [\"gw.example\"]\n", "now in effect: http.host_names"),
        ("[flash]\nscrub_days = 3\n", "restart the gateway to apply [flash]"),
        ("[flash]\nscrub = 3\n", "a restart would fail"),
        ("# The gateway of the no", "has no settings"),
    ] {
        gateway.reconfigure(|_| text.into());
        signal(gateway.pid(), "HUP");
        wait_for(said, Duration::from_secs(10), || gateway.log().contains(said).then_some(()));
    }
}

/// A rule takes effect immediately, and a subscriber receives the messages before and after it.
#[test]
fn mqtt_rules_change_while_kafka_clients_stay() {
    let mut gateway = Gateway::new("cli-reload-mqtt").config("");
    gateway.start();
    let port = gateway.mqtt_port;
    let listen = format!("mosquitto_sub -p {port} -i panel -c -q 2 -t # -C 2 -W 60");
    let panel = std::thread::spawn(move || run(&mut command(&listen)).success());
    let say = |value: &str| {
        let line = format!("mosquitto_pub -p {port} -q 2 -t plant/temp -m {value}");
        wait_for("it is published", Duration::from_secs(20), || {
            (run(&mut command(&line)).code == Some(0)).then_some(())
        });
    };
    wait_for("the panel is there", Duration::from_secs(10), || {
        (gateway.status()["mqtt"]["subscribers"] == 1).then_some(())
    });
    say("1");
    let rule = "[[mqtt.rule]]\nfilter = \"plant/#\"\ntopic = \"plant\"\n";
    gateway.reconfigure(|_| rule.into());
    signal(gateway.pid(), "HUP");
    let said = "now in effect: [mqtt]";
    wait_for(said, Duration::from_secs(10), || gateway.log().contains(said).then_some(()));
    say("2");
    assert_eq!(panel.join().unwrap(), "1\n2\n");
    assert_eq!(gateway.weir(&["consume", "plant", "--exit"]).success(), "2\n");
    let taken = format!("[mqtt]\nwebsocket = \"127.0.0.1:{}\"\n", gateway.kafka_port);
    gateway.reconfigure(|_| taken.clone());
    signal(gateway.pid(), "HUP");
    let said = "MQTT continues with the previous settings";
    wait_for(said, Duration::from_secs(10), || gateway.log().contains(said).then_some(()));
    say("3");
    assert!(gateway.weir(&["consume", "plant", "--exit"]).success().ends_with("3\n"));
}

#[test]
fn a_gateway_that_is_told_to_stop_while_it_starts_stops() {
    let mut gateway = Gateway::started("cli-stop-early");
    gateway.stop();
    for ms in (40..240).step_by(20) {
        gateway.launch();
        std::thread::sleep(Duration::from_millis(ms));
        // Fails if the gateway keeps running.
        gateway.stop();
    }
}

#[test]
fn an_offline_log_is_checked_and_described() {
    let mut gateway = Gateway::started("cli-log");
    run(&mut command(&format!("mosquitto_pub -p {} -t a -m 1 -q 1", gateway.mqtt_port))).success();
    gateway.kill();
    let data = gateway.data();
    for what in ["check", "stat", "dump"] {
        let output =
            run(Command::new(release_binary()).args(["log", what]).arg("--data").arg(&data));
        assert!(!output.success().is_empty(), "log {what} said nothing");
    }
}

#[test]
fn the_demo_reads_everything_that_was_acknowledged() {
    let mut demo = Command::new(release_binary());
    demo.args(["demo", "--seconds", "5"]);
    let output = run_for(&mut demo, std::time::Duration::from_secs(300)).success();
    assert!(output.lines().count() > 3, "{output}");
}

#[test]
fn an_mqtt_topic_in_place_of_a_kafka_topic_gets_a_hint_that_works() {
    let gateway = Gateway::started("cli-mixed-up");
    let topic = "zigbee2mqtt/ann's freezer";
    let produce = ["produce", "sensors", "--key", topic, "--value", "-19"];
    gateway.weir(&produce).success();
    for name in [topic, "zigbee2mqtt/#", "+/ann's freezer"] {
        let failed = gateway.weir(&["sql", &format!("SELECT value FROM \"{name}\"")]).stderr;
        let hint = failed.lines().next().and_then(|it| it.split_once("Try ")).expect(&failed).1;
        let rows = gateway.weir(&["sql", &format!("SELECT value {hint}")]).success();
        assert!(rows.contains("-19"), "{hint}: {rows}");

        let failed = gateway.weir(&["consume", name]).stderr;
        let condition = failed.split_once("weir consume sensors --where \"").expect(&failed).1;
        let condition = condition.trim_end().trim_end_matches('"');
        let consume = ["consume", "sensors", "--exit", "--where", condition];
        assert_eq!(gateway.weir(&consume).success(), "-19\n");
    }

    let file = gateway.folder().join("sink.toml");
    let warnings = |pattern: &str| {
        let sink =
            format!("[[sink]]\nname = 'a'\nurl = 'http://127.0.0.1'\ntopics = ['{pattern}']");
        std::fs::write(&file, sink).unwrap();
        let check = gateway.weir(&["config", "check", file.to_str().unwrap()]);
        assert_eq!(check.code, Some(0));
        check.stdout + &check.stderr
    };
    assert!(warnings("tele/#").contains(r#"Write topics = ["sensors"]"#));
    assert!(!warnings("plant-[^/]*").contains("MQTT"));
}

#[test]
fn the_status_and_the_console_lead_to_the_remedy_of_a_problem() {
    let mirror = "[[mirror]]\nname = 'up'\nbootstrap = ['127.0.0.1:1']\ntopics = ['sensors']";
    let mut gateway = Gateway::new("cli-remedies").config(mirror);
    gateway.start();
    gateway.weir(&["mirror", "pause", "up"]).success();
    wait_for("the warning", Duration::from_secs(30), || {
        let status = gateway.weir(&["status"]).success();
        (status.contains("MIRROR PAUSED") && status.contains("weir explain")).then_some(())
    });
    let explained = gateway.weir(&["explain", "mirror", "paused"]).success();
    assert!(explained.contains("weir mirror resume") && !explained.contains('`'), "{explained}");
    assert_eq!(gateway.weir(&["explain", "nothing"]).code, Some(2));

    let link = "problems?label=MIRROR%20PAUSED";
    wait_for("the link", Duration::from_secs(30), || {
        gateway.http("/").filter(|(_, page)| page.contains(link))
    });
    assert!(gateway.http(&format!("/{link}")).unwrap().1.contains("weir mirror resume"));
}
