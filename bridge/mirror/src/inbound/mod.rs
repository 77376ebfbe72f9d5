//! Downward routes: copy topics of a central Kafka to this site, exactly once and in order.
//!
//! ```text
//! run              a route: one session after another, with pauses, standby and backoff in between
//! Inbound          the state that outlives a session: backoff, fetch size and counters
//! InboundSession   the centre's side: finds topics, holds fetches, stores their responses
//! Copier           decides for each record whether it is copied, expired or the site's own
//! LocalWriter      the gateway's side: records and positions in one local transaction
//! ```
//!
//! The centre sees a plain `read_committed` consumer without a group, so all state is at the site.
//! A writer fences its predecessor and then reads the committed positions. It therefore does not
//! matter where a process died, or whether two gateways both consider themselves the first.
//!
//! | event | next state |
//! |---|---|
//! | another gateway is the first of the site | standby |
//! | the route is paused, here or on another gateway | paused |
//! | the monthly budget is used up | over budget |
//! | either side fails | backing off, then connecting |
//! | the centre has listed its topics | streaming |

mod copy;
mod discover;
mod expiry;
mod positions;
mod response;
mod session;
mod state;
mod topics;
mod upward;
mod writer;

pub use upward::check_downward;
pub(super) use upward::{Upward, recognisable};
pub(crate) use writer::transactional_id;

use std::time::Duration;

use futures_lite::FutureExt;
use weir_client::{DownlinkGate, ErrorKind};
use weir_net::runtime;

use self::session::InboundSession;
use self::state::{Inbound, InboundEnd, STANDBY};
use self::writer::LocalWriter;
use crate::context::RouteContext;
use crate::login;
use crate::status::State;

/// Interval at which a paused route checks whether it was resumed through another gateway.
const PAUSED_WAIT: Duration = Duration::from_secs(5);

/// Retry interval while the local node starts.
const STARTING_WAIT: Duration = Duration::from_millis(200);

/// Runs a downward route forever. Cancel safe, because the next writer aborts an open transaction.
pub(crate) async fn run(route: RouteContext, upward: Upward, downlinks: DownlinkGate) {
    let mut inbound = Inbound::new(route, upward, downlinks);
    // The writer outlives sessions, so that a link that is down causes no local flushes.
    let mut writer = None;
    loop {
        let Err(ended) = session(&mut inbound, &mut writer).await;
        inbound.route().remote().reset();
        let is_stale = matches!(ended, InboundEnd::Local(_) | InboundEnd::NotFirst);
        writer.take_if(|writer| is_stale || writer.is_in_transaction());
        let handle = inbound.route().handle();
        handle.update(|it| (it.records_per_second, it.bytes_per_second) = (0.0, 0.0));
        wait(&mut inbound, ended).await;
    }
}

async fn session(
    inbound: &mut Inbound,
    writer: &mut Option<LocalWriter>,
) -> Result<std::convert::Infallible, InboundEnd> {
    inbound.check_site().await?;
    inbound.route().handle().set_active(true);
    let writer = match writer {
        Some(writer) => writer,
        None => {
            let opened =
                LocalWriter::open(inbound.route().local(), inbound.route().settings()).await;
            writer.insert(opened.map_err(InboundEnd::Local)?)
        }
    };
    let account = inbound.route().account().clone();
    let session = async {
        inbound.route().handle().update(|status| status.state = State::Connecting);
        InboundSession::new(inbound, writer).run().await
    };
    account.run(session).await.unwrap_or(Err(InboundEnd::OverBudget))
}

async fn wait(inbound: &mut Inbound, ended: InboundEnd) {
    match ended {
        InboundEnd::Paused => {
            inbound.route().handle().update(|status| status.state = State::Paused);
            sleep(inbound, PAUSED_WAIT).await;
        }
        InboundEnd::NotFirst => {
            inbound.route().handle().set_active(false);
            inbound.route().handle().update(|status| {
                status.state = State::Standby;
                status.partitions.clear();
                status.refused.clear();
                status.update_totals();
            });
            STANDBY.wait().or(inbound.route().handle().woken()).await;
        }
        InboundEnd::OverBudget => inbound.route().account().wait().await,
        InboundEnd::Local(_) if inbound.site().is_empty() => sleep(inbound, STARTING_WAIT).await,
        InboundEnd::Local(error) => back_off(inbound, format!("the gateway: {error}"), false).await,
        InboundEnd::Misconfigured(reason) => back_off(inbound, reason, false).await,
        InboundEnd::Centre(error) => {
            back_off(inbound, error.to_string(), error.kind == ErrorKind::Login).await;
        }
    }
}

async fn back_off(inbound: &mut Inbound, reason: String, is_login: bool) {
    let wait = inbound.next_backoff() * if is_login { login::SLOWER } else { 1 };
    log::warn!("mirror {}: {reason}; next attempt in {wait:.1?}", inbound.route().settings().name);
    inbound.route().handle().update(|status| {
        status.failures += 1;
        status.last_error = Some(reason.clone());
        status.state = State::BackingOff { reason, retry_ms: wait.as_millis() as u64 };
    });
    match is_login {
        true => {
            sleep(inbound, wait).or(login::credentials_changed(inbound.route().settings())).await
        }
        false => sleep(inbound, wait).await,
    }
}

/// Waits, but returns early when the route is paused or resumed.
async fn sleep(inbound: &Inbound, time: Duration) {
    runtime::sleep(time).or(inbound.route().handle().woken()).await;
}
