//! Handles ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe.

use super::super::Node;
use super::super::connections::Caller;
use super::MetadataView;
use crate::group::{ALL_OPERATIONS, Groups};
use alloc::string::String;
use alloc::vec::Vec;
use weir_protocol::auth::{Operation, ResourceType};
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::AnyRequest;
use weir_protocol::wire::consumer_group::{self, ConsumerGroupDescribeResponse};
use weir_protocol::wire::share_group::{self, ShareGroupDescribeResponse};
use weir_protocol::wire::streams_group::{self, StreamsGroupDescribeResponse};

/// A group in a describe response. Each protocol has its own type.
pub(super) trait DescribedGroup: Default {
    /// Returns the error code, error message, group id and authorized operations.
    fn head(&mut self) -> (&mut ErrorCode, &mut Option<String>, &mut String, &mut i32);
}

macro_rules! described_groups {
    ($($protocol:ident)*) => {
        $(impl DescribedGroup for $protocol::DescribedGroup {
            fn head(&mut self) -> (&mut ErrorCode, &mut Option<String>, &mut String, &mut i32) {
                let Self { error_code, error_message, group_id, authorized_operations, .. } = self;
                (error_code, error_message, group_id, authorized_operations)
            }
        })*
    };
}

described_groups! { consumer_group share_group streams_group }

impl Node {
    pub(in crate::node) fn on_group_describe(&mut self, caller: Caller, request: AnyRequest) {
        match request {
            AnyRequest::ConsumerGroupDescribe(it) => {
                let requested = (it.group_ids, it.include_authorized_operations);
                let groups = self.describe_each(caller, requested, |groups, id, known| {
                    groups.describe_consumer_group(id, known)
                });
                self.reply(caller, ConsumerGroupDescribeResponse { groups, ..Default::default() });
            }
            AnyRequest::ShareGroupDescribe(it) => {
                let requested = (it.group_ids, it.include_authorized_operations);
                let groups = self.describe_each(caller, requested, |groups, id, known| {
                    groups.describe_share_group(id, known)
                });
                self.reply(caller, ShareGroupDescribeResponse { groups, ..Default::default() });
            }
            AnyRequest::StreamsGroupDescribe(it) => {
                let requested = (it.group_ids, it.include_authorized_operations);
                let groups = self.describe_each(caller, requested, |groups, id, known| {
                    groups.describe_streams_group(id, known)
                });
                self.reply(caller, StreamsGroupDescribeResponse { groups, ..Default::default() });
            }
            _ => unreachable!("the request does not describe groups"),
        }
    }

    /// Describes each group through its coordinator, if the client is authorized.
    fn describe_each<D: DescribedGroup>(
        &mut self,
        caller: Caller,
        (ids, includes_operations): (Vec<String>, bool),
        describe: impl Fn(&Groups, &str, &MetadataView<'_>) -> Result<D, (ErrorCode, String)>,
    ) -> Vec<D> {
        let permissions = self.connections.permissions(caller, &self.rights);
        let client = Some((permissions, Operation::Describe));
        let known = MetadataView { image: &self.image, client, version: self.site.applied };
        let coordinators = &mut self.coordinators;
        let describe_one = |id: String| {
            let serving = coordinators.described(&permissions, &self.image, &id);
            let (mut described, error) = match serving.map(|it| describe(it, &id, &known)) {
                Ok(Ok(described)) => (described, (ErrorCode::NONE, None)),
                Ok(Err((code, why))) => (D::default(), (code, Some(why))),
                Err(code) => (D::default(), (code, None)),
            };
            let (error_code, error_message, group_id, operations) = described.head();
            (*error_code, *error_message) = error;
            if includes_operations && !error_code.is_error() {
                *operations = permissions.operations(ALL_OPERATIONS, ResourceType::Group, &id);
            }
            *group_id = id;
            described
        };
        ids.into_iter().map(describe_one).collect()
    }
}
