//! Lets the controller heal the site, and keeps out the gateways of a site that it has replaced.

use super::super::changes::{Change, ControllerResponse, Requester};
use super::super::{Node, Output, Phase, Settings};
use super::SiteMembership;
use crate::metadata::controller::Goal;
use crate::metadata::{Image, Record, Redundancy, marks};
use crate::peer::handshake::Hello;
use alloc::vec::Vec;
use weir_log::OpenError;
use weir_protocol::types::{NodeId, Time};

/// The pause after a look that has found nothing to do. A card that fills up does not leave much.
const IDLE_MS: u64 = 250;

impl Settings {
    pub(super) fn goal(&self) -> Goal<'_> {
        Goal {
            healing: self.healing,
            voters: &self.voters,
            replication_factor: self.default_replication_factor,
            drops_early: self.unguarded.drops_replicas_early,
        }
    }
}

impl SiteMembership {
    pub fn redundancy(&self, image: &Image) -> Redundancy {
        let voters = self.quorum().into_iter().flat_map(|quorum| &quorum.members().voters);
        image.redundancy(&voters.map(|it| (it.node, it.directory.0)).collect::<Vec<_>>())
    }

    /// Decides the next step towards the goal.
    pub fn heal(&mut self, now: Time, image: &Image, settings: &Settings) -> Vec<Record> {
        let (Some(controller), Some(quorum)) = (&mut self.controller, &self.quorum) else {
            return Vec::new();
        };
        let members = quorum.members();
        let voters: Vec<NodeId> =
            members.voters.iter().chain(&members.new_voters).map(|it| it.node).collect();
        controller.note_card(self.node, self.card.report());
        let records = controller.heal(now, image, &settings.goal(), &voters);
        if records.is_empty() {
            self.next_healing = now.plus_ms(IDLE_MS);
        }
        records
    }
}

impl Node {
    /// Measures the card, and on the controller starts the next step. It needs no timer, because a
    /// site's heartbeats wake every gateway.
    pub(super) fn maintain_site(&mut self, now: Time) {
        if self.gateways() < 2 || !self.start.is_joined() {
            return;
        }
        if self.site.card.sample(now, || self.log.stats()) {
            self.site.requests.expedite_heartbeat();
        }
        self.report_histories(now);
        self.note_leaders(now);
        if self.site.leads() && now >= self.site.next_healing && self.changes.is_idle() {
            self.change(now, Change::Heal);
        }
    }

    /// Whether a peer belongs to a site that this one has replaced. If so, it is told to stop.
    pub(super) fn turns_away(&mut self, now: Time, hello: &Hello) -> bool {
        let is_retired =
            self.image.retired_stores().contains(&&*marks::store_name(&hello.directory));
        if is_retired {
            log::warn!(
                "gateway {} has returned with its data from before the recovery, and is told to \
                 stop. Start it with an empty data directory",
                hello.node.0
            );
            self.respond_to_gateway(
                now,
                Requester::Peer(hello.node, 0),
                ControllerResponse::Retired,
            );
        }
        is_retired
    }

    /// Stops for good, because a gateway of this site has continued without it.
    pub(super) fn on_retired(&mut self, by: NodeId) {
        self.phase = Phase::Refused;
        self.outputs.push_back(Output::Refused(OpenError::Retired { by: by.0 }));
    }
}
