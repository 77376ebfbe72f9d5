//! Restores the settings of a backup, and says what they lack.

use crate::cli::args::backup::RestoreArgs;
use crate::config::Sources;
use crate::config::kept::{self, Saved, Secrets};
use crate::storage::backup::Manifest;
use crate::storage::backup::settings::StoredSettings;

const NOT_IN_BACKUP: &str = "this backup from an earlier release has no settings";
const DECLINED: &str = "the settings were not restored";

/// Settings that are known to be valid, and not yet written.
pub struct Settings {
    sources: Sources,
    saved: Saved,
    /// A line for each secret or file that they lack.
    missing: Vec<String>,
}

/// The settings, or the reason why there are none.
pub type Plan = Result<Settings, &'static str>;

/// Writes nothing, and fails if the backup's settings are damaged or invalid.
pub fn plan(args: &RestoreArgs, of: &Manifest, secrets: Option<Secrets>) -> Result<Plan, String> {
    if args.without_settings {
        return Ok(Err(DECLINED));
    }
    let Some(stored) = StoredSettings::read(&args.folder)? else { return Ok(Err(NOT_IN_BACKUP)) };
    let mut saved = stored.settings;
    secrets.into_iter().for_each(|secrets| saved.add_secrets(secrets));
    if let Some(node) = args.node.filter(|node| *node != of.node) {
        saved.renumber(node);
    }
    let missing = saved.prepare(&args.data);
    let flags = [format!("node.data={}", args.data.display())];
    let sources = Sources::read(args.config.as_deref(), std::iter::empty(), &flags)?;
    sources
        .check_restore(&saved)
        .map_err(|why| format!("the settings are not valid here: {why}"))?;
    Ok(Ok(Settings { sources, saved, missing }))
}

impl Settings {
    pub fn write(&self) -> Result<(), String> {
        self.sources.restore(&self.saved)
    }
}

/// Lists what the restored gateway lacks of its settings.
pub fn missing(plan: &Plan) -> Vec<String> {
    match plan {
        Ok(settings) => settings.missing.clone(),
        Err(why) => vec![format!("weir.toml and the files that it names: {why}")],
    }
}

/// Says where the settings are and what they lack.
pub fn describe(args: &RestoreArgs, plan: &Plan) -> String {
    let missing = match plan {
        Ok(settings) => &settings.missing,
        Err(why) => {
            return format!(
                "warning: {why}. Add --config with a copy of the gateway's weir.toml, and put \
                 back the files that it names. Otherwise the gateway has no rules, mirrors, sinks \
                 or TLS listeners, and none of its [auth] settings.\n"
            );
        }
    };
    let file = args.data.join(kept::FILE);
    let order = match &args.config {
        Some(own) => format!("Each applies until you change that key in {}", own.display()),
        None => "Each applies unless a weir.toml, a variable or --set has that key".into(),
    };
    let mut text = format!("The settings are in {}. {order}.\n", file.display());
    if !missing.is_empty() {
        text += "warning: the settings lack the following. Secrets are restored only from a \
                 backup with --keys, and with its passphrase.\n";
        missing.iter().for_each(|line| text += &format!("- {line}\n"));
    }
    text
}
