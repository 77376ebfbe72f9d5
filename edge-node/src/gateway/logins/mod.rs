//! The users and permissions from this gateway's configuration, including password and ACL files.

mod closed;

use crate::config::Config;
use crate::driver::Driver;
use crate::machine::memory;
use crate::storage::{self, Store};
use log::warn;
use std::sync::Arc;
use weir_admin::users::reset;
use weir_client::LocalNode;
use weir_net::auth::Authority;
use weir_net::auth::files::{Files, Settings};
use weir_protocol::auth::{Authorizer, Permission};
use weir_protocol::limits::Memory;

#[derive(Clone)]
pub struct Logins {
    files: Arc<Files>,
    is_inherited: bool,
}

impl Logins {
    /// Loads the password and ACL files. The error is a message for the operator.
    pub fn open(config: &Config, store: &Store) -> Result<Logins, String> {
        let auth = &config.auth;
        let inherited = closed::inherit(config, store);
        if inherited.is_some() {
            warn!(
                "this gateway has required logins, but its configuration does not set \
                 auth.anonymous, so it is probably missing. Logins stay required. Start the \
                 gateway with its weir.toml (--config), or set auth.anonymous to false or true"
            );
        }
        // A lost configuration must not make the gateway forget what it has stored of the files.
        let is_lost =
            inherited.is_some() && auth.password_file.is_none() && auth.acl_file.is_none();
        let files = Files::open(Settings {
            anonymous: auth.anonymous.unwrap_or(inherited.is_none()),
            default: auth.default.or(inherited).unwrap_or(Permission::Allow),
            has_registry: config.schemas.is_some(),
            password_file: auth.password_file.clone(),
            acl_file: auth.acl_file.clone(),
            directory: (!is_lost).then(|| config.node.data.clone()),
            memory: Memory::new(memory::available()),
        })?;
        Ok(Logins { files, is_inherited: inherited.is_some() })
    }

    /// Whether logins are required only because they were before the configuration was lost.
    pub fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    pub fn files(&self) -> &Arc<Files> {
        &self.files
    }

    /// Notifies the node when the files change.
    pub fn watch(&self, driver: &Driver) -> Result<(), String> {
        let watching = self.files.watch(driver.set_local_access());
        watching.map_err(|error| format!("cannot start a thread: {error}"))
    }

    /// The reasons why password, ACL or TLS files are not in force as they are on disk.
    pub fn refusals(&self, config: &Config) -> Vec<String> {
        let mut refusals = self.files.refusals();
        if config.uses_tls() {
            refusals.extend(config.tls.memory_bytes(Memory::new(memory::available())).err());
        }
        refusals
    }
}

/// Creates the authority of all listeners. It lacks the site's users until the node has read them:
/// Kafka and MQTT accept no client before that, and HTTP checks `Node::access_state`.
pub fn authority(files: &Arc<Files>) -> Result<Arc<Authority>, String> {
    let key = storage::random()?;
    let authority = Authority::new(&key);
    authority.set_rights(Arc::new(Authorizer::new(Arc::default(), files.local())));
    authority.set_files(files.clone());
    Ok(authority)
}

/// Starts to serve `weir user password --data`.
pub fn watch_resets(config: &Config, port: Arc<dyn LocalNode>) -> Result<(), String> {
    let (data, password_file) = (config.node.data.clone(), config.auth.password_file.clone());
    let uid = rustix::process::geteuid().as_raw();
    reset::watch(reset::Gateway { data, password_file, uid, port })
}
