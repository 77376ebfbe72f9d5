//! Generates a CA and a certificate, in `tls` under the data directory, if none is configured.
//!
//! ```text
//! ca.pem          the CA certificate that clients must trust, unless tls.issuer is set
//! ca.key          the CA's key, readable only by the owner
//! server.pem      this gateway's ECDSA certificate and key, readable only by the owner
//! server-rsa.pem  the same with RSA, for clients that support nothing else
//! ```
//!
//! The certificate covers every name and address of the machine, and is reissued when a new one
//! appears or the CA changes. The gateways of a site share a CA through `tls.issuer`, or through
//! copies of `ca.pem` and `ca.key`, so that their clients need only one file.
//!
//! A reissued certificate keeps its key, because Tasmota pins the server's public key. If the card
//! cannot be written, the certificate is used from memory.

use super::issuer::{Issuer, is_issued_by};
use log::warn;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use weir_config::Tls;
use weir_net::tls::{Certificate, files, provider};
use weir_storage::backup::keys::{self, CA_FILE, CA_KEY_FILE, ECDSA_FILE, RSA_FILE, directory};
use weir_storage::{is_restored, random, replace};

/// Certificates are valid from 1970, for clients that have no clock either. Apple's limit of 825
/// days applies only to certificates that start after July 2019.
const FIRST_YEAR: i32 = 1970;
/// The last year that every client can parse. Later years use a different encoding.
const LAST_YEAR: i32 = 2049;
/// More names than a gateway has.
const NAMES_MAX: usize = 100;

/// The files of the CA that issues a gateway's certificates.
#[derive(Debug)]
pub struct Ca {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Whether they are in the data directory, and are generated if they are missing.
    is_own: bool,
}

impl Ca {
    pub fn of(data: &Path, settings: &Tls) -> Ca {
        let Some(certificate) = settings.issuer.clone() else {
            let [certificate, key] = [CA_FILE, CA_KEY_FILE].map(|it| directory(data).join(it));
            return Ca { certificate, key, is_own: true };
        };
        let key = settings.issuer_key.clone().unwrap_or_else(|| certificate.clone());
        Ca { certificate, key, is_own: false }
    }

    fn read(&self) -> Result<Issuer, String> {
        Issuer::read(&self.certificate, &self.key)
    }
}

/// Returns a certificate from `ca` that covers all of `names`, and issues one if necessary.
pub fn identity(data: &Path, ca: &Ca, names: &[String]) -> Result<CertifiedKey, String> {
    let path = directory(data).join(ECDSA_FILE);
    let stored = files::identity(&path, None).ok().filter(|stored| is_for(stored, names));
    let issuer = match (ca.read(), stored) {
        (Ok(issuer), Some(stored)) if issuer.has_issued(&stored) => {
            // A certificate of an earlier release is replaced if possible, and still works if not.
            let is_upgraded = !lists_addresses_as_names(&stored, names)
                && write(&path, &issuer, names, stored_key(&path)).is_ok();
            let identity = if is_upgraded { files::identity(&path, None)? } else { stored };
            return Ok(issuer.with_chain(identity));
        }
        (Ok(issuer), _) => issuer,
        (Err(error), _) if !ca.is_own => return Err(format!("tls.issuer: {error}")),
        // An operator may keep the CA's key off the gateway while no certificate is needed.
        (Err(error), Some(stored)) => {
            let listed = files::certificates(&ca.certificate).unwrap_or_default();
            if !listed.iter().any(|ca| is_issued_by(&stored, ca)) {
                warn!("tls: {error}. The certificate from the previous CA stays in use");
            }
            return Ok(stored);
        }
        (Err(error), None) if ca.certificate.exists() => {
            return Err(format!(
                "the gateway needs a certificate for its names and addresses, and cannot issue \
                 one: {error}. Restore the CA's key, or delete ca.pem to create a new CA"
            ));
        }
        (Err(_), None) => match create_ca(data, ca) {
            Ok(()) => ca.read()?,
            Err(error) => return temporary(&error),
        },
    };
    reissue(&path, &issuer, names)
}

/// The RSA certificate, if its key has been generated. It is reissued if it lacks a name, or is
/// from another CA.
pub fn rsa_identity(data: &Path, ca: &Ca, names: &[String]) -> Option<CertifiedKey> {
    let path = directory(data).join(RSA_FILE);
    let stored = files::identity(&path, None).ok()?;
    let reissued = match (ca.read(), is_for(&stored, names)) {
        (Ok(issuer), true) if issuer.has_issued(&stored) => return Some(issuer.with_chain(stored)),
        (Err(_), true) => return Some(stored),
        (issuer, _) => issuer.and_then(|issuer| reissue(&path, &issuer, names)),
    };
    Some(reissued.unwrap_or_else(|error| {
        warn!("tls: the previous RSA certificate stays in use: {error}");
        stored
    }))
}

/// Whether the RSA certificate is missing, and the CA that clients trust can issue it.
pub fn lacks_rsa(data: &Path, ca: &Ca) -> bool {
    let read = |file| files::identity(&directory(data).join(file), None);
    read(RSA_FILE).is_err()
        && read(ECDSA_FILE).is_ok_and(|main| ca.read().is_ok_and(|it| it.has_issued(&main)))
}

/// Issues the RSA certificate for a key in PEM format.
pub fn add_rsa(data: &Path, ca: &Ca, names: &[String], key: &str) -> Result<(), String> {
    let key = KeyPair::from_pem(key).map_err(cannot_make)?;
    write(&directory(data).join(RSA_FILE), &ca.read()?, names, Some(key))
}

/// Whether a certificate is valid for all of `names`.
pub fn is_for(identity: &CertifiedKey, names: &[String]) -> bool {
    let Some(certificate) = identity.cert.first() else { return false };
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    server_names(names).iter().all(|name| verify_server_name(&certificate, name).is_ok())
}

/// Returns the names that a certificate can contain, without duplicates.
fn server_names(names: &[String]) -> Vec<ServerName<'static>> {
    let mut found = Vec::new();
    for name in names {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        // Skip wildcard addresses.
        if name.parse().is_ok_and(|address: IpAddr| address.is_unspecified()) {
            continue;
        }
        if let Ok(name) = ServerName::try_from(name)
            && !found.contains(&name)
            && found.len() < NAMES_MAX
        {
            found.push(name);
        }
    }
    found
}

/// The addresses among the names, as text.
fn addresses(names: &[String]) -> Vec<String> {
    let all = server_names(names);
    let addresses = all.iter().filter(|name| matches!(name, ServerName::IpAddress(_)));
    addresses.map(|address| address.to_str().into_owned()).collect()
}

fn lists_addresses_as_names(identity: &CertifiedKey, names: &[String]) -> bool {
    let certificate = identity.cert.first().and_then(|der| Certificate::read(der));
    certificate.is_some_and(|it| addresses(names).iter().all(|name| it.lists_dns_name(name)))
}

/// The key in a file that [`write`] has written.
fn stored_key(path: &Path) -> Option<KeyPair> {
    let text = fs::read_to_string(path).ok()?;
    KeyPair::from_pem(&text[text.find("-----BEGIN PRIVATE KEY-----")?..]).ok()
}

/// Generates the gateway's own CA, and warns if devices may trust an earlier one.
fn create_ca(data: &Path, ca: &Ca) -> Result<(), String> {
    let is_replacement =
        is_restored(data) || keys::had_ca(data) || directory(data).join(ECDSA_FILE).exists();
    let (certificate, key) = new_ca()?;
    // Write the certificate last, so that the next start begins again after a power cut in between.
    store(&ca.key, &key, 0o600)?;
    store(&ca.certificate, &certificate, 0o644)?;
    if is_replacement {
        warn!(
            "tls: generated a new CA, because this gateway was restored without its keys or has \
             lost them. TLS devices that trust the previous CA are locked out. Copy the previous \
             files back to {} and restart, or give the devices the new ca.pem",
            directory(data).display()
        );
    }
    Ok(())
}

/// Returns a self-signed certificate for a gateway that cannot store a CA.
fn temporary(error: &str) -> Result<CertifiedKey, String> {
    warn!(
        "tls: {error}. TLS clients get a temporary certificate that they cannot verify. Restart \
         the gateway when the directory can be written"
    );
    let key = new_key()?;
    let certificate = params(&weir_machine::name()).self_signed(&key);
    parse(&(certificate.map_err(cannot_make)?.pem() + &key.serialize_pem()))
}

/// Issues a certificate for the key in a file, and stores it there if possible.
fn reissue(path: &Path, issuer: &Issuer, names: &[String]) -> Result<CertifiedKey, String> {
    let pem = issue(issuer, names, stored_key(path))?;
    if let Err(error) = store(path, &pem, 0o600) {
        warn!("tls: {error}. It is used from memory instead");
    }
    Ok(issuer.with_chain(parse(&pem)?))
}

/// Parses the output of [`issue`].
fn parse(pem: &str) -> Result<CertifiedKey, String> {
    let fail = |error: &dyn std::fmt::Display| format!("cannot use the new certificate: {error}");
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|it| fail(&it))?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|it| fail(&it))?;
    let key = provider().key_provider.load_private_key(key).map_err(|it| fail(&it))?;
    Ok(CertifiedKey::new(vec![certificate], key))
}

/// Issues a certificate and stores it with its key.
fn write(
    path: &Path,
    issuer: &Issuer,
    names: &[String],
    key: Option<KeyPair>,
) -> Result<(), String> {
    store(path, &issue(issuer, names, key)?, 0o600)
}

fn store(path: &Path, pem: &str, mode: u32) -> Result<(), String> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory).and_then(|()| replace(path, pem, mode)).map_err(|error| {
        format!("cannot write the gateway's certificate to {}: {error}", directory.display())
    })
}

fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(cannot_make)
}

/// Generates a CA, and returns its certificate and key.
fn new_ca() -> Result<(String, String), String> {
    let key = new_key()?;
    // The number distinguishes the CAs of different cards in a client's trust store.
    let public = key.public_key_raw();
    let number: String = public.iter().rev().take(4).map(|byte| format!("{byte:02x}")).collect();
    let mut params = params(&format!("Weir CA {number} of {}", weir_machine::name()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(cannot_make)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(FIRST_YEAR, 1, 1);
    params.not_after = date_time_ymd(LAST_YEAR, 12, 31);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns a certificate and its key in PEM format. The key is a new one if none is given.
fn issue(issuer: &Issuer, names: &[String], key: Option<KeyPair>) -> Result<String, String> {
    let key = key.map_or_else(new_key, Ok)?;
    let mut params = params(&weir_machine::name());
    // rcgen would derive it from the key, and Firefox rejects a serial number that is used twice.
    let serial: [u8; 16] = random()?;
    params.serial_number = Some(serial.to_vec().into());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for name in server_names(names) {
        params.subject_alt_names.push(match name {
            ServerName::IpAddress(address) => SanType::IpAddress(IpAddr::from(address)),
            name => SanType::DnsName(name.to_str().as_ref().try_into().map_err(cannot_make)?),
        });
    }
    // Mbed TLS before 3.5 compares an address only with the DNS names (Mbed-TLS/mbedtls#5082).
    // These come last, because strict clients stop at the first name that is not a host name.
    for address in addresses(names) {
        params.subject_alt_names.push(SanType::DnsName(address.try_into().map_err(cannot_make)?));
    }
    Ok(issuer.sign(params, &key)? + &key.serialize_pem())
}

fn cannot_make(error: rcgen::Error) -> String {
    format!("cannot create a certificate: {error}")
}
