//! Handles authentication failures at a target, such as a wrong password or an untrusted CA.
//!
//! Only an operator can fix these, so the route keeps its position and retries rarely. That way,
//! many gateways with an outdated password neither flood the target nor get locked out. When a
//! credential file changes, the route retries immediately.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use weir_client::{Error, ErrorKind, Sasl};
use weir_net::runtime;
use weir_protocol::error::ErrorCode;

use crate::settings::{LinkKind, Route};

/// Interval between checks of the credential files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Factor by which the backoff exceeds that for a link failure, giving 10 s to 20 minutes.
pub(super) const SLOWER: u32 = 10;

/// Whether an error lasts until an operator acts, so that the route retries rarely. A missing
/// permission counts only on a metered link, where each attempt is paid for.
pub(super) fn needs_operator(route: &Route, error: &Error) -> bool {
    error.kind == ErrorKind::Login || route.link == LinkKind::Metered && is_denial(error)
}

fn is_denial(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::TOPIC_AUTHORIZATION_FAILED
                | ErrorCode::GROUP_AUTHORIZATION_FAILED
                | ErrorCode::CLUSTER_AUTHORIZATION_FAILED
                | ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        )
    )
}

/// Whether the route sends its password over the network unencrypted.
pub(super) fn is_readable(route: &Route) -> bool {
    let is_here = |broker: &String| {
        let host = broker.rsplit_once(':').map_or(broker.as_str(), |(host, _)| host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|address| address.is_loopback())
    };
    let is_plain = matches!(route.sasl, Some(Sasl::Plain { .. }));
    is_plain && route.tls.is_none() && !route.bootstrap.iter().all(is_here)
}

/// Resolves when one of the route's credential files has changed.
pub(super) async fn credentials_changed(route: &Route) {
    let before = changed(route);
    while changed(route) == before {
        runtime::sleep(CHECK_INTERVAL).await;
    }
}

fn changed(route: &Route) -> Vec<Option<SystemTime>> {
    let tls = route.tls.iter().flat_map(|tls| tls.changed());
    let proxy = route.proxy.iter().map(|proxy| proxy.changed());
    tls.chain(proxy).chain(route.sasl.iter().map(|sasl| sasl.changed())).collect()
}
