//! Tells the leaders which requests must not wait for their [flush budget](weir_protocol::haste).
//!
//! A hurried request also hurries those before it. If the records are in flight already, an empty
//! one is sent. Records are hurried when the hub knows of a client that cannot go on without them,
//! and in any case after [`WAIT_MAX`]: a record that has missed one flush while it waited here, or
//! that follows its retained copy, would otherwise wait for the budget twice.

use super::Ingest;
use super::brokers::{BrokerQueue, Hurry, Sent};
use super::partition::IN_FLIGHT_MAX;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Leaves a tenth of a second for the flush, so that every acknowledgement takes under a second.
const WAIT_MAX: Duration = Duration::from_millis(900);

impl BrokerQueue {
    /// The requests in flight that may be waiting for the budget.
    fn patient_requests(&self) -> impl Iterator<Item = &Sent> {
        self.requests.iter().rev().take_while(|it| !it.is_hurried).filter(|it| !it.is_lazy)
    }

    /// Whether an empty request will be needed to hurry those in flight.
    pub(super) fn has_requests_to_hurry(&self) -> bool {
        self.patient_requests().any(|it| it.since.is_some() || self.hurry.client.is_some())
    }

    /// The time at which the next request is hurried, unless a client hurries it sooner.
    pub(super) fn hurries_at(&self) -> Option<Instant> {
        let in_flight = self.patient_requests().filter_map(|it| it.since);
        in_flight.chain(self.hurry.since).min().map(|since| since + WAIT_MAX)
    }

    /// Adjusts the time at which the pace would send the next request.
    pub(super) fn next_request_at(&self, paced: Instant) -> Instant {
        // Requests that are hurried already need no further one before its time.
        let is_hurried = self.requests.back().is_some_and(|it| it.is_hurried);
        let Some(latest) = self.hurries_at().filter(|_| !is_hurried) else { return paced };
        // A partition's last batch in flight is kept for the hurried request. Records that could
        // not join that would need a second flush right after it.
        let is_last = self.requests.len() + 1 >= IN_FLIGHT_MAX && !self.pace.is_waited_for();
        if is_last && latest < paced + WAIT_MAX * 2 / 3 { latest } else { paced.min(latest) }
    }

    /// Whether the next request must not wait for more records, because it ends a longer wait.
    pub(super) fn must_overtake(&self) -> bool {
        self.hurry.client.is_some() && self.patient_requests().next().is_some()
    }
}

impl Ingest {
    /// Like [`Ingest::hurry`], when the broker itself is waiting, so that no client is blamed.
    pub fn hurry_unnamed(&mut self) {
        self.hurry("");
    }

    /// Hurries every record that has been pushed, because this client is waiting.
    pub fn hurry(&mut self, client: impl Into<Rc<str>> + Clone) {
        self.skip_budget(client, true);
    }

    /// Like [`Ingest::hurry`], but the records may still [share a request](super::pace). Every new
    /// connection is hurried, so devices that return together would cause a flush for each publish.
    pub fn hurry_at_pace(&mut self, client: Rc<str>) {
        self.skip_budget(client, false);
    }

    fn skip_budget(&mut self, client: impl Into<Rc<str>> + Clone, is_urgent: bool) {
        self.deferred.hurry(client.clone());
        for broker in 0..self.brokers.len() {
            let queue = &self.brokers[broker];
            let is_delayed = queue.patient_requests().next().is_some();
            let is_unnamed = queue.hurry.client.as_deref().is_none_or(str::is_empty);
            if (is_unnamed || is_urgent) && (is_delayed || self.unsent_since(broker, &[]).is_some())
            {
                let queue = &mut self.brokers[broker];
                if is_unnamed {
                    queue.hurry.client = Some(client.clone().into());
                }
                if is_urgent || is_delayed {
                    queue.pace.expedite();
                }
            }
        }
    }

    /// Returns the client for which a broker's next request is hurried, if it is.
    pub(super) fn hurried_by(&mut self, broker: usize, now: Instant) -> Option<Rc<str>> {
        let queue = &mut self.brokers[broker];
        if queue.hurry.client.is_none() && queue.hurries_at().is_some_and(|at| at <= now) {
            queue.hurry.client = Some("".into());
            queue.pace.expedite();
        }
        queue.hurry.client.clone()
    }

    /// Notes that a request has taken all records that the `included` partitions could send.
    /// Returns the arrival of its oldest that will be acknowledged.
    pub(super) fn take_hurry(&mut self, broker: usize, included: &[usize]) -> Option<Instant> {
        let Hurry { client, since } = std::mem::take(&mut self.brokers[broker].hurry);
        if let Some(left) = self.unsent_since(broker, included) {
            if client.is_some() {
                self.brokers[broker].pace.expedite();
            }
            self.brokers[broker].hurry = Hurry { client, since: since.map(|it| it.max(left)) };
        }
        since
    }

    /// The start of a broker's oldest unsent batch. Its partition is either listed, or has too many
    /// in flight, perhaps with those `included` in the newest request.
    fn unsent_since(&self, broker: usize, included: &[usize]) -> Option<Instant> {
        let BrokerQueue { listed, requests, .. } = &self.brokers[broker];
        let in_flight = requests.iter().flat_map(|sent| &sent.partitions).chain(included);
        listed.iter().chain(in_flight).filter_map(|it| self.partitions[*it].unsent_since()).min()
    }
}
