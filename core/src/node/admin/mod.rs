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
use super::changes::{AdminRequest, Change, OnApplied};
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
            self.require_level(now, level);
            return self.change(now, Change::Admin(caller, request));
        }
        // The controller's release is too old, so the feature level is too low and the decision is
        // a rejection.
        let (_, refused) = self.decide_admin(now, caller, request);
        self.run_action(now, refused);
    }

    pub(super) fn decide_admin(
        &mut self,
        now: Time,
        caller: Caller,
        request: AdminRequest,
    ) -> (Vec<Record>, OnApplied) {
        let (image, local) = (&self.image, self.rights.local());
        let permissions = self.connections.permissions(caller, &self.rights);
        match (request, &self.site.controller, self.site.quorum()) {
            (AdminRequest::AlterQuotas(requested), ..) => {
                quotas::alter_quotas(image, caller, requested)
            }
            (AdminRequest::CreateAcls(requested), ..) => {
                acls::create(image, permissions, caller, requested)
            }
            (AdminRequest::DeleteAcls(requested), ..) => {
                acls::delete(image, local, caller, &requested)
            }
            (AdminRequest::AlterUsers(requested), ..) => {
                users::alter(image, local, caller, &requested)
            }
            (AdminRequest::ElectLeaders(requested), Some(controller), _) => {
                partitions::elect(controller, image, caller, requested)
            }
            (AdminRequest::Reassign(requested), Some(controller), _) => {
                partitions::reassign(controller, image, caller, requested)
            }
            (AdminRequest::Unregister(requested), Some(controller), Some(quorum)) => {
                let removed = match quorum.members().majority_counts(NodeId(requested.broker_id)) {
                    true => Err(gateways::is_voter(requested.broker_id)),
                    false => Ok(controller.remove(now, image, NodeId(requested.broker_id))),
                };
                gateways::removed(caller, removed)
            }
            // This gateway is no longer the controller, so the client must retry.
            _ => (Vec::new(), OnApplied::Close(caller)),
        }
    }
}
