//! One quorum node and its store, which loses unflushed writes.

use super::plan::{Bug, Plan};
use std::collections::VecDeque;
use weir_core::quorum::{
    Content, Directory, ElectionState, Entry, Persist, Position, Quorum, Settings, Snapshot,
    StoredState, Token,
};
use weir_protocol::rng::Rng;
use weir_protocol::types::{NodeId, Time};

/// The flushed state, and the writes submitted since.
#[derive(Clone, Debug, Default)]
pub struct Store {
    pub directory: Directory,
    pub election_state: Option<ElectionState>,
    pub snapshot: Option<Snapshot>,
    /// The index before the first entry.
    start: u64,
    entries: Vec<Entry>,
    pending: VecDeque<(Token, Persist)>,
    /// Start and entries as they will be when everything is flushed.
    ahead: (u64, Vec<Entry>),
}

/// The state machine: a hash of the applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub last: u64,
    pub hash: u64,
}

pub struct Machine {
    pub store: Store,
    /// `None` while the power is off.
    pub quorum: Option<Quorum>,
    pub state: State,
    /// Increases with each start or wipe, which cancels the events scheduled before.
    pub boot: u64,
    /// Increases with each wipe, which drops the old store's messages in flight.
    pub generation: u64,
    pub paused_until: Time,
    pub tick_at: Option<Time>,
    pub flushing: bool,
    pub snapshot_at: u64,
    /// The term that it leads.
    pub leads: Option<u64>,
}

impl Machine {
    pub fn new(directory: Directory, old_entries: usize) -> Machine {
        let old = |number: usize| Entry {
            term: 0,
            content: Content::Payload(number.to_be_bytes().to_vec().into()),
        };
        let entries = (0..old_entries).map(old).collect();
        Machine {
            store: Store { directory, entries, ..Store::default() }.settled(),
            quorum: None,
            state: State::default(),
            boot: 0,
            generation: 0,
            paused_until: Time::ZERO,
            tick_at: None,
            flushing: false,
            snapshot_at: 0,
            leads: None,
        }
    }

    /// Restores power. The store has only its flushed contents.
    pub fn start(&mut self, now: Time, me: usize, plan: &Plan, rng: &mut Rng) {
        let voters = (0..plan.voters).map(|node| NodeId(node as i32)).collect();
        let settings = Settings::new(NodeId(me as i32), voters, rng.next_u64());
        let found = self.store.found(plan.bug);
        self.boot += 1;
        self.state = State::default();
        self.tick_at = None;
        self.flushing = false;
        self.snapshot_at = 0;
        self.leads = None;
        self.paused_until = now;
        self.quorum = Some(Quorum::start(now, settings, found).expect("the store is whole"));
    }

    /// Cuts the power. A prefix of the unflushed writes may survive.
    pub fn crash(&mut self, rng: &mut Rng, bug: Bug) {
        self.quorum = None;
        self.boot += 1;
        let survive = rng.below(self.store.pending.len() as u64 + 1) * rng.below(2);
        self.store.flush(survive as usize, bug);
        let next = self.store.pending.front();
        if let Some((_, Persist::Snapshot { snapshot, restart: true })) = next
            && rng.percent(30)
        {
            // The snapshot is durable, but the log has not been restarted yet.
            self.store.snapshot = Some(snapshot.clone());
        }
        self.store.pending.clear();
        self.store.ahead = (self.store.start, self.store.entries.clone());
    }

    /// The store is lost, and with it its directory id.
    pub fn wipe(&mut self, directory: Directory, bug: Bug) {
        self.quorum = None;
        self.boot += 1;
        self.generation += 1;
        let old = std::mem::replace(&mut self.store, Store { directory, ..Store::default() });
        if bug == Bug::WipedVoterVotes {
            self.store.directory = old.directory;
            self.store.election_state =
                old.election_state.map(|it| ElectionState { term: 0, vote: None, ..it });
        }
    }
}

impl Store {
    fn settled(self) -> Store {
        Store { ahead: (self.start, self.entries.clone()), ..self }
    }

    pub fn ask(&mut self, token: Token, what: Persist) {
        apply(&mut self.ahead.0, &mut self.ahead.1, &what);
        self.pending.push_back((token, what));
    }

    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Makes the first `count` writes durable, and returns the last token.
    pub fn flush(&mut self, count: usize, bug: Bug) -> Option<Token> {
        let mut last = None;
        for (token, what) in self.pending.drain(..count).collect::<Vec<_>>() {
            last = Some(token);
            self.apply(what, bug);
        }
        last
    }

    /// The entry at an index, once all writes are flushed.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let (start, entries) = &self.ahead;
        entries.get(index.checked_sub(start + 1)? as usize)
    }

    pub fn start(&self) -> u64 {
        self.ahead.0
    }

    /// The index of its last entry.
    pub fn end(&self) -> u64 {
        self.ahead.0 + self.ahead.1.len() as u64
    }

    fn apply(&mut self, what: Persist, bug: Bug) {
        apply(&mut self.start, &mut self.entries, &what);
        match what {
            Persist::ElectionState(election_state) => {
                let vote = election_state.vote.filter(|_| bug != Bug::VoteNotFlushed);
                self.election_state = Some(ElectionState { vote, ..election_state });
            }
            Persist::Entries { .. } => {}
            Persist::Snapshot { snapshot, .. } => self.snapshot = Some(snapshot),
        }
    }

    fn found(&self, bug: Bug) -> StoredState {
        let mut election_state = self.election_state.clone();
        if let (Bug::TermNotFlushed, Some(election_state)) = (bug, &mut election_state) {
            let Position { term, .. } =
                self.snapshot.as_ref().map_or(Position::default(), |snapshot| snapshot.position);
            election_state.term = self.entries.last().map_or(term, |entry| entry.term.max(term));
            election_state.vote = None;
        }
        StoredState {
            directory: self.directory,
            election_state,
            snapshot: self.snapshot.clone(),
            first_index: self.start + 1,
            confirmed: 0,
            entries: self.entries.clone(),
        }
    }
}

/// Applies a write to the log.
fn apply(start: &mut u64, entries: &mut Vec<Entry>, what: &Persist) {
    match what {
        Persist::ElectionState(_) => {}
        Persist::Entries { from_index, entries: new } => {
            let keep = from_index.checked_sub(*start + 1).expect("behind the start");
            assert!(keep as usize <= entries.len(), "no hole before {from_index}");
            entries.truncate(keep as usize);
            entries.extend(new.iter().cloned());
        }
        Persist::Snapshot { snapshot, restart: true } => {
            *start = snapshot.position.index;
            entries.clear();
        }
        Persist::Snapshot { snapshot, restart: false } => {
            let index = snapshot.position.index;
            // A store may drop the entries that the snapshot covers now or later.
            if index % 2 == 0 {
                entries.drain(..(index - *start) as usize);
                *start = index;
            }
        }
    }
}
