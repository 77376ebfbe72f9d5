//! Authentication and authorization: one authorizer for Kafka, MQTT, HTTP and the console.
//!
//! | part | holds |
//! |---|---|
//! | [`Access`] | the site's users and ACLs, from the metadata |
//! | [`Local`] | this gateway's `[auth]` settings and Mosquitto files |
//! | [`Authorizer`] | both; immutable, so a change creates a new value |
//!
//! The first row that applies decides:
//!
//! | client or resource | decision |
//! |---|---|
//! | a gateway of the site, or a user with an ACL allowing ALL on the cluster | allowed |
//! | there is no administrator yet, and the client is local or the gateway is open | allowed |
//! | an ACL denies it | denied |
//! | an ACL allows it | allowed |
//! | the resource has other ACLs | denied |
//! | the client is confined to `auth.acl_file` | denied |
//! | any other | `auth.default` |
//!
//! ACLs match as in Kafka's `StandardAuthorizer`: by literal name, by prefix, or by `*`.
//!
//! Why placeholders exist ([`Acl::placeholder`]): with `auth.default = "allow"`, removing the last
//! ACL that allows something on a resource would open it to all users. A placeholder is an ordinary
//! ACL that names no user, so older releases also honour it.

mod acl;
mod acl_file;
mod acls;
mod authorizer;
mod decision;
mod failures;
mod local;
mod mqtt;
pub mod scram;
mod sorted;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub use acl::{Acl, Operation, PLACEHOLDER, PatternType, Permission, ResourceType};
pub use acl_file::{AclFile, AclFileBuilder};
pub use acls::Acls;
pub use authorizer::is_loopback;
pub use authorizer::{ANY_HOST, Authorizer, Client};
pub use decision::Decision;
pub use failures::{LoginThrottle, network};
pub use local::{LOCAL_SETTINGS, Local, Mapping};
pub use mqtt::{MqttAction, MqttRule, covers, matches};

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use scram::Credential;

/// Fills the host field when rules from a gateway's `auth.acl_file` are listed as ACLs.
pub const ACL_FILE: &str = "auth.acl_file";

/// Fills the name of the last ACL in such a list if the file is too long to be listed in full.
pub const MORE_LINES: &str = "(the file has more lines: run weir acl list USER)";

/// The name of Kafka's only resource of the type "cluster".
pub const CLUSTER: &str = "kafka-cluster";

/// The identity of a connection's client.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// A client that has not logged in.
    #[default]
    Anonymous,
    User(Arc<str>),
    /// A gateway of the site, this one included.
    Gateway,
}

impl Principal {
    /// The name used in ACLs and quotas. As in Kafka, unauthenticated clients are `ANONYMOUS`.
    pub fn name(&self) -> &str {
        match self {
            Principal::Anonymous => "ANONYMOUS",
            Principal::User(name) => name,
            Principal::Gateway => "",
        }
    }
}

/// The users and ACLs of a site.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Credentials by username, one for each mechanism.
    pub users: BTreeMap<String, Vec<Credential>>,
    pub acls: Acls,
}

impl Access {
    /// Sets a user's credential, replacing any existing one for the same mechanism.
    pub fn set_credential(&mut self, user: &str, credential: Credential) {
        let credentials = self.users.entry(user.into()).or_default();
        credentials.retain(|old| old.mechanism != credential.mechanism);
        let at = credentials.partition_point(|one| one.mechanism < credential.mechanism);
        credentials.insert(at, credential);
    }

    /// Removes a credential. Removing the last one deletes the user.
    pub fn remove_credential(&mut self, user: &str, mechanism: scram::Mechanism) {
        let Some(credentials) = self.users.get_mut(user) else { return };
        credentials.retain(|old| old.mechanism != mechanism);
        if credentials.is_empty() {
            self.users.remove(user);
        }
    }
}
