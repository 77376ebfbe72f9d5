//! The knowledge that a gateway of a site has of that site, and of its own absences.

use crate::clock::Reading;
use crate::cut::merge::RecentPublishes;
use std::time::{Duration, Instant};
use weir_client::SiteView;
use weir_protocol::local::Standing;

/// A longer gap between two looks at the site means that the process was suspended.
pub(crate) const FROZEN_FROM: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(crate) struct InSite {
    /// A reading of the site's clock. `None` if this gateway's own agrees with it.
    time: Option<Reading>,
    /// The first and the last time at which the process ran in the site without being suspended.
    awake: Option<(Instant, Instant)>,
    /// Whether the controller counted this gateway as offline at the last look.
    is_lost: bool,
    /// The last time at which that ended.
    regained_at: Option<Instant>,
    /// [`SiteView::cuts`] at the last look.
    cuts: Option<u32>,
    recent: RecentPublishes,
}

impl InSite {
    pub(super) fn with_time(self, time: Option<Reading>) -> InSite {
        InSite { time, ..self }
    }

    pub(super) fn time(&self) -> Option<Reading> {
        self.time
    }

    pub fn recent(&mut self) -> &mut RecentPublishes {
        &mut self.recent
    }

    /// Takes the node's view of the site. Returns whether it is in touch with the controller again.
    pub fn observe(&mut self, view: SiteView, now: Instant) -> bool {
        if view.standing == Standing::InSite {
            self.time = view.time;
        }
        let was_lost = std::mem::replace(&mut self.is_lost, view.standing == Standing::CutOff);
        let has_new_cut = self.cuts.replace(view.cuts).is_some_and(|cuts| cuts != view.cuts);
        let is_back = (was_lost || has_new_cut) && !self.is_lost;
        if is_back {
            self.regained_at = Some(now);
        }
        is_back
    }

    /// Notes that the process is running, and returns the time since which it was not suspended.
    pub fn awake_since(&mut self, now: Instant) -> Instant {
        let unbroken = self.awake.filter(|(_, last)| now <= *last + FROZEN_FROM);
        let (since, last) = unbroken.unwrap_or((now, now));
        self.awake = Some((since, last.max(now)));
        since
    }

    /// The time since which the site had no reason to take this gateway for lost, if there is one.
    pub(super) fn present_since(&mut self, now: Instant) -> Option<Instant> {
        Some(self.awake_since(now)).max(self.regained_at).filter(|_| !self.is_lost)
    }
}
