//! `weir sql`: its formats, scripts, errors, followers and prompt.

use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use weir_tests::site::WHOLE;
use weir_tests::tools::{Output, run_with_input, signal};
use weir_tests::{Gateway, release_binary, wait_for, wait_patiently};

/// A program that runs beside the test, with its output so far.
pub struct Running {
    child: Child,
    output: Arc<Mutex<Vec<u8>>>,
    /// The length of the output that has been matched.
    seen: usize,
}

impl Running {
    pub fn new(command: &mut Command) -> Running {
        let (mut reader, writer) = std::io::pipe().unwrap();
        command.stdin(Stdio::piped()).stdout(writer.try_clone().unwrap()).stderr(writer);
        let output = Arc::new(Mutex::new(Vec::new()));
        let shared = output.clone();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = reader.read(&mut bytes) {
                shared.lock().unwrap().extend_from_slice(&bytes[..length]);
            }
        });
        Running { child: command.spawn().unwrap(), output, seen: 0 }
    }

    /// Waits for a text that follows the last one, and returns the output between the two.
    #[track_caller]
    pub fn expect(&mut self, text: &str) -> String {
        let unseen = || self.output.lock().unwrap()[self.seen..].to_vec();
        let find = || unseen().windows(text.len()).position(|it| it == text.as_bytes());
        let found = wait_patiently(WHOLE, find);
        let unseen = unseen();
        let Some(at) = found else { panic!("no {text:?} in {}", String::from_utf8_lossy(&unseen)) };
        self.seen += at + text.len();
        String::from_utf8_lossy(&unseen[..at]).into()
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        wait_for("the program ends", WHOLE, || self.child.try_wait().unwrap()).code()
    }

    fn send(&mut self, keys: &str) {
        self.child.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// A command that finds the gateway through its environment.
fn against(gateway: &Gateway, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("WEIR_BOOTSTRAP", gateway.bootstrap()).current_dir(gateway.folder());
    command.env("WEIR_HTTP", format!("{}:{}", gateway.host, gateway.http_port));
    command
}

fn weir(gateway: &Gateway, args: &[&str], input: &[u8]) -> Output {
    run_with_input(against(gateway, release_binary()).args(args), input)
}

/// Writes lines of the form `KEY|VALUE` to the topic `readings`.
pub fn produce(gateway: &Gateway, lines: &str) {
    weir(gateway, &["produce", "readings", "--key-separator", "|"], lines.as_bytes()).success();
}

pub fn with_readings(name: &str, lines: &str) -> Gateway {
    let gateway = Gateway::started(name);
    gateway.weir(&["topic", "create", "readings", "--partitions", "1"]).success();
    produce(&gateway, lines);
    gateway
}

#[test]
fn results_are_printed_as_a_table_json_or_csv_and_data_stays_text() {
    let readings = r#"温度|{"n": 7, "text": "=1+1"}
pump-12|{"n": -9007199254740993, "text": "a,\"b\"\n\u001b[2J\u009b"}
broken|{"n":
c|{"n": 1.5}
"#;
    let gateway = with_readings("sql-formats", readings);
    let select = "SELECT key, n, text FROM readings";
    let table = gateway.weir(&["sql", select]);
    assert!(table.stderr.contains("unreadable"), "{table:?}");
    let lines = [
        "key                      n  text",
        "温度                     7  =1+1",
        "pump-12  -9007199254740993  a,\"b\"\\n\u{fffd}[2J\u{fffd}",
        "c                      1.5  NULL",
    ];
    assert_eq!(table.success().lines().collect::<Vec<_>>(), lines);
    assert_eq!(
        gateway.weir(&["sql", "--csv", select]).success(),
        "key,n,text\r\n温度,7,'=1+1\r\npump-12,-9007199254740993,\"a,\"\"b\"\"\n\x1b[2J\u{9b}\"\r\n\
         c,1.5,\r\n"
    );
    let json = gateway.weir(&["sql", "--json", select]).success();
    assert!(json.chars().all(|c| c == '\n' || !c.is_control()), "{json:?}");
    let rows: Vec<Value> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let text = "a,\"b\"\n\x1b[2J\u{9b}";
    assert_eq!(rows[1], json!({ "key": "pump-12", "n": -9_007_199_254_740_993_i64, "text": text }));
    assert_eq!(rows[2], json!({ "key": "c", "n": 1.5, "text": null }));

    let time = "SELECT PARSE_TIMESTAMP('2026-01-02T03:04:05Z') AS t FROM readings LIMIT 1";
    assert_eq!(gateway.weir(&["sql", time]).success(), "t\n2026-01-02T03:04:05.000Z\n");
    assert_eq!(gateway.weir(&["sql", "--json", time]).success(), "{\"t\":1767323045000}\n");
    let none = "-- nothing matches\nSELECT key FROM readings WHERE n > 100";
    assert_eq!(gateway.weir(&["sql", none]).success(), "key\n");
}

#[test]
fn a_script_stops_at_its_first_error_and_points_to_it() {
    let gateway = with_readings("sql-scripts", "a|1\n");
    let script = "-- Süd; a comment\r\nCREATE STREAM one AS SELECT key, value FROM readings;\r\n\
                  SHOW TABLES;\tSELECT '°;', ROUNT(value) FROM readings;\r\n\
                  CREATE STREAM two AS SELECT key, value FROM readings;\r\n";
    let wide = format!("\u{feff}{script}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write::<_, Vec<u8>>(gateway.folder().join("plant.sql"), wide).unwrap();
    let output = weir(&gateway, &["sql", "-f", "plant.sql"], b"");
    let lines: Vec<&str> = output.stderr.lines().collect();
    assert_eq!((output.code, lines.len()), (Some(2), 3), "{output:?}");
    assert!(lines[0].starts_with("weir: plant.sql: line 3, column 27: "), "{output:?}");
    assert!(lines[0].contains("ROUND"), "{output:?}");
    assert_eq!(lines[1], "  SHOW TABLES; SELECT '°;', ROUNT(value) FROM readings;");
    assert_eq!(lines[2], "                            ^");
    let listed = weir(&gateway, &["sql", "--csv"], b"\xef\xbb\xbfSHOW QUERIES").success();
    assert!(listed.contains("\none,") && !listed.contains("\ntwo,"), "{listed}");
    wait_for("the status lists the query", WHOLE, || {
        let status = gateway.weir(&["status"]).success();
        status
            .lines()
            .any(|line| line.starts_with("one ") && line.contains("running"))
            .then_some(())
    });

    let long = format!("SELECT '{}' FROM readings", "x".repeat(300_000));
    for (args, input, code, words) in [
        (&["sql", "-f", "-"][..], script.as_bytes(), 1, "line 2, column"),
        (&["sql"], long.as_bytes(), 2, "64 KiB"),
        (&["sql"], b"\nSELECT 'S\xfcd'", 2, "line 2 is not UTF-8"),
        (&["sql", "--jsno"], b"", 2, "not an option"),
        (&["sql", "-f", "missing.sql"], b"", 1, "missing.sql"),
        (&["sql", "SELECT * FROM reading"], b"", 1, "readings"),
    ] {
        let output = weir(&gateway, args, input);
        assert!(output.code == Some(code) && output.stderr.contains(words), "{output:?}");
    }
}

#[test]
fn a_follower_ends_quietly_on_request_and_loudly_when_it_is_cut_off() {
    let mut gateway = with_readings("sql-follow", "old|1\n");
    let follow = || {
        let mut command = against(&gateway, release_binary());
        command.args(["sql", "--csv", "--follow", "SELECT key, value FROM readings"]);
        command
    };
    let mut followers = [Running::new(&mut follow()), Running::new(&mut follow())];
    followers.iter_mut().for_each(|follower| drop(follower.expect("key,value\r\n")));
    produce(&gateway, "new|2\n");
    followers.iter_mut().for_each(|follower| assert_eq!(follower.expect("new,2\r\n"), ""));
    signal(followers[0].child.id(), "INT");
    assert_eq!(followers[0].exit_code(), Some(0));

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut unread = follow().stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    // A process that another test is starting may briefly hold the other end of the pipe.
    wait_for("the broken pipe is noticed", WHOLE, || {
        produce(&gateway, "more|3\n");
        unread.try_wait().unwrap()
    });
    let output = unread.wait_with_output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");

    gateway.kill();
    followers[1].expect("cut off");
    assert_eq!(followers[1].exit_code(), Some(1));
}

#[test]
fn the_prompt_asks_for_the_password_once_survives_errors_and_keeps_a_history() {
    let gateway = with_readings("sql-prompt", "pump|20\n");
    weir(&gateway, &["user", "add", "ann"], b"water\n").success();
    let open = |options: &str| {
        // util-linux's `script` runs a command on a pseudo-terminal.
        let mut command = against(&gateway, "script");
        command.args(["-qec", &format!("exec \"$WEIR\" sql {options}"), "/dev/null"]);
        command.env("WEIR", release_binary()).env("TERM", "xterm").env("SHELL", "/bin/sh");
        Running::new(command.env("XDG_STATE_HOME", gateway.folder().join("state")))
    };
    let mut prompt = open("--user ann");
    prompt.expect("Password for ann: ");
    prompt.send("water\r");
    let mut check = |keys: &str, response: &str| {
        prompt.expect("weir> ");
        prompt.send(keys);
        let before = prompt.expect(response);
        assert!(!before.contains("Password"), "{before}");
    };
    check("help\r", "recall earlier statements");
    check("SELEC 1;\r", "did you mean SELECT?");
    check("SELECT 'never\r", "   -> ");
    prompt.send("\x03");
    prompt.expect("weir> ");
    prompt.send("SELECT value + 1000 AS sum, ';'\rFROM readings;\r");
    prompt.expect("1020");
    prompt.expect("weir> ");
    prompt.send("SELECT key FROM readings EMIT CHANGES;\r");
    prompt.expect("Ctrl-C stops");
    prompt.send("\x03");
    prompt.expect("Stopped.");
    prompt.expect("weir> ");
    prompt.send("exit\r");
    assert_eq!(prompt.exit_code(), Some(0));
    let history = gateway.folder().join("state/weir/sql_history");
    assert_eq!(history.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let mut prompt = open("");
    prompt.expect("weir> ");
    // Ctrl-R searches the history.
    prompt.send("\x12sum\r");
    prompt.expect("1020");
    prompt.expect("weir> ");
    prompt.send("\x04");
    assert_eq!(prompt.exit_code(), Some(0));
}
