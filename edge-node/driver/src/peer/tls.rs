//! The ephemeral keys for TLS 1.3 between gateways.
//!
//! Peers authenticate each other with the site's secret ([`weir_core::peer::handshake`]), so the
//! key and certificate are generated at each start, carry no name, and are not verified. There is
//! nothing to distribute or renew, and nothing expires if the clock is wrong. Sessions are not
//! resumed, because connections are few and long-lived.
//!
//! Without AES instructions, ChaCha20 is several times faster, so a gateway that lacks them
//! requests it, whichever side dials.

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::cipher_suite::{
    TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256,
};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, Error, ServerConfig,
    ServerConnection, SignatureScheme,
};
use std::sync::Arc;

/// The exporter label of the channel binding (RFC 9266).
const EXPORTER: &[u8] = b"EXPORTER-Channel-Binding";

#[derive(Debug)]
pub struct Keys {
    dialer: Arc<ClientConfig>,
    listener: Arc<ServerConfig>,
}

impl Keys {
    /// Generates the keys. The error is a message for the operator.
    pub fn new() -> Result<Keys, String> {
        Keys::prefer(has_aes()).map_err(|error| format!("cannot generate a TLS key: {error}"))
    }

    fn prefer(has_aes: bool) -> Result<Keys, Box<dyn std::error::Error>> {
        let mut cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256];
        if !has_aes {
            cipher_suites.reverse();
        }
        let provider = CryptoProvider::clone(&weir_net::tls::provider());
        let provider = Arc::new(CryptoProvider { cipher_suites, ..provider });
        let mut dialer = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider.clone())))
            .with_no_client_auth();
        dialer.enable_sni = false;
        dialer.resumption = Resumption::disabled();
        let own = rcgen::generate_simple_self_signed(Vec::new())?;
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der())?;
        let mut listener = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key)?;
        listener.ignore_client_order = !has_aes;
        listener.send_tls13_tickets = 0;
        Ok(Keys { dialer: Arc::new(dialer), listener: Arc::new(listener) })
    }

    pub fn dial(&self) -> Result<Connection, Error> {
        // rustls requires a name, although it is neither sent nor checked.
        let name = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
        Ok(ClientConnection::new(self.dialer.clone(), name)?.into())
    }

    pub fn listen(&self) -> Result<Connection, Error> {
        Ok(ServerConnection::new(self.listener.clone())?.into())
    }
}

/// Returns the channel binding, a value that is unique to this connection.
pub fn binding(connection: &Connection) -> Result<[u8; 32], Error> {
    connection.export_keying_material([0; 32], EXPORTER, None)
}

fn has_aes() -> bool {
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(not(any(target_arch = "aarch64", target_arch = "x86_64")))]
    return false;
}

/// Accepts any certificate, provided that the server has its private key.
#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported between gateways".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
