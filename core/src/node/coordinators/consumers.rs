//! Requests of the consumer group protocol (KIP-848). It can be used once all gateways of the site
//! support it, as any of them may become the coordinator.

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest, OnApplied};
use super::super::connections::Caller;
use super::super::site::GROUPS_LEVEL;
use alloc::boxed::Box;
use weir_protocol::auth::Operation;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyRequest;
use weir_protocol::wire::consumer_group::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
};

impl Node {
    /// The first heartbeat raises the cluster level, if all gateways support the protocol.
    pub(in crate::node) fn on_consumer_group_heartbeat(
        &mut self,
        now: Time,
        caller: Caller,
        request: ConsumerGroupHeartbeatRequest,
    ) {
        let may = self.permissions(caller).may_group(Operation::Read, &request.group_id);
        let is_known = self.image.level() >= GROUPS_LEVEL;
        if is_known || !may || !self.controller_supports(GROUPS_LEVEL) {
            return self.route_consumer_heartbeat(now, caller, request);
        }
        let after = Continuation::OnApplied(OnApplied::ConsumerGroup(caller, Box::new(request)));
        self.call_controller(now, ControllerRequest::Level(GROUPS_LEVEL), after);
    }

    pub(in crate::node) fn route_consumer_heartbeat(
        &mut self,
        now: Time,
        caller: Caller,
        request: ConsumerGroupHeartbeatRequest,
    ) {
        if self.image.level() >= GROUPS_LEVEL {
            let request = AnyRequest::ConsumerGroupHeartbeat(request);
            return self.on_group_request(now, caller, request);
        }
        // Clients give up after the first error, and retry after the second.
        let (error_code, why) = match self.connected_level() < GROUPS_LEVEL {
            true => (
                ErrorCode::UNSUPPORTED_VERSION,
                "A gateway in this site runs an older release that does not support the KIP-848 \
                 consumer group protocol. Use group.protocol=classic.",
            ),
            false => (
                ErrorCode::COORDINATOR_NOT_AVAILABLE,
                "The KIP-848 consumer group protocol cannot be enabled while a gateway in this \
                 site is unreachable.",
            ),
        };
        self.counts.error(caller.api, error_code);
        let error_message = Some(why.into());
        let response =
            ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
        self.reply(caller, &response);
    }

    pub(in crate::node) fn on_consumer_group_describe(
        &mut self,
        caller: Caller,
        request: ConsumerGroupDescribeRequest,
    ) {
        let ConsumerGroupDescribeRequest { group_ids, include_authorized_operations } = request;
        let groups = self.describe_each(
            caller,
            group_ids,
            include_authorized_operations,
            |serving, id, known| serving.describe_consumer_group(id, known),
        );
        self.reply(caller, &ConsumerGroupDescribeResponse { groups, ..Default::default() });
    }
}
