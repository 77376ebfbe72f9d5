//! Explains failed TLS handshakes to the operator.

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};
use std::fmt::{self, Debug, Display};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

pub(super) const CIPHER_SUITES: &str = "ECDHE (P-256, P-384 or X25519) with AES-GCM or ChaCha20";

const REISSUE: &str = "openssl x509 -req -in FILE.csr -CA ca.crt -CAkey ca.key -CAcreateserial \
                       -days 365 -out FILE.crt";

/// The most names of a certificate that a message lists.
const NAMES_MAX: usize = 5;

/// Explains why a client's handshake failed, as the end of a sentence about that client.
pub fn explain(error: &io::Error) -> String {
    use rustls::PeerIncompatible as Lacks;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let Some(error) = inner else { return error.to_string() };
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not use TLS, which this port requires".into()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown),
        ) => format!(
            "it does not trust this gateway's certificate ({}): give it the CA certificate, and \
             connect with a host name that the certificate lists",
            words(alert)
        ),
        // Clients of TLS 1.1 and older send no signature algorithms, which rustls notices first.
        Error::PeerIncompatible(
            Lacks::Tls12NotOffered
            | Lacks::Tls12NotOfferedOrEnabled
            | Lacks::SignatureAlgorithmsExtensionRequired,
        ) => "it needs TLS 1.2 or 1.3, with the signature algorithms extension".into(),
        Error::PeerIncompatible(
            Lacks::NoCipherSuitesInCommon
            | Lacks::NoKxGroupsInCommon
            | Lacks::NoSignatureSchemesInCommon
            | Lacks::NamedGroupsExtensionRequired,
        ) => format!(
            "it has no cipher suite in common with this gateway: enable {CIPHER_SUITES} on the \
             client. If it supports only RSA, as Tasmota does, tls.certificate needs an RSA key"
        ),
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            "its certificate is not from a CA in tls.client_ca, or it does not have the key".into()
        }
        Error::NoCertificatesPresented => {
            "it has no client certificate, which tls.require_certificate demands".into()
        }
        Error::InvalidCertRevocationList(why) => {
            format!("tls.crl cannot be used for its certificate ({})", words(why))
        }
        _ => describe(error),
    }
}

/// Describes what the other side of a connection did wrong. rustls's own messages contain the
/// `Debug` form of their details.
pub fn describe(error: &Error) -> String {
    match error {
        Error::InvalidMessage(why) => format!("it sent an invalid TLS message ({})", words(why)),
        Error::PeerMisbehaved(why) => format!("it violated the TLS protocol ({})", words(why)),
        Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
            "it sent a TLS message out of turn".into()
        }
        Error::AlertReceived(alert) => format!("it sent the TLS alert \"{}\"", words(alert)),
        Error::PeerIncompatible(why) => format!("it is incompatible: {}", words(why)),
        Error::InvalidCertificate(why) => certificate(why),
        _ => error.to_string(),
    }
}

/// Explains what is wrong with the certificate of a server or a client.
pub(super) fn certificate(error: &CertificateError) -> String {
    use CertificateError as Wrong;
    use webpki::Error::{CaUsedAsEndEntity, EndEntityUsedAsCa, UnsupportedCertVersion};
    let problem = match error {
        Wrong::NotValidForNameContext { presented, .. } => format!(
            "is for another name: connect with a host name that the certificate lists ({})",
            listed(presented)
        ),
        Wrong::Expired | Wrong::ExpiredContext { .. } => {
            "has expired, or the local clock is wrong".into()
        }
        Wrong::NotValidYet | Wrong::NotValidYetContext { .. } => {
            "is not valid yet, or the local clock is wrong".into()
        }
        Wrong::Revoked => "is revoked".into(),
        Wrong::BadEncoding => "is malformed".into(),
        Wrong::InvalidPurpose | Wrong::InvalidPurposeContext { .. } => format!(
            "is for another purpose: a server needs serverAuth, and a client clientAuth. {}",
            reissue_with("extendedKeyUsage=serverAuth,clientAuth")
        ),
        Wrong::UnsupportedSignatureAlgorithmContext { .. }
        | Wrong::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "uses an unsupported algorithm, such as SHA-1, MD5 or P-521. Reissue it with an RSA, \
             P-256 or P-384 key: {REISSUE} -sha256"
        ),
        Wrong::Other(OtherError(other)) if other.is::<Defect>() => other.to_string(),
        Wrong::Other(OtherError(other)) => match webpki_error(error) {
            Some(CaUsedAsEndEntity) => {
                format!("is marked as a CA. {}", reissue_with("basicConstraints=CA:FALSE"))
            }
            Some(UnsupportedCertVersion | EndEntityUsedAsCa) => format!(
                "has an issuer that is not trusted, or an intermediate CA that is of X.509 \
                 version 1 or not marked as a CA. Add the issuer to the CA file, or reissue \
                 the intermediate CA: {REISSUE} -extfile <(echo basicConstraints=CA:TRUE)"
            ),
            _ => format!("was rejected: {}", words(other)),
        },
        other => format!("was rejected: {}", words(other)),
    };
    format!("its certificate {problem}")
}

/// A reason to reject a certificate for which rustls has no error, or a misleading one.
#[derive(Debug)]
pub(super) enum Defect {
    /// `common_name` is `None` if it has none, or if it may not be used as a host name.
    NoAltName {
        common_name: Option<String>,
        host: String,
    },
    ShortKey,
    ShortIssuerKey,
}

impl Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Defect::NoAltName { common_name, host } => {
                f.write_str("has no subjectAltName")?;
                if let Some(name) = common_name {
                    write!(f, ", and its common name is \"{}\", not {host}", name.escape_debug())?;
                }
                let kind = if host.parse::<IpAddr>().is_ok() { "IP" } else { "DNS" };
                write!(f, ". {}", reissue_with(&format!("subjectAltName={kind}:{host}")))
            }
            Defect::ShortKey => f.write_str(
                "has an RSA key of fewer than 2,048 bits: create a key with openssl genrsa -out \
                 FILE.key 2048, and a certificate for it",
            ),
            Defect::ShortIssuerKey => f.write_str(
                "is from a CA with an RSA key of fewer than 2,048 bits: create a CA with openssl \
                 req -x509 -newkey rsa:2048 -days 3650 -keyout ca.key -out ca.crt, and reissue it",
            ),
        }
    }
}

impl std::error::Error for Defect {}

impl From<Defect> for Error {
    fn from(defect: Defect) -> Error {
        CertificateError::Other(OtherError(Arc::new(defect))).into()
    }
}

/// The error of webpki, if rustls has passed it on without a variant of its own.
pub(super) fn webpki_error(error: &CertificateError) -> Option<&webpki::Error> {
    let CertificateError::Other(OtherError(other)) = error else { return None };
    other.downcast_ref()
}

/// Spells out the name of an enum variant: `UnknownCA` becomes "unknown CA".
pub(super) fn words(variant: &dyn Debug) -> String {
    let debug = format!("{variant:?}");
    let name = debug.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
    let (mut text, mut previous) = (String::new(), ' ');
    let mut letters = name.chars().peekable();
    while let Some(letter) = letters.next() {
        let starts_word = letter.is_uppercase() && letters.peek().is_some_and(|c| c.is_lowercase());
        if !text.is_empty() && (starts_word || letter.is_uppercase() && previous.is_lowercase()) {
            text.push(' ');
        }
        text.push(if starts_word { letter.to_ascii_lowercase() } else { letter });
        previous = letter;
    }
    text
}

fn reissue_with(extension: &str) -> String {
    format!("Reissue it: {REISSUE} -extfile <(echo {extension})")
}

/// webpki reports names as `DnsName("gw1")` or `IpAddress(10.0.0.7)`.
fn listed(presented: &[String]) -> String {
    let names = presented.iter().filter_map(|name| name.split_once('(')?.1.strip_suffix(')'));
    let names = names.take(NAMES_MAX).map(|name| name.trim_matches('"').escape_debug().to_string());
    let more = if presented.len() > NAMES_MAX { " and others" } else { "" };
    names.collect::<Vec<_>>().join(", ") + more
}
