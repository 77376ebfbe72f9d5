//! Reads the security settings: `[tls]`, `[auth]`, and the TLS listeners.

use super::address::{Address, LISTEN_TLS, Style};
use super::section::Section;
use std::path::PathBuf;
use weir_protocol::auth::Permission;

/// `[tls]`: the certificate of all TLS listeners, and the client certificates that they accept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// Without one, a CA and a certificate are generated in the data directory.
    pub certificate: Option<PathBuf>,
    /// The private key, unless it is in the certificate's file.
    pub key: Option<PathBuf>,
    /// Files and directories with the CAs that complete the certificate's chain.
    pub intermediates: Vec<PathBuf>,
    /// The CA that issues the generated certificates, instead of the gateway's own.
    pub issuer: Option<PathBuf>,
    /// That CA's private key, unless it is in the CA's file.
    pub issuer_key: Option<PathBuf>,
    /// The CAs that may issue client certificates.
    pub client_ca: Option<PathBuf>,
    /// The revocation lists of those CAs.
    pub crl: Option<PathBuf>,
    /// Whether the handshake fails for a client without a certificate.
    pub require_certificate: bool,
    /// Whether a client certificate logs its holder in. If unset, it does.
    pub certificate_login: Option<bool>,
}

/// `[auth]`: this gateway's access settings, in addition to the site's users and ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// If unset, access is open until an administrator exists, as in releases without logins, and
    /// startup logs a warning.
    pub anonymous: Option<bool>,
    /// The permission for resources without an ACL. `None` allows, as releases without this key
    /// did.
    pub default: Option<Permission>,
    /// Users as `mosquitto_passwd` writes them.
    pub password_file: Option<PathBuf>,
    /// MQTT permissions in the format of Mosquitto's `acl_file`.
    pub acl_file: Option<PathBuf>,
}

pub fn tls(mut section: Section) -> Tls {
    let intermediates = section.strings("intermediates").unwrap_or_default();
    let tls = Tls {
        certificate: section.path("certificate"),
        key: section.path("key"),
        intermediates: intermediates
            .iter()
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
            .collect(),
        issuer: section.path("issuer"),
        issuer_key: section.path("issuer_key"),
        client_ca: section.path("client_ca"),
        crl: section.path("crl"),
        require_certificate: section.boolean_or("require_certificate", false),
        certificate_login: (!section.boolean_or("certificate_login", true)).then_some(false),
    };
    if tls.require_certificate && tls.client_ca.is_none() {
        section.fail("require_certificate needs client_ca, the CAs that sign client certificates");
    }
    if tls.key.is_some() && tls.certificate.is_none() {
        section.fail("key needs a certificate: add certificate = \"FILE\"");
    }
    if !tls.intermediates.is_empty() && tls.certificate.is_none() {
        section.fail("intermediates needs a certificate: add certificate = \"FILE\"");
    }
    if tls.issuer_key.is_some() && tls.issuer.is_none() {
        section.fail("issuer_key needs the CA's certificate: add issuer = \"FILE\"");
    }
    if tls.issuer.is_some() && tls.certificate.is_some() {
        section.fail("issuer signs a generated certificate: remove either issuer or certificate");
    }
    if tls.crl.is_some() && tls.client_ca.is_none() {
        section.fail("crl lists revoked client certificates, so it needs client_ca");
    }
    section.finish();
    tls
}

pub fn auth(mut section: Section) -> Auth {
    let auth = Auth {
        anonymous: section.boolean("anonymous"),
        default: section.text("default", "\"allow\" or \"deny\"", Permission::named),
        password_file: section.path("password_file"),
        acl_file: section.path("acl_file"),
    };
    section.show("anonymous", &auth.anonymous.unwrap_or(true));
    section.show("default", &if auth.default == Some(Permission::Deny) { "deny" } else { "allow" });
    section.finish();
    auth
}

/// Reads the address of a TLS listener, which is off by default. `plain` is the key and address of
/// the same protocol's listener without TLS.
pub fn listen_tls(
    section: &mut Section,
    key: &'static str,
    plain: (&str, Option<&Address>),
) -> Option<Address> {
    let address = section.listener(key, LISTEN_TLS, None)?;
    let is_taken = |other: &&Address| {
        let is_wildcard = |host: &str| matches!(host, "0.0.0.0" | "::");
        let meets =
            other.host == address.host || is_wildcard(&other.host) || is_wildcard(&address.host);
        address.port != 0 && other.port == address.port && meets
    };
    if plain.1.filter(is_taken).is_some() {
        section.fail(&format!(
            "{key} and {} cannot share port {}: TLS needs a separate port",
            plain.0, address.port
        ));
    }
    Some(address)
}

/// Reads `kafka.advertise_tls`, whose port defaults to the listener's. It has no effect without the
/// listener, so that a shared environment can set it.
pub fn advertise_tls(section: &mut Section, listen_tls: Option<&Address>) -> Option<Address> {
    let port = Some(listen_tls.map_or(9094, |listen| listen.port));
    let style = Style { schemes: &["ssl", "sasl_ssl", "tls"], port, allows_wildcard: false };
    section.address("advertise_tls", style)
}
