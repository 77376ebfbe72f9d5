//! The metadata quorum: DescribeQuorum (KIP-595, KIP-836), AddRaftVoter and RemoveRaftVoter
//! (KIP-853).
//!
//! A running gateway joins the quorum as an observer (`site::members`), and becomes a voter if
//! it is configured as one, or on request. The request never waits for the gateway to catch up,
//! because forwarded requests are answered in order.
//! Instead the client must retry, which Kafka's tools do.

use super::super::Node;
use super::super::changes::{Change, error_fields};
use super::super::connections::Caller;
use super::super::site::VoterChange;
use crate::metadata::{MetadataError, marks};
use crate::quorum::{Directory, Member, Members, Position, ProposalError, Quorum, Replica};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use weir_protocol::error::ErrorCode;
use weir_protocol::types::{NodeId, Time, TopicId};
use weir_protocol::wire::quorum::{
    AddRaftVoterRequest, AddRaftVoterResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    DescribedPartition, DescribedTopic, Listener, Node as QuorumNode, RemoveRaftVoterRequest,
    RemoveRaftVoterResponse, ReplicaState,
};

const METADATA: &str = "__cluster_metadata";

impl Node {
    pub(in crate::node) fn on_describe_quorum(
        &mut self,
        now: Time,
        caller: Caller,
        request: &DescribeQuorumRequest,
    ) {
        let mut response = DescribeQuorumResponse::default();
        for topic in &request.topics {
            let described = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let is_ours = topic.topic_name == METADATA && index == 0;
                let described = if is_ours { self.described_quorum(now) } else { None };
                described.unwrap_or(DescribedPartition {
                    partition_index: index,
                    error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    leader_id: -1,
                    high_watermark: -1,
                    ..DescribedPartition::default()
                })
            });
            let partitions = described.collect();
            let topic_name = topic.topic_name.clone();
            response.topics.push(DescribedTopic { topic_name, partitions });
        }
        for gateway in self.image.brokers() {
            let (host, port) = gateway.peer.clone();
            let listeners = Vec::from([Listener { name: "PEER".into(), host, port }]);
            response.nodes.push(QuorumNode { node_id: gateway.node.0, listeners });
        }
        self.reply(caller, response);
    }

    fn described_quorum(&self, now: Time) -> Option<DescribedPartition> {
        let status = self.site.quorum()?.status(now);
        let wall_ms = self.clock.wall_ms(now);
        let wall = |at: Option<Time>| {
            at.map_or(-1, |at| wall_ms - i64::try_from(now.since(at).0 / 1_000_000).unwrap_or(0))
        };
        let state = |replica: &Replica| ReplicaState {
            replica_id: replica.node.0,
            replica_directory_id: TopicId(replica.directory.0),
            log_end_offset: replica.log_end as i64,
            last_fetch_timestamp: wall(replica.last_fetch),
            last_caught_up_timestamp: wall(replica.last_caught_up),
        };
        // Applicants have not replicated anything yet.
        let applicant = |applicant: &Member| ReplicaState {
            replica_id: applicant.node.0,
            replica_directory_id: TopicId(applicant.directory.0),
            log_end_offset: -1,
            ..ReplicaState::default()
        };
        let member = |it: &Replica| Member { node: it.node, directory: it.directory };
        let (voters, observers): (Vec<&Replica>, Vec<&Replica>) =
            status.replicas.iter().partition(|it| status.members.is_voter(&member(it)));
        let observers = observers.into_iter().map(state);
        Some(DescribedPartition {
            leader_id: status.leader.map_or(-1, |node| node.0),
            leader_epoch: i32::try_from(status.term).unwrap_or(i32::MAX),
            high_watermark: status.committed as i64,
            current_voters: voters.into_iter().map(state).collect(),
            observers: observers.chain(status.applicants.iter().map(applicant)).collect(),
            ..DescribedPartition::default()
        })
    }

    pub(in crate::node) fn on_add_voter(
        &mut self,
        now: Time,
        caller: Caller,
        request: &AddRaftVoterRequest,
    ) {
        let directory = Directory(request.voter_directory_id.0);
        let voter = Member { node: NodeId(request.voter_id), directory };
        let ours = self.check_cluster(request.cluster_id.as_deref());
        let requested = ours.and_then(|()| match self.site.quorum_mut() {
            Some(quorum) => add(quorum, now, voter),
            None => Err(rejection(ProposalError::NotLeader)),
        });
        let response = |outcome: Result<(), MetadataError>| {
            let (error_code, error_message) = error_fields(outcome);
            AddRaftVoterResponse { error_code, error_message, ..Default::default() }
        };
        match requested {
            Ok(since) if request.ack_when_committed => {
                let response = caller.frame(response(Ok(())));
                let change = VoterChange { caller, response, voter, is_addition: true, since };
                self.await_voter_change(change);
            }
            outcome => self.reply(caller, response(outcome.map(drop))),
        }
        self.poll_quorum(now);
    }

    pub(in crate::node) fn on_remove_voter(
        &mut self,
        now: Time,
        caller: Caller,
        request: &RemoveRaftVoterRequest,
    ) {
        let directory = Directory(request.voter_directory_id.0);
        let voter = Member { node: NodeId(request.voter_id), directory };
        let ours = self.check_cluster(request.cluster_id.as_deref());
        let members = self.site.quorum().map(Quorum::members).filter(|_| self.site.leads());
        if ours.is_ok() && members.is_some_and(|it| it.is_voter(&voter) && it.voters.len() > 1) {
            // Otherwise the controller would give the vote back.
            self.change(
                now,
                Change::Record(marks::record(voter.node, marks::VOTES, Some("false"))),
            );
        }
        let requested = ours.and_then(|()| match self.site.quorum_mut() {
            Some(quorum) if !quorum.members().is_voter(&voter) => {
                let why =
                    format!("Gateway {} with this directory id is not a voter.", voter.node.0);
                Err(MetadataError::new(ErrorCode::VOTER_NOT_FOUND, why))
            }
            Some(quorum) => quorum.demote_voter(now, voter.node).map_err(rejection),
            None => Err(rejection(ProposalError::NotLeader)),
        });
        let response = |outcome: Result<(), MetadataError>| {
            let (error_code, error_message) = error_fields(outcome);
            RemoveRaftVoterResponse { error_code, error_message, ..Default::default() }
        };
        match requested {
            Ok(Position { index: since, .. }) => {
                let response = caller.frame(response(Ok(())));
                let change = VoterChange { caller, response, voter, is_addition: false, since };
                self.await_voter_change(change);
            }
            Err(rejection) => self.reply(caller, response(Err(rejection))),
        }
        self.poll_quorum(now);
    }

    fn check_cluster(&self, requested: Option<&str>) -> Result<(), MetadataError> {
        let ours = self.image.cluster_id().map(|id| id.to_string());
        if requested.is_none_or(|requested| ours.as_deref() == Some(requested)) {
            return Ok(());
        }
        let ours = ours.unwrap_or_default();
        let why = format!("The cluster id does not match: this is cluster {ours}.");
        Err(MetadataError::new(ErrorCode::INCONSISTENT_CLUSTER_ID, why))
    }

    /// Delays the response until the voter change has completed.
    fn await_voter_change(&mut self, change: VoterChange) {
        if let Some(earlier) = self.site.voter_change.replace(change) {
            self.close(earlier.caller);
        }
    }

    /// Handles the quorum membership that took effect at `index` of the metadata log.
    pub(in crate::node) fn on_members(&mut self, index: u64, members: &Members) {
        let is_complete = |change: &mut VoterChange| index > change.since && !members.is_changing();
        let Some(change) = self.site.voter_change.take_if(is_complete) else { return };
        match members.is_voter(&change.voter) == change.is_addition {
            true => self.send(change.caller, change.response),
            // Another controller has reverted the change.
            false => self.close(change.caller),
        }
    }
}

/// Takes the next step towards making a store a voter. Returns the index of the entry that starts
/// its promotion.
fn add(quorum: &mut Quorum, now: Time, voter: Member) -> Result<u64, MetadataError> {
    let node = voter.node.0;
    let later = |why| MetadataError::new(ErrorCode::REQUEST_TIMED_OUT, why);
    match quorum.members().directory(voter.node) {
        _ if quorum.members().is_voter(&voter) => {
            let why = format!("Gateway {node} is already a voter.");
            Err(MetadataError::new(ErrorCode::DUPLICATE_VOTER, why))
        }
        Some(directory) if directory == voter.directory => {
            quorum.add_voter(now, voter).map(|begun| begun.index).map_err(rejection)
        }
        Some(_) => {
            let why = format!("Gateway {node} is registered with a different directory id.");
            Err(later(why))
        }
        None if !quorum.status(now).applicants.contains(&voter) => {
            Err(rejection(ProposalError::UnknownMember))
        }
        None => {
            quorum.add_observer(now, voter).map_err(rejection)?;
            Err(later(format!(
                "Gateway {node} was added as an observer and must catch up first; try again."
            )))
        }
    }
}

fn rejection(refused: ProposalError) -> MetadataError {
    let (code, why) = match refused {
        ProposalError::NotLeader => {
            (ErrorCode::NOT_CONTROLLER, "This gateway is not the controller.")
        }
        ProposalError::ChangeInProgress => {
            (ErrorCode::REQUEST_TIMED_OUT, "Another quorum change is in progress; try again.")
        }
        ProposalError::Busy => (ErrorCode::REQUEST_TIMED_OUT, "The quorum is busy; try again."),
        ProposalError::NotCaughtUp => (
            ErrorCode::REQUEST_TIMED_OUT,
            "The gateway has not caught up with the quorum yet; try again.",
        ),
        ProposalError::AlreadyMember => {
            (ErrorCode::DUPLICATE_VOTER, "The gateway is already a member of the quorum.")
        }
        ProposalError::UnknownMember => {
            (ErrorCode::VOTER_NOT_FOUND, "The gateway is not known to the quorum.")
        }
        ProposalError::LastVoter => {
            (ErrorCode::INVALID_REQUEST, "The last voter cannot be removed.")
        }
        ProposalError::TooMany => (ErrorCode::INVALID_REQUEST, "The quorum has too many members."),
        ProposalError::TooLarge => (ErrorCode::INVALID_REQUEST, "The change is too large."),
    };
    MetadataError::new(code, why)
}
