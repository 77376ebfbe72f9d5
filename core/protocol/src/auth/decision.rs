//! Authorization decisions and their reasons, as shown by `weir acl check`.

use super::{Acl, MqttRule, Permission};

/// The outcome of an authorization check, with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// This ACL allows or denies it, or makes the client an administrator.
    Acl(&'a Acl),
    /// This line of `auth.acl_file` allows or denies it, for the user with this name or `*`.
    Line(&'a MqttRule, &'a str),
    /// Allowed: the client is a gateway of the site.
    Gateway,
    /// Allowed: the site has no administrator yet.
    NoAdministrator,
    /// Allowed: the resource has no ACL, and `auth.default` is `allow`.
    DefaultAllow,
    /// Denied: the resource has no ACL, and `auth.default` is `deny`.
    DefaultDeny,
    /// Denied: the client has only what `auth.acl_file` and ACLs allow.
    NotInFile,
    /// Denied: the resource has ACLs, and none of them allows this.
    NotAllowed,
    /// Denied: no client may do this without an ACL.
    NeedsAcl,
    /// Denied: the resource is one of the gateway's own.
    Internal,
    /// Denied: the client must log in.
    NotLoggedIn,
}

impl Decision<'_> {
    pub fn is_allowed(self) -> bool {
        match self {
            Decision::Acl(acl) => acl.permission == Permission::Allow,
            Decision::Line(rule, _) => rule.permission == Permission::Allow,
            Decision::Gateway | Decision::NoAdministrator | Decision::DefaultAllow => true,
            Decision::DefaultDeny
            | Decision::NotInFile
            | Decision::NotAllowed
            | Decision::NeedsAcl
            | Decision::Internal
            | Decision::NotLoggedIn => false,
        }
    }
}
