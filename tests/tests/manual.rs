//! Checks the manual: its configurations are valid, the getting-started page works as written, and
//! every link resolves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use weir_tests::tools::run;
use weir_tests::{Gateway, folder, release_binary, root};

#[test]
fn every_configuration_in_the_manual_is_valid() {
    let directory = folder("manual-configurations");
    let file = directory.join("weir.toml");
    let mut checked = 0;
    for page in manual() {
        for block in page.blocks().iter().filter(|block| block.language == "toml") {
            fs::write(&file, &block.text).unwrap();
            let check =
                run(Command::new(release_binary()).args(["config", "check", "-c"]).arg(&file));
            assert_eq!(check.code, Some(0), "{}:{}\n{}", page.name(), block.line, check.stderr);
            checked += 1;
        }
    }
    assert!(checked >= 10, "only {checked} configurations were found");
    fs::remove_dir_all(directory).unwrap();
}

/// Follows the page from top to bottom. A `toml` block is saved as `weir.toml`, an `sh` block sets
/// up the reader's terminals, and a `console` block shows commands with their output.
#[test]
fn the_getting_started_commands_print_what_the_page_shows() {
    let page = Page::read(root().join("edge-node/docs/start/tutorial.md"));
    let mut gateway = Gateway::new("manual-getting-started");
    let binary = release_binary().canonicalize().unwrap();
    std::os::unix::fs::symlink(binary, gateway.folder().join("weir")).unwrap();
    let mut checked = 0;
    for block in page.blocks() {
        match block.language {
            "toml" => gateway = gateway.config(&block.text),
            "sh" => block.text.lines().for_each(|line| set_up(&mut gateway, line)),
            "console" => {
                for example in format!("\n{}", block.text).split("\n$ ").skip(1) {
                    let (command, shown) = example.split_once('\n').unwrap_or((example, ""));
                    let printed = shell(&gateway, command);
                    assert!(is_shown(&printed, shown), "$ {command}\n{printed}\nnot:\n{shown}");
                    checked += 1;
                }
            }
            other => panic!("line {}: cannot check a block of {other:?}", block.line),
        }
    }
    assert!(checked >= 8, "only {checked} commands were found");
}

#[test]
fn every_relative_link_resolves() {
    let mut broken = Vec::new();
    let mut checked = 0;
    for page in pages_under(&root()) {
        for link in page.links() {
            if !page.resolves(&link) {
                broken.push(format!("{}: {link}", page.name()));
            }
            checked += 1;
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    assert!(checked >= 100, "only {checked} links were found");
}

#[test]
fn the_readme_links_to_every_page() {
    let links = Page::read(root().join("README.md")).links();
    for name in pages_under(&root()).iter().map(Page::name) {
        assert!(name == "README.md" || links.contains(&name), "README.md does not link to {name}");
    }
}

#[test]
fn wrong_output_and_broken_links_are_detected() {
    assert!(is_shown("a   12 s\nb\n", "a ... s\nb"));
    assert!(!is_shown("a 12 s\nb\n", "a ... s"));
    assert!(!is_shown("a 12 min\n", "a ... s"));
    assert!(!is_shown("21.55\n", "21.5"));
    assert!(!is_shown("", "21.5"));

    let readme = Page::read(root().join("README.md"));
    assert!(readme.resolves("#run-it") && readme.resolves("edge-node/docs/limits.md#before-login"));
    for link in ["#missing", "missing.md", "edge-node/docs/limits.md#missing", "edge-node#run-it"] {
        assert!(!readme.resolves(link), "{link}");
    }
}

/// Does what a line of an `sh` block does for the reader.
fn set_up(gateway: &mut Gateway, line: &str) {
    let has_config = gateway.folder().join("weir.toml").exists();
    match line {
        "cargo run --release" if !has_config => gateway.start(),
        "cargo run --release -- serve --config weir.toml" if has_config => {
            assert!(gateway.stop().success());
            gateway.start();
        }
        // `shell` sets the path, and `tests/run` installs the clients.
        "export PATH=$PWD/target/release:$PATH" => {}
        _ => assert!(line.starts_with("sudo apt-get install "), "cannot check `{line}`"),
    }
}

/// Runs a command with the gateway's ports in place of the default ones, and returns its output.
fn shell(gateway: &Gateway, command: &str) -> String {
    let http = format!("{}:{}", gateway.host, gateway.http_port);
    let command = command
        .replace("127.0.0.1:9092", &gateway.bootstrap())
        .replace("127.0.0.1:8080", &http)
        .replace("-p 1883 ", &format!("-p {} ", gateway.mqtt_port));
    let path = format!("{}:{}", gateway.folder().display(), std::env::var("PATH").unwrap());
    let mut bash = Command::new("bash");
    bash.args(["-o", "pipefail", "-c", &command]).current_dir(gateway.folder()).env("PATH", path);
    run(bash.env("WEIR_BOOTSTRAP", gateway.bootstrap()).env("WEIR_HTTP", http)).success()
}

/// Compares output with the page line by line, ignoring alignment. One `...` in a line of the page
/// matches any text.
fn is_shown(printed: &str, shown: &str) -> bool {
    let lines = |text: &str| -> Vec<String> {
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    let (printed, shown) = (lines(printed), lines(shown));
    let matches = |(printed, shown): (&String, &String)| match shown.split_once("...") {
        Some((start, end)) => printed.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => printed == shown,
    };
    printed.len() == shown.len() && printed.iter().zip(&shown).all(matches)
}

fn manual() -> Vec<Page> {
    pages_under(&root().join("edge-node/docs"))
}

/// Reads all Markdown files under a directory, except in build output and hidden directories.
fn pages_under(directory: &Path) -> Vec<Page> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            pages.extend(pages_under(&entry.path()));
        } else if name.ends_with(".md") {
            pages.push(Page::read(entry.path()));
        }
    }
    pages
}

/// A Markdown file.
struct Page {
    path: PathBuf,
    text: String,
}

/// A fenced code block.
struct Block<'a> {
    language: &'a str,
    /// The line number of the opening fence.
    line: usize,
    text: String,
}

impl Page {
    fn read(path: PathBuf) -> Page {
        Page { text: fs::read_to_string(&path).unwrap(), path }
    }

    /// The path relative to the root of the repository.
    fn name(&self) -> String {
        self.path.strip_prefix(root()).unwrap().display().to_string()
    }

    fn blocks(&self) -> Vec<Block<'_>> {
        let mut blocks = Vec::new();
        let mut lines = self.text.lines().zip(1..);
        while let Some((text, line)) = lines.next() {
            let Some(language) = fence(text) else { continue };
            let body = lines.by_ref().take_while(|(text, _)| fence(text).is_none());
            let text = body.flat_map(|(text, _)| [text, "\n"]).collect();
            blocks.push(Block { language, line, text });
        }
        blocks
    }

    /// The lines outside code blocks.
    fn prose(&self) -> impl Iterator<Item = &str> {
        let mut is_code = false;
        self.text.lines().filter(move |line| {
            let is_fence = fence(line).is_some();
            is_code ^= is_fence;
            !is_code && !is_fence
        })
    }

    /// The targets of all relative links.
    fn links(&self) -> Vec<String> {
        let targets = self.prose().flat_map(|line| line.split("](").skip(1));
        let targets = targets.filter_map(|rest| Some(rest.split_once(')')?.0));
        targets.filter(|target| !target.contains("://")).map(String::from).collect()
    }

    /// The anchors that GitHub generates for headings: lower case, without punctuation, and with
    /// hyphens for spaces.
    fn anchors(&self) -> Vec<String> {
        let anchor = |heading: &str| {
            let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
        };
        self.prose().filter(|line| line.starts_with('#')).map(anchor).collect()
    }

    fn resolves(&self, link: &str) -> bool {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let path = match file {
            "" => self.path.clone(),
            _ => self.path.parent().unwrap().join(file),
        };
        match anchor {
            "" => path.exists(),
            _ => path.is_file() && Page::read(path).anchors().iter().any(|name| name == anchor),
        }
    }
}

/// Returns the language of a code fence, or `None` if the line is not a fence.
fn fence(line: &str) -> Option<&str> {
    line.trim().strip_prefix("```")
}
