//! The users and permissions from this gateway's configuration, including password and ACL files.

use crate::config::Config;
use crate::driver::Driver;
use crate::storage;
use std::sync::Arc;
use weir_admin::users::reset;
use weir_client::LocalNode;
use weir_net::auth::Authority;
use weir_net::auth::files::{Files, Settings};
use weir_protocol::auth::{Authorizer, Permission};

/// Loads the password and ACL files. The error is a message for the operator.
pub fn open(config: &Config) -> Result<Arc<Files>, String> {
    let auth = &config.auth;
    Files::open(Settings {
        anonymous: auth.anonymous.unwrap_or(true),
        default: auth.default.unwrap_or(Permission::Allow),
        has_registry: config.schemas.is_some(),
        password_file: auth.password_file.clone(),
        acl_file: auth.acl_file.clone(),
        directory: Some(config.node.data.clone()),
    })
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

/// Notifies the node when the files change.
pub fn watch(files: &Arc<Files>, driver: &Driver) -> Result<(), String> {
    let watching = files.watch(driver.set_local_access());
    watching.map_err(|error| format!("cannot start a thread: {error}"))
}

/// Starts to serve `weir user password --data`.
pub fn watch_resets(config: &Config, port: Arc<dyn LocalNode>) -> Result<(), String> {
    let (data, password_file) = (config.node.data.clone(), config.auth.password_file.clone());
    let uid = rustix::process::geteuid().as_raw();
    reset::watch(reset::Gateway { data, password_file, uid, port })
}
