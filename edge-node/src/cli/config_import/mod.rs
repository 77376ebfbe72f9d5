//! `weir config import`: converts a Mosquitto configuration into a `weir.toml`.
//!
//! The result never admits an MQTT client, or grants it a permission, that Mosquitto would not.
//! Where Weir cannot express a restriction, the listener stays closed and the report says why. The
//! report names options but not their values, which may be passwords.

mod bridges;
mod defaults;
mod listeners;

use super::Outcome;
use super::args::config::ImportArgs;
use super::output::{plain, print_folded};
use crate::config;
use crate::storage::sync_directory_of;
use listeners::Listeners;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use weir_admin::mosquitto::{Conf, Document, Fate, limits};

/// A file next to the configuration that only the gateway may read, such as a bridge's password.
struct PrivateFile {
    path: PathBuf,
    text: String,
}

pub fn command(args: &ImportArgs) -> Outcome {
    // Errors quote the user's files, which may contain control characters.
    print_folded(&import(args).map_err(|why| plain(&why.replace('\n', "; ")))?)
}

/// Writes the files, and returns the report.
fn import(args: &ImportArgs) -> Result<String, String> {
    let conf = Conf::read(&args.file)?;
    let absolute =
        |path: &Path| std::path::absolute(path).map_err(|error| cannot_write(path, &error));
    let output = absolute(&args.output)?;
    let data = args.data.as_deref().map(absolute).transpose()?.or_else(|| replaced_data(&output));
    let mut document = Document::default();
    if let Some(data) = &data {
        document.section("[node]");
        document.string("data", &data.to_string_lossy());
    }
    let files = convert(&conf, &output, &mut document)?;
    let paths: Vec<&PathBuf> =
        [&output].into_iter().chain(files.iter().map(|it| &it.path)).collect();
    paths.iter().try_for_each(|path| check_target(path, &conf, args.force))?;

    // The gateway must read these files, and it runs as the owner of its data directory.
    let owner = data.and_then(|data| data.metadata().ok()).map(|it| it.uid());
    let mut drafts = Vec::new();
    for PrivateFile { path, text } in &files {
        let draft = Draft::write(path, text, 0o600)?;
        if owner.is_none() || fchown(&draft.file, owner, None).is_err() {
            document.private_file(&path.to_string_lossy());
        }
        drafts.push(draft);
    }
    let report = report(&conf, &document);
    let comments: String =
        report.lines().map(|it| format!("# {it}").trim_end().to_string() + "\n").collect();
    let source = plain(&args.file.to_string_lossy());
    let text = format!("# Imported from {source}.\n{}\n{comments}", document.text());
    let draft = Draft::write(&output, &text, 0o644)?;
    config::load(Some(&draft.temporary), std::iter::empty(), &[])
        .map_err(|why| format!("nothing was written, because the result is not valid: {why}"))?;
    drafts.iter().chain([&draft]).try_for_each(Draft::publish)?;
    let written = paths.iter().map(|path| format!("wrote {}\n", plain(&path.to_string_lossy())));
    Ok(written.collect::<String>() + &report)
}

fn convert(
    conf: &Conf,
    output: &Path,
    document: &mut Document,
) -> Result<Vec<PrivateFile>, String> {
    let listeners = Listeners::choose(conf)?;
    document.section("[mqtt]");
    listeners.write_addresses(document);
    limits::write(conf, &listeners.blocks(), document)?;
    let mut files = listeners.write_auth(output, document)?;
    listeners.write_tls(document);
    // Mosquitto has no such listeners, so they stay on loopback. Its WebSocket port is often 8080.
    let others = [("[kafka]", 9092, "WEIR_BOOTSTRAP"), ("[http]", 8080, "WEIR_HTTP")];
    for (header, port, variable) in others {
        let free = listeners.free_port(port);
        document.section(header);
        document.string("listen", &format!("127.0.0.1:{free}"));
        if free != port {
            document.remark(&format!(
                "Port {port} is taken, so `weir` commands need {variable}=127.0.0.1:{free}."
            ));
        }
    }
    files.extend(bridges::write(conf, output, document)?);
    defaults::report(conf, &listeners, document);
    Ok(files)
}

/// The data directory of the configuration that is about to be replaced.
fn replaced_data(output: &Path) -> Option<PathBuf> {
    let text = output.is_file().then(|| weir_net::text::read(output, 16 << 20))?.ok()?;
    let table: toml::Table = text.parse().ok()?;
    Some(table.get("node")?.get("data")?.as_str()?.into())
}

fn check_target(path: &Path, conf: &Conf, force: bool) -> Result<(), String> {
    let Ok(metadata) = path.symlink_metadata() else { return Ok(()) };
    let real = path.canonicalize().ok();
    let named = conf.lines.iter().map(|line| conf.resolve(&line.value));
    let mut inputs = conf.files.iter().cloned().chain(named);
    let problem = if real.is_some() && inputs.any(|input| input.canonicalize().ok() == real) {
        "belongs to Mosquitto's configuration: choose another --output"
    } else if !metadata.is_file() && !metadata.is_symlink() || path.exists() && !path.is_file() {
        "is not a regular file: choose another --output"
    } else if force {
        return Ok(());
    } else {
        "already exists: choose another --output, or replace it with --force"
    };
    Err(format!("{} {problem}. Nothing was written", path.display()))
}

fn report(conf: &Conf, document: &Document) -> String {
    let (mut skipped, mut changed) = (Vec::new(), Vec::new());
    for line in conf.lines.iter() {
        match line.fate() {
            Fate::Imported => {}
            Fate::Changed(how) => changed.push(line.error(&how)),
            Fate::Skipped(why) => skipped.push(line.error(&why)),
            Fate::Unused => skipped.push(line.error(limits::reason(line))),
        }
    }
    let parts = [
        ("Not imported", skipped),
        ("Imported with a difference", changed),
        ("Other differences from Mosquitto", document.differences().to_vec()),
        ("Before you start Weir", document.remarks()),
    ];
    let mut text = String::new();
    for (title, lines) in parts.iter().filter(|(_, lines)| !lines.is_empty()) {
        text += &format!("\n{title}:\n");
        text.extend(lines.iter().map(|line| plain(line) + "\n"));
    }
    text
}

/// A file under a temporary name. It is deleted unless it is published.
struct Draft<'a> {
    file: File,
    temporary: PathBuf,
    path: &'a Path,
}

impl<'a> Draft<'a> {
    fn write(path: &'a Path, text: &str, mode: u32) -> Result<Draft<'a>, String> {
        let fail = |error| cannot_write(path, &error);
        let mut temporary = path.to_path_buf();
        temporary.as_mut_os_string().push(format!(".{}.tmp", std::process::id()));
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary);
        let mut draft = Draft { file: file.map_err(fail)?, temporary, path };
        draft.file.write_all(text.as_bytes()).and_then(|()| draft.file.sync_all()).map_err(fail)?;
        Ok(draft)
    }

    fn publish(&self) -> Result<(), String> {
        let fail = |error| cannot_write(self.path, &error);
        fs::rename(&self.temporary, self.path).map_err(fail)?;
        sync_directory_of(self.path).map_err(fail)
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}
