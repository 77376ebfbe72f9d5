//! Prints the addresses of a gateway that has started, and a command to try.

use crate::config::Config;
use crate::gateway::logins::Logins;
use crate::gateway::site;
use crate::gateway::sockets::Sockets;
use crate::storage::Store;
use crate::tls;
use log::warn;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use weir_admin::text::units::format_bytes;
use weir_log::Start;
use weir_mqtt::{Mqtt, Transport};
use weir_net::listen::Endpoint;

/// The addresses that were actually bound.
#[derive(Default)]
pub struct Listening {
    pub kafka: Option<SocketAddr>,
    pub kafka_tls: Option<SocketAddr>,
    pub mqtt: Option<SocketAddr>,
    pub mqtt_tls: Option<SocketAddr>,
    pub websocket: Option<SocketAddr>,
    pub websocket_tls: Option<SocketAddr>,
    pub http: Option<SocketAddr>,
    pub http_tls: Option<SocketAddr>,
    pub schemas: Option<SocketAddr>,
    pub schemas_tls: Option<SocketAddr>,
    pub peers: Option<SocketAddr>,
}

impl Listening {
    pub fn of(sockets: &Sockets) -> Listening {
        let address = |listener: Option<&Endpoint>| listener.and_then(|it| it.local_addr().ok());
        Listening {
            kafka: address(Some(&sockets.kafka)),
            kafka_tls: address(sockets.kafka_tls.as_ref()),
            http: address(sockets.console.as_ref()),
            http_tls: address(sockets.console_tls.as_ref()),
            schemas: address(sockets.schemas.as_ref()),
            schemas_tls: address(sockets.schemas_tls.as_ref()),
            peers: address(sockets.peers.as_ref().map(|peers| &peers.listener)),
            ..Listening::default()
        }
    }

    pub fn add_mqtt(&mut self, mqtt: &Mqtt) {
        self.mqtt = mqtt.address(Transport::Tcp);
        self.mqtt_tls = mqtt.address(Transport::Tls);
        self.websocket = mqtt.address(Transport::WebSocket);
        self.websocket_tls = mqtt.address(Transport::WebSocketTls);
    }

    pub fn print(
        &self,
        (config, logins): (&Config, &Logins),
        store: &Store,
        flushes: &str,
        notice: Option<String>,
    ) {
        let mut text = format!("weir {}, node {} is ready\n", env!("WEIR_VERSION"), config.node.id);
        if let Some(fleet) = &config.fleet {
            text += &format!("  site   {}\n", fleet.name);
        }
        let site = format!(", {}", site::described(config));
        for (what, address, before, after) in [
            ("Kafka", self.kafka, "", ""),
            ("Kafka", self.kafka_tls, "", " over TLS"),
            ("MQTT", self.mqtt, "", ""),
            ("MQTT", self.mqtt_tls, "", " over TLS"),
            ("MQTT", self.websocket, "ws://", "/mqtt"),
            ("MQTT", self.websocket_tls, "wss://", "/mqtt"),
            ("HTTP", self.http, "http://", "/  console, /metrics"),
            ("HTTP", self.http_tls, "https://", "/  console, /metrics"),
            ("schema", self.schemas, "http://", "/  schema registry"),
            ("schema", self.schemas_tls, "https://", "/  schema registry"),
            ("peers", self.peers, "", site.as_str()),
        ] {
            if let Some(address) = address {
                text += &format!("  {what:<6} {before}{address}{after}\n");
            }
        }
        if config.uses_tls()
            && let Some(ca) = tls::generated_ca(config)
        {
            text +=
                &format!("  CA     {}: TLS clients must trust this certificate\n", ca.display());
        }
        let age = if matches!(store.start, Start::Recover) { "existing" } else { "new" };
        let log = format!("{age} log of {}", format_bytes(store.capacity()));
        let (data, device_kind) = (config.node.data.display(), store.medium.kind.name());
        text += &format!("  data   {data}: {log} on {device_kind}\n         {flushes}\n");
        if config.node.roles.broker {
            let is_closed = config.auth.anonymous == Some(false) || logins.is_inherited();
            text += &self.examples(&config.mqtt.default_topic, is_closed);
        }
        if let Some(notice) = notice {
            text += &format!("SAFE MODE: {notice}\n");
        }
        // A closed standard output is no reason to exit.
        let _ = io::stdout().write_all(text.as_bytes());
        if config.auth.anonymous.is_none() && !logins.is_inherited() {
            self.warn();
        }
    }

    /// Warns about listeners that the network can reach without authentication. They stay open,
    /// because an upgrade must not lock out clients.
    fn warn(&self) {
        let all = [
            ("Kafka", &[self.kafka, self.kafka_tls][..]),
            ("MQTT", &[self.mqtt, self.mqtt_tls, self.websocket, self.websocket_tls]),
            ("HTTP", &[self.http, self.http_tls]),
            ("the schema registry", &[self.schemas, self.schemas_tls]),
        ];
        let is_open = |at: &SocketAddr| !at.ip().to_canonical().is_loopback();
        let open = all.into_iter().filter(|(_, at)| at.iter().flatten().any(is_open));
        let open: Vec<&str> = open.map(|(what, _)| what).collect();
        if !open.is_empty() {
            warn!(
                "anyone on the network can use {}, because authentication is not configured. To \
                 require it, create a user (weir user add --help) and set [auth] anonymous = \
                 false. To keep open access and silence this warning, set it to true",
                open.join(", ")
            );
        }
    }

    /// Returns example commands for a first-time user.
    fn examples(&self, topic: &str, is_closed: bool) -> String {
        let kafka = self.kafka.map(|mut kafka| {
            if kafka.ip().is_unspecified() {
                kafka.set_ip(Ipv4Addr::LOCALHOST.into());
            }
            kafka
        });
        let mut text = String::from("Try:\n");
        let (mut mqtt_login, mut kafka_login) = ("", "");
        if is_closed {
            let bootstrap = match kafka {
                Some(at) if at.port() != 9092 => format!(" --bootstrap {at}"),
                _ => String::new(),
            };
            text += &format!("  weir user add NAME{bootstrap}\n");
            mqtt_login = " -u NAME -P PASSWORD";
            kafka_login = " -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=SCRAM-SHA-512 \
                           -X sasl.username=NAME -X sasl.password=PASSWORD";
        }
        if let Some(mqtt) = &self.mqtt {
            let is_default = mqtt.ip().is_unspecified() || mqtt.ip() == Ipv4Addr::LOCALHOST;
            let host = if is_default { String::new() } else { format!(" -h {}", mqtt.ip()) };
            let port =
                if mqtt.port() == 1883 { String::new() } else { format!(" -p {}", mqtt.port()) };
            let login = mqtt_login;
            text +=
                &format!("  mosquitto_pub{host}{port}{login} -t plant/line1/temp -m 21.5 -q 1\n");
        }
        if let Some(kafka) = kafka {
            // By default a new group starts at the end of the log, so it would receive nothing.
            let from = "-X auto.offset.reset=earliest";
            text += &format!("  kcat -b {kafka}{kafka_login} {from} -G dashboards {topic}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_log_in_where_that_is_needed() {
        let at = |port| Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let listening = Listening { kafka: at(9192), mqtt: at(1883), ..Listening::default() };
        assert!(!listening.examples("sensors", false).contains("NAME"));
        let text = listening.examples("sensors", true);
        let commands: Vec<&str> = text.lines().skip(1).map(str::trim).collect();
        assert_eq!(commands[0], "weir user add NAME --bootstrap 127.0.0.1:9192");
        assert!(commands[1].starts_with("mosquitto_pub -u NAME -P PASSWORD -t "), "{text}");
        assert!(commands[2].contains(" -X sasl.username=NAME "), "{text}");
    }
}
