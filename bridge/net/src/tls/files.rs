//! Reads certificates, keys and revocation lists from PEM files, leniently.
//!
//! Any line ending, indentation, a byte-order mark and text between blocks are accepted. A
//! certificate may share a file with its key, and a chain may be in any order. Each error names the
//! file and says what to do.

use super::certificate::Certificate;
use crate::text;
use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;

/// Larger than a system's entire CA bundle. Revocation lists can reach this size.
const FILE_BYTES_MAX: u64 = 16 << 20;

const KEYS: &str = "it must be RSA with 2,048 to 4,096 bits, ECDSA with P-256 or P-384, or Ed25519";
const NEW_KEY: &str = "Create one with openssl genrsa -out FILE 2048, and a certificate for it";

/// Reads a certificate, its intermediates and its private key. Without `key`, the key is read from
/// the certificate's file.
pub fn identity(certificate: &Path, key: Option<&Path>) -> Result<CertifiedKey, String> {
    let key_path = key.unwrap_or(certificate);
    let key = signing_key(key_path)?;
    let chain = order(certificates(certificate)?, key.as_ref()).ok_or_else(|| {
        let (certificate, key) = (certificate.display(), key_path.display());
        format!("the key in {key} does not match any certificate in {certificate}")
    })?;
    Ok(CertifiedKey::new(chain, key))
}

/// Appends the intermediate CAs among `cas` to a certificate that has no chain of its own, as
/// OpenSSL does (`SSL_MODE_NO_AUTO_CHAIN` in SSL_CTX_set_mode(3)). Peers already have the root.
pub fn complete_chain(identity: &mut CertifiedKey, cas: &[CertificateDer<'static>]) {
    let chain = &mut identity.cert;
    if chain.len() > 1 {
        return;
    }
    while let Some(last) = chain.last().and_then(|der| Certificate::read(der)) {
        let parsed = cas.iter().filter_map(|der| Some((der, Certificate::read(der)?)));
        let issuers = parsed.filter(|(_, ca)| last.names_issuer(ca));
        match issuers.max_by_key(|(_, ca)| ca.expires_ms()) {
            Some((der, ca)) if !ca.names_issuer(&ca) && !chain.contains(der) => {
                chain.push(der.clone());
            }
            _ => return,
        }
    }
}

/// Reads the CAs in a file or a directory. Like OpenSSL, it uses only those files of a directory
/// that `openssl rehash` has named, such as `9d66eef0.0`, and skips broken links.
pub fn authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    if !path.is_dir() {
        return certificates(path);
    }
    let fail = |error| format!("cannot read {}: {error}", path.display());
    let is_hashed = |(hash, number): (&str, &str)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u8>().is_ok()
    };
    let mut found = Vec::new();
    for entry in path.read_dir().map_err(fail)? {
        let file = entry.map_err(fail)?.path();
        let name = file.file_name().and_then(|name| name.to_str()?.split_once('.'));
        if name.is_some_and(is_hashed) && file.is_file() {
            found.extend(certificates(&file)?);
        }
    }
    Ok(found)
}

/// Like [`authorities`], but fails if there are none.
pub(super) fn trusted(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let (found, shown) = (authorities(path)?, path.display());
    if found.is_empty() {
        return Err(format!("{shown} has no links to certificates: run openssl rehash {shown}"));
    }
    Ok(found)
}

/// Reads all certificates in a file. Fails if it has none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Vec<CertificateDer<'static>> = sections(path, &read(path)?)?;
    if let Some(bad) = found.iter().position(|der| Certificate::read(der).is_none()) {
        return Err(format!("certificate {} of {} is damaged", bad + 1, path.display()));
    }
    if found.is_empty() { Err(missing(path, "certificate", "CERTIFICATE")) } else { Ok(found) }
}

/// Reads all revocation lists in a file. Fails if it has none.
pub fn revocations(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let found: Vec<CertificateRevocationListDer<'static>> = sections(path, &read(path)?)?;
    if found.is_empty() { Err(missing(path, "revocation list", "X509 CRL")) } else { Ok(found) }
}

fn signing_key(path: &Path) -> Result<Arc<dyn SigningKey>, String> {
    let text = read(path)?;
    let shown = path.display();
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(format!(
            "the key in {shown} is encrypted with a passphrase, which is not supported: decrypt \
             it with openssl pkey -in {shown} -out FILE"
        ));
    }
    if text.contains("BEGIN OPENSSH PRIVATE KEY") {
        return Err(format!("the key in {shown} is an SSH key, not a TLS key"));
    }
    let key = sections::<PrivateKeyDer<'static>>(path, &text)?.pop();
    let key = key.ok_or_else(|| missing(path, "private key", "PRIVATE KEY"))?;
    ring::sign::any_supported_type(&key)
        .map_err(|_| format!("the key in {shown} cannot be used: {KEYS}. {NEW_KEY}"))
}

/// The error for a file that has no section with this label.
fn missing(path: &Path, what: &str, label: &str) -> String {
    format!("{} has no {what}: \"-----BEGIN {label}-----\" is missing", path.display())
}

/// Reads a PEM file and trims each line.
fn read(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let fail = |error: std::io::Error| {
        let hint = match error.kind() {
            ErrorKind::PermissionDenied => ". Give the user that runs weir permission to read it",
            _ => "",
        };
        format!("cannot read {shown}: {error}{hint}")
    };
    let file = File::open(path).map_err(fail)?;
    let mut bytes = Vec::new();
    let length = file.metadata().map_err(fail)?.len();
    if length <= FILE_BYTES_MAX {
        bytes.reserve_exact(length as usize);
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(fail)?;
    }
    if length.max(bytes.len() as u64) > FILE_BYTES_MAX {
        return Err(format!("{shown} is too large to be a certificate or key file"));
    }
    // DER and PKCS#12 both begin with a sequence.
    if matches!(bytes[..], [0x30, 0x80..=0x84, ..]) {
        return Err(format!(
            "{shown} is binary, but PEM is required: convert it with openssl x509 -inform DER -in \
             {shown}, or, for a .p12 or .pfx file, with openssl pkcs12 -nodes -in {shown}"
        ));
    }
    // Text between the sections may be in any code page.
    let text = text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    let mut trimmed = String::with_capacity(text.len() + 1);
    for line in text.split(['\r', '\n']).map(str::trim) {
        trimmed +=
            &line.replace("BEGIN X509 CERT", "BEGIN CERT").replace("END X509 CERT", "END CERT");
        trimmed.push('\n');
    }
    Ok(trimmed)
}

/// Parses all sections of type `T`.
fn sections<T: PemObject>(path: &Path, text: &str) -> Result<Vec<T>, String> {
    let all = <(SectionKind, Vec<u8>)>::pem_slice_iter(text.as_bytes());
    let mut found = Vec::new();
    for section in all {
        let (kind, der) = section.map_err(|error| {
            let (shown, problem) = (path.display(), pem_problem(&error));
            format!("{shown} is not a complete PEM file; was it cut off? ({problem})")
        })?;
        found.extend(T::from_pem(kind, der));
    }
    Ok(found)
}

pub(super) fn pem_problem(error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        pem::Error::MissingSectionEnd { .. } => "it is damaged: an END line is missing".into(),
        pem::Error::IllegalSectionStart { .. } => "it is damaged: a BEGIN line is malformed".into(),
        _ => "it is damaged: a section is not valid Base64".into(),
    }
}

/// Builds the chain: the certificate for `key`, followed by each certificate's issuer. Returns
/// `None` if no certificate matches the key.
fn order(
    mut certificates: Vec<CertificateDer<'static>>,
    key: &dyn SigningKey,
) -> Option<Vec<CertificateDer<'static>>> {
    let public_key = key.public_key()?;
    let is_of_key = |der: &CertificateDer<'_>| {
        Certificate::read(der).is_some_and(|one| one.public_key == public_key.as_ref())
    };
    let mut next = certificates.iter().position(is_of_key);
    let mut chain: Vec<CertificateDer<'static>> = Vec::new();
    while let Some(at) = next {
        chain.push(certificates.remove(at));
        let issuer = chain.last().and_then(|last| Certificate::read(last)).map(|it| it.issuer);
        next = certificates
            .iter()
            .position(|der| Certificate::read(der).is_some_and(|one| Some(one.subject) == issuer));
    }
    (!chain.is_empty()).then_some(chain)
}
