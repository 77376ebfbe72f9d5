//! Metadata change requests, and the effects of applying them. `decide` processes them one at a
//! time.

use super::connections::Caller;
use crate::metadata::controller::{
    CardReport, Heartbeat, HeartbeatReply, IsrChange, Ranking, Registration,
};
use crate::metadata::{MetadataError, Record};
use crate::quorum::Position;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::replace;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{BrokerEpoch, NodeId, PartitionNumber};
use weir_protocol::wire::features::UpdateFeaturesRequest;
use weir_protocol::wire::group::FindCoordinatorRequest;
use weir_protocol::wire::metadata::MetadataRequest;
use weir_protocol::wire::{AnyRequest, Frame, Message};

/// A request that changes the metadata.
#[derive(Debug)]
pub(super) enum Change {
    /// Runs the controller's periodic checks of gateways and partition leaders.
    Tick,
    /// Takes the next step towards the configured voters and replicas.
    Heal,
    /// The metadata has been restored from a backup.
    Restored,
    /// A record that needs no further decision.
    Record(Record),
    /// A request from a gateway.
    FromGateway(Requester, ControllerRequest),
    /// A request from an operator.
    Admin(Caller, Box<AnyRequest>),
}

/// A gateway's request to the controller (`site::controller_requests`).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ControllerRequest {
    Register(Registration),
    /// The report follows the encoded request, where older releases ignore it.
    Heartbeat(Heartbeat, #[serde(skip)] CardReport),
    AlterPartitions {
        node: NodeId,
        epoch: BrokerEpoch,
        alter_partitions: Vec<IsrChange>,
        /// Follows the encoded request, where older releases ignore it.
        #[serde(skip)]
        rankings: Vec<Ranking>,
    },
    ProducerIds {
        node: NodeId,
        epoch: BrokerEpoch,
    },
    /// The gateway has lost part of its replica of the partition.
    Lost {
        node: NodeId,
        epoch: BrokerEpoch,
        number: PartitionNumber,
    },
    /// Creates topics with these names, using `num.partitions` and the other defaults.
    CreateTopics(Vec<String>),
    /// Creates `__consumer_offsets`.
    CreateOffsets,
    /// Creates `__transaction_state`. Requires feature level 5.
    CreateTransactions,
    /// Publishes the address of the gateway's TLS listener. Requires feature level 5.
    TlsAddress {
        node: NodeId,
        epoch: BrokerEpoch,
        port: Option<u16>,
        /// Follows the encoded request, where older releases ignore it.
        #[serde(skip)]
        host: Option<String>,
    },
    /// Raises the feature level, because a client needs it and all gateways may support it.
    /// Requires feature level 7.
    Level(u16),
}

impl ControllerRequest {
    /// Encodes the request as the payload of a peer message.
    pub fn encode(&self, id: u64) -> Vec<u8> {
        let encoded = match self {
            ControllerRequest::TlsAddress { host: Some(host), .. } => {
                postcard::to_allocvec(&(id, self, host))
            }
            ControllerRequest::Heartbeat(_, card) => postcard::to_allocvec(&(id, self, card)),
            ControllerRequest::AlterPartitions { rankings, .. } => {
                postcard::to_allocvec(&(id, self, rankings))
            }
            _ => postcard::to_allocvec(&(id, self)),
        };
        encoded.expect("what is asked has no type that postcard lacks")
    }

    pub fn decode(bytes: &[u8]) -> postcard::Result<(u64, ControllerRequest)> {
        let ((id, mut controller_request), rest) =
            postcard::take_from_bytes::<(u64, ControllerRequest)>(bytes)?;
        match &mut controller_request {
            _ if rest.is_empty() => {}
            ControllerRequest::TlsAddress { host, .. } => *host = Some(postcard::from_bytes(rest)?),
            ControllerRequest::Heartbeat(_, card) => *card = postcard::from_bytes(rest)?,
            ControllerRequest::AlterPartitions { rankings, .. } => {
                *rankings = postcard::from_bytes(rest)?;
            }
            _ => {}
        }
        Ok((id, controller_request))
    }
}

/// The controller's response to a gateway, sent once the decision is committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ControllerResponse {
    /// The request was not accepted. It can be retried.
    Failed,
    /// The change is in the metadata log, at or before this index.
    Done(u64),
    Registered(Result<(), String>),
    HeartbeatReply(Result<HeartbeatReply, ErrorCode>),
    Altered(Result<Vec<Result<(), ErrorCode>>, ErrorCode>),
    ProducerIds(Result<Range<i64>, ErrorCode>),
    /// Sent without a request: the site has been recovered without the receiver's store.
    Retired,
}

/// The origin of a controller request, with the request's id.
#[derive(Clone, Copy, Debug)]
pub(super) enum Requester {
    Own(u64),
    Peer(NodeId, u64),
}

/// The continuation that this gateway runs when the controller responds.
#[derive(Debug)]
pub(super) enum Continuation {
    Nothing,
    OnApplied(OnApplied),
    ProducerIds,
    AlterPartitions(Vec<PartitionNumber>),
}

/// The action to take once a change has been applied.
#[derive(Debug)]
pub(super) enum OnApplied {
    Nothing,
    Send(Caller, Frame),
    /// Closes the connection.
    Close(Caller),
    Metadata(Caller, MetadataRequest),
    Coordinator(Caller, FindCoordinatorRequest),
    /// Routes a request of a group protocol that was waiting for its cluster level.
    Gated(Caller, Box<AnyRequest>),
    /// Resumes an AddOffsetsToTxn request that was waiting for `__consumer_offsets`.
    AddOffsets(Caller, Box<AnyRequest>),
    Features(Caller, UpdateFeaturesRequest),
    Tell(Requester, ControllerResponse),
    /// Responds to a gateway that its change is committed.
    Done(Requester),
}

impl OnApplied {
    pub fn reply<M: Message>(caller: Caller, response: M) -> OnApplied {
        OnApplied::Send(caller, caller.frame(response))
    }

    pub fn caller(&self) -> Option<Caller> {
        match self {
            OnApplied::Send(caller, _)
            | OnApplied::Close(caller)
            | OnApplied::Metadata(caller, _)
            | OnApplied::Coordinator(caller, _)
            | OnApplied::Gated(caller, _)
            | OnApplied::AddOffsets(caller, _)
            | OnApplied::Features(caller, _) => Some(*caller),
            OnApplied::Nothing | OnApplied::Tell(..) | OnApplied::Done(_) => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct InFlight {
    pub position: Position,
    pub then: OnApplied,
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    pub queue: VecDeque<Change>,
    pub in_flight: Option<InFlight>,
}

impl Changes {
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none()
    }

    /// Removes the changes that clients and gateways have requested, and returns the clients. The
    /// change in flight still holds up the next one, because it may yet be committed.
    pub fn abandon(&mut self) -> Vec<Caller> {
        let then = self.in_flight.as_mut().map(|it| replace(&mut it.then, OnApplied::Nothing));
        let mut callers = Vec::from_iter(then.and_then(|then| then.caller()));
        self.queue.retain(|change| {
            if let Change::Admin(caller, _) = change {
                callers.push(*caller);
            }
            !matches!(change, Change::Admin(..) | Change::FromGateway(..))
        });
        callers
    }
}

/// Converts a result into a response's error code and message.
pub(super) fn error_fields(outcome: Result<(), MetadataError>) -> (ErrorCode, Option<String>) {
    match outcome {
        Ok(()) => (ErrorCode::NONE, None),
        Err(rejection) => (rejection.code, Some(rejection.message)),
    }
}

/// Converts a result into a response's entries, error code and message.
pub(super) fn result_fields<T>(
    outcome: Result<Vec<T>, MetadataError>,
) -> (Vec<T>, ErrorCode, Option<String>) {
    match outcome {
        Ok(entries) => (entries, ErrorCode::NONE, None),
        Err(rejection) => (Vec::new(), rejection.code, Some(rejection.message)),
    }
}
