//! The identity under which a client's operation is checked against the ACLs.

use weir_protocol::auth::Principal;

/// A logged-in or anonymous client. `host` is its address as ACLs see it.
#[derive(Clone, Debug)]
pub struct User {
    pub principal: Principal,
    pub host: String,
}
