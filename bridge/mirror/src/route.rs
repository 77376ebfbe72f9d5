//! An upward route: runs one session after another, and waits in between.
//!
//! ```text
//! state         event                              next
//! any           the source's topics are known      connecting, or paused as it was before
//! connecting    positions are read back            streaming
//! streaming     paused                             paused
//! any           the target fails                   backing off, longer if it rejects the login
//! any           the source fails                   connecting, or backing off if that lasts
//! backing off   the backoff ends, or resumed       connecting
//! paused        resumed                            connecting
//! any           a monthly budget is used up        over budget
//! over budget   a new month starts                 connecting
//! connecting    another gateway is the first       standby
//! standby       this gateway is the first          streaming
//! ```

use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_client::{Error, ErrorKind, Role};
use weir_net::{Backoff, runtime};
use weir_protocol::error::ErrorCode;

use crate::context::RouteContext;
use crate::resume::discover::STANDBY;
use crate::resume::identity::Identity;
use crate::resume::start_offsets;
use crate::send::rejection::Rejections;
use crate::session::{Session, SessionState};
use crate::session_end::SessionEnd;
use crate::status::backlog::{Backlog, mirrored_topics};
use crate::status::{RouteStatus, State};
use crate::{backoff, login};

/// Retry delays for the source. They are short because the source is this gateway or close to it.
const SOURCE_WAIT: Duration = Duration::from_millis(200);
const SOURCE_WAIT_MAX: Duration = Duration::from_secs(5);

/// Failures of the source are reported once they have lasted this long, which is longer than a
/// failover. They have ended when there was none for the second time.
const SOURCE_DOWN_AFTER: Duration = Duration::from_secs(20);
const SOURCE_UP_AFTER: Duration = Duration::from_secs(60);

/// Interval at which a paused route checks whether it was resumed through another gateway.
const PAUSED_WAIT: Duration = Duration::from_secs(10);

/// Failed reads of the route's saved state after which the route continues without it.
const STORE_ATTEMPTS: u32 = 6;

/// An upward route, and the state that outlives its sessions.
pub(crate) struct Outbound {
    route: Rc<RouteContext>,
    backlog: Rc<Backlog>,
    identity: Identity,
    rejections: Rejections,
    state: SessionState,
    /// Whether the source has responded since it last failed.
    source_seen: bool,
    /// The first and the last failure of the source in the current streak.
    source_failures: Option<(Instant, Instant)>,
    store_failures: u32,
    backoff: Backoff,
    login_backoff: Backoff,
}

impl Outbound {
    pub fn new(route: Rc<RouteContext>, backlog: Backlog, state: SessionState) -> Outbound {
        let seed = runtime::random();
        Outbound {
            identity: Identity::new(route.clone()),
            route,
            backlog: Rc::new(backlog),
            rejections: Rejections::default(),
            state,
            source_seen: false,
            source_failures: None,
            store_failures: 0,
            backoff: backoff::for_link(seed),
            login_backoff: backoff::for_rejection(seed),
        }
    }

    /// Runs the route forever. Cancel safe, because the target's committed positions are
    /// authoritative.
    pub async fn run(mut self) {
        let backlog = self.backlog.clone();
        let sessions = async {
            loop {
                let ended = match self.open().await {
                    Ok(()) if self.route.handle().paused() => SessionEnd::Paused,
                    Ok(()) => self.session().await,
                    Err(ended) => ended,
                };
                self.wait_after(ended).await;
            }
        };
        sessions.or(backlog.watch()).await;
    }

    async fn session(&mut self) -> SessionEnd {
        // The route may have been resumed while its pause was being saved.
        self.save_requested_pause().await;
        let route = &*self.route;
        let session = async {
            self.route.handle().set_state(State::Connecting);
            let (identity, rejections) = (&mut self.identity, &mut self.rejections);
            match Session::start(route, identity, rejections, &mut self.state).await {
                Ok(mut session) => session.run().await,
                Err(ended) => ended,
            }
        };
        let ended = route.account().run(session).await.unwrap_or(SessionEnd::OverBudget);
        if self.state.end_session() {
            self.forget_failures();
        }
        self.route.remote().reset();
        if self.route.store().has_unsaved() {
            self.route.save().await;
        }
        ended
    }

    fn forget_failures(&mut self) {
        self.backoff.reset();
        self.login_backoff.reset();
        self.source_failures = None;
    }

    async fn wait_after(&mut self, ended: SessionEnd) {
        match ended {
            SessionEnd::Again => {}
            SessionEnd::OverBudget => self.route.account().wait().await,
            SessionEnd::Paused => {
                // A power cut must not undo a pause that the status has shown.
                self.save_requested_pause().await;
                self.route.handle().set_state(State::Paused);
                self.route.handle().sleep(PAUSED_WAIT).await;
            }
            SessionEnd::NotFirst => {
                if self.route.handle().is_active() {
                    self.route.handle().set_active(false);
                    self.route.store().clear();
                }
                // On standby no delivery resets these, so the failures of years would add up.
                self.forget_failures();
                self.route.handle().update(RouteStatus::stand_by);
                STANDBY.wait().await;
            }
            SessionEnd::Source(error) => self.source_failed(error).await,
            SessionEnd::Target(error) => self.target_failed(error).await,
        }
    }

    /// Loads the saved state and measures the backlog. Uses only the source, because the link may
    /// be down for days.
    async fn open(&mut self) -> Result<(), SessionEnd> {
        let Role { is_first, cluster } =
            STANDBY.check(self.route.local()).await.map_err(SessionEnd::Source)?;
        self.source_seen = true;
        // Save it on a standby gateway too: the gateway that runs the route reads it.
        self.save_requested_pause().await;
        if !is_first {
            return Err(SessionEnd::NotFirst);
        }
        self.identity.set_cluster(cluster.cluster_id.clone().unwrap_or_else(|| "unknown".into()));
        match self.route.store().refresh().await {
            Ok(()) => self.store_failures = 0,
            Err(error) if self.store_failures < STORE_ATTEMPTS => {
                self.store_failures += 1;
                return Err(SessionEnd::Source(error));
            }
            Err(error) => log::warn!(
                "mirror {}: the saved state of this route cannot be read: {error}; resuming at \
                 the positions that the target has committed",
                self.route.name()
            ),
        }
        self.route.handle().saved(self.route.store().is_paused());
        self.identity.publish();
        self.note_restore().await?;
        let topics = mirrored_topics(self.route.filter(), cluster);
        start_offsets::note(&self.route, &topics).await.map_err(SessionEnd::Source)?;
        self.route.handle().set_active(true);
        self.backlog.refresh().await;
        Ok(())
    }

    /// Records the site's restores that the route has not seen yet.
    async fn note_restore(&mut self) -> Result<(), SessionEnd> {
        self.route.read_restores().await.map_err(SessionEnd::Source)?;
        let mut epochs = self.route.restores();
        let mut record = self.route.store().route();
        epochs.retain(|epoch| *epoch > record.history.last_restore);
        if let Some(last) = epochs.last().filter(|_| self.store_failures == 0) {
            record.history.last_restore = *last;
            record.history.pending_restores.extend(epochs);
            self.route.store().set_route(record);
            self.route.save().await;
        }
        Ok(())
    }

    /// Saves a pause or a resume that was requested on this gateway, if there is one.
    async fn save_requested_pause(&self) {
        let Some(paused) = self.route.handle().requested_pause() else { return };
        match self.route.store().save_paused(paused).await {
            Ok(()) => self.route.handle().saved(paused),
            Err(error) => log::warn!(
                "mirror {}: cannot save the change, so it lasts only until the next restart: \
                 {error}",
                self.route.name()
            ),
        }
    }

    /// Waits after an error of the source. It does not count as a link failure, and is not reported
    /// until the source has responded once, because the local node starts at the same time.
    async fn source_failed(&mut self, error: Error) {
        let mut wait = SOURCE_WAIT;
        if self.source_seen {
            wait = self.backoff.next_delay().min(SOURCE_WAIT_MAX);
            let reason = format!("the source: {error}");
            log::warn!("mirror {}: {reason}", self.route.name());
            self.route.handle().set_error(reason);
            self.source_seen = false;
        }
        let now = runtime::now();
        let streak = self.source_failures.filter(|(_, last)| now - *last < SOURCE_UP_AFTER);
        let first = streak.map_or(now, |(first, _)| first);
        self.source_failures = Some((first, now));
        self.route.handle().update(|status| {
            if now - first >= SOURCE_DOWN_AFTER && status.state != State::Standby {
                let (reason, retry_ms) = (format!("the source: {error}"), wait.as_millis() as u64);
                status.enter(State::BackingOff { reason, retry_ms });
            }
        });
        runtime::sleep(wait).await;
    }

    async fn target_failed(&mut self, error: Error) {
        if error.kind == ErrorKind::TimedOut {
            self.state.note_timeout();
        }
        // The coordinator has ended the transaction or expired the producer, so the link itself
        // works.
        let forgotten = matches!(
            error.code(),
            Some(
                ErrorCode::INVALID_PRODUCER_ID_MAPPING
                    | ErrorCode::UNKNOWN_PRODUCER_ID
                    | ErrorCode::INVALID_PRODUCER_EPOCH
                    | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                    | ErrorCode::INVALID_TXN_STATE
                    | ErrorCode::TRANSACTION_ABORTABLE
            )
        );
        let wait_max = if forgotten { Duration::from_secs(1) } else { Duration::MAX };
        let is_login = login::needs_operator(self.route.settings(), &error);
        let wait = match is_login {
            true => self.login_backoff.next_delay() * login::SLOWER,
            false => self.backoff.next_delay(),
        };
        let wait = wait.min(wait_max);
        log::warn!("mirror {}: {error}; next attempt in {wait:.1?}", self.route.name());
        self.route.back_off(error.to_string(), wait, is_login).await;
    }
}
