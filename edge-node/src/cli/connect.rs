//! Connects commands to a gateway over the Kafka protocol, runs their operations, and adds advice
//! to their errors.

use super::args::KafkaTarget;
use super::locate::Protocol;
use super::{Failure, Outcome};
use crate::config::{Address, Style};
use crate::gateway::signals::stop_signals;
use futures_lite::FutureExt;
use std::pin::{Pin, pin};
use std::time::Duration;
use weir_client::{Bootstrap, Broker, Client, Error, ErrorKind, Settings};
use weir_net::runtime::within;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::ApiKey;
use weir_protocol::wire::cluster::DescribeClusterRequest;

/// The schemes of Kafka listeners that use TLS.
const SECURE: [&str; 3] = ["ssl", "sasl_ssl", "tls"];
/// The time allowed for finding out why a request has failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
pub const CUT_OFF: &str = "the gateway is cut off from its site: the controller is unreachable. \
                           Check that a majority of the voters is running and can reach each \
                           other and this gateway. `weir status` shows its state";

impl KafkaTarget {
    pub fn bootstrap(&self) -> Result<Vec<String>, Failure> {
        let text = match &self.bootstrap {
            Some(text) => Some(text.clone()),
            None => self.login.locate(Protocol::Kafka)?,
        };
        let text = text.as_deref().unwrap_or("127.0.0.1:9092");
        Ok(text.split(',').map(|address| address.trim().to_string()).collect())
    }

    pub fn client(&self) -> Result<Client, Failure> {
        let mut settings = self.settings("weir-cli")?;
        settings.connect_timeout = Duration::from_secs(5);
        settings.retry_for = Duration::from_secs(5);
        Ok(Client::new(settings))
    }

    /// Returns the address, TLS and login settings for a client with this client id.
    pub fn settings(&self, name: &str) -> Result<Settings, Failure> {
        let texts = self.bootstrap()?;
        let tls = self.login.tls(texts.iter().any(|text| is_secure(text)));
        let mut bootstrap = Vec::new();
        for text in &texts {
            let invalid = |why| format!("--bootstrap {text}: write it as HOST:PORT: {why}");
            let address =
                kafka_address(text, tls.is_some()).map_err(invalid).map_err(Failure::Usage)?;
            bootstrap.push(address.to_string());
        }
        let site = self.bootstrap.is_none().then(|| self.login.tls_of_local_site()).flatten();
        let forwards = site.is_some();
        let (bootstrap, tls) = site.map_or((bootstrap, tls), |(at, tls)| (vec![at], Some(tls)));
        let mut settings = Settings::new(Bootstrap::Tcp(bootstrap), name);
        settings.brokers_forward = forwards;
        settings.sasl = self.login.sasl(tls.is_some())?;
        settings.tls = tls;
        settings.stays_with_lone_broker = true;
        Ok(settings)
    }

    /// Returns whether an error is about an address that the cluster advertised, as opposed to one
    /// that the user gave.
    fn is_advertised(&self, context: &str) -> bool {
        let address =
            context.strip_prefix("no connection to ").and_then(|it| it.split(": ").next());
        // The user's address may have a scheme and may lack a port.
        let is_named = |address: &str| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            self.bootstrap()
                .iter()
                .flatten()
                .any(|named| named.ends_with(address) || named.ends_with(host))
        };
        address.is_some_and(|address| !is_named(address))
    }

    /// Runs an operation until it completes or the user interrupts it.
    pub fn run<T>(
        &self,
        operation: impl Future<Output = weir_admin::Result<T>>,
    ) -> Result<T, Failure> {
        run(operation)?.map_err(|error| self.failure(error))
    }

    /// Converts an error, adding advice in terms of the command's options.
    pub fn failure(&self, error: weir_admin::Error) -> Failure {
        let weir_admin::Error::Kafka(kafka) = &error else { return error.into() };
        if kafka.kind == ErrorKind::Login {
            let message = with_options(&kafka.context);
            return Failure::Failed(match self.login.user() {
                // Mosquitto hashes passwords with fewer iterations than SCRAM clients accept.
                Some(user) if message.ends_with("SCRAM") => format!(
                    "{message}. If {user} is in a Mosquitto password file, it has no SCRAM \
                     credentials yet: log in once over MQTT, or connect with TLS (--ca)"
                ),
                Some(user) if message.starts_with("login") => format!("{message} (user {user})"),
                _ => message,
            });
        }
        if self.is_cut_off(kafka) {
            return Failure::Failed(CUT_OFF.into());
        }
        Failure::Failed(match self.advice(kafka) {
            Some(advice) => format!("{error}. {advice}"),
            None => error.to_string(),
        })
    }

    /// Whether an error means that the gateway is cut off from its site. Such a gateway closes the
    /// connection on a lookup, so that clients try another one. A broker that requires a login does
    /// the same, but on any request, so a request that is no lookup tells the two apart.
    fn is_cut_off(&self, error: &Error) -> bool {
        let is_lookup = [ApiKey::Metadata, ApiKey::FindCoordinator]
            .iter()
            .any(|key| error.context.starts_with(&format!("{} to ", key.name())));
        if error.kind != ErrorKind::Network || !is_lookup {
            return false;
        }
        let Ok(client) = self.client() else { return false };
        let request = DescribeClusterRequest::default();
        let probe = within(PROBE_TIMEOUT, client.request(Broker::Any, &request));
        smol::block_on(probe).is_some_and(|response| response.is_ok())
    }

    fn advice(&self, error: &Error) -> Option<String> {
        let context = &error.context;
        let advice = match (error.kind, self.login.user()) {
            (ErrorKind::Network, None) if context.ends_with("the connection was lost") => {
                "If the gateway requires a login, use --user"
            }
            (ErrorKind::Network, _) if context.ends_with("tls handshake eof") => {
                "--ca enables TLS: is this the port of kafka.listen_tls?"
            }
            (ErrorKind::Network, _) if context.contains("before the first") => {
                "Log in with --user, or check that this is the port of kafka.listen"
            }
            (ErrorKind::Network, _) if self.is_advertised(context) => {
                "The gateway advertises this address to clients (kafka.advertise), but this \
                 machine cannot reach it"
            }
            (ErrorKind::Network, _) => {
                "Is the gateway running? Start it with `weir`, or give its address with --bootstrap"
            }
            (ErrorKind::TimedOut, _) if context.starts_with("ApiVersions to ") => {
                "A gateway of a site responds only once it has reached a majority of the voters: \
                 see `weir status`"
            }
            (ErrorKind::Code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), _) => {
                "`weir topic list` shows all topics"
            }
            (ErrorKind::Code(code), Some(user)) if is_authorization_failure(code) => {
                return Some(format!(
                    "An administrator can grant {user} access with `weir acl add`"
                ));
            }
            (ErrorKind::Code(code), None) if is_authorization_failure(code) => {
                "Use --user to log in as a user who has permission"
            }
            _ => return None,
        };
        Some(advice.into())
    }
}

/// Whether a Kafka address has a scheme that means TLS.
pub(super) fn is_secure(text: &str) -> bool {
    let scheme = text.split_once("://").map_or("", |(scheme, _)| scheme);
    SECURE.contains(&scheme.to_ascii_lowercase().as_str())
}

pub(super) fn kafka_address(text: &str, is_tls: bool) -> Result<Address, String> {
    let schemes = &["plaintext", "sasl_plaintext", "tcp", SECURE[0], SECURE[1], SECURE[2]];
    let port = Some(Protocol::Kafka.default_port(is_tls));
    Address::read(text, Style { schemes, port, allows_wildcard: false })
}

/// Rewrites the advice in a TLS or login error. The Kafka client words it for mirrors and names
/// their configuration keys; a command has options instead.
pub fn with_options(message: &str) -> String {
    if let Some((problem, _)) = message.split_once(": set tls = true") {
        return format!("{problem}: pass the gateway's CA certificate with --ca FILE");
    }
    if message.ends_with("certificate and key") {
        let problem = message.rsplit_once(": ").map_or(message, |(problem, _)| problem);
        return format!("{problem}. Commands cannot present one: use a listener without TLS");
    }
    let message = message.split(": see ").next().unwrap_or_default();
    let words = message.split(' ').map(|word| match word {
        "ca" => "--ca",
        "password_file" => "WEIR_PASSWORD_FILE",
        word => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

pub fn is_authorization_failure(code: ErrorCode) -> bool {
    [
        ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ]
    .contains(&code)
}

/// Runs a command to completion. Returns `None` if it is interrupted.
pub fn block_on<T>(command: impl Future<Output = T>) -> Result<Option<T>, Failure> {
    let (command, mut output) = (pin!(command), None);
    until_interrupted(pin!(async { output = Some(command.await) }))?;
    Ok(output)
}

/// Like [`block_on`], for a command that has nothing to clean up when interrupted.
pub fn run<T>(command: impl Future<Output = T>) -> Result<T, Failure> {
    block_on(command)?.ok_or_else(Failure::interrupted)
}

/// Takes a trait object, so that it is compiled only once.
fn until_interrupted(command: Pin<&mut dyn Future<Output = ()>>) -> Outcome {
    let (signals, forward) =
        stop_signals().map_err(|error| format!("cannot handle signals: {error}"))?;
    let received = async { _ = signals.recv().await };
    smol::block_on(command.or(received).or(forward));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::Error::{AlertReceived, InvalidCertificate};
    use rustls::{AlertDescription, CertificateError};
    use weir_net::tls::client::{ClientTls, advice};

    #[test]
    fn tls_errors_name_options_instead_of_mirror_keys() {
        let message = |error| with_options(&advice(&error).expect("the error has advice"));
        let untrusted = message(InvalidCertificate(CertificateError::UnknownIssuer));
        assert!(untrusted.contains(" --ca"), "{untrusted}");
        let required = message(AlertReceived(AlertDescription::CertificateRequired));
        assert!(required.contains("Commands cannot") && !required.contains("key"), "{required}");
        let tls = ClientTls { ca: Some("/nonexistent/ca.crt".into()), ..ClientTls::default() };
        let missing = with_options(&tls.config().expect_err("the file does not exist"));
        assert!(missing.starts_with("--ca /nonexistent/ca.crt"), "{missing}");
    }
}
