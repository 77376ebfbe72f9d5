//! The sessions on the site's other gateways, and the claims by which they move to this one. See
//! [`crate::hub::takeover`] for the protocol.

use super::SessionRecord;
use super::checks::Checks;
use super::copies::{Copies, Entry, Rank, Role, Seen};
use crate::clock::earlier;
use crate::connection::access::Owner;
use crate::delivery::Safeguard;
use crate::ingest::PartitionHandle;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::time::{Duration, Instant};
use weir_protocol::small::{SmallMap, SmallSet};
use weir_protocol::types::NodeId;

/// Time that an online gateway gets to hand a session over, or to complete its own claim.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The same if its QoS 2 publishes may be in flight. These can have to wait for an election.
const PUBLISHER_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after a gateway has gone offline within which its stalled writes can still arrive. By then
/// its peers have closed their silent connections, and it serves alone.
pub(crate) const SILENCED_WITHIN: Duration = Duration::from_millis(2_500);

/// Maximum number of a lost gateway's sessions that are claimed concurrently.
const CLAIMS_MAX: usize = 100;

/// Maximum number of sessions that are read concurrently.
const READS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct RemoteSessions {
    node: NodeId,
    copies: Copies,
    /// Clients with new records that have not been acted on.
    changed: HashSet<Rc<str>>,
    /// The highest epoch of any session. New sessions start with it, so that they outrank the
    /// records that an offline gateway still has of their predecessors.
    epoch_max: u32,
    /// During the start, the highest rank with which each session was ever held.
    history: Option<HashMap<u64, Rank>>,
    claims: HashMap<Rc<str>, Claim>,
    /// Sessions that were handed over, until their new gateway holds them.
    given: HashMap<Rc<str>, SessionRecord>,
    /// The partition with each gateway's sessions, and the offset that is read next.
    nodes: SmallMap<NodeId, (PartitionHandle, i64)>,
    offline: SmallSet<NodeId>,
    /// The time from which no offline gateway can write to the site.
    silenced_at: Option<Instant>,
    checks: Checks,
    /// Claims that wait for a read, and the number of reads in flight.
    to_read: Vec<Rc<str>>,
    reads_count: usize,
    /// Stale records may be deleted once this many records of this gateway are durable.
    stale_after: u64,
    /// Whether clients without a stored session wait for a check to be announced.
    has_unannounced: bool,
}

#[derive(Debug)]
struct Claim {
    epoch: u32,
    state: State,
    /// Whether the session's gateway may still be writing its QoS 2 publishes.
    is_publisher: bool,
}

/// | state | waits for |
/// |---|---|
/// | reading | the session's record, which the claim repeats |
/// | writing | this many records of this gateway to be durable, the claim among them |
/// | waiting | a check, and the answers of the online gateways that hold or claim the session |
/// | loading | the final record, its pages and its unreleased publishes |
#[derive(Debug, PartialEq, Eq)]
enum State {
    Reading,
    Writing(u64),
    Waiting { since: Instant },
    Loading { since: Instant, source: Entry },
}

/// A read for a claim.
#[derive(Debug)]
pub(crate) struct ToRead {
    pub source: Entry,
    /// The record at `source`, if it is in memory.
    pub record: Option<SessionRecord>,
    /// Whether the session is loaded completely, to be served here.
    pub is_final: bool,
}

/// The work that offline gateways have left.
#[derive(Debug)]
pub(crate) struct Leftovers {
    /// Stale records to delete.
    pub stale: Vec<(PartitionHandle, Rc<str>)>,
    /// Sessions to claim.
    pub orphans: Vec<Rc<str>>,
}

/// The gateways and their records.
impl RemoteSessions {
    /// Sessions that `may_move` begin with epoch 1, since earlier releases have used 0.
    pub fn new(node: NodeId, may_move: bool) -> RemoteSessions {
        let epoch_max = u32::from(may_move);
        let history = Some(HashMap::new());
        RemoteSessions { node, epoch_max, history, ..RemoteSessions::default() }
    }

    /// The gateways whose sessions are read.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    pub fn offline(&self) -> &SmallSet<NodeId> {
        &self.offline
    }

    /// Adds a gateway whose topic is read from an offset on. Returns whether it is new.
    pub fn watch(&mut self, node: NodeId, partition: PartitionHandle, from: i64) -> bool {
        self.nodes.try_insert(node, (partition, from)).is_none()
    }

    pub fn read_to(&self, node: NodeId) -> i64 {
        self.nodes.get(&node).map_or(0, |(_, offset)| *offset)
    }

    pub fn set_read_to(&mut self, node: NodeId, next: i64) {
        self.nodes.get_mut(&node).into_iter().for_each(|(_, offset)| *offset = next);
    }

    pub fn checks(&mut self) -> &mut Checks {
        &mut self.checks
    }

    /// Sets whether clients wait to be announced, and returns the previous value.
    pub fn replace_unannounced(&mut self, has_unannounced: bool) -> bool {
        std::mem::replace(&mut self.has_unannounced, has_unannounced)
    }

    /// The epoch of a session that begins now.
    pub fn new_epoch(&self) -> u32 {
        self.epoch_max
    }

    /// Applies a session record of another gateway.
    pub fn on_record(&mut self, Seen { node, client_id, entry, .. }: Seen) {
        match entry {
            Some(entry) => {
                self.epoch_max = self.epoch_max.max(entry.epoch);
                if entry.role == Role::Holder {
                    self.note_held(entry.session_id, entry.rank());
                }
                self.copies.put(client_id, entry);
            }
            None => self.copies.remove(client_id, node),
        }
        if self.history.is_none() {
            self.mark_changed(client_id);
        }
    }

    pub fn mark_changed(&mut self, client_id: &str) {
        if !self.changed.contains(client_id) {
            self.changed.insert(client_id.into());
        }
    }

    /// Takes the clients with new records, sorted by identifier.
    pub fn take_changed(&mut self) -> Vec<Rc<str>> {
        let mut changed = Vec::from_iter(std::mem::take(&mut self.changed));
        changed.sort_unstable();
        changed
    }

    /// Notes that a gateway holds a session or once did.
    pub fn note_held(&mut self, session_id: u64, rank: Rank) {
        self.epoch_max = self.epoch_max.max(rank.0);
        if let Some(history) = self.history.as_mut().filter(|_| rank.0 > 0) {
            history.entry(session_id).and_modify(|it| *it = rank.max(*it)).or_insert(rank);
        }
    }

    /// Whether another gateway has held a session above this rank. It is known only during startup.
    pub fn was_held_above(&self, session_id: u64, rank: Rank) -> bool {
        self.history.as_ref().and_then(|history| history.get(&session_id)) > Some(&rank)
    }

    /// Returns an epoch that outranks all records, and all claims that are based on them.
    pub fn outbid(&self) -> u32 {
        self.epoch_max.saturating_add(3)
    }

    /// Treats all gateways as offline, and forgets the claims and checks that were under way.
    pub fn leave_site(&mut self) {
        (self.claims, self.changed, self.to_read, self.checks) = Default::default();
        (self.reads_count, self.offline) = (0, self.nodes().collect());
        self.silenced_at = None;
    }

    /// Ends startup. Returns the highest rank with which each session was held, including sessions
    /// that have since ended.
    pub fn finish_start(&mut self) -> HashMap<u64, Rank> {
        let history = self.history.take().unwrap_or_default();
        self.copies.mark_stale(|entry| history.get(&entry.session_id) > Some(&entry.rank()));
        history
    }

    /// The gateway that has a client's session or is about to get it, if it is another one.
    pub fn leader(&self, client_id: &str) -> Option<&Entry> {
        self.copies.leader(client_id)
    }

    /// The clients of which other gateways have a record.
    pub fn client_ids(&self) -> impl Iterator<Item = &str> {
        self.copies.client_ids()
    }

    pub fn has_copy(&self, client_id: &str) -> bool {
        self.copies.source(client_id).is_some()
    }

    /// The user that a client's session on another gateway belongs to.
    pub fn owner(&self, client_id: &str) -> Option<&Owner> {
        self.leader(client_id)?.owner.as_ref()
    }

    /// Notes that this gateway holds a session.
    pub fn hold(&mut self, client_id: &str, session_id: u64, epoch: u32) {
        self.epoch_max = self.epoch_max.max(epoch);
        self.copies.supersede(client_id, session_id, (epoch, self.node));
    }

    /// Keeps stale records until this many records of this gateway are durable.
    pub fn keep_stale_until(&mut self, pushed: u64) {
        self.stale_after = pushed;
    }

    /// Notes that gateways are online, without concluding that the others are not.
    pub fn note_online(&mut self, online: &SmallSet<NodeId>) {
        self.offline.retain(|node| !online.contains(node));
    }

    /// Sets which gateways are online. Returns the ones that are offline and also were at the last
    /// call.
    pub fn set_online(&mut self, online: &SmallSet<NodeId>, now: Instant) -> SmallSet<NodeId> {
        let offline = self.nodes().filter(|node| !online.contains(node)).collect();
        let mut lost = std::mem::replace(&mut self.offline, offline);
        lost.retain(|node| self.offline.contains(node));
        if lost.len() < self.offline.len() {
            self.silenced_at = Some(now + SILENCED_WITHIN);
        }
        lost
    }

    /// Takes the work that `lost` gateways have left. `done` records of this gateway are durable.
    pub fn take_leftovers(&mut self, lost: &SmallSet<NodeId>, done: u64) -> Leftovers {
        let (mut deleted, mut orphans) = (Vec::new(), Vec::new());
        for (client_id, entry) in self.copies.iter().filter(|(_, it)| lost.contains(&it.node)) {
            if entry.is_stale && done >= self.stale_after {
                deleted.push((client_id.clone(), entry.node));
            } else if self.leader(client_id) == Some(entry) {
                orphans.push(client_id.clone());
            }
        }
        // The result must not depend on the order of the hash map.
        deleted.sort_unstable();
        orphans.sort_unstable();
        orphans.truncate(CLAIMS_MAX.saturating_sub(self.claims.len()));
        let mut stale = Vec::new();
        for (client_id, node) in deleted {
            self.copies.remove(&client_id, node);
            stale.extend(self.nodes.get(&node).map(|(partition, _)| (*partition, client_id)));
        }
        Leftovers { stale, orphans }
    }
}

/// Sessions that leave this gateway.
impl RemoteSessions {
    /// Keeps the final record of a session until another gateway holds it.
    pub fn give(&mut self, client_id: &Rc<str>, record: SessionRecord, epoch: u32, now: Instant) {
        let entry = Entry {
            node: self.node,
            offset: -1,
            session_id: record.id,
            epoch,
            role: Role::Giver,
            owner: record.owner.clone(),
            seen_at: now,
            client_seen_ms: record.seen_ms,
            is_stale: false,
        };
        self.copies.put(client_id, entry);
        self.given.insert(client_id.clone(), record);
    }

    /// The record and epoch of a session that was handed over and that no gateway holds yet.
    pub fn given(&self, client_id: &str) -> Option<(&SessionRecord, u32)> {
        let entry = self.copies.current(client_id).find(|entry| entry.node == self.node)?;
        Some((self.given.get(client_id)?, entry.epoch))
    }

    /// Forgets a session that was handed over. Returns whether there was one.
    pub fn forget_given(&mut self, client_id: &str) -> bool {
        self.copies.remove(client_id, self.node);
        self.given.remove(client_id).is_some()
    }

    /// Clients whose session was handed over for a claim that no longer exists.
    pub fn unclaimed(&self) -> Vec<Rc<str>> {
        let is_unclaimed = |id: &&Rc<str>| self.leader(id).is_none() && !self.is_claimed(id);
        let mut unclaimed: Vec<_> = self.given.keys().filter(is_unclaimed).cloned().collect();
        unclaimed.sort_unstable();
        unclaimed
    }
}

/// Sessions that move to this gateway.
impl RemoteSessions {
    pub fn is_claimed(&self, client_id: &str) -> bool {
        self.claims.contains_key(client_id)
    }

    /// Returns the time until which another gateway's claim may run undisturbed. Two gateways that
    /// outbid each other immediately would never finish.
    pub fn contested_until(&self, client_id: &str, now: Instant) -> Option<Instant> {
        let leader = self.leader(client_id).filter(|it| !self.offline.contains(&it.node))?;
        let until = leader.seen_at + HANDOVER_TIMEOUT;
        (leader.role == Role::Claimant && now < until).then_some(until)
    }

    /// Begins to claim a session for a client that is waiting, unless that is under way. The claim
    /// skips an epoch, so it outranks a simultaneous [adoption](RemoteSessions::adopt).
    pub fn claim(&mut self, client_id: &Rc<str>) {
        let epoch_max = self.epoch_max;
        self.start_claim(client_id, |highest| epoch_max.max(highest.saturating_add(2)));
    }

    /// Begins to claim a session whose client is not here. It may be connecting to another gateway
    /// right now, and must not lose that connection to this claim.
    pub fn adopt(&mut self, client_id: &Rc<str>) {
        self.start_claim(client_id, |highest| highest.saturating_add(1));
    }

    fn start_claim(&mut self, client_id: &Rc<str>, epoch_above: impl FnOnce(u32) -> u32) {
        let highest = self.copies.current(client_id).map(|entry| entry.epoch).max();
        if let Some(epoch) = highest.filter(|_| !self.is_claimed(client_id)).map(epoch_above) {
            self.epoch_max = self.epoch_max.max(epoch);
            let claim = Claim { epoch, state: State::Reading, is_publisher: false };
            self.claims.insert(client_id.clone(), claim);
            self.to_read.push(client_id.clone());
        }
    }

    /// Drops a claim that was outbid or whose session has ended. Returns whether it did.
    pub fn drop_lost_claim(&mut self, client_id: &str) -> bool {
        let Some(claim) = self.claims.get(client_id) else { return false };
        let is_outbid = self.leader(client_id).map(Entry::rank) > Some((claim.epoch, self.node));
        (is_outbid || !self.has_copy(client_id)) && self.claims.remove(client_id).is_some()
    }

    /// The epoch of a claim that has not been written yet.
    pub fn unwritten_epoch(&self, client_id: &str) -> Option<u32> {
        self.claims.get(client_id).filter(|it| it.state == State::Reading).map(|it| it.epoch)
    }

    /// Notes that a claim is durable once `pushed` records of this gateway are.
    pub fn claim_written(&mut self, client_id: &str, pushed: u64) {
        self.claims.get_mut(client_id).into_iter().for_each(|it| it.state = State::Writing(pushed));
    }

    /// Notes a record of a claimed session. If it is the first to show QoS 2 publishes, the claim
    /// waits for them, and a load that has not done so is repeated.
    pub fn record_read(&mut self, client_id: &str, record: &SessionRecord) {
        let Some(claim) = self.claims.get_mut(client_id).filter(|it| !it.is_publisher) else {
            return;
        };
        claim.is_publisher = !record.positions.is_empty() && Safeguard::LateWrites.holds();
        if claim.is_publisher
            && let State::Loading { since, .. } = claim.state
        {
            claim.state = State::Waiting { since };
        }
    }

    pub fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Advances the claims as far as possible. Returns the time by which it must be called again.
    pub fn advance(&mut self, done: u64, now: Instant) -> Option<Instant> {
        let (mut next, queued) = (None, self.to_read.len());
        for (client_id, claim) in &mut self.claims {
            if matches!(claim.state, State::Writing(pushed) if pushed <= done) {
                claim.state = State::Waiting { since: now };
            }
            let State::Waiting { since } = claim.state else { continue };
            if !self.checks.covers_or_fails(since) {
                continue;
            }
            let deadline = |entry: &Entry| match (entry.role, self.offline.contains(&entry.node)) {
                (Role::Holder, true) if claim.is_publisher => {
                    self.silenced_at.min(Some(since + PUBLISHER_TIMEOUT))
                }
                (Role::Holder, false) if claim.is_publisher => Some(since + PUBLISHER_TIMEOUT),
                (Role::Giver, _) | (_, true) => None,
                (_, false) => Some(since + HANDOVER_TIMEOUT),
            };
            let until = self.copies.current(client_id).filter_map(deadline).max();
            if until > Some(now) {
                next = earlier(next, until);
            } else if let Some(source) = self.copies.source(client_id) {
                claim.state = State::Loading { since, source: source.clone() };
                self.to_read.push(client_id.clone());
            }
        }
        // The order of the reads must not depend on that of the hash map.
        self.to_read[queued..].sort_unstable();
        next
    }

    /// Completes a claim whose session was loaded from `source`, and returns its epoch. Returns
    /// `None` if the claim was dropped meanwhile, or if a better record must be loaded.
    pub fn finish_claim(&mut self, client_id: &str, source: &Entry) -> Option<u32> {
        let claim = self.claims.get_mut(client_id)?;
        let State::Loading { since, source: loaded } = &claim.state else { return None };
        if loaded != source {
            return None;
        }
        // A holder that keeps writing without a handover must not delay the claim forever.
        let is_same = |it: &Entry| (it.rank(), it.role) == (source.rank(), source.role);
        if !self.copies.source(client_id).is_some_and(is_same) {
            claim.state = State::Waiting { since: *since };
            return None;
        }
        self.forget_given(client_id);
        self.claims.remove(client_id).map(|claim| claim.epoch)
    }

    /// Returns the next read. Each must end with [`RemoteSessions::read_done`].
    pub fn next_read(&mut self) -> Option<(Rc<str>, ToRead)> {
        while self.reads_count < READS_MAX {
            let client_id = self.to_read.pop()?;
            let (source, is_final) = match self.claims.get(&client_id).map(|it| &it.state) {
                Some(State::Reading) => (self.copies.source(&client_id), false),
                Some(State::Loading { source, .. }) => (Some(source), true),
                _ => continue,
            };
            let Some(source) = source.cloned() else { continue };
            let record = self.given.get(&client_id).filter(|_| source.node == self.node).cloned();
            self.reads_count += 1;
            return Some((client_id, ToRead { source, record, is_final }));
        }
        None
    }

    /// Ends a read. If it has failed, it is repeated with the record that is the newest by then.
    pub fn read_done(&mut self, client_id: &Rc<str>, has_failed: bool) {
        self.reads_count -= 1;
        let Some(claim) = self.claims.get_mut(client_id).filter(|_| has_failed) else { return };
        match claim.state {
            State::Reading => self.to_read.insert(0, client_id.clone()),
            State::Loading { since, .. } => claim.state = State::Waiting { since },
            State::Writing(_) | State::Waiting { .. } => {}
        }
    }

    /// Gives up a session whose record cannot be decoded, so that its client gets a new one.
    pub fn discard(&mut self, client_id: &str, source: &Entry) {
        self.copies.remove(client_id, source.node);
        self.mark_changed(client_id);
    }
}

#[cfg(test)]
mod tests;
