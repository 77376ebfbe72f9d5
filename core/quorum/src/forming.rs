//! Bootstraps the quorum of a new cluster: new stores find each other and agree on the first
//! members.
//!
//! Agreement is unanimous and takes two steps, which survive restarts and wipes at any point. A
//! node that has heard from all configured voters, each with a new store, *proposes* the cluster
//! derived from their directory ids. A node that has seen all others propose the same cluster
//! persists it: it has *formed*. Two different clusters can never both form, because each would
//! need every node's proposal. A slower node learns the result from one that has formed, and may
//! adopt it because it includes the node's own store.
//!
//! | state | event | next state |
//! |---|---|---|
//! | only voter in its list | start | formed |
//! | listening | all others were seen, with the same list, at most one with entries | proposing |
//! | proposing | all others propose the same cluster | formed |
//! | listening, proposing | a formed node lists this store as a voter or member | formed |
//! | listening, proposing | a formed node does not list it | waits to be added through the log |
//!
//! Hellos also go to connected nodes that are not in the list, since a spare may be all that is
//! left of a cluster. No second cluster forms beside it.

use super::message::Hello;
use super::types::{ClusterId, Directory, Formation, Member};
use alloc::vec::Vec;
use core::fmt;
use weir_protocol::rng::Rng;
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::NodeId;

#[derive(Clone, Debug)]
pub(super) struct Forming {
    me: Member,
    /// The configured voters, in ascending order.
    voters: Vec<NodeId>,
    /// Whether this store has entries from before it used a quorum.
    old: bool,
    hellos: SmallMap<NodeId, Hello>,
    /// The connected nodes that are not in the list, and whether each has a cluster.
    unlisted: SmallMap<NodeId, bool>,
    /// The cluster of a peer that does not list this store as a member.
    foreign_cluster: Option<ClusterId>,
    /// The obstacle that was logged last.
    logged: Option<Obstacle>,
}

/// The reason why no cluster has formed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These voters have not sent a hello yet.
    Missing(Vec<NodeId>),
    /// These nodes are configured with a different voter list.
    ListsDiffer(Vec<NodeId>),
    /// Both nodes have entries from before they used a quorum.
    TwoFounders(NodeId, NodeId),
    /// Two nodes have the same directory id.
    SameStore,
    /// A cluster exists, but this store is not a member.
    NotMember(ClusterId),
    /// This node is not in the voter list, and waits to be added.
    NotVoter,
    /// This node is only waiting for the others to propose the same cluster.
    Agreeing,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, nodes: &[NodeId]| {
            nodes.iter().try_for_each(|node| write!(f, " {}", node.0))
        };
        match self {
            Obstacle::Missing(nodes) => {
                f.write_str("a new cluster forms once all its voters are connected; missing:")?;
                list(f, nodes)
            }
            Obstacle::ListsDiffer(nodes) => {
                f.write_str("the voter list is different on these nodes:")?;
                list(f, nodes)
            }
            Obstacle::TwoFounders(one, other) => write!(
                f,
                "nodes {} and {} both have existing metadata: clear the data directory of one of \
                 them",
                one.0, other.0
            ),
            Obstacle::SameStore => f.write_str(
                "two nodes have copies of the same store: clear the data directory of one of them",
            ),
            Obstacle::NotMember(cluster) => write!(
                f,
                "this node's store is not a member of cluster {cluster} yet: the controller adds \
                 it, unless it holds another cluster's data"
            ),
            Obstacle::NotVoter => f.write_str("this node is not in the voter list: add it"),
            Obstacle::Agreeing => f.write_str("the voters are forming the new cluster"),
        }
    }
}

impl Forming {
    pub fn new(me: Member, voters: &[NodeId], old: bool) -> Forming {
        let voters = voters.iter().copied().collect::<SmallSet<NodeId>>().into_iter().collect();
        let (hellos, unlisted) = (SmallMap::new(), SmallMap::new());
        Forming { me, voters, old, hellos, unlisted, foreign_cluster: None, logged: None }
    }

    /// The other configured voters.
    pub fn others(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied().filter(|node| *node != self.me.node)
    }

    /// The nodes that get this node's hellos.
    pub fn contacts(&self) -> impl Iterator<Item = NodeId> {
        self.others().chain(self.unlisted.keys().copied())
    }

    pub fn set_connected(&mut self, node: NodeId, is_connected: bool) {
        self.unlisted.remove(&node);
        if is_connected && !self.voters.contains(&node) {
            self.unlisted.insert(node, false);
        }
    }

    pub fn hello(&self) -> Hello {
        Hello {
            directory: self.me.directory,
            voters: self.voters.clone(),
            old: self.old,
            proposes: self.proposal().ok().map(|formation| formation.cluster),
        }
    }

    /// Records a peer's hello. Returns whether it differs from the previous one.
    pub fn record_hello(&mut self, from: NodeId, hello: Hello) -> bool {
        if !self.others().any(|node| node == from) {
            if hello.voters.contains(&self.me.node) {
                self.log(Obstacle::ListsDiffer([from].to_vec()));
            }
            return false;
        }
        let news = self.hellos.get(&from) != Some(&hello);
        self.hellos.insert(from, hello);
        self.log(self.obstacle());
        news
    }

    /// Whether this store may join a peer's cluster. A store with entries from before the quorum
    /// joins only as the founder, so that they are not lost.
    pub fn may_join(&self, formation: &Formation, member: bool) -> bool {
        (member || formation.voters.contains(&self.me))
            && (!self.old || formation.founder == Some(self.me.node))
    }

    /// Records that a peer has formed a cluster without this store.
    pub fn refused(&mut self, from: NodeId, cluster: ClusterId) {
        self.hellos.remove(&from);
        if let Some(has_cluster) = self.unlisted.get_mut(&from) {
            *has_cluster = true;
        }
        self.foreign_cluster = Some(cluster);
        self.log(self.obstacle());
    }

    /// The reason why no cluster has formed yet.
    pub fn obstacle(&self) -> Obstacle {
        match (self.foreign_cluster, self.proposal()) {
            (Some(cluster), _) => Obstacle::NotMember(cluster),
            (None, Err(obstacle)) => obstacle,
            (None, Ok(_)) => Obstacle::Agreeing,
        }
    }

    /// Logs an obstacle, unless it is the one logged last.
    fn log(&mut self, obstacle: Obstacle) {
        if self.logged.as_ref() != Some(&obstacle) {
            let is_usual = obstacle == Obstacle::Agreeing
                || matches!(obstacle, Obstacle::NotMember(_)) && !self.old;
            log::log!(if is_usual { log::Level::Info } else { log::Level::Warn }, "{obstacle}");
            self.logged = Some(obstacle);
        }
    }

    /// The cluster that this node proposes, once it has compatible hellos from all voters.
    pub fn proposal(&self) -> Result<Formation, Obstacle> {
        if !self.voters.contains(&self.me.node) {
            return Err(Obstacle::NotVoter);
        }
        let others = |yes: &dyn Fn(Option<&Hello>) -> bool| -> Vec<NodeId> {
            self.others().filter(|node| yes(self.hellos.get(node))).collect()
        };
        let differ = others(&|hello| hello.is_some_and(|hello| hello.voters != self.voters));
        if !differ.is_empty() {
            return Err(Obstacle::ListsDiffer(differ));
        }
        let missing = others(&|hello| hello.is_none());
        if !missing.is_empty() {
            return Err(Obstacle::Missing(missing));
        }
        let member_of = |node: NodeId| match self.hellos.get(&node) {
            Some(hello) => (Member { node, directory: hello.directory }, hello.old),
            None => (self.me, self.old),
        };
        let all: Vec<(Member, bool)> = self.voters.iter().map(|node| member_of(*node)).collect();
        let mut old = all.iter().filter(|(_, old)| *old).map(|(member, _)| member.node);
        let (founder, second) = (old.next(), old.next());
        if let (Some(one), Some(other)) = (founder, second) {
            return Err(Obstacle::TwoFounders(one, other));
        }
        let voters: Vec<Member> = all.into_iter().map(|(member, _)| member).collect();
        let cluster = cluster_id(&voters).ok_or(Obstacle::SameStore)?;
        Ok(Formation { cluster, voters, founder })
    }

    /// This node's proposal, if all other voters propose the same.
    pub fn agreed(&self) -> Option<Formation> {
        let proposal = self.proposal().ok()?;
        let agree = self.hellos.values().all(|hello| hello.proposes == Some(proposal.cluster));
        (agree && !self.unlisted.values().any(|has_cluster| *has_cluster)).then_some(proposal)
    }
}

/// Derives the cluster id from the sorted directory ids. `None` if two of them are equal.
fn cluster_id(voters: &[Member]) -> Option<ClusterId> {
    let directories: SmallSet<Directory> = voters.iter().map(|voter| voter.directory).collect();
    if directories.len() < voters.len() {
        return None;
    }
    let halves = directories.iter().flat_map(|directory| directory.0.chunks(8));
    let seed = halves.fold(0, |state, half| {
        let half = half.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        Rng::new(state ^ half).next_u64()
    });
    Some(ClusterId(Rng::new(seed).uuid()))
}

impl Formation {
    /// The formation of a single-store cluster.
    pub fn alone(node: NodeId, directory: Directory) -> Formation {
        let voters = Vec::from([Member { node, directory }]);
        let cluster = cluster_id(&voters).expect("one store is not there twice");
        Formation { cluster, voters, founder: None }
    }
}
