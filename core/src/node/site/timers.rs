//! The periodic work of this gateway's role in its site. It pauses while the gateway is read-only.

use super::super::Node;
use super::super::changes::Change;
use crate::quorum::Quorum;
use weir_protocol::types::Time;

impl Node {
    pub(in crate::node) fn site_deadline(&self) -> Option<Time> {
        let (site, image) = (&self.site, &self.image);
        let quorum = site.quorum().and_then(Quorum::deadline);
        // The controller runs its periodic checks only while no change is in progress.
        let controller = site.controller.as_ref().filter(|_| self.changes.is_idle());
        let controller = controller.map(|it| it.deadline(image));
        let beat = site.needs_heartbeats(image).then(|| site.requests.deadline());
        let serve = site.serve_by.filter(|_| self.is_starting());
        let writes = [quorum, controller, beat, serve].into_iter().filter(|_| !self.is_read_only());
        let waiting = [site.forwarded.deadline(), site.successors.deadline(), site.leave_by];
        writes.chain(waiting).flatten().min()
    }

    pub(in crate::node) fn tick_site(&mut self, now: Time) {
        if self.is_read_only() {
            self.expire_parked(now);
            self.release_metadata_requests(now);
            return self.leave(now);
        }
        if self.site.quorum.as_ref().and_then(Quorum::deadline).is_some_and(|at| at <= now)
            && let Some(quorum) = &mut self.site.quorum
        {
            quorum.tick(now);
            self.poll_quorum(now);
        }
        let due = self.site.controller.as_ref().map(|it| it.deadline(&self.image));
        if due.is_some_and(|due| due <= now) && self.changes.is_idle() {
            self.change(now, Change::Tick);
        }
        self.maintain_members(now);
        self.maintain_level(now);
        self.maintain_site(now);
        self.expire_parked(now);
        self.release_metadata_requests(now);
        self.beat(now);
        self.publish_tls_address(now);
        self.leave(now);
        if self.is_starting() && self.site.serve_by.is_some_and(|by| by <= now) {
            self.try_join(now);
        }
    }
}
