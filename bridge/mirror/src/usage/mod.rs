//! Counts each route's traffic by billing month, and enforces the monthly budgets.
//!
//! ```text
//! Calendar   decides when a month ends, whatever the clock does
//! Budgets    the budgets that apply to one route
//! MonthlyUsage     the counts, the reservations and the decisions; pure, like the two above
//! Usage      connects the ledger to the meters, the clocks and `__mirrors`
//! Account    one route's view of all this
//! ```
//!
//! A route gives [`Account::meter`] to its clients and runs each session inside [`Account::run`].
//! It sizes each transfer by [`Account::transfer_bytes`], and calls [`Account::admit`] before it.
//!
//! Bytes are reserved in advance, because a count that is saved after sending loses its tail in
//! every crash, so a gateway in a crash loop would never reach its budget. The saved count is
//! therefore slightly ahead of the real one, and only a clean stop makes it exact.
//!
//! A route keeps sending when the count cannot be saved. The usual cause is a full or worn-out
//! card, which is when its records most need to leave. The count in memory still limits the route.
//!
//! All routes share one record, because a route that is renamed or removed has still used the SIM.

mod calendar;
mod ledger;
mod limits;
mod shared;
#[cfg(test)]
mod tests;

pub(crate) use calendar::month_left;
pub(super) use ledger::batch_bytes;
pub(crate) use ledger::{LAST_REPORT_BYTES, cost};
pub(super) use shared::Usage;

use std::task::Poll;
use std::time::Duration;

use weir_client::{Meter, Result};
use weir_net::runtime;

use self::ledger::{Admission, Stage};
use crate::status::State;
use crate::store::RouteStore;

/// Minimum traffic for opening a session.
const CONNECT_BYTES: u64 = 8 << 10;

/// Interval at which a stopped route checks for a pause, a failover or a new month.
const STOPPED_WAIT: Duration = Duration::from_secs(5);

/// Retry interval while other routes' transfers claim the rest of a budget.
const CONTENDED_WAIT: Duration = Duration::from_millis(100);

/// Interval at which an idle session's budget is checked. A busy one is checked whenever it wakes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One route's share of [`Usage`]. Cheap to clone.
#[derive(Clone)]
pub(super) struct Account {
    usage: Usage,
    index: usize,
}

/// A claim on the budget for traffic in flight. Drop it when the transfer has ended.
#[must_use]
pub(super) struct Permit(Account);

/// Marks a route as disconnected when it is dropped.
struct Connected<'a>(&'a Account);

impl Account {
    /// Returns the account of the route with this index.
    pub fn new(usage: &Usage, index: usize) -> Account {
        Account { usage: usage.clone(), index }
    }

    /// The meter for every connection that the route makes over the uplink.
    pub fn meter(&self) -> Meter {
        self.usage.route(self.index).meter.clone()
    }

    /// Runs a session while the budget lasts. Returns `None` if the route has exhausted its budget:
    /// the session was then never started, or has been dropped. Call [`Account::wait`] next.
    pub fn run<T>(&self, session: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        // Every wrapper holds a copy of its future, and a session's would overflow the stack.
        let session = Box::pin(session);
        async move {
            Box::pin(self.usage.load()).await;
            self.usage.ledger().set_connected(self.index, true);
            let _connected = Connected(self);
            let session = async {
                drop(self.claim(CONNECT_BYTES).await);
                session.await
            };
            self.until_stopped(session).await
        }
    }

    /// Runs a part of a session, and returns `None` if the budget ends it. The session can then
    /// record that part's progress, provided that it does not await anything.
    pub fn until_stopped<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let (mut work, mut timer) = (Box::pin(work), Box::pin(runtime::sleep(CHECK_INTERVAL)));
        std::future::poll_fn(move |context| {
            let polled = work.as_mut().poll(context);
            if polled.is_ready() || !self.usage.route(self.index).has_budget {
                return polled.map(Some);
            }
            while timer.as_mut().poll(context).is_ready() {
                timer.set(runtime::sleep(CHECK_INTERVAL));
            }
            match self.usage.update().stage(self.index) {
                Stage::Stopped => Poll::Ready(None),
                _ => Poll::Pending,
            }
        })
    }

    /// Reserves the budget for a transfer of `bytes`, in either direction. If it does not fit, this
    /// keeps waiting, and [`Account::run`] ends the session.
    pub async fn admit(&self, bytes: usize) -> Permit {
        self.claim(ledger::cost(bytes as u64)).await
    }

    /// Size limit of the next transfer; `usize::MAX` without a budget.
    pub fn transfer_bytes(&self) -> usize {
        if !self.usage.route(self.index).has_budget {
            return usize::MAX;
        }
        usize::try_from(self.usage.update().transfer_bytes(self.index)).unwrap_or(usize::MAX)
    }

    /// The time that a batch set waits for more records. From 80 % of a budget on, a route that is
    /// not urgent waits as long as a metered one.
    pub fn linger(&self) -> Duration {
        let route = self.usage.route(self.index);
        match route.has_budget && self.usage.update().stage(self.index) != Stage::Normal {
            true => route.linger_saving,
            false => route.linger,
        }
    }

    /// Reports the route as over its budget, and waits a few seconds or until it is paused.
    pub async fn wait(&self) {
        let handle = &self.usage.route(self.index).handle;
        self.usage.publish();
        handle.update(|status| {
            status.enter(State::OverBudget);
            (status.records_per_second, status.bytes_per_second) = (0.0, 0.0);
        });
        handle.sleep(STOPPED_WAIT).await;
    }

    /// Saves `store`, and lets the count share that flush if it has grown.
    pub async fn save_with(&self, store: &RouteStore) -> Result<()> {
        Box::pin(self.usage.save_with(store)).await
    }

    async fn claim(&self, cost: u64) -> Permit {
        let permit = Permit(self.clone());
        while self.usage.route(self.index).has_budget {
            let admission = self.usage.update().admit(self.index, cost);
            match admission {
                Admission::Send => break,
                Admission::SaveFirst => {
                    Box::pin(self.usage.save()).await;
                    break;
                }
                Admission::Wait | Admission::Stop => runtime::sleep(CONTENDED_WAIT).await,
            }
        }
        permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.usage.ledger().release(self.0.index);
    }
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.usage.ledger().set_connected(self.0.index, false);
    }
}
