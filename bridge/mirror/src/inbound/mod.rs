//! Downward routes: copy topics of a central Kafka to this site, exactly once and in order.
//!
//! ```text
//! run              a route: one session after another, with pauses, standby and backoff in between
//! Inbound          the state that outlives a session: backoff, fetch size and counters
//! InboundSession   the centre's side: finds topics, holds fetches, stores their responses
//! Copier           decides for each record whether it is copied, expired or the site's own
//! Timekeeper       the true time, and the limits on the age of records
//! commands         outcomes and receipts, for the topics that a downlink reads
//! LocalWriter      the gateway's side: records and positions in one local transaction
//! ```
//!
//! The centre sees a plain `read_committed` consumer that joins no group. Positions are at the
//! site. A writer fences its predecessor and then reads the committed positions. It therefore does
//! not matter where a process died, or whether two gateways both consider themselves the first.
//!
//! | event | next state |
//! |---|---|
//! | another gateway is the first of the site | standby |
//! | the route is paused, here or on another gateway | paused |
//! | the monthly budget is used up | over budget |
//! | either side fails | backing off, then connecting |
//! | the centre has listed its topics | streaming |

mod commands;
mod copy;
mod discover;
mod expiry;
mod key;
mod positions;
mod response;
mod session;
mod state;
mod timekeeping;
mod upward;
mod writer;

pub(super) use upward::Upward;
pub use upward::check_downward;
pub(crate) use writer::transactional_id;

use std::rc::Rc;
use std::time::Duration;

use futures_lite::FutureExt;
use weir_client::DownlinkGate;

use self::session::InboundSession;
use self::state::{Inbound, InboundEnd, STANDBY};
use self::writer::LocalWriter;
use crate::context::RouteContext;
use crate::login;
use crate::status::{RouteStatus, State};

/// Interval at which a paused route checks whether it was resumed through another gateway.
const PAUSED_WAIT: Duration = Duration::from_secs(5);

/// Retry interval while the local node starts.
const STARTING_WAIT: Duration = Duration::from_millis(200);

/// Runs a downward route forever. Cancel safe, because the next writer aborts an open transaction.
pub(crate) async fn run(route: Rc<RouteContext>, upward: Upward, downlinks: DownlinkGate) {
    let mut inbound = Inbound::new(route.clone(), upward, downlinks);
    // The writer outlives sessions, so that a link that is down causes no local flushes.
    let mut writer = None;
    loop {
        let Err(ended) = session(&route, &mut inbound, &mut writer).await;
        route.remote().reset();
        inbound.spare().reset();
        let is_stale = matches!(ended, InboundEnd::Local(_) | InboundEnd::NotFirst);
        writer.take_if(|writer| is_stale || writer.is_in_transaction());
        route.handle().update(|status| {
            (status.records_per_second, status.bytes_per_second) = (0.0, 0.0);
            // The records wait at the centre.
            status.partitions.iter_mut().for_each(|row| row.oldest_waiting_ms = None);
            status.forget_lag();
        });
        wait(&route, &mut inbound, ended).await;
    }
}

async fn session(
    route: &RouteContext,
    inbound: &mut Inbound,
    writer: &mut Option<LocalWriter>,
) -> Result<std::convert::Infallible, InboundEnd> {
    inbound.check_site().await?;
    route.handle().set_active(true);
    let writer = match writer {
        Some(writer) => writer,
        None => writer.insert(LocalWriter::open(route).await.map_err(InboundEnd::Local)?),
    };
    let session = async {
        route.handle().set_state(State::Connecting);
        InboundSession::new(route, inbound, writer).run().await
    };
    route.account().run(session).await.unwrap_or(Err(InboundEnd::OverBudget))
}

async fn wait(route: &RouteContext, inbound: &mut Inbound, ended: InboundEnd) {
    let handle = route.handle();
    let (reason, is_login) = match ended {
        InboundEnd::Paused => {
            handle.set_state(State::Paused);
            return handle.sleep(PAUSED_WAIT).await;
        }
        InboundEnd::NotFirst => {
            inbound.reset_backoff();
            handle.set_active(false);
            handle.update(RouteStatus::stand_by);
            return STANDBY.wait().or(handle.woken()).await;
        }
        InboundEnd::OverBudget => return route.account().wait().await,
        InboundEnd::Local(_) if inbound.site().is_empty() => {
            return handle.sleep(STARTING_WAIT).await;
        }
        InboundEnd::Local(error) => (format!("the gateway: {error}"), false),
        InboundEnd::Misconfigured(reason) => (reason, false),
        InboundEnd::Centre(error) => {
            (error.to_string(), login::needs_operator(route.settings(), &error))
        }
    };
    let wait = inbound.next_backoff() * if is_login { login::SLOWER } else { 1 };
    log::warn!("mirror {}: {reason}; next attempt in {wait:.1?}", route.name());
    route.back_off(reason, wait, is_login).await;
}
