//! Tests of one or two nodes, including invalid messages from peers. The simulation in
//! `core/tests/sim/quorum` covers the rest.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::message::{Chunk, Hello};
use alloc::collections::{BTreeMap, BTreeSet};

const ME: NodeId = NodeId(1);

fn directory(node: i32) -> Directory {
    Directory([node as u8; 16])
}

fn member(node: i32) -> Member {
    Member { node: NodeId(node), directory: directory(node) }
}

fn found() -> StoredState {
    StoredState { directory: directory(ME.0), first_index: 1, ..StoredState::default() }
}

fn payload(text: &'static str) -> Entry {
    Entry { term: 0, content: Content::Payload(Bytes::from_static(text.as_bytes())) }
}

fn formation(voters: &[i32]) -> Formation {
    let voters = voters.iter().map(|node| member(*node)).collect();
    Formation { cluster: ClusterId([9; 16]), voters, founder: None }
}

fn start(voters: &[i32], found: StoredState) -> Result<Quorum, Error> {
    let voters = voters.iter().map(|node| NodeId(*node)).collect();
    Quorum::start(Time(1_000), Settings::new(ME, voters, 7), found)
}

/// Collects the node's output over `ticks` ticks, completing each write immediately.
fn run(quorum: &mut Quorum, ticks: usize) -> Vec<Output> {
    let mut outputs = Vec::new();
    for _ in 0..=ticks {
        while let Some(output) = quorum.poll() {
            if let Output::Persist { token, .. } = &output {
                quorum.durable(Time(2_000), *token);
            }
            outputs.push(output);
        }
        // A standalone node has no deadline.
        let Some(deadline) = quorum.deadline() else { continue };
        quorum.tick(deadline);
    }
    outputs
}

fn committed(outputs: &[Output]) -> Vec<(u64, Bytes)> {
    let of = |output: &Output| match output {
        Output::Committed { position, payload } => Some((position.index, payload.clone())),
        _ => None,
    };
    outputs.iter().filter_map(of).collect()
}

#[test]
fn a_single_voter_leads_immediately_and_commits_durable_entries() {
    let mut quorum = start(&[1], found()).unwrap();
    let outputs = run(&mut quorum, 2);
    assert!(outputs.contains(&Output::Leads { term: 1 }));
    let position = quorum.propose(Time(3_000), Bytes::from_static(b"a")).unwrap();
    let Some(Output::Persist { token, what }) = quorum.poll() else { panic!("it is persisted") };
    assert!(matches!(*what, Persist::Entries { from_index: 2, .. }));
    assert_eq!(quorum.poll(), None, "it is not committed before it is durable");
    quorum.durable(Time(4_000), token);
    let output = Output::Committed { position, payload: Bytes::from_static(b"a") };
    assert_eq!(quorum.poll(), Some(output));
}

#[test]
fn a_gateway_of_a_time_without_quorum_keeps_its_entries() {
    let entries = [payload("a"), payload("b")].to_vec();
    let mut quorum = start(&[1], StoredState { entries, ..found() }).unwrap();
    let outputs = run(&mut quorum, 2);
    let expected = [(1, Bytes::from_static(b"a")), (2, Bytes::from_static(b"b"))];
    assert_eq!(committed(&outputs), expected);
    assert_eq!(quorum.status(Time(5_000)).stage, Stage::Voter);
}

#[test]
fn an_inconsistent_store_is_rejected_with_a_specific_error() {
    let election_state =
        |term| Some(ElectionState { term, vote: None, formation: formation(&[1]) });
    let leader = |term| Entry { term, content: Content::Leader };
    let check = |found: StoredState, error: Error| {
        assert_eq!(start(&[1], found).map(|_| ()), Err(error));
    };
    let entries = [leader(3)].to_vec();
    check(StoredState { entries: entries.clone(), ..found() }, Error::ElectionStateMissing);
    check(
        StoredState { entries, election_state: election_state(2), ..found() },
        Error::ElectionStateMissing,
    );
    let entries = [leader(3), leader(2)].to_vec();
    check(
        StoredState { entries, election_state: election_state(3), ..found() },
        Error::EntriesMissing,
    );
    check(
        StoredState { first_index: 2, election_state: election_state(3), ..found() },
        Error::EntriesMissing,
    );
}

#[test]
fn a_vote_leaves_when_it_is_durable() {
    let election_state = ElectionState { term: 4, vote: None, formation: formation(&[1, 2, 3]) };
    let mut quorum =
        start(&[1, 2, 3], StoredState { election_state: Some(election_state), ..found() }).unwrap();
    let body = Body::Vote { term: 5, last: Position { index: 1, term: 4 } };
    let message = Message { mark: ClusterId([9; 16]).into(), body };
    // A node starts as if it had just heard from the leader.
    quorum.handle(Time(1_500), NodeId(2), message.clone());
    assert_eq!(quorum.poll(), None);
    quorum.handle(Time(1_500).plus_ms(1_001), NodeId(2), message);
    let mut tokens = Vec::new();
    while let Some(output) = quorum.poll() {
        let Output::Persist { token, .. } = output else { panic!("{output:?} leaves too early") };
        tokens.push(token);
    }
    quorum.durable(Time(2_000), *tokens.last().unwrap());
    let body = Body::VoteReply { term: 5, granted: true };
    let message = Message { mark: directory(1).into(), body };
    assert_eq!(quorum.poll(), Some(Output::Send { to: NodeId(2), message }));
}

/// Reports every requested write as durable, and discards all other output.
fn complete_writes(quorum: &mut Quorum, now: Time) {
    while let Some(output) = quorum.poll() {
        if let Output::Persist { token, .. } = output {
            quorum.durable(now, token);
        }
    }
}

fn two_of_three_voters(seed: u64) -> BTreeMap<NodeId, Quorum> {
    let election_state = ElectionState { term: 4, vote: None, formation: formation(&[1, 2, 3]) };
    let voter = |node: i32| {
        let election_state = Some(election_state.clone());
        let found = StoredState { directory: directory(node), election_state, ..found() };
        let settings = Settings::new(NodeId(node), Vec::new(), seed * 2 + node as u64);
        (NodeId(node), Quorum::start(Time(0), settings, found).unwrap())
    };
    BTreeMap::from([voter(1), voter(2)])
}

/// The milliseconds that two of three voters need to elect a leader.
fn election_ms(seed: u64, network_ms: u64, flush_ms: u64) -> u64 {
    let elected = elect(&mut two_of_three_voters(seed), network_ms, flush_ms);
    elected.unwrap_or_else(|| panic!("seed {seed}: no leader after a minute")).1
}

/// The first leader within a minute, and the milliseconds until it leads.
fn elect(
    voters: &mut BTreeMap<NodeId, Quorum>,
    network_ms: u64,
    flush_ms: u64,
) -> Option<(NodeId, u64)> {
    let mut due: BTreeMap<u64, Vec<(NodeId, Output)>> = BTreeMap::new();
    for ms in 0..60_000 {
        let now = Time(0).plus_ms(ms);
        for (from, output) in due.remove(&ms).unwrap_or_default() {
            match output {
                Output::Persist { token, .. } => voters.get_mut(&from).unwrap().durable(now, token),
                Output::Send { to, message } if to != NodeId(3) => {
                    voters.get_mut(&to).unwrap().handle(now, from, message);
                }
                _ => {}
            }
        }
        for (node, voter) in &mut *voters {
            voter.tick(now);
            while let Some(output) = voter.poll() {
                let delay = match output {
                    Output::Leads { .. } => return Some((*node, ms)),
                    Output::Persist { .. } => flush_ms,
                    _ => network_ms,
                };
                due.entry(ms + delay).or_default().push((*node, output));
            }
        }
    }
    None
}

#[test]
fn the_last_voter_is_elected_after_a_leader_was_interrupted_in_giving_up_its_vote() {
    let (both, one) = (formation(&[1, 2]).voters, formation(&[2]).voters);
    let log = [
        Content::Leader,
        Content::Members(Members { voters: both, new_voters: one.clone(), ..Members::default() }),
        Content::Members(Members { voters: one, ..Members::default() }),
    ];
    let log = log.map(|content| Entry { term: 4, content });
    let voter = |node: i32, entries: &[Entry]| {
        let state = ElectionState { term: 4, vote: Some(ME), formation: formation(&[1, 2]) };
        let (election_state, entries) = (Some(state), entries.to_vec());
        let found = StoredState { directory: directory(node), election_state, entries, ..found() };
        let settings = Settings::new(NodeId(node), Vec::new(), node as u64);
        (NodeId(node), Quorum::start(Time(0), settings, found).unwrap())
    };
    let leader =
        |entries| elect(&mut [voter(1, &log), voter(2, entries)].into(), 1, 1).map(|it| it.0);
    assert_eq!(leader(&log[..2]), Some(NodeId(2)));
    assert_eq!(leader(&log[..1]), None, "it lacks an entry that was committed");
}

#[test]
fn late_replies_rewind_a_snapshot_transfer_only_once_per_heartbeat() {
    const CHUNK: u64 = weir_protocol::limits::QUORUM_CHUNK_BYTES_MAX as u64;
    let mut voters = two_of_three_voters(1);
    let (leader, ms) = elect(&mut voters, 1, 1).unwrap();
    let (leader, now) = (voters.get_mut(&leader).unwrap(), Time(0).plus_ms(ms));
    let (term, position) = (leader.term(), leader.last_position());
    let later = now.plus_ms(leader.settings.heartbeat_ms);
    assert!(leader.snapshot_taken(position.index, alloc::vec![0; 4 * CHUNK as usize].into()));
    complete_writes(leader, now);
    leader.start_sending(now, NodeId(3));
    let mut chunks_sent = |now: Time, received: &[u64]| {
        for chunks in received {
            leader.on_chunk_reply(now, NodeId(3), term, position, chunks * CHUNK);
        }
        let number = |output| match output {
            Output::Send { message: Message { body: Body::Chunk(chunk), .. }, .. } => {
                Some(chunk.at / CHUNK)
            }
            _ => None,
        };
        core::iter::from_fn(|| leader.poll()).filter_map(number).collect::<Vec<u64>>()
    };
    assert_eq!(chunks_sent(now, &[1, 2]), [0, 1, 2]);
    assert_eq!(chunks_sent(now, &[1, 2, 1, 2, 1, 2]), [1, 2]);
    assert_eq!(chunks_sent(later, &[0]), [0], "a follower that has restarted starts over");
}

#[test]
fn voters_whose_timeouts_are_close_need_only_one_election() {
    let timeout_ms = Settings::new(ME, Vec::new(), 0).election_max_ms;
    let repeated = [(1, 1), (1, 50), (20, 1), (20, 100)].map(|(network_ms, flush_ms)| {
        // Three round trips. Each voter flushes its vote and the leader's first entry.
        let limit = timeout_ms + 6 * network_ms + 4 * flush_ms;
        (0..500).filter(|seed| election_ms(*seed, network_ms, flush_ms) > limit).count()
    });
    assert_eq!(repeated, [0; 4]);
}

#[test]
fn a_store_that_was_removed_while_offline_requests_to_join() {
    // Its own log still names it as a voter.
    let election_state = ElectionState { term: 4, vote: None, formation: formation(&[1, 2, 3]) };
    let mut quorum =
        start(&[1, 2, 3], StoredState { election_state: Some(election_state), ..found() }).unwrap();
    let mut asked = BTreeSet::new();
    for output in run(&mut quorum, 20) {
        if let Output::Send { to, message: Message { body: Body::Hello(_), .. } } = output {
            asked.insert(to);
        }
    }
    assert_eq!(asked, BTreeSet::from([NodeId(2), NodeId(3)]));
    // A hello from a member does not make it an applicant.
    let hello = |node: i32| {
        let voters = [1, 2, 3].map(NodeId).to_vec();
        let hello = Hello { directory: directory(node), voters, old: false, proposes: None };
        Message { mark: directory(node).into(), body: Body::Hello(hello) }
    };
    quorum.handle(Time(9_000), NodeId(2), hello(2));
    quorum.handle(Time(9_000), NodeId(4), hello(4));
    assert_eq!(quorum.status(Time(9_000)).applicants, [member(4)]);
}

#[test]
fn a_cleared_store_speaks_to_a_leader_that_is_not_configured() {
    let mut quorum = start(&[1, 2, 3], found()).unwrap();
    while quorum.poll().is_some() {}
    let body =
        Body::Append { term: 4, committed: 0, previous: Position::default(), entries: [].to_vec() };
    // The leader addresses this node's previous store.
    quorum.handle(Time(1_500), NodeId(6), Message { mark: directory(7).into(), body });
    let Some(Output::Send { to, message }) = quorum.poll() else { panic!("it says nothing") };
    assert_eq!(to, NodeId(6));
    assert!(matches!(message.body, Body::Hello(hello) if hello.directory == directory(1)));
}

#[test]
fn two_stores_with_entries_of_their_own_form_nothing() {
    let entries = [payload("a")].to_vec();
    let mut quorum = start(&[1, 2], StoredState { entries, ..found() }).unwrap();
    for old in [true, false] {
        let hello = Hello {
            directory: directory(2),
            voters: [ME, NodeId(2)].to_vec(),
            old,
            proposes: None,
        };
        let mark = directory(2).into();
        quorum.handle(Time(2_000), NodeId(2), Message { mark, body: Body::Hello(hello) });
        let proposes = quorum.forming.hello().proposes;
        assert_eq!(proposes.is_some(), !old);
        let expected = if old { Obstacle::TwoFounders(ME, NodeId(2)) } else { Obstacle::Agreeing };
        assert_eq!(quorum.status(Time(2_000)).stage, Stage::Forming(expected));
    }
}

/// Every kind of message, as a leader or a follower of the cluster could send it.
fn messages() -> Vec<Message> {
    let last = Position { index: 3, term: 2 };
    let entries = [payload("a"), payload("b"), Entry { term: 2, content: Content::Leader }];
    let members = formation(&[1, 2, 3]).members();
    let changed = Entry { term: 2, content: Content::Members(members.clone()) };
    let hello =
        Hello { directory: directory(2), voters: [ME].to_vec(), old: false, proposes: None };
    let chunk = Chunk {
        term: 2,
        position: last,
        members,
        total: 5,
        at: 0,
        bytes: Bytes::from_static(b"hello"),
    };
    let start = Position::default();
    let bodies = [
        Body::Append { term: 2, committed: 2, previous: start, entries: entries.to_vec() },
        Body::Append { term: 2, committed: 3, previous: last, entries: [changed].to_vec() },
        Body::Hello(hello),
        Body::Formed { formation: formation(&[1, 2, 3]), member: true },
        Body::PreVote { round: 1, term: 2, last },
        Body::PreVoteReply { round: 1, term: 2, granted: true },
        Body::Vote { term: 3, last },
        Body::VoteReply { term: 3, granted: true },
        Body::AppendReply { term: 2, last },
        Body::Chunk(chunk),
        Body::ChunkReply { term: 2, position: last, received: 3 },
    ];
    let mark = |body: &Body| match body {
        Body::Append { .. } | Body::Chunk(_) => Mark::from(directory(1)),
        Body::Vote { .. } | Body::PreVote { .. } => Mark::from(ClusterId([9; 16])),
        _ => Mark::from(directory(2)),
    };
    bodies.into_iter().map(|body| Message { mark: mark(&body), body }).collect()
}

#[test]
fn messages_come_back_as_they_were_sent_and_no_prefix_is_one() {
    for message in messages() {
        let bytes = postcard::to_allocvec(&message).unwrap();
        assert_eq!(postcard::from_bytes::<Message>(&bytes).unwrap(), message);
        for end in 0..bytes.len() {
            assert!(postcard::from_bytes::<Message>(&bytes[..end]).is_err());
        }
    }
}

#[test]
fn no_message_makes_a_node_panic() {
    let election_state = ElectionState { term: 2, vote: None, formation: formation(&[1, 2, 3]) };
    let mut rng = Rng::new(3);
    for _ in 0..300 {
        let founds = StoredState { election_state: Some(election_state.clone()), ..found() };
        let mut quorum = start(&[1, 2, 3], founds).unwrap();
        for step in 0..60 {
            let all = messages();
            let message = &all[rng.below(all.len() as u64) as usize];
            let mut bytes = postcard::to_allocvec(message).unwrap();
            // Leave the mark intact, or every message would be dropped.
            for _ in 0..rng.below(4) {
                let at = 8 + rng.below(bytes.len() as u64 - 8) as usize;
                bytes[at] = [rng.next_u64() as u8, bytes[at] ^ 1 << rng.below(8), 0xff, 0]
                    [rng.below(4) as usize];
            }
            let now = Time(1_000).plus_ms(100 * step);
            let from = NodeId(2 + rng.below(2) as i32);
            if let Ok(message) = postcard::from_bytes::<Message>(&bytes) {
                quorum.handle(now, from, message);
            }
            quorum.tick(now);
            complete_writes(&mut quorum, now);
        }
    }
}
