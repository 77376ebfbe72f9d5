//! Elections: pre-votes, votes, and a leader that steps down without a majority.

use super::message::{Body, Mark, id};
use super::replication::Source;
use super::types::Position;
use super::{Output, Quorum};
use weir_protocol::small::SmallSet;
use weir_protocol::types::{NodeId, Time};

/// The number of pre-vote rounds after which a voter checks that it is still a member.
const ROUNDS_PER_HELLO: u32 = 8;

impl Quorum {
    /// Starts a pre-vote, after the leader was silent for an election timeout or an election
    /// failed.
    pub(super) fn on_election_due(&mut self, now: Time) {
        self.leader = None;
        if !self.members().is_voter(&self.me) || self.lacks_entries() {
            self.request_to_join();
            self.reset_election_timer(now);
            return;
        }
        if self.round % ROUNDS_PER_HELLO == ROUNDS_PER_HELLO - 1 {
            self.request_to_join();
        }
        // A pre-vote disrupts nothing, so it is retried sooner than an election.
        let heartbeat = self.settings.heartbeat_ms;
        self.wake_at = now.plus_ms(heartbeat + self.rng.below(heartbeat + 1));
        self.round = self.round.wrapping_add(1);
        self.pre_votes = Some(SmallSet::from_iter([self.me.node]));
        if !self.campaign_if_granted(now) {
            let (term, last) = (self.term(), self.last_position());
            for to in self.other_voters() {
                let body = Body::PreVote { round: self.round, term, last };
                self.send(to, self.cluster_mark(), body);
            }
        }
    }

    /// Whether this store has lost entries that other voters may count on. False for a sole voter.
    fn lacks_entries(&self) -> bool {
        let others = self.members().voters.iter().any(|voter| voter.node != self.me.node);
        others && self.last_position().index < self.confirmed
    }

    /// Sends a hello to all known nodes, as a new store does. This store may have been removed
    /// while it was offline, which its own log would not show.
    fn request_to_join(&mut self) {
        let members = self.members().all().map(|member| member.node);
        let known: SmallSet<NodeId> = members.chain(self.forming.contacts()).collect();
        for node in known {
            if node != self.me.node {
                self.send_hello(node);
            }
        }
    }

    /// Replies whether this node would vote for the sender. Changes no term.
    pub(super) fn on_pre_vote(
        &mut self,
        now: Time,
        from: NodeId,
        round: u32,
        term: u64,
        last: Position,
    ) {
        let last = self.credited(last);
        let granted = !self.follows_a_leader(now)
            && !self.lacks_entries()
            && last.rank() >= self.last_position().rank()
            && self.may_be_elected(from, last);
        // Two voters that pre-vote simultaneously would both become candidates and split the vote.
        // The one with the shorter log, or else the higher id, yields for this round.
        if granted && (last.rank() > self.last_position().rank() || from < self.me.node) {
            self.pre_votes = None;
        }
        log::trace!("node {} requests a vote in term {term}: {granted}", from.0);
        let body = Body::PreVoteReply { round, term: self.term(), granted };
        self.send(from, self.me.directory.into(), body);
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        now: Time,
        from: NodeId,
        round: u32,
        term: u64,
        granted: bool,
    ) {
        if term > self.term() {
            // Adopt the higher term, since this node cannot win with a lower one.
            self.on_vote_reply(now, from, term, false);
        } else if granted
            && round == self.round
            && let Some(pre_votes) = &mut self.pre_votes
        {
            pre_votes.insert(from);
            self.campaign_if_granted(now);
        }
    }

    pub(super) fn on_vote(&mut self, now: Time, from: NodeId, term: u64, last: Position) {
        // Ignore a candidate whose pre-vote predates the leader's return, or that was removed.
        let disrupts = term > self.term() && self.follows_a_leader(now);
        if disrupts || self.lacks_entries() || !self.may_be_elected(from, last) {
            return;
        }
        self.pass_to_raft(noraft::Message::RequestVoteCall {
            from: id(from),
            term: noraft::Term::new(term),
            last_position: self.credited(last).into(),
        });
        self.perform(now, Source::None);
    }

    /// The log end that a candidate is credited with, which is normally its own.
    ///
    /// A leader that gives up its vote can be interrupted before anyone else has the entry that
    /// ends the joint consensus. The others may then need its vote but have shorter logs, and
    /// `noraft` does not let it stand itself (unlike section 4.2.2 of Ongaro's Raft dissertation).
    /// So it overlooks the entries that such a candidate lacks. That is safe because the candidate
    /// also needs a majority of the new voters, as did each of those entries to be committed.
    fn credited(&self, last: Position) -> Position {
        let is_leaving = !self.members().is_voter(&self.me)
            && self.journal.term(last.index) == Some(last.term)
            && self.journal.members_at(last.index).new_voters == self.members().voters;
        if is_leaving { self.last_position() } else { last }
    }

    pub(super) fn on_vote_reply(&mut self, now: Time, from: NodeId, term: u64, granted: bool) {
        self.pass_to_raft(noraft::Message::RequestVoteReply {
            from: id(from),
            term: noraft::Term::new(term),
            vote_granted: granted,
        });
        self.perform(now, Source::None);
    }

    pub(super) fn on_heartbeat_due(&mut self, now: Time) {
        // A standalone gateway has no followers that need frequent heartbeats.
        let alone = self.raft.peers().next().is_none();
        let settings = &self.settings;
        self.wake_at =
            now.plus_ms(if alone { settings.election_max_ms } else { settings.heartbeat_ms });
        if !self.hears_a_majority(now, self.settings.election_max_ms) {
            let term = self.term();
            log::warn!("cannot reach a majority of voters: resigning as leader of term {term}");
            return self.step_down(now);
        }
        self.raft.heartbeat();
        self.perform(now, Source::None);
        self.resend_chunks(now);
        self.finish_demotions(now);
    }

    /// Detects gained or lost leadership. Runs after each call into `noraft`.
    pub(super) fn note_role(&mut self, now: Time) {
        let term = self.raft.role().is_leader().then(|| self.term());
        if term == self.leading.map(|(term, _)| term) {
            return;
        }
        if core::mem::take(&mut self.leads) {
            self.ready.push_back(Output::Lost);
        }
        self.leading = term.map(|term| (term, now));
        self.followers.clear();
        self.early.clear();
        self.sending.clear();
        match term {
            Some(term) => {
                log::debug!("this node leads the metadata quorum in term {term}");
                self.leader = Some((term, self.me.node));
                self.pre_votes = None;
                self.wake_at = now.plus_ms(self.settings.heartbeat_ms);
            }
            None => {
                self.leader = None;
                self.reset_election_timer(now);
            }
        }
    }

    /// Resets the election timer to a random timeout.
    pub(super) fn reset_election_timer(&mut self, now: Time) {
        let (min, max) = (self.settings.election_min_ms, self.settings.election_max_ms);
        self.wake_at = now.plus_ms(min + self.rng.below(max.saturating_sub(min) + 1));
    }

    pub(super) fn last_position(&self) -> Position {
        self.raft.log().last_position().into()
    }

    pub(super) fn cluster_mark(&self) -> Mark {
        let formation = self.formation.as_ref();
        formation.expect("only a member of a cluster asks for votes").cluster.into()
    }

    fn other_voters(&self) -> SmallSet<NodeId> {
        let members = self.members();
        let voters = members.voters.iter().chain(&members.new_voters).map(|voter| voter.node);
        voters.filter(|node| *node != self.me.node).collect()
    }

    /// Becomes a candidate in the next term if a majority has granted the pre-vote.
    fn campaign_if_granted(&mut self, now: Time) -> bool {
        let is_granted = |pre_votes: &SmallSet<NodeId>| {
            self.members().majority(|node| pre_votes.contains(&node))
        };
        if !self.pre_votes.as_ref().is_some_and(is_granted) {
            return false;
        }
        self.pre_votes = None;
        self.raft.handle_election_timeout();
        self.perform(now, Source::None);
        true
    }

    /// In a cluster with a founder, only the founder or a node that has all its entries may win.
    /// Those entries precede the first entry of any term above 0.
    fn may_be_elected(&self, candidate: NodeId, last: Position) -> bool {
        let founder = self.formation.as_ref().and_then(|formation| formation.founder);
        last.term > 0 || founder.is_none_or(|founder| founder == candidate)
    }

    /// Whether this node has recent evidence of a working leader.
    fn follows_a_leader(&self, now: Time) -> bool {
        let shortest = self.settings.election_min_ms;
        if self.leading.is_some() {
            return self.hears_a_majority(now, shortest);
        }
        self.leader_last_seen.is_some_and(|last_seen| now < last_seen.plus_ms(shortest))
    }

    /// Whether this node leads and has heard from a majority in the last `ms` milliseconds.
    fn hears_a_majority(&self, now: Time, ms: u64) -> bool {
        let Some((_, since)) = self.leading else {
            return false;
        };
        let is_alive = |node: NodeId| {
            let last = self.followers.get(&node).map_or(since, |follower| follower.last_seen);
            node == self.me.node || now < last.max(since).plus_ms(ms)
        };
        self.members().majority(is_alive)
    }

    pub(super) fn step_down(&mut self, now: Time) {
        let term = self.raft.current_term();
        let (vote, log) = (self.raft.voted_for(), self.raft.log().clone());
        self.raft = noraft::Node::restart(id(self.me.node), term, vote, log);
        self.perform(now, Source::None);
    }
}
