//! The parts of a backup besides the log: the settings, their secrets and the generated keys.

use super::PATH;
use crate::cli::args::backup::BackupArgs;
use crate::cli::password::new_passphrase;
use crate::cli::{Failure, Outcome, http};
use crate::storage::backup::Manifest;
use crate::storage::backup::keys::{Keys, SealedKeys};
use crate::storage::backup::settings::{Export, SealedSecrets, StoredSettings};
use std::net::IpAddr;
use std::path::Path;
use weir_admin::text::moment::{Moment, format_time};
use weir_net::http::{Method, Response};

pub struct Parts {
    /// `None` if the gateway's release cannot send them.
    settings: Option<StoredSettings>,
    secrets: Option<SealedSecrets>,
    keys: Option<SealedKeys>,
}

/// The settings that a backup holds after a run.
pub struct Summary {
    pub has_settings: bool,
    /// The keys whose secrets it lacks, and the files that the gateway could not read.
    pub missing: Vec<String>,
    pub text: String,
}

impl Parts {
    /// Fetches the settings. With `--keys`, also fetches and encrypts any secrets and keys.
    pub fn fetch(args: &BackupArgs) -> Result<Parts, Failure> {
        let keys = if args.keys { keys(args)? } else { None };
        let (settings, secrets) = export(args)?.map(|it| (it.settings, it.secrets)).unzip();
        let secrets = secrets.flatten().filter(|it| !it.checksums().is_empty());
        let settings = settings.map(StoredSettings::new);
        if keys.is_none() && secrets.is_none() {
            return Ok(Parts { settings, secrets: None, keys: None });
        }
        let passphrase = new_passphrase(args.passphrase_file.as_deref())?;
        let secrets = secrets.map(|it| SealedSecrets::seal(&it, Moment::now().0, &passphrase));
        let keys = keys.map(|(keys, ca)| keys.seal(&ca, &passphrase));
        Ok(Parts { settings, secrets: secrets.transpose()?, keys: keys.transpose()? })
    }

    pub fn write(&self, backup: &Path) -> Outcome {
        self.keys.iter().try_for_each(|keys| keys.write(backup))?;
        self.secrets.iter().try_for_each(|secrets| secrets.write(backup))?;
        Ok(match &self.settings {
            Some(settings) => settings.write(backup),
            None => StoredSettings::remove(backup),
        }?)
    }

    pub fn summary(&self, backup: &Path) -> Summary {
        let Some(StoredSettings { settings, .. }) = &self.settings else {
            let text = "the gateway's release cannot back up its settings: copy weir.toml and the \
                        files that it names separately\n";
            return Summary { has_settings: false, missing: Vec::new(), text: text.into() };
        };
        // A damaged file supplies no secrets, which the summary then lists as missing.
        let sealed = SealedSecrets::read(backup).ok().flatten();
        let checksums = sealed.as_ref().map(|it| it.checksums.clone()).unwrap_or_default();
        let mut missing = settings.secret_keys_beyond(&checksums);
        let mut text = match sealed.filter(|_| settings.has_secrets()) {
            _ if !missing.is_empty() => format!(
                "the settings are included without the secrets of {}: add --keys to include them, \
                 encrypted with a passphrase\n",
                missing.join(", ")
            ),
            Some(_) if self.secrets.is_some() => {
                "the settings are included, with their secrets encrypted\n".into()
            }
            Some(sealed) => format!(
                "the settings are included, with their secrets as of {}\n",
                format_time(sealed.made_ms.max(0) as u64)
            ),
            None => "the settings are included\n".into(),
        };
        for problem in settings.unreadable() {
            text += &format!("warning: not included: {problem}\n");
            missing.push(problem.clone());
        }
        Summary { has_settings: true, missing, text }
    }
}

fn export(args: &BackupArgs) -> Result<Option<Export>, Failure> {
    let path = format!("{PATH}/{}", if args.keys { "secrets" } else { "settings" });
    let Response { status, body, .. } = args.target.send_empty(Method::GET, &path)?;
    match status.as_u16() {
        200 => http::parse(&body).map(Some),
        // Releases up to 0.4 take the last word of the path for the number of a slot.
        400 | 404 => Ok(None),
        _ => Err(args.target.explain_status(status, &body)?),
    }
}

/// Fetches the gateway's generated keys, if it has any, and the fingerprint of their CA.
fn keys(args: &BackupArgs) -> Result<Option<(Keys, String)>, Failure> {
    // The gateway checks this too, but cannot see past a forwarder on its own machine.
    let url = args.target.url()?;
    let is_loopback = url.host().parse().is_ok_and(|host: IpAddr| host.is_loopback());
    if !(url.is_https() || is_loopback || url.host() == "localhost") {
        return Err(Failure::Failed(format!(
            "the keys would be sent from {} unencrypted: connect with TLS, using --ca FILE and \
             the port of http.listen_tls",
            url.server()
        )));
    }
    let ca = args.target.get::<Manifest>(PATH)?.ca.ok_or_else(|| {
        "the gateway's release cannot back up keys: upgrade it, or omit --keys and copy tls in \
         its data directory"
            .to_string()
    })?;
    let keys: Keys = args.target.get(&format!("{PATH}/keys"))?;
    Ok((!keys.is_empty()).then_some((keys, ca)))
}
