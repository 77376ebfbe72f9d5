//! `weir restore`: creates a data directory from a backup.

mod settings;

use super::args::backup::RestoreArgs;
use super::log::LogFile;
use super::log::check::Findings;
use super::output::{Progress, plain_lines, print, print_folded, print_json, print_notice_folded};
use super::password::passphrase;
use super::{Failure, Outcome};
use crate::config::kept::Secrets;
use crate::status::losses::LossLog;
use crate::storage;
use crate::storage::backup::keys::{self, Keys, SealedKeys};
use crate::storage::backup::settings::SealedSecrets;
use crate::storage::backup::{Backup, Manifest};
use crate::storage::restore::{Target, restore};
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_bytes;
use weir_core::node::renumber;
use weir_protocol::types::NodeId;

pub fn command(args: &RestoreArgs) -> Outcome {
    let backup = Backup::open(&args.folder)?;
    let manifest = &backup.manifest;
    if manifest.gateways > 1 && !args.site_is_lost {
        return Err(Failure::Failed(format!(
            "this is gateway {} of a site of {}: start it with an empty data directory, and the \
             others refill it. Restoring an old copy next to them could lose records that the \
             site has acknowledged. If all gateways are lost, restore them with --site-is-lost",
            manifest.node, manifest.gateways
        )));
    }
    let Opened { keys, secrets } = open_sealed(args)?;
    let plan = settings::plan(args, manifest, secrets).map_err(|why| {
        format!("{why}\nNothing was written. To restore the rest, add --without-settings")
    })?;
    let (device, overwrite) = (args.device.as_deref(), args.overwrite);
    let target = Target { directory: &args.data, device, overwrite };
    let mut progress = Progress::new("restored", target.bytes(&backup));
    let restored = restore(&backup, &target, &mut |it| progress.add(it))?;
    drop(progress);
    let node = args.node.unwrap_or(manifest.node);
    let (path, bytes) = (restored.path.clone(), manifest.medium_bytes);
    let log_file = LogFile { path, file: restored.reader()?, bytes };
    let checked = Findings::of(manifest, &mut |at, len| log_file.read(at, len));
    let renumbered = checked.and_then(|findings| {
        if node != manifest.node {
            let nodes = (NodeId(manifest.node), NodeId(node));
            renumber(bytes, nodes, &mut |io| log_file.perform(io))?;
        }
        Ok(findings)
    });
    let findings = match renumbered {
        Ok(findings) => findings,
        Err(error) => {
            restored.discard();
            return Err(storage::explain_open_error(&error, &backup.directory).into());
        }
    };
    keys.iter().try_for_each(|(keys, _)| keys.write(&args.data))?;
    if manifest.ca.as_deref() != Some("") {
        keys::mark_had_ca(&args.data)?;
    }
    plan.iter().try_for_each(settings::Settings::write)?;
    manifest.acknowledged.iter().try_for_each(|it| LossLog::restore(&args.data, it))?;
    restored.finish(node)?;
    let warning = ca_warning(manifest.ca.as_deref(), keys.as_ref().map(|(_, ca)| ca.as_str()));
    if let Some(warning) = warning {
        print_notice_folded(&format!(
            "warning: {warning}. Before you start the gateway, copy its previous tls directory to \
             {}, or else give the devices the ca.pem that is there after the start\n",
            keys::directory(&args.data).display()
        ));
    }
    if args.json {
        return print_json(&serde_json::json!({
            "node": node, "made_ms": manifest.made_ms, "bytes": manifest.bytes(),
            "damaged": findings.is_damaged(), "keys": keys.is_some(),
            "ca_missing": warning.is_some(), "settings": plan.is_ok(),
            "settings_missing": settings::missing(&plan),
        }));
    }
    if findings.is_damaged() {
        print(&findings.text())?;
    }
    print_summary(args, manifest, keys.is_some())?;
    print_folded(&plain_lines(&settings::describe(args, &plan)))
}

fn print_summary(args: &RestoreArgs, manifest: &Manifest, has_keys: bool) -> Outcome {
    let node = args.node.unwrap_or(manifest.node);
    let config = args.config.as_ref().map(|file| format!(" --config {}", file.display()));
    let config = config.unwrap_or_default();
    let mut set = if node == 1 { String::new() } else { format!(" --set node.id={node}") };
    set.extend(args.device.iter().map(|path| format!(" --set flash.path={}", path.display())));
    let with = if has_keys { ", with its keys" } else { "" };
    print(&format!(
        "restored gateway {node} as of {}, {}{with}. To start it:\n  weir serve --data \
         {}{config}{set}\n\
         Open transactions will be aborted. Consumers and mirrors will be notified that later \
         records are lost.\n",
        format_time(manifest.made_ms.max(0) as u64),
        format_bytes(manifest.bytes()),
        args.data.display()
    ))
}

/// The decrypted parts of a backup.
#[derive(Default)]
struct Opened {
    /// With the fingerprint of their CA.
    keys: Option<(Keys, String)>,
    secrets: Option<Secrets>,
}

fn open_sealed(args: &RestoreArgs) -> Result<Opened, Failure> {
    if args.without_keys {
        return Ok(Opened::default());
    }
    let open = || -> Result<_, Failure> {
        let keys = SealedKeys::read(&args.folder)?;
        let secrets = if args.without_settings { None } else { SealedSecrets::read(&args.folder)? };
        if keys.is_none() && secrets.is_none() {
            return Ok(Opened::default());
        }
        let passphrase = passphrase(args.passphrase_file.as_deref())?;
        let keys = keys.map(|sealed| sealed.open(&passphrase).map(|keys| (keys, sealed.ca)));
        let secrets = secrets.map(|sealed| sealed.open(&passphrase));
        Ok(Opened { keys: keys.transpose()?, secrets: secrets.transpose()? })
    };
    open().map_err(|failure| {
        let why = failure.message();
        format!("{why}. Nothing was written. To restore the rest, add --without-keys").into()
    })
}

/// Compares the fingerprints of the CA that the gateway used and of the one that was restored.
fn ca_warning(used: Option<&str>, restored: Option<&str>) -> Option<&'static str> {
    match (used, restored) {
        (Some(""), _) | (None, Some(_)) => None,
        (Some(used), Some(restored)) => (used != restored).then_some(
            "the restored keys are older than the gateway's last CA, so TLS devices that trust \
             that CA will be locked out",
        ),
        (Some(_), None) => Some(
            "the gateway's CA was not restored (`weir backup --keys` includes it). The gateway \
             will generate a new CA, which will lock out its TLS devices",
        ),
        (None, None) => Some(
            "this backup from an earlier release has no keys. If the gateway had a generated CA, \
             it will generate a new CA, which will lock out its TLS devices",
        ),
    }
}
