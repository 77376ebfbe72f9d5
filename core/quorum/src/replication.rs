//! The quorum's log: entries are persisted, sent when they are durable, and delivered when they are
//! committed.

use super::message::{Body, Mark, config, id, node, outline};
use super::types::{Content, Entry, Error, Members, Persist, Position, ProposalError, Token};
use super::{Message, Output, Quorum};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use noraft::{LogEntries, LogEntry, LogIndex, Term};
use weir_protocol::limits::{
    QUORUM_ENTRIES_BYTES_MAX, QUORUM_ENTRIES_MAX, QUORUM_OUTBOX_MAX, QUORUM_PAYLOAD_BYTES_MAX,
    QUORUM_UNCOMMITTED_BYTES_MAX,
};
use weir_protocol::types::{NodeId, Time};

/// The contents of the entries that the current `noraft` call appends.
pub(super) enum Source<'a> {
    /// Only entries that `noraft` generates itself.
    None,
    Payload(Bytes),
    Members(Members),
    /// A leader's entries, starting at this index.
    Leader(u64, &'a [Entry]),
}

/// A requested write that is not durable yet.
#[derive(Debug)]
pub(super) struct PendingWrite {
    token: Token,
    /// The first index that the write replaces, and the last index once it is durable.
    from_to: Option<(u64, u64)>,
}

/// An outgoing message that waits for earlier writes to become durable.
#[derive(Debug)]
pub(super) struct HeldMessage {
    after: Token,
    to: NodeId,
    mark: Mark,
    what: Outgoing,
}

#[derive(Debug)]
enum Outgoing {
    Body(Body),
    /// The entries are looked up when the message is sent.
    Append {
        term: u64,
        committed: u64,
        previous: Position,
        last: Position,
    },
}

/// The leader's view of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub last_seen: Time,
    /// The last time that the peer had the entire log.
    pub caught_up: Option<Time>,
    /// The highest index that the peer has confirmed.
    pub confirmed: u64,
    /// The time since which the peer has reported less than `confirmed`.
    pub short_since: Option<Time>,
    /// The index after which missing entries were last resent, and the time.
    resent: Option<(u64, Time)>,
}

impl Quorum {
    /// Proposes a payload; [`Output::Committed`] with this position says that it is committed. If
    /// another payload is committed at the index, this one never will be.
    pub fn propose(&mut self, now: Time, payload: Bytes) -> Result<Position, ProposalError> {
        if !self.leads {
            return Err(ProposalError::NotLeader);
        }
        if payload.len() > QUORUM_PAYLOAD_BYTES_MAX {
            return Err(ProposalError::TooLarge);
        }
        let uncommitted = self.committed() + 1..=self.journal.last_index();
        let bytes = uncommitted.filter_map(|index| self.journal.get(index)).map(Entry::size);
        if bytes.sum::<usize>() as u64 > QUORUM_UNCOMMITTED_BYTES_MAX {
            return Err(ProposalError::Busy);
        }
        let position = self.raft.propose_command().into();
        self.perform(now, Source::Payload(payload));
        Ok(position)
    }

    /// Reports that this write and all earlier ones are durable.
    pub fn durable(&mut self, now: Time, token: Token) {
        while self.pending_writes.front().is_some_and(|write| write.token <= token) {
            let write = self.pending_writes.pop_front().expect("there is a first one");
            if let Some((_, to)) = write.from_to {
                self.durable_index = to;
            }
        }
        // Entries that a pending write truncates no longer count as durable.
        for (from, _) in self.pending_writes.iter().filter_map(|write| write.from_to) {
            self.durable_index = self.durable_index.min(from - 1);
        }
        self.durable_token = self.durable_token.max(token);
        let early = self.early.iter().map(|(from, last)| (*from, *last));
        let ripe = early.filter(|(_, last)| last.index <= self.durable_index);
        for (from, last) in ripe.collect::<Vec<(NodeId, Position)>>() {
            self.early.remove(&from);
            self.acknowledge(now, from, last);
        }
    }

    pub(super) fn on_append(
        &mut self,
        now: Time,
        from: NodeId,
        term: u64,
        committed: u64,
        previous: Position,
        entries: &[Entry],
    ) {
        if term >= self.term() && self.contradicts(previous, entries) {
            return self.stop(Error::CommittedDiffers);
        }
        self.pass_to_raft(noraft::Message::AppendEntriesCall {
            from: id(from),
            term: Term::new(term),
            commit_index: LogIndex::new(committed),
            entries: outline(previous, entries.iter()),
        });
        if self.stopped.is_some() {
            return;
        }
        if term == self.term() && self.leading.is_none() {
            self.leader = Some((term, from));
            self.leader_last_seen = Some(now);
            self.pre_votes = None;
        }
        self.perform(now, Source::Leader(previous.index + 1, entries));
    }

    /// Handles a follower's report of its durable log end.
    pub(super) fn on_append_reply(&mut self, now: Time, from: NodeId, term: u64, last: Position) {
        if term > self.term() {
            // Adopt the higher term, which ends this node's leadership.
            return self.on_vote_reply(now, from, term, false);
        }
        if term < self.term() || self.leading.is_none() {
            return;
        }
        let up_to_date = last.index >= self.journal.last_index();
        let before = self.followers.get(&from).copied();
        let caught_up = before.and_then(|follower| follower.caught_up);
        let caught_up = if up_to_date { Some(now) } else { caught_up };
        let confirmed = before.map_or(0, |follower| follower.confirmed);
        let is_short = last.index < confirmed;
        let short_since = before.and_then(|follower| follower.short_since);
        let short_since = is_short.then(|| short_since.unwrap_or(now));
        let confirmed = confirmed.max(last.index);
        let resent = before.and_then(|follower| follower.resent);
        let follower = Follower { last_seen: now, caught_up, confirmed, short_since, resent };
        self.followers.insert(from, follower);
        if short_since.is_some_and(|since| since.plus_ms(self.settings.election_max_ms) <= now) {
            // `noraft` never resends entries that were confirmed in the current term.
            log::error!(
                "node {} had confirmed metadata up to {confirmed} but now has only {}: its storage \
                 loses flushed data. It will get the missing entries from the next leader",
                from.0,
                last.index
            );
            return self.step_down(now);
        }
        self.sending.retain(|to, sending| *to != from || sending.position().index > last.index);
        if last.index <= self.durable_index {
            self.acknowledge(now, from, last);
        } else {
            // Hold the acknowledgement back: `noraft` counts the leader's entries before they are
            // durable.
            let early = self.early.entry(from).or_insert(last);
            *early = if early.index < last.index { last } else { *early };
        }
    }

    fn acknowledge(&mut self, now: Time, from: NodeId, last: Position) {
        let committed = self.raft.commit_index();
        self.pass_to_raft(noraft::Message::AppendEntriesReply {
            from: id(from),
            term: self.raft.current_term(),
            last_position: last.into(),
        });
        self.perform(now, Source::None);
        if self.raft.commit_index() > committed && self.leading.is_some() {
            // Announce the new commit index without waiting for the next heartbeat.
            self.raft.heartbeat();
            self.perform(now, Source::None);
            self.finish_demotions(now);
        }
    }

    pub(super) fn pass_to_raft(&mut self, message: noraft::Message) {
        if self.raft.handle_message(&message).is_err() {
            self.stop(Error::SnapshotDiffers);
        }
    }

    /// Performs the actions that `noraft` requests. Must follow each call into it, so that `source`
    /// matches the appended entries.
    pub(super) fn perform(&mut self, now: Time, source: Source<'_>) {
        if self.stopped.is_some() {
            return;
        }
        let actions = core::mem::take(self.raft.actions_mut());
        self.note_role(now);
        if actions.save_current_term || actions.save_voted_for {
            // An election has begun. A late reply to an earlier pre-vote must not start another,
            // which would depose its winner.
            self.pre_votes = None;
            self.persist_election_state();
        }
        if let Some(outline) = &actions.append_log_entries {
            self.append(outline, source);
        }
        self.forget_divergence();
        if let Some(message) = actions.broadcast_message {
            for peer in self.raft.peers().collect::<Vec<noraft::NodeId>>() {
                self.send_raft(node(peer), message.clone());
            }
        }
        for (to, message) in actions.send_messages {
            if self.admit_resend(now, node(to), &message) {
                self.send_raft(node(to), message);
            }
        }
        for to in actions.install_snapshots {
            self.start_sending(now, node(to));
        }
        if actions.set_election_timeout && self.leading.is_none() {
            self.reset_election_timer(now);
        }
    }

    /// Lets the same missing entries go to a follower only once per heartbeat. The algorithm sends
    /// them after every reply that lags, and each copy brings another reply. Every heartbeat and
    /// proposal would thus add one more stream of copies, until the follower has caught up.
    fn admit_resend(&mut self, now: Time, to: NodeId, message: &noraft::Message) -> bool {
        let noraft::Message::AppendEntriesCall { entries, .. } = message else { return true };
        let Some(follower) = self.followers.get_mut(&to) else { return true };
        let from = entries.prev_position().index.get();
        let recent = follower.resent.filter(|(_, at)| now < at.plus_ms(self.settings.heartbeat_ms));
        // A call without entries searches backwards for the place where the logs diverge.
        if recent.is_some_and(|(last, _)| from == last || entries.is_empty() && from > last) {
            return false;
        }
        follower.resent = Some((from, now));
        true
    }

    pub(super) fn persist(&mut self, what: Persist) {
        self.last_token.0 += 1;
        let from_to = match &what {
            Persist::ElectionState(_) | Persist::Snapshot { restart: false, .. } => None,
            Persist::Entries { from_index, entries } => {
                Some((*from_index, from_index - 1 + entries.len() as u64))
            }
            Persist::Snapshot { snapshot, restart: true } => Some((1, snapshot.position.index)),
        };
        if let Some((from, _)) = from_to {
            self.durable_index = self.durable_index.min(from - 1);
        }
        let token = self.last_token;
        self.pending_writes.push_back(PendingWrite { token, from_to });
        self.ready.push_back(Output::Persist { token, what: Box::new(what) });
    }

    pub(super) fn send(&mut self, to: NodeId, mark: Mark, body: Body) {
        self.hold(to, mark, Outgoing::Body(body));
    }

    /// The oldest outgoing message, once the writes before it are durable.
    pub(super) fn next_send(&mut self) -> Option<Output> {
        while self.outbox.front().is_some_and(|held| held.after <= self.durable_token) {
            let held = self.outbox.pop_front()?;
            let body = match held.what {
                Outgoing::Body(body) => body,
                Outgoing::Append { term, committed, previous, last } => {
                    let (count, bytes) = (QUORUM_ENTRIES_MAX, QUORUM_ENTRIES_BYTES_MAX);
                    let Some(entries) = self.journal.between(previous, last, count, bytes) else {
                        continue;
                    };
                    Body::Append { term, committed, previous, entries }
                }
            };
            return Some(Output::Send { to: held.to, message: Message { mark: held.mark, body } });
        }
        None
    }

    /// Delivers the next entry that is committed and locally durable.
    pub(super) fn next_committed(&mut self) -> Option<Output> {
        if self.stopped.is_some() {
            return None;
        }
        while self.delivered < self.committed().min(self.durable_index) {
            let index = self.delivered + 1;
            let entry = self.journal.get(index).expect("what is committed is in the log");
            let position = Position { index, term: entry.term };
            self.delivered = index;
            match &entry.content {
                Content::Payload(payload) => {
                    return Some(Output::Committed { position, payload: payload.clone() });
                }
                Content::Members(members) => {
                    return Some(Output::Members { position, members: members.clone() });
                }
                Content::Leader => {
                    if self.leading.is_some_and(|(term, _)| term == position.term) {
                        self.leads = true;
                        return Some(Output::Leads { term: position.term });
                    }
                }
            }
        }
        None
    }

    pub(super) fn committed(&self) -> u64 {
        self.raft.commit_index().get()
    }

    fn persist_election_state(&mut self) {
        let formation = self.formation.clone().expect("only a member of a cluster votes");
        let vote = self.raft.voted_for().map(node);
        let state = super::ElectionState { term: self.term(), vote, formation };
        self.persist(Persist::ElectionState(state));
    }

    fn append(&mut self, outline: &LogEntries, source: Source<'_>) {
        let from_index = outline.prev_position().index.get() + 1;
        let mut entries: Vec<Entry> = Vec::with_capacity(outline.len());
        let mut members = self.journal.members_at(from_index - 1).clone();
        for (position, entry) in outline.iter_with_positions() {
            let term = position.term.get();
            let content = match (&source, entry) {
                (Source::Leader(first, theirs), _) => {
                    let at = usize::try_from(position.index.get() - first);
                    let at = at.expect("entries of one message are few");
                    theirs.get(at).expect("what is appended was sent").content.clone()
                }
                (_, LogEntry::Term(_)) => Content::Leader,
                (Source::Payload(payload), LogEntry::Command) => Content::Payload(payload.clone()),
                (_, LogEntry::Command) => unreachable!("a payload comes with its call only"),
                (Source::Members(wanted), LogEntry::ClusterConfig(as_known))
                    if config(wanted) == as_known =>
                {
                    Content::Members(wanted.clone())
                }
                (_, LogEntry::ClusterConfig(_)) => {
                    // `noraft` ends the joint consensus by itself.
                    members.voters = core::mem::take(&mut members.new_voters);
                    Content::Members(members.clone())
                }
            };
            if let Content::Members(appended) = &content {
                members = appended.clone();
            }
            entries.push(Entry { term, content });
        }
        self.journal.replace(from_index, &entries);
        self.persist(Persist::Entries { from_index, entries });
    }

    /// Mirrors a truncation by `noraft`, which silently drops conflicting entries before the
    /// leader's entries arrive. The next append removes them from flash.
    fn forget_divergence(&mut self) {
        let last = self.last_position().index;
        if self.journal.last_index() > last {
            self.journal.replace(last + 1, &[]);
            self.durable_index = self.durable_index.min(last);
        }
    }

    /// Whether a leader's entries conflict with locally committed ones.
    fn contradicts(&self, previous: Position, entries: &[Entry]) -> bool {
        let committed = self.committed().max(self.delivered);
        let differs = |index: u64, term: u64| {
            index <= committed && self.journal.term(index).is_some_and(|own| own != term)
        };
        let mut theirs = (previous.index + 1..).zip(entries);
        // `noraft` itself detects a conflict with the snapshot.
        previous.index > self.journal.start().index && differs(previous.index, previous.term)
            || theirs.any(|(index, entry)| differs(index, entry.term))
    }

    fn send_raft(&mut self, to: NodeId, message: noraft::Message) {
        use noraft::Message as Raft;
        let own = Mark::from(self.me.directory);
        let theirs = self.members().directory(to).map(Mark::from);
        let (mark, what) = match message {
            Raft::RequestVoteCall { term, last_position, .. } => {
                if !self.members().majority_counts(to) {
                    return;
                }
                let body = Body::Vote { term: term.get(), last: last_position.into() };
                (self.cluster_mark(), Outgoing::Body(body))
            }
            Raft::RequestVoteReply { term, vote_granted, .. } => {
                let body = Body::VoteReply { term: term.get(), granted: vote_granted };
                (own, Outgoing::Body(body))
            }
            Raft::AppendEntriesCall { term, commit_index, entries, .. } => {
                let Some(theirs) = theirs else { return };
                let append = Outgoing::Append {
                    term: term.get(),
                    committed: commit_index.get(),
                    previous: entries.prev_position().into(),
                    last: entries.last_position().into(),
                };
                (theirs, append)
            }
            Raft::AppendEntriesReply { term, last_position, .. } => {
                let body = Body::AppendReply { term: term.get(), last: last_position.into() };
                (own, Outgoing::Body(body))
            }
        };
        self.hold(to, mark, what);
    }

    fn hold(&mut self, to: NodeId, mark: Mark, what: Outgoing) {
        if self.outbox.len() < QUORUM_OUTBOX_MAX {
            self.outbox.push_back(HeldMessage { after: self.last_token, to, mark, what });
        }
    }
}
