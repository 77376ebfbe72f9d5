//! The Kafka and HTTP listeners of a gateway, each of which tells a command about the others.
//!
//! All of them answer `OPTIONS /api/v1/listeners` without a login, the Kafka ones too. Why not a
//! Kafka request: it needs a login, and a command must know which protocol a port speaks before it
//! can use either.

use crate::config::{Address, Config};
use crate::driver::Driver;
use crate::driver::peer::StatusRequests;
use crate::gateway::listening::Listening;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::Path;

pub const PATH: &str = "/api/v1/listeners";
/// The generated CA of a gateway that runs from the package or the card image.
pub const PACKAGE_CA: &str = "/var/lib/weir/tls/ca.pem";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Http,
    Kafka,
}

/// Each listener has its advertised `host:port` if one is configured, and then the bound one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listeners {
    /// A random name of the process, which tells it from other gateways on the same host.
    pub instance: String,
    /// The protocol of the listener that has responded.
    pub protocol: Protocol,
    /// Whether a command on this gateway reaches the rest of its site only with TLS, and can do so
    /// with [`PACKAGE_CA`].
    #[serde(default)]
    pub site_needs_tls: bool,
    kafka: Vec<String>,
    kafka_tls: Vec<String>,
    http: Vec<String>,
    http_tls: Vec<String>,
}

/// The means by which a command finds this gateway, directly or through another one.
#[derive(Clone)]
pub struct Contact {
    pub listeners: Listeners,
    pub requests: StatusRequests,
}

impl Contact {
    /// Also makes the Kafka listeners respond.
    pub fn open(config: &Config, bound: &Listening, driver: &Driver) -> Result<Contact, String> {
        let listeners = Listeners::new(config, bound)?;
        driver.answer_options_with(listeners.kafka_response());
        Ok(Contact { listeners, requests: driver.status_requests() })
    }
}

impl Listeners {
    fn new(config: &Config, bound: &Listening) -> Result<Listeners, String> {
        let addresses = |advertised: &Option<Address>, bound: Option<SocketAddr>| {
            let Some(bound) = bound else { return Vec::new() };
            advertised.iter().map(Address::to_string).chain([bound.to_string()]).collect()
        };
        let is_closed_site =
            config.cluster.secret_file.is_some() && config.kafka.listen.is_loopback();
        let trusts_package_ca = crate::tls::generated_ca(config)
            .is_some_and(|ca| ca == Path::new(PACKAGE_CA) && !config.tls.require_certificate);
        Ok(Listeners {
            site_needs_tls: is_closed_site && trusts_package_ca,
            instance: format!("{:016x}", u64::from_be_bytes(crate::storage::random()?)),
            protocol: Protocol::Http,
            kafka: addresses(&config.kafka.advertise, bound.kafka),
            kafka_tls: addresses(&config.kafka.advertise_tls, bound.kafka_tls),
            http: addresses(&None, bound.http),
            http_tls: addresses(&None, bound.http_tls),
        })
    }

    pub fn addresses(&self, protocol: Protocol, is_tls: bool) -> Vec<Address> {
        let texts = match (protocol, is_tls) {
            (Protocol::Kafka, false) => &self.kafka,
            (Protocol::Kafka, true) => &self.kafka_tls,
            (Protocol::Http, false) => &self.http,
            (Protocol::Http, true) => &self.http_tls,
        };
        let style = crate::config::Style { schemes: &[], port: None, allows_wildcard: true };
        texts.iter().filter_map(|text| Address::read(text, style).ok()).collect()
    }

    /// Returns the complete HTTP response of a Kafka listener.
    fn kafka_response(&self) -> String {
        let listeners = Listeners { protocol: Protocol::Kafka, ..self.clone() };
        let body = serde_json::to_string(&listeners).expect("the listeners are plain data");
        format!(
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{body}",
            body.len()
        )
    }
}
