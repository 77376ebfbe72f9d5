//! Checks the manual: its configurations are valid, the tutorial and the how-to pages work as
//! written, and every link resolves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use weir_tests::tools::{python, run, run_for};
use weir_tests::{folder, installed, release_binary, root, skipped};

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

#[test]
fn the_tutorial_leads_from_a_sensor_to_the_centre_and_back() {
    follow("start/tutorial.md");
}

#[test]
fn devices_may_use_their_own_topics_and_no_others() {
    follow("how-to/devices.md");
}

#[test]
fn an_alarm_reaches_a_relay_and_a_phone() {
    follow("how-to/alarms.md");
}

#[test]
fn the_spreadsheet_has_the_consumption_of_local_days() {
    follow("how-to/spreadsheet.md");
}

#[test]
fn readings_reach_an_influxdb_with_logins() {
    if !installed("databases").join("databases/usr/bin/influxd").exists() {
        return skipped("how-to/influxdb.md as written: InfluxDB is not installed");
    }
    follow("how-to/influxdb.md");
}

#[test]
fn either_of_two_gateways_takes_readings_without_the_other() {
    follow("how-to/two-gateways.md");
}

#[test]
fn devices_carry_on_after_a_card_is_replaced() {
    follow("how-to/replace-a-card.md");
}

#[test]
fn every_guide_has_a_scenario_and_wrong_output_is_detected() {
    run(python("manual/run.py").arg("--check")).success();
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
fn broken_links_are_detected() {
    let readme = Page::read(root().join("README.md"));
    assert!(readme.resolves("#run-it") && readme.resolves("edge-node/docs/limits.md#before-login"));
    for link in ["#missing", "missing.md", "edge-node/docs/limits.md#missing", "edge-node#run-it"] {
        assert!(!readme.resolves(link), "{link}");
    }
}

/// Runs a page's code blocks on machines with the package's configuration, and checks the result.
pub(crate) fn follow(page: &str) {
    const NO_NAMESPACES: i32 = 77;
    let directory = folder("manual-page");
    let mut runner = python("manual/run.py");
    runner.arg(release_binary()).arg(&directory).arg(page);
    let output = run_for(&mut runner, Duration::from_secs(600));
    if output.code == Some(NO_NAMESPACES) {
        skipped(&format!("{page} as written: no namespaces or no overlay file system"));
    } else {
        assert_eq!(output.code, Some(0), "{page}\n{}\n{}", output.stdout, output.stderr);
    }
    fs::remove_dir_all(directory).unwrap();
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
