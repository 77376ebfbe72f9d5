//! How commands reach a gateway by Kafka's protocol.

use super::Failure;
use super::args::KafkaTarget;
use super::said::{Refusal, said};
use crate::config::{Address, Style};
use crate::gateway::signals::stop_signals;
use std::pin::{Pin, pin};
use std::time::Duration;
use weir_bridge::client::{Bootstrap, Client, Error, ErrorKind, Settings};
use weir_core::error::ErrorCode;

/// Schemes of Kafka's listeners that speak TLS.
const SECURE: [&str; 3] = ["ssl", "sasl_ssl", "tls"];

impl KafkaTarget {
    pub fn bootstrap(&self) -> Vec<String> {
        let text = match &self.bootstrap {
            Some(text) => text.clone(),
            None => std::env::var("WEIR_BOOTSTRAP").unwrap_or_else(|_| "127.0.0.1:9092".into()),
        };
        text.split(',').map(|address| address.trim().to_string()).collect()
    }

    pub fn client(&self) -> Result<Client, Failure> {
        let mut settings = self.settings("weir-cli")?;
        settings.connect_timeout = Duration::from_secs(5);
        settings.retry_for = Duration::from_secs(5);
        Ok(Client::new(settings))
    }

    /// Address, TLS and login of a client with this name.
    pub fn settings(&self, name: &str) -> Result<Settings, Failure> {
        let texts = self.bootstrap();
        let is_secure = |text: &String| {
            let scheme = text.split_once("://").map_or("", |(scheme, _)| scheme);
            SECURE.contains(&scheme.to_ascii_lowercase().as_str())
        };
        let tls = self.login.tls(texts.iter().any(is_secure));
        let port = if tls.is_some() { 9094 } else { 9092 };
        let schemes = &["plaintext", "sasl_plaintext", "tcp", SECURE[0], SECURE[1], SECURE[2]];
        let kafka = Style { schemes, port: Some(port), every: false };
        let read = |text: &String| {
            let address = Address::read(text, kafka).map(|address| address.to_string());
            address.map_err(|why| {
                Failure::Usage(format!("--bootstrap {text}: write it as HOST:PORT: {why}"))
            })
        };
        let bootstrap = texts.iter().map(read).collect::<Result<Vec<String>, _>>()?;
        let mut settings = Settings::new(Bootstrap::Tcp(bootstrap), name);
        settings.sasl = self.login.sasl(tls.is_some())?;
        settings.tls = tls;
        settings.stays_with_lone_broker = true;
        Ok(settings)
    }

    /// Whether somebody is missing at an address that was not named here.
    fn is_advertised(&self, context: &str) -> bool {
        let address =
            context.strip_prefix("no connection to ").and_then(|it| it.split(": ").next());
        // What was named may have a scheme in front, and no port.
        let is_named = |address: &str| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            self.bootstrap().iter().any(|named| named.ends_with(address) || named.ends_with(host))
        };
        address.is_some_and(|address| !is_named(address))
    }

    /// Why something was not done, with what to do about it.
    pub fn failure(&self, refusal: impl Into<Refusal>) -> Failure {
        match refusal.into() {
            Refusal::Cluster(error) => self.explained(error),
            Refusal::Own(failure) => failure,
        }
    }

    fn explained(&self, error: Error) -> Failure {
        let user = self.login.user();
        let hint = match (error.kind, &user) {
            (ErrorKind::Login, _) => {
                // The client speaks of a mirror's settings.
                let said = error.context.split(": see ").next().unwrap_or_default();
                return Failure::Failed(match &user {
                    Some(user) => format!("{said}. --user is {user}"),
                    None => said.into(),
                });
            }
            (ErrorKind::Network, None) if error.context.ends_with("the connection was lost") => {
                ". Does the gateway want a login? Name a user by --user".into()
            }
            (ErrorKind::Network, _) if error.context.ends_with("tls handshake eof") => {
                ". Is that the port of kafka.listen_tls? --ca is for TLS".into()
            }
            (ErrorKind::Network, _) if error.context.contains("before the first answer") => {
                "; then name a user by --user. Or is that not the port of kafka.listen?".into()
            }
            (ErrorKind::Network, _) if self.is_advertised(&error.context) => {
                ". Gateways advertise this address to clients (kafka.advertise), and this machine \
                 cannot reach it"
                    .into()
            }
            (ErrorKind::Network, _) => {
                ". Is the gateway running? Start it by `weir`, or name another by --bootstrap"
                    .into()
            }
            (ErrorKind::Code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), _) => {
                ". `weir topic list` shows what there is".into()
            }
            (ErrorKind::Code(code), user) if is_about_rights(code) => match user {
                Some(user) => format!(". {user} may not do this: `weir acl add` gives rights"),
                None => ". Log in as a user who may, by --user".into(),
            },
            _ => String::new(),
        };
        Failure::Failed(format!("{}{hint}", said(&error)))
    }
}

fn is_about_rights(code: ErrorCode) -> bool {
    [
        ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ]
    .contains(&code)
}

/// Runs a command to its end, or until it is interrupted: `None` then.
pub fn block_on<T>(command: impl Future<Output = T>) -> Result<Option<T>, Failure> {
    block_on_any(pin!(command))
}

/// Compiled once for all commands that give the same.
fn block_on_any<T>(command: Pin<&mut dyn Future<Output = T>>) -> Result<Option<T>, Failure> {
    let (signals, forward) = stop_signals()
        .map_err(|error| Failure::Failed(format!("cannot handle signals: {error}")))?;
    let interrupted = async {
        let received = async {
            let _ = signals.recv().await;
        };
        smol::future::or(received, forward).await;
        None
    };
    Ok(smol::block_on(smol::future::or(async { Some(command.await) }, interrupted)))
}

/// The same for a command that has nothing to clean up.
pub fn run<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on(command)?.unwrap_or_else(|| Err(Failure::Failed("interrupted".into())))
}
