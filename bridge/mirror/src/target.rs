//! The client for a route's remote cluster.

use std::time::Duration;

use weir_client::{Bootstrap, Client, Meter, Settings};

use crate::settings::{LinkKind, Route};

/// A connection that was idle for longer is replaced, because a router may have forgotten it and
/// finding that out costs a timeout.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// On a metered link the handshake costs more than the timeout. Event Hubs closes a connection
/// after 240 seconds of silence.
const IDLE_MAX_METERED: Duration = Duration::from_secs(230);

/// Creates a client of a route's target, which shares no connection, OAuth token or TLS session. A
/// route keeps its client across sessions, and with it the token and the TLS sessions.
pub fn client(route: &Route, meter: Meter) -> Client {
    let request_timeout = Duration::from_millis(route.request_timeout_ms);
    let bootstrap = Bootstrap::Tcp(route.bootstrap.clone());
    Client::new(Settings {
        connect_timeout: request_timeout.min(Duration::from_secs(10)),
        request_timeout,
        retry_for: request_timeout.min(Duration::from_secs(10)),
        idle_max: match route.link {
            LinkKind::Unmetered => IDLE_MAX,
            LinkKind::Metered => IDLE_MAX_METERED,
        },
        // A broker that no longer leads a partition returns an error, which refreshes the metadata.
        metadata_age_max: Duration::MAX,
        meter: Some(meter),
        tls: route.tls.clone(),
        sasl: route.sasl.clone(),
        proxy: route.proxy.clone(),
        ..Settings::new(bootstrap, &format!("weir-mirror-{}", route.name))
    })
}
