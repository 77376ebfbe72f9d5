//! Keeps a gateway closed that has required logins and has lost its configuration.
//!
//! The file `closed` in the data directory records that. A restored directory lacks it, and gets it
//! from a mark in the log's metadata, which every backup carries.
//!
//! | key | value |
//! |---|---|
//! | `version` | 1 |
//! | `default` | the `auth.default` to keep: `deny` also stands for a lost `auth.acl_file` |
//! | `is_from_file` | whether the gateway's own file, or an order on top of it, had the key |
//!
//! Without `auth.anonymous`, the gateway opens only if the key came from its file, and that still
//! has settings. The operator has then deleted the key.

use crate::config::{Config, Origin, kept};
use crate::storage::{self, Store};
use bytes::Bytes;
use log::warn;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use weir_core::node::survey;
use weir_log::inspect::read_only;
use weir_protocol::auth::Permission;
use weir_protocol::types::NodeId;

const FILE: &str = "closed";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Closed {
    default: Permission,
    is_from_file: bool,
}

/// The state to assume if it cannot be read.
const STRICTEST: Closed = Closed { default: Permission::Deny, is_from_file: false };

/// Records whether the gateway requires logins. Returns the `auth.default` to apply if it does so
/// only because it did before.
pub fn inherit(config: &Config, store: &Store) -> Option<Permission> {
    let path = config.node.data.join(FILE);
    let stored = Closed::read(&path);
    let is_restored = config.auth.anonymous.is_none() && storage::is_restored(&config.node.data);
    let before = stored.or_else(|| is_restored.then(|| Closed::of_log(config, store)).flatten());
    let now = Closed::next(before, config);
    let written = match now {
        _ if now == stored => Ok(()),
        Some(closed) => storage::replace(&path, closed.text(), 0o644),
        None => {
            warn!("this gateway no longer requires logins, because its configuration has changed");
            fs::remove_file(&path).and_then(|()| storage::sync_directory_of(&path))
        }
    };
    if let Err(error) = written {
        warn!("cannot record in {} whether logins are required: {error}", path.display());
    }
    now.filter(|_| config.auth.anonymous.is_none()).map(|closed| closed.default)
}

impl Closed {
    fn next(before: Option<Closed>, config: &Config) -> Option<Closed> {
        let auth = &config.auth;
        let denies = auth.acl_file.is_some() || auth.default == Some(Permission::Deny);
        let default = if denies { Permission::Deny } else { Permission::Allow };
        match auth.anonymous {
            Some(true) => None,
            Some(false) => Some(Closed { default, is_from_file: is_from_file(config) }),
            None => before.filter(|before| !(before.is_from_file && config.has_file_settings)),
        }
    }

    fn read(path: &Path) -> Option<Closed> {
        match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            text => Some(text.ok().and_then(|text| Closed::parse(&text)).unwrap_or(STRICTEST)),
        }
    }

    fn parse(text: &str) -> Option<Closed> {
        let table: toml::Table = text.parse().ok()?;
        table.get("version")?.as_integer().filter(|version| *version == 1)?;
        let default = Permission::named(table.get("default")?.as_str()?)?;
        Some(Closed { default, is_from_file: table.get("is_from_file")?.as_bool()? })
    }

    fn text(self) -> String {
        format!(
            "# This gateway requires logins, and keeps doing so if its configuration is lost.\n\
             # To admit anonymous clients, set auth.anonymous = true.\n\
             version = 1\ndefault = \"{}\"\nis_from_file = {}\n",
            self.default.name().to_lowercase(),
            self.is_from_file
        )
    }

    /// Reads the mark before the node starts, so that no client is admitted meanwhile.
    fn of_log(config: &Config, store: &Store) -> Option<Closed> {
        if store.bytes == 0 {
            return None;
        }
        let Ok(log) = store.reader() else { return Some(STRICTEST) };
        let read = &mut |at: u64, len: u32| {
            let mut bytes = vec![0; len as usize];
            storage::read_up_to(&log, &mut bytes, at).ok().map(|_| Bytes::from(bytes))
        };
        match read_only(read, |perform| survey(store.bytes, NodeId(config.node.id), perform)) {
            Ok(found) => {
                found.closed_default.map(|default| Closed { default, is_from_file: false })
            }
            Err(_) => Some(STRICTEST),
        }
    }
}

fn is_from_file(config: &Config) -> bool {
    let setting = config.settings().iter().find(|setting| setting.key == "auth.anonymous");
    setting.is_some_and(|setting| match &setting.origin {
        Origin::File { name, .. } => !Path::new(&**name).ends_with(kept::FILE),
        Origin::Order => true,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_and_written() {
        let text = include_str!("version-1.toml");
        let closed = Closed { default: Permission::Deny, is_from_file: true };
        assert_eq!((Closed::parse(text), closed.text().as_str()), (Some(closed), text));
        assert_eq!(Closed::parse(&text.replace("version = 1", "version = 2")), None);
    }
}
