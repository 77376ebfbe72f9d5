//! `weir demo`: its story, its screen, its verdict, and what it leaves behind.

use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;
use weir_tests::tools::{Output, run, run_for, signal};
use weir_tests::{Gateway, folder, installed, long, release_binary, root, wait_for};

const LIMIT: Duration = Duration::from_secs(300);

#[test]
fn the_story_fits_a_terminal_of_80_by_24() {
    let seconds = if long() { "60" } else { "2" };
    let output = on_terminal((24, 80), seconds, &[("LC_ALL", "C.UTF-8")]);
    assert!(output.contains("\x1b[32m") && output.contains('┌'), "{output}");
    let frames = frames(&output, (24, 80));
    assert!(frames.iter().any(|frame| frame.contains("Console  http://127.0.0.1:")), "{output}");
    let last = frames.last().unwrap();
    for text in ["a second Weir", "✓ 2 The link is cut", "kill -9", "0 lost, 0 duplicated"] {
        assert!(last.contains(text), "no {text:?} in\n{last}");
    }
    assert!(!last.contains("grew to 0") && last.contains(" 0 missing, 0 repeated"), "{last}");
}

#[test]
fn a_small_terminal_without_colours_or_utf8_gets_the_same_story() {
    let output = on_terminal((12, 40), "0", &[("LC_ALL", "C"), ("NO_COLOR", "1")]);
    assert!(output.is_ascii(), "{output}");
    assert!(output.split("\x1b[").skip(1).all(|it| it.starts_with(['H', 'K', 'J'])), "{output}");
    let last = frames(&output, (12, 40)).pop().unwrap();
    assert!(last.contains("The counts match") && last.contains("arrived"), "{last}");
}

#[test]
fn the_console_has_a_site_to_show_and_a_duplicate_at_the_centre_fails_the_demo() {
    let mut demo = Demo::start(&[]);
    let http = demo.line_after("Console: ");
    let gateway = demo.line_after("Gateway: Kafka ");
    let (gateway, centre) = (gateway.split(',').next().unwrap(), demo.line_after("Centre: Kafka "));
    // The story takes the gateway down for a while, so any command may need a retry.
    let eventually = |line: String, text: &str| {
        wait_for(text, LIMIT, || {
            let output = weir(&line).stdout;
            output.lines().find(|line| line.contains(text)).map(String::from)
        })
    };
    eventually(format!("status --http {http}"), "dashboard");
    let records = |topic| format!("consume {topic} --from-beginning --exit -b {gateway}");
    eventually(records("tasmota") + " --key", "tele/valve_1/LWT\tOffline");
    eventually(records("seed_store") + " --key", "freezer\t{\"battery\":1,");
    eventually(records("hourly_climate"), "\"humidity\":");

    let reading = eventually(records("tasmota") + " --json", "demo.reading");
    let reading: Value = serde_json::from_str(&reading).unwrap();
    let label = reading["headers"]["demo.reading"].as_str().unwrap();
    let value = reading["value"].as_str().map_or(reading["value"].to_string(), String::from);
    weir(&format!(
        "produce nursery.tasmota --header demo.reading={label} --value {value} -b {centre}"
    ))
    .success();
    signal(demo.child.id(), "TERM");
    assert_eq!(demo.line_after(" read, "), "0 missing, 1 repeated");
    assert_eq!(demo.exit_code(), Some(1));
}

#[test]
fn nothing_is_left_behind_however_the_demo_ends() {
    let endings = ["KILL", "KILL with its gateways", "HUP", "closed pipe", "INT", "TERM"];
    for ending in endings.into_iter().take(if long() { 6 } else { 4 }) {
        let mut demo = Demo::start(&[]);
        demo.line_after("Console: ");
        if long() {
            demo.line_after("Step 3 of 7");
        }
        assert!(!processes_in(&demo.temporary).is_empty());
        match ending {
            "closed pipe" => demo.lines = None,
            "KILL with its gateways" => demo.kill_with_gateways(),
            name => signal(demo.child.id(), name),
        }
        assert_eq!(demo.exit_code(), (!ending.starts_with("KILL")).then_some(0), "{ending}");
    }
}

#[test]
fn a_running_gateway_gets_only_the_demos_own_topics() {
    let gateway = Gateway::started("demo-load");
    let (kafka, mqtt) = (gateway.bootstrap(), format!("127.0.0.1:{}", gateway.mqtt_port));
    let mut demo = Demo::start(&["--rate", "3", "--bootstrap", &kafka, "--mqtt", &mqtt]);
    let records = wait_for("a reading", LIMIT, || {
        let output = weir(&format!("consume sensors --from-beginning --exit --key -b {kafka}"));
        Some(output.stdout).filter(|records| !records.is_empty())
    });
    signal(demo.child.id(), "INT");
    assert!(demo.line_after(" read, ").starts_with("0 missing, "));
    assert_eq!(demo.exit_code(), Some(0));
    assert!(records.lines().all(|it| it.starts_with("demo-")), "{records}");
}

fn weir(line: &str) -> Output {
    run(Command::new(release_binary()).args(line.split(' ')))
}

/// A demo with two sensors and plain output. Dropping it kills it.
struct Demo {
    child: Child,
    lines: Option<Lines<BufReader<ChildStdout>>>,
    temporary: PathBuf,
}

impl Demo {
    fn start(options: &[&str]) -> Demo {
        let temporary = folder("demo");
        // The tests may run under `nohup`, and the demo would then ignore SIGHUP too.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(release_binary()).args(["demo", "--sensors", "2"]);
        command
            .args(["--seconds", &LIMIT.as_secs().to_string()])
            .args(options)
            .env("TMPDIR", &temporary);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = Some(BufReader::new(child.stdout.take().unwrap()).lines());
        Demo { child, lines, temporary }
    }

    /// Reads up to a line that contains `text`, and returns the rest of that line.
    fn line_after(&mut self, text: &str) -> String {
        let mut lines = self.lines.as_mut().unwrap().map(Result::unwrap);
        let rest = lines.find_map(|line| Some(line.split_once(text)?.1.to_string()));
        rest.unwrap_or_else(|| panic!("the demo ended without printing {text:?}"))
    }

    /// Leaves the gateways no chance to clean up, and the demo none to restart them.
    fn kill_with_gateways(&self) {
        signal(self.child.id(), "STOP");
        let mut gateways = processes_in(&self.temporary);
        gateways.retain(|(_, line)| line.contains(".toml"));
        assert!(!gateways.is_empty());
        for (pid, _) in gateways {
            signal(pid, "KILL");
        }
        signal(self.child.id(), "KILL");
    }

    /// Also checks that nothing is left behind.
    fn exit_code(&mut self) -> Option<i32> {
        let status = wait_for("the demo's exit", LIMIT / 2, || self.child.try_wait().unwrap());
        check_nothing_is_left(&self.temporary);
        status.code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// Runs the story on a terminal with these rows and columns, and returns its raw output.
fn on_terminal(size: (usize, usize), seconds: &str, environment: &[(&str, &str)]) -> String {
    let temporary = folder("demo-terminal");
    let mut command = Command::new(installed("python").join("venv/bin/python3"));
    command.arg(root().join("tests/tests/demo/terminal.py"));
    command.args([size.0.to_string(), size.1.to_string()]).arg(release_binary());
    command.args(["demo", "--sensors", "2", "--seconds", seconds]).env("TMPDIR", &temporary);
    command.env("TERM", "xterm").env_remove("NO_COLOR").envs(environment.iter().copied());
    let output = run_for(&mut command, LIMIT).success();
    check_nothing_is_left(&temporary);
    output
}

/// Returns the text of each frame, and checks that none wraps or scrolls. The summary is part of
/// the last one.
fn frames(output: &str, (rows, columns): (usize, usize)) -> Vec<String> {
    let text = |raw: &str| {
        let mut pieces = raw.split('\x1b');
        let first = pieces.next().unwrap_or_default().to_string();
        let rest = pieces.map(|it| it.split_once(|c: char| c.is_ascii_alphabetic()).unwrap().1);
        rest.fold(first, |text, piece| text + piece)
    };
    let check = |raw: &str| {
        let frame = text(raw.split_once("\x1b[J").unwrap().0);
        assert!(frame.lines().count() < rows, "too high:\n{frame}");
        assert!(frame.lines().all(|line| line.chars().count() < columns), "too wide:\n{frame}");
        text(raw)
    };
    output.split("\x1b[H").skip(1).map(check).collect()
}

fn check_nothing_is_left(temporary: &Path) {
    wait_for("the children's exit", LIMIT, || processes_in(temporary).is_empty().then_some(()));
    fs::remove_dir(temporary).expect("the demo has removed its directory");
}

/// Returns the ids and command lines of the processes that name a file in the directory.
fn processes_in(directory: &Path) -> Vec<(u32, String)> {
    let prefix = format!("{}/", directory.display());
    let processes = fs::read_dir("/proc").unwrap().flatten().filter_map(|it| {
        let pid = it.file_name().to_str()?.parse().ok()?;
        Some((pid, fs::read_to_string(it.path().join("cmdline")).ok()?))
    });
    processes.filter(|(_, line)| line.contains(&prefix)).collect()
}
