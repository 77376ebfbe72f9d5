//! Tests SASL and TLS against a simulated cluster that requires them.

#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future;
use futures_rustls::TlsAcceptor;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use weir_protocol::auth::scram::Mechanism;
use weir_protocol::wire::ApiKey;

use super::{Bootstrap, Broker, Client, Error, ErrorKind, Sasl, Secret, Settings};
use crate::centre::Centre;
use weir_net::tls::client::ClientTls;
use weir_net::tls::provider;

const PASSWORD: &str = "water, = and more";

fn centre(nodes: i32, session: Option<Duration>) -> Centre {
    let centre = Centre::start(nodes);
    centre.create("t", 1);
    centre.script(|script| {
        script.logins.users.insert("gw,1".into(), PASSWORD.into());
        script.logins.session = session;
    });
    centre
}

fn sasl(mechanism: &str, password: Secret) -> Sasl {
    let username = "gw,1".to_string();
    match Mechanism::named(mechanism) {
        Some(mechanism) => Sasl::Scram { mechanism, username, password },
        None => Sasl::Plain { username, password },
    }
}

fn client(bootstrap: Vec<String>, sasl: Option<Sasl>, tls: Option<ClientTls>) -> Client {
    Client::new(Settings {
        request_timeout: Duration::from_secs(5),
        retry_for: Duration::from_millis(200),
        sasl,
        tls,
        ..Settings::new(Bootstrap::Tcp(bootstrap), "test")
    })
}

async fn request_metadata(client: &Client) -> Result<(), Error> {
    client.retry(Broker::Any, async || client.topic("t").await).await.map(|_| ())
}

const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

#[test]
fn a_client_logs_in_or_fails_without_retrying() {
    for mechanism in MECHANISMS {
        let centre = centre(2, None);
        let path = std::env::temp_dir().join(format!("weir-{mechanism}-{}", std::process::id()));
        std::fs::write(&path, "oil\n").unwrap();
        let sasl = sasl(mechanism, Secret::File(path.clone()));
        let client = client(centre.bootstrap(), Some(sasl), None);
        smol::block_on(async {
            let error = request_metadata(&client).await.unwrap_err();
            assert_eq!((error.kind, centre.logins()), (ErrorKind::Login, (0, 1)), "{error}");
            let said = error.to_string();
            assert!(said.contains(mechanism) && said.contains("Invalid username"), "{said}");
            // Correct the password with a Windows editor, which adds a byte order mark and CRLF.
            std::fs::write(&path, format!("\u{feff}{PASSWORD}\r\n")).unwrap();
            request_metadata(&client).await.unwrap();
            assert_eq!(centre.logins(), (1, 1));
            std::fs::remove_file(&path).unwrap();
            client.disconnect();
            let error = request_metadata(&client).await.unwrap_err();
            assert!(error.to_string().contains("password_file"), "{error}");
        });
    }
}

#[test]
fn a_session_is_renewed_on_its_connection_while_requests_continue() {
    let centre = centre(1, Some(Duration::from_millis(300)));
    let sasl = sasl("SCRAM-SHA-512", Secret::Text(PASSWORD.into()));
    let client = client(centre.bootstrap(), Some(sasl), None);
    let start = Instant::now();
    let asks = async || {
        while centre.logins().0 < 5 {
            assert!(start.elapsed() < Duration::from_secs(60), "{:?}", centre.logins());
            client.topic("t").await.unwrap();
            smol::Timer::after(Duration::from_millis(7)).await;
        }
    };
    smol::block_on(future::zip(future::zip(asks(), asks()), asks()));
    assert_eq!(centre.logins().1, 0);
    assert_eq!(centre.requests(ApiKey::ApiVersions), 1, "one connection");
}

#[test]
fn a_closed_connection_hints_at_a_missing_login() {
    let centre = centre(1, None);
    let error =
        smol::block_on(request_metadata(&client(centre.bootstrap(), None, None))).unwrap_err();
    assert!(error.to_string().contains("login"), "{error}");
}

/// Files of a CA, and of a certificate for `localhost` that serves both sides.
struct Pki {
    directory: PathBuf,
    /// Handshakes that resumed a session.
    resumed: Arc<AtomicUsize>,
    ca: CertifiedIssuer<'static, KeyPair>,
}

impl Pki {
    fn new(name: &str) -> Pki {
        let directory = std::env::temp_dir().join(format!("weir-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        std::fs::write(directory.join("ca.pem"), format!("\u{feff}{}", ca.pem().trim_end()))
            .unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_string()]).unwrap();
        let leaf = params.signed_by(&key, &ca).unwrap();
        std::fs::write(directory.join("both.pem"), leaf.pem() + &key.serialize_pem()).unwrap();
        Pki { directory, ca, resumed: Arc::default() }
    }

    fn file(&self, name: &str) -> Option<PathBuf> {
        Some(self.directory.join(name))
    }

    /// Starts a TLS proxy for a broker, and returns its port.
    fn serve(&self, broker: String, wants_certificate: bool) -> (u16, smol::Task<()>) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_string()]).unwrap();
        let chain = vec![params.signed_by(&key, &self.ca).unwrap().der().clone()];
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = match wants_certificate {
            true => builder.with_client_cert_verifier(verifier.build().unwrap()),
            false => builder.with_no_client_auth(),
        };
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = Arc::new(builder.with_single_cert(chain, key).unwrap());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let listener = smol::Async::new(listener).unwrap();
        let resumed = self.resumed.clone();
        let task = smol::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (config, broker, resumed) = (config.clone(), broker.clone(), resumed.clone());
                let serve = async move {
                    let stream = TlsAcceptor::from(config).accept(stream).await?;
                    if stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed) {
                        resumed.fetch_add(1, Ordering::Relaxed);
                    }
                    let other = async_net::TcpStream::connect(broker).await?;
                    let (reader, writer) = futures_lite::io::split(stream);
                    let up = futures_lite::io::copy(reader, other.clone());
                    future::or(up, futures_lite::io::copy(other, writer)).await
                };
                smol::spawn(serve).detach();
            }
        });
        (port, task)
    }
}

impl Drop for Pki {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.directory).ok();
    }
}

#[test]
fn a_client_connects_only_to_a_trusted_tls_server() {
    let (pki, other) = (Pki::new("pki"), Pki::new("other"));
    let centre = Centre::start(1);
    let (open, _task) = pki.serve(centre.bootstrap().remove(0), false);
    let (closed, _task) = pki.serve(centre.bootstrap().remove(0), true);
    let both = ClientTls { ca: pki.file("ca.pem"), certificate: pki.file("both.pem"), key: None };
    let no_certificate = ClientTls { certificate: None, ..both.clone() };
    let foreign = ClientTls { certificate: other.file("both.pem"), ..both.clone() };
    let distrustful = ClientTls { ca: other.file("ca.pem"), ..both.clone() };
    let missing = ClientTls { ca: pki.file("gone.pem"), ..both.clone() };
    let no_key = ClientTls { key: pki.file("ca.pem"), ..both.clone() };
    let no_ca = ClientTls { ca: None, ..both.clone() };
    let cases: [(String, Option<&ClientTls>, &str); 10] = [
        (format!("localhost:{open}"), Some(&no_certificate), ""),
        (format!("localhost:{closed}"), Some(&both), ""),
        (format!("localhost:{closed}"), Some(&no_certificate), "requires a client certificate"),
        (format!("localhost:{closed}"), Some(&foreign), "rejected the client certificate"),
        (format!("127.0.0.1:{open}"), Some(&both), "for another name"),
        (format!("localhost:{open}"), Some(&distrustful), "issued by an untrusted CA"),
        (format!("localhost:{open}"), Some(&missing), "gone.pem"),
        (format!("localhost:{open}"), Some(&no_key), "no private key"),
        (format!("localhost:{open}"), Some(&no_ca), "ca"),
        (format!("localhost:{open}"), None, "set tls = true"),
    ];
    for (address, tls, wanted) in cases {
        let client = client(vec![address], None, tls.cloned());
        let connected = smol::block_on(client.cluster(Some(&[])));
        let said = connected.map_or_else(|error| error.to_string(), |_| String::new());
        assert!(said.contains(wanted) && said.is_empty() == wanted.is_empty(), "{wanted}: {said}");
    }
}

#[test]
fn a_client_that_was_reset_resumes_its_tls_session() {
    let (pki, centre) = (Pki::new("resume"), Centre::start(1));
    let (port, _task) = pki.serve(centre.bootstrap().remove(0), true);
    let tls = ClientTls { ca: pki.file("ca.pem"), certificate: pki.file("both.pem"), key: None };
    let client = client(vec![format!("localhost:{port}")], None, Some(tls));
    for _ in 0..4 {
        smol::block_on(client.cluster(Some(&[]))).unwrap();
        client.reset();
    }
    assert_eq!(pki.resumed.load(Ordering::Relaxed), 3);
}
