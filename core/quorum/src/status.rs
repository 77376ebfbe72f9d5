//! The state of the quorum: the fields of Kafka's DescribeQuorum, and what a node waits for.

use super::Quorum;
use super::forming::Obstacle;
use super::message::id;
use super::types::{ClusterId, Directory, Error, Member, Members};
use alloc::vec::Vec;
use weir_protocol::small::SmallSet;
use weir_protocol::types::{NodeId, Time};

#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    pub stage: Stage,
    pub cluster: Option<ClusterId>,
    pub leader: Option<NodeId>,
    /// Kafka's leader epoch.
    pub term: u64,
    /// The commit index. It equals Kafka's high watermark, since indexes start at 1 and offsets at
    /// 0.
    pub committed: u64,
    pub last_index: u64,
    pub snapshot_index: u64,
    /// The approximate size of the entries after the snapshot, for deciding when to take the next.
    pub log_bytes: u64,
    pub members: Members,
    /// The progress of each member, including this node. Empty except on the leader.
    pub replicas: Vec<Replica>,
    /// Stores that have requested to join and are not members: new or wiped nodes.
    pub applicants: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Stage {
    /// There is no cluster yet.
    Forming(Obstacle),
    Voter,
    Observer,
    /// This store is not among the newest members that it knows of.
    Removed,
    Stopped(Error),
}

/// The leader's view of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    pub node: NodeId,
    pub directory: Directory,
    /// Kafka's log end offset: the index of the member's last durable entry, or 0 if unknown.
    pub log_end: u64,
    /// The times when the member last responded and last had the entire log. `None` if not in this
    /// term.
    pub last_fetch: Option<Time>,
    pub last_caught_up: Option<Time>,
}

impl Quorum {
    pub fn status(&self, now: Time) -> Status {
        let joining = self.applicants.iter();
        let joining = joining.map(|(&node, &directory)| Member { node, directory });
        // A member that could not hear its leader may have sent a hello too.
        let applicants = joining.filter(|it| self.members().all().all(|known| known != it));
        Status {
            stage: self.stage(),
            cluster: self.formation.as_ref().map(|formation| formation.cluster),
            leader: self.leader(),
            term: self.term(),
            committed: self.committed().max(self.delivered),
            last_index: self.journal.last_index(),
            snapshot_index: self.journal.start().index,
            log_bytes: self.journal.bytes(),
            members: self.members().clone(),
            replicas: self.replicas(now),
            applicants: applicants.collect(),
        }
    }

    fn stage(&self) -> Stage {
        let members = self.members();
        if let Some(error) = self.stopped {
            return Stage::Stopped(error);
        }
        if self.formation.is_none() {
            return Stage::Forming(self.forming.obstacle());
        }
        match (members.is_voter(&self.me), members.observers.contains(&self.me)) {
            (true, _) => Stage::Voter,
            (false, true) => Stage::Observer,
            (false, false) => Stage::Removed,
        }
    }

    fn replicas(&self, now: Time) -> Vec<Replica> {
        if self.leading.is_none() {
            return Vec::new();
        }
        let all: SmallSet<Member> = self.members().all().copied().collect();
        let replica = |Member { node, directory }: Member| {
            if node == self.me.node {
                let log_end = self.durable_index.min(self.journal.last_index());
                let (last_fetch, last_caught_up) = (Some(now), Some(now));
                return Replica { node, directory, log_end, last_fetch, last_caught_up };
            }
            let follower = self.followers.get(&node);
            Replica {
                node,
                directory,
                log_end: self.raft.follower_match_index(id(node)).map_or(0, |index| index.get()),
                last_fetch: follower.map(|follower| follower.last_seen),
                last_caught_up: follower.and_then(|follower| follower.caught_up),
            }
        };
        all.into_iter().map(replica).collect()
    }
}
