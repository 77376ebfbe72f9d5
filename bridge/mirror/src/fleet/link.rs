//! The reporter's own connection to the centre, which no backlog or rate limit delays.
//!
//! The connection stays open, because a TLS handshake and a login cost as much as five reports. TCP
//! keep-alives keep it in the tables of NAT routers, and a small request keeps the broker from
//! closing it.

use std::time::{Duration, Instant};

use weir_client::{Acks, Client, Error, ErrorKind, LATEST, Meter, NewTopic, Settings};
use weir_net::runtime::{self, wall_ms};
use weir_protocol::batch::Builder;
use weir_protocol::error::ErrorCode;

use super::record::{OPTIONAL_CONFIGS, Signed, TOPIC, TOPIC_CONFIGS};
use super::schedule::Cause;
use crate::settings::Route;
use crate::target;

/// Shorter than the four minutes after which Azure's load balancers forget a connection.
const KEEP_ALIVE: Duration = Duration::from_secs(190);

/// Shorter than the ten minutes of Kafka's `connections.max.idle.ms`.
const PING_AFTER: Duration = Duration::from_secs(540);

/// With a longer interval, a new connection for each report is cheaper.
const STAYS_OPEN_UP_TO: Duration = Duration::from_secs(90 * 60);

pub(super) struct Failure {
    pub cause: Cause,
    pub message: String,
}

pub(super) struct Link {
    client: Client,
    meter: Meter,
    replication_factor: i16,
    stays_open: bool,
    has_topic: bool,
    used: Instant,
}

impl Link {
    pub fn new(route: &Route, interval: Duration) -> Link {
        let meter = Meter::for_heartbeats(KEEP_ALIVE);
        let client = Client::new(Settings {
            client_id: "weir-fleet".into(),
            // The reporter retries with a new report.
            retry_for: Duration::ZERO,
            idle_max: Duration::MAX,
            ..target::client(route, meter.clone()).settings().clone()
        });
        let (replication_factor, used) = (route.replication_factor, runtime::now());
        let stays_open = interval <= STAYS_OPEN_UP_TO;
        Link { client, meter, replication_factor, stays_open, has_topic: false, used }
    }

    /// The traffic so far, in both directions and with all headers.
    pub fn bytes(&self) -> u64 {
        self.meter.bytes()
    }

    /// Finds the topic or creates it. The client never lets a broker create it automatically,
    /// which would leave it uncompacted.
    pub async fn prepare(&mut self) -> Result<(), Failure> {
        if !self.has_topic {
            if self.client.find_topic(TOPIC).await.map_err(failure)?.is_none() {
                self.create().await?;
            }
            self.has_topic = true;
        }
        Ok(())
    }

    /// Produces a report, and returns the centre's time if the topic records it.
    pub async fn send(&mut self, report: &Signed) -> Result<Option<i64>, Failure> {
        let headers = report.headers.each_ref().map(|(name, it)| (*name, Some(it.as_bytes())));
        let mut batch = Builder::new();
        batch.push(wall_ms(), Some(report.key.as_bytes()), Some(&report.value), &headers);
        let batch = batch.build(None).into();
        let produced = self.client.produce_once(None, TOPIC, 0, batch, Acks::All).await;
        self.used = runtime::now();
        self.has_topic = produced.is_ok();
        if !self.stays_open {
            self.close();
        }
        Ok(Some(produced.map_err(failure)?.log_append_time_ms).filter(|ms| *ms >= 0))
    }

    /// Keeps an open connection from being closed as idle. Never opens one.
    pub async fn keep_open(&mut self) {
        if self.has_topic
            && runtime::elapsed(self.used) >= PING_AFTER
            && self.meter.has_connections()
        {
            self.used = runtime::now();
            if let Err(error) = self.client.offset_at(TOPIC, 0, LATEST).await {
                log::debug!("fleet: {error}");
            }
        }
    }

    /// The client, if its connection stays open between reports.
    pub fn shared(&self) -> Option<Client> {
        self.stays_open.then(|| self.client.clone())
    }

    pub fn close(&self) {
        self.client.disconnect();
    }

    async fn create(&self) -> Result<(), Failure> {
        let mut topic = NewTopic::new(TOPIC, 1, &TOPIC_CONFIGS);
        topic.replication_factor = self.replication_factor;
        let created = self.client.ensure_topic_or_without(&topic, &OPTIONAL_CONFIGS).await;
        match created {
            Ok(true) => log::info!("fleet: created the topic {TOPIC} at the centre"),
            Ok(false) => {}
            Err(error) if error.code().is_none() || error.is_retriable() => {
                return Err(failure(error));
            }
            Err(error) => {
                let message = format!(
                    "the centre has no topic {TOPIC}, and this site cannot create it ({error}): \
                     run weir fleet init"
                );
                return Err(Failure { cause: Cause::Rejected, message });
            }
        }
        Ok(())
    }
}

fn failure(error: Error) -> Failure {
    let (cause, message) = match error.kind {
        ErrorKind::Code(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => (
            Cause::Rejected,
            format!("the centre does not allow this site to write to {TOPIC}: see weir fleet acls"),
        ),
        ErrorKind::Login => (Cause::Login, error.to_string()),
        _ if error.is_retriable() => (Cause::Unavailable, error.to_string()),
        _ => (Cause::Rejected, error.to_string()),
    };
    Failure { cause, message }
}
