//! Lets a central registry assign ids and versions, and keeps a copy of every schema seen.
//!
//! The copy is in `_schemas`, so it is shared by the site and survives restarts. A request that the
//! copy can answer never depends on the link. Any other request is forwarded, but only after the
//! client's own permissions have been checked, and rebuilt from the parts that were checked.
//!
//! | module | purpose |
//! |---|---|
//! | `names` | translates subject names |
//! | `link`, `freshness` | talk to the centre, and decide how often |
//! | `copy` | queries and updates of the copy; no I/O |
//! | `fetch`, `refresh` | add schemas to the copy, and follow changes in the background |
//! | `fallback` | works around endpoints that the centre lacks or denies |
//! | `api` | the handling of each request |

mod api;
mod copy;
mod fallback;
mod fetch;
mod freshness;
mod link;
mod names;
mod refresh;

use std::time::Duration;

pub(super) use self::copy::PARKED;
use self::link::Link;
pub(super) use self::link::{error_code, message};
use self::names::Prefix;
use self::refresh::Checks;
use super::Registry;
use super::meter::Meter;
use super::rest::Response;
use super::state::State;
use weir_client::{Proxy, Secret};
use weir_net::budget::Budget;
use weir_net::http::Url;
use weir_net::tls::client::ClientTls;

/// The most client requests that are forwarded at the same time.
const LANES: usize = 8;

/// The connection settings for the central registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub url: Url,
    pub login: Option<(String, Secret)>,
    pub tls: ClientTls,
    pub proxy: Option<Proxy>,
    /// Precedes the names of `-key` and `-value` subjects at the centre.
    pub prefix: String,
    /// The time allowed for one request.
    pub timeout: Duration,
    /// The longest time for which an answer of the centre counts as current.
    pub refresh: Duration,
}

#[derive(Debug)]
pub(super) struct Upstream {
    link: Link,
    prefix: Prefix,
    checks: Checks,
    timeout: Duration,
    /// Requests for the same thing share a lane, so that only the first one is forwarded.
    lanes: [smol::lock::Mutex<()>; LANES],
}

/// The central registry together with the gateway's, which holds the copy.
#[derive(Clone, Copy)]
pub(super) struct Relay<'a> {
    upstream: &'a Upstream,
    registry: &'a Registry,
}

impl Upstream {
    pub fn new(settings: &Settings, budget: Budget) -> Upstream {
        Upstream {
            link: Link::new(settings, budget),
            prefix: Prefix(settings.prefix.clone()),
            checks: Checks::new(settings.refresh),
            timeout: settings.timeout,
            lanes: Default::default(),
        }
    }

    /// Whether the centre's registry works, or else why not. `None` until it has been tried.
    pub fn health(&self) -> Option<Result<(), String>> {
        self.link.health()
    }

    pub fn with<'a>(&'a self, registry: &'a Registry) -> Relay<'a> {
        Relay { upstream: self, registry }
    }
}

impl Relay<'_> {
    async fn read<T>(self, read: impl FnOnce(&State) -> T) -> Result<T, Response> {
        self.registry.read(read).await.map_err(Response::from)
    }

    /// Like [`Relay::read`], for work that may parse schemas.
    async fn metered<T>(self, read: &dyn Fn(&State, &Meter) -> T) -> Result<T, Response> {
        Ok(self.registry.metered(&|snapshot, meter| read(&snapshot.state, meter)).await?.0)
    }
}
