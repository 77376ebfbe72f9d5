//! Administrative requests that the controller decides: leaders, replicas, gateways, voters, users,
//! ACLs and quotas.
//!
//! Other gateways forward these requests to the controller. The response is built immediately, and
//! sent once the decision is committed.

mod acls;
mod gateways;
mod partitions;
mod quorum;
mod quotas;
mod users;

pub(super) use gateways::{DRAINING, alter_gateway, draining};
pub(super) use quotas::too_early;

use super::Node;
use super::changes::{AdminRequest, Change, Then};
use super::connections::Caller;
use crate::metadata::Record;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, Time};

impl Node {
    /// Queues a request whose records require a feature level.
    pub(super) fn administer(
        &mut self,
        now: Time,
        caller: Caller,
        level: u16,
        request: AdminRequest,
    ) {
        if self.site.leads() {
            self.want_level(now, level);
            return self.change(now, Change::Admin(caller, request));
        }
        // The controller's release is too old, so the feature level is too low and the decision is
        // a rejection.
        let (_, refused) = self.decide_admin(now, caller, request);
        self.then(now, refused);
    }

    pub(super) fn decide_admin(
        &mut self,
        now: Time,
        caller: Caller,
        request: AdminRequest,
    ) -> (Vec<Record>, Then) {
        let (image, local) = (&self.image, self.rights.local());
        let asking = self.connections.asking(caller, &self.rights);
        match (request, &self.site.controller, self.site.quorum()) {
            (AdminRequest::AlterQuotas(asked), ..) => quotas::alter_quotas(image, caller, asked),
            (AdminRequest::CreateAcls(asked), ..) => acls::create(image, asking, caller, asked),
            (AdminRequest::DeleteAcls(asked), ..) => acls::delete(image, local, caller, &asked),
            (AdminRequest::AlterUsers(asked), ..) => users::alter(image, local, caller, &asked),
            (AdminRequest::ElectLeaders(asked), Some(controller), _) => {
                partitions::elect(controller, image, caller, asked)
            }
            (AdminRequest::Reassign(asked), Some(controller), _) => {
                partitions::reassign(controller, image, caller, asked)
            }
            (AdminRequest::Unregister(asked), Some(controller), Some(quorum)) => {
                let removed = match quorum.members().majority_counts(NodeId(asked.broker_id)) {
                    true => Err(gateways::is_voter(asked.broker_id)),
                    false => Ok(controller.remove(now, image, NodeId(asked.broker_id))),
                };
                gateways::removed(caller, removed)
            }
            // This gateway is no longer the controller, so the client must retry.
            _ => (Vec::new(), Then::Close(caller)),
        }
    }
}
