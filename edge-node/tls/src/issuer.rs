//! The CA that issues the generated certificates: the gateway's own, or `tls.issuer`.
//!
//! Why rustls signs, and the subject is parsed here: rcgen reads only PKCS#8 keys, and needs
//! another crate to read a CA's certificate.

use rcgen::{
    CertificateParams, DistinguishedName, DnType, DnValue, KeyIdMethod, KeyPair, PublicKeyData,
    SignatureAlgorithm, SigningKey,
};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, Signer};
use rustls::{RootCertStore, SignatureScheme};
use std::path::{Path, PathBuf};
use std::time::Duration;
use weir_net::tls::{Attribute, Certificate, files, provider};

/// A time at which every generated certificate is valid, since the clock may be wrong: 2030.
const VALID_AT: Duration = Duration::from_secs(1_893_456_000);

static ALGORITHMS: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
    (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
    (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
];

/// A CA whose key matches its certificate.
pub struct Issuer {
    path: PathBuf,
    certificate: CertificateDer<'static>,
    /// The CAs between a generated certificate and the root, which clients may not have.
    intermediates: Vec<CertificateDer<'static>>,
    key: Key,
}

struct Key {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
}

impl Issuer {
    pub fn read(path: &Path, key: &Path) -> Result<Issuer, String> {
        let CertifiedKey { cert: mut chain, key, .. } = files::identity(path, Some(key))?;
        let is_ca = |der: &&CertificateDer<'_>| Certificate::read(der).is_some_and(|it| it.is_ca());
        let certificate = chain.first().filter(is_ca).cloned().ok_or_else(|| {
            format!("{} is not a CA: it lacks basicConstraints=CA:TRUE", path.display())
        })?;
        chain.retain(|der| Certificate::read(der).is_some_and(|it| it.issuer != it.subject));
        let key = ALGORITHMS.iter().find_map(|&(scheme, algorithm)| {
            Some(Key { signer: key.choose_scheme(&[scheme])?, algorithm })
        });
        let key = key.ok_or_else(|| format!("the key of {} cannot sign", path.display()))?;
        Ok(Issuer { path: path.into(), certificate, intermediates: chain, key })
    }

    pub fn has_issued(&self, identity: &CertifiedKey) -> bool {
        is_issued_by(identity, &self.certificate)
    }

    /// Appends the intermediate CAs to a certificate that this CA has issued.
    pub fn with_chain(&self, mut identity: CertifiedKey) -> CertifiedKey {
        identity.cert.extend(self.intermediates.iter().cloned());
        identity
    }

    /// Issues a certificate for `key`, and returns it in PEM format.
    pub fn sign(&self, mut params: CertificateParams, key: &KeyPair) -> Result<String, String> {
        let shown = self.path.display();
        let ca = Certificate::read(&self.certificate).ok_or("the CA certificate is damaged")?;
        let mut ca_params = CertificateParams::default();
        ca_params.distinguished_name = DistinguishedName::new();
        for (kind, value) in ca.subject_attributes().filter_map(name_part) {
            ca_params.distinguished_name.push(kind, value);
        }
        let identifier = ca.key_identifier();
        ca_params.key_identifier_method =
            KeyIdMethod::PreSpecified(identifier.unwrap_or_default().to_vec());
        // Python requires it since 3.13.
        params.use_authority_key_identifier_extension = identifier.is_some();
        let certificate = params.signed_by(key, &rcgen::Issuer::new(ca_params, &self.key));
        let certificate =
            certificate.map_err(|error| format!("{shown} cannot issue a certificate: {error}"))?;
        verify(certificate.der(), &self.certificate).map_err(|error| {
            let error = weir_net::tls::describe(&error);
            format!(
                "clients would reject a certificate issued with {shown} ({error}). Use a CA \
                 without name constraints, whose name has each attribute only once, or issue a \
                 certificate yourself and set tls.certificate"
            )
        })?;
        Ok(certificate.pem())
    }
}

/// Whether a CA has signed a generated certificate. Names alone would miss a CA with a new key.
pub fn is_issued_by(identity: &CertifiedKey, ca: &CertificateDer<'_>) -> bool {
    identity.cert.first().is_some_and(|certificate| verify(certificate, ca).is_ok())
}

fn verify(certificate: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    let (parsed, time) = (ParsedCertificate::try_from(certificate)?, VALID_AT);
    let (time, algorithms) =
        (UnixTime::since_unix_epoch(time), provider().signature_verification_algorithms.all);
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], time, algorithms)
}

/// Converts an attribute so that rcgen encodes it to the same bytes.
fn name_part(Attribute { id, tag, value }: Attribute<'_>) -> Option<(DnType, DnValue)> {
    // An object identifier has 7 bits per byte, and its first number holds two arcs (X.690, 8.19).
    let mut numbers = id
        .split_inclusive(|byte| byte & 0x80 == 0)
        .map(|bytes| bytes.iter().fold(0_u64, |number, byte| number << 7 | u64::from(byte & 0x7f)));
    let first = numbers.next()?;
    let top = (first / 40).min(2);
    let arcs = [top, first - 40 * top].into_iter().chain(numbers).collect();
    let text = std::str::from_utf8(value).ok()?;
    let value = match tag {
        0x0c => DnValue::Utf8String(text.into()),
        0x13 => DnValue::PrintableString(text.try_into().ok()?),
        0x16 => DnValue::Ia5String(text.try_into().ok()?),
        _ => return None,
    };
    Some((DnType::CustomDnType(arcs), value))
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl PublicKeyData for Key {
    /// rcgen needs an issuer's public key only to derive a key identifier, which it is given.
    fn der_bytes(&self) -> &[u8] {
        &[]
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}
