//! Unit tests of the replication rules; `core/tests/sim/replica` tests them in combination.

mod empty;
mod joining;
mod pauses;

use super::*;
use crate::metadata::PartitionState;
use alloc::vec;
use weir_protocol::types::{Nanos, Time};

const ME: NodeId = NodeId(1);
const NOW: Time = Time(1_000_000_000_000);

fn at(ms: u64) -> Time {
    NOW.plus_ms(ms)
}

fn log(start: i64, end: i64, durable: i64, last_epoch: i32) -> LogState {
    let last_epoch = (last_epoch >= 0).then_some(LeaderEpoch(last_epoch));
    let (start, end, durable) = (Offset(start), Offset(end), Offset(durable));
    let (durable_start, deleted, durable_deleted) = (start, start, start);
    LogState { start, end, durable, durable_start, deleted, durable_deleted, last_epoch }
}

/// The epoch lookup for a log with these epoch start offsets and this end.
fn epochs(
    starts: &[(i32, i64)],
    end: i64,
) -> impl Fn(LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
    move |epoch| {
        let next = starts.partition_point(|(known, _)| *known <= epoch.0);
        let (found, _) = *starts.get(next.checked_sub(1)?)?;
        Some((LeaderEpoch(found), Offset(starts.get(next).map_or(end, |(_, start)| *start))))
    }
}

fn state(isr: &[i32], partition_epoch: i32) -> PartitionState {
    PartitionState {
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        isr: isr.iter().copied().map(NodeId).collect(),
        leader: Some(ME),
        leader_epoch: 5,
        partition_epoch,
        ..PartitionState::default()
    }
}

/// A leader of epoch 5 that has 10 records of epoch 4, all durable, and two followers.
struct Site {
    leader: Leader,
    sequence: u64,
}

impl Site {
    fn new(isr: &[i32]) -> Site {
        let me = IsrMember { node: ME, broker_epoch: 100 };
        let (log, settings) = (log(0, 10, 10, 4), LeaderSettings::default());
        let mut leader = Leader::new(NOW, me, &state(isr, 7), log, Offset(6), settings);
        leader.registered(NOW, [(NodeId(2), 102), (NodeId(3), 103)].into_iter());
        Site { leader, sequence: 0 }
    }

    /// The leader's log grows in epoch 5.
    fn grows(&mut self, end: i64, durable: i64) {
        self.leader.advance(NOW, log(0, end, durable, 5));
    }

    fn fetch(&mut self, end: i64, durable: i64, last_epoch: i32) -> Fetch {
        self.sequence += 1;
        Fetch {
            leader_epoch: LeaderEpoch(5),
            broker_epoch: 0,
            sequence: self.sequence,
            fetch_offset: Offset(end),
            durable_offset: Offset(durable),
            last_epoch: (last_epoch >= 0).then_some(LeaderEpoch(last_epoch)),
            high_watermark: Offset::ZERO,
            starts: Some(Starts::default()),
            copying: None,
        }
    }

    fn says(&mut self, now: Time, node: i32, fetch: Fetch) -> FetchAction {
        let fetch = Fetch { broker_epoch: fetch.broker_epoch + i64::from(100 + node), ..fetch };
        self.leader.fetched(now, NodeId(node), &fetch, epochs(&[(4, 0), (5, 10)], 1_000))
    }

    /// Sends a fetch that must match, and returns the resulting high watermark.
    fn confirms(&mut self, now: Time, node: i32, end: i64, durable: i64) -> i64 {
        let fetch = self.fetch(end, durable, if end > 10 { 5 } else { 4 });
        assert_eq!(self.says(now, node, fetch), FetchAction::Serve { from: Offset(end) });
        self.leader.high_watermark().0
    }

    fn requests(&mut self, now: Time) -> Option<Vec<i32>> {
        let request = self.leader.alter_partition(now)?;
        Some(request.isr.iter().map(|member| member.node.0).collect())
    }
}

#[test]
fn the_high_watermark_is_the_least_durable_end_in_sync() {
    let mut site = Site::new(&[1, 2, 3]);
    site.grows(20, 15);
    assert_eq!(site.leader.high_watermark(), Offset(6));
    assert_eq!(site.confirms(NOW, 2, 20, 20), 6, "the third is not heard of yet");
    assert_eq!(site.confirms(NOW, 3, 20, 12), 12);
    assert_eq!(site.confirms(NOW, 3, 20, 20), 15, "not beyond the leader's own durable end");
    site.grows(20, 20);
    assert_eq!(site.leader.high_watermark(), Offset(20));
    assert!(site.leader.is_settled());
}

#[test]
fn a_fetch_of_another_epoch_or_incarnation_is_refused() {
    let mut site = Site::new(&[1, 2, 3]);
    let fetch = site.fetch(10, 10, 4);
    for (epoch, code) in [(4, ErrorCode::FENCED_LEADER_EPOCH), (6, ErrorCode::UNKNOWN_LEADER_EPOCH)]
    {
        let fetch = Fetch { leader_epoch: LeaderEpoch(epoch), ..fetch };
        assert_eq!(site.says(NOW, 2, fetch), FetchAction::Respond(Content::refused(code)));
    }
    let old = Fetch { broker_epoch: -1, ..fetch };
    let stale = FetchAction::Respond(Content::refused(ErrorCode::STALE_BROKER_EPOCH));
    assert_eq!(site.says(NOW, 2, old), stale);
    let stranger = FetchAction::Respond(Content::refused(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    assert_eq!(site.says(NOW, 9, fetch), stranger);
    assert_eq!(site.says(NOW, 2, fetch), FetchAction::Serve { from: Offset(10) });
    assert_eq!(site.says(NOW, 2, fetch), FetchAction::Ignore, "the same again");
}

#[test]
fn a_leader_reports_where_a_followers_log_diverges() {
    let mut site = Site::new(&[1, 2, 3]);
    site.grows(20, 20);
    let mut check = |end, last_epoch, says: FetchAction| {
        let fetch = site.fetch(end, end, last_epoch);
        assert_eq!(site.says(NOW, 2, fetch), says, "{end} {last_epoch}");
    };
    let diverging = |epoch, end| {
        FetchAction::Respond(Content::Diverging { epoch: LeaderEpoch(epoch), end: Offset(end) })
    };
    check(12, 4, diverging(4, 10));
    check(25, 6, diverging(5, 1_000));
    // Epoch 3 may have existed and been trimmed.
    check(3, 2, FetchAction::Respond(Content::OutOfRange));
    check(30, -1, FetchAction::Respond(Content::OutOfRange));
    check(0, -1, FetchAction::Serve { from: Offset(0) });
    check(12, 5, FetchAction::Serve { from: Offset(12) });
}

#[test]
fn a_refused_request_counts_until_the_partition_epoch_rises() {
    let mut site = Site::new(&[1]);
    site.grows(20, 10);
    site.confirms(NOW, 2, 20, 10);
    assert_eq!(site.requests(NOW), Some(vec![1, 2]));
    site.leader.refused(NOW);
    site.leader.registered(NOW, [(NodeId(3), 103)].into_iter());
    site.grows(20, 20);
    assert_eq!(site.leader.high_watermark(), Offset(10));
    assert_eq!(site.requests(NOW), None, "not at once again");
    assert_eq!(site.requests(at(250)), Some(vec![1]), "to take back the old request");
    assert_eq!(site.leader.decided(NOW, &state(&[1], 8)), Decided::Adopted);
    assert_eq!(site.leader.high_watermark(), Offset(20));
}

#[test]
fn an_unanswered_request_is_sent_again() {
    let mut site = Site::new(&[1]);
    site.confirms(NOW, 2, 10, 10);
    assert_eq!(site.leader.deadline(NOW), Some(NOW));
    assert_eq!(site.requests(NOW), Some(vec![1, 2]));
    assert_eq!(site.requests(at(999)), None);
    assert_eq!(site.leader.deadline(at(999)), Some(at(1_000)));
    assert_eq!(site.requests(at(1_000)), Some(vec![1, 2]));
}

#[test]
fn a_follower_that_lags_leaves_and_one_that_keeps_up_stays() {
    let mut site = Site::new(&[1, 2, 3]);
    for second in 0..30 {
        // The second follower's flush is always one round behind the leader's log.
        let end = 20 + second * 10;
        site.leader.advance(at(second as u64 * 1_000), log(0, end, end, 5));
        site.confirms(at(second as u64 * 1_000), 2, end, end - 10);
        let request = site.requests(at(second as u64 * 1_000));
        assert_eq!(request.is_some(), second >= 10, "after {second} s");
        assert!(request.is_none_or(|isr| isr == [1, 2]));
        site.leader.refused(NOW);
    }
}

#[test]
fn the_high_watermark_waits_for_a_joining_follower_but_not_for_a_dead_one() {
    let mut site = Site::new(&[1]);
    site.confirms(NOW, 2, 10, 10);
    site.grows(20, 20);
    assert_eq!(site.leader.high_watermark(), Offset(10));
    site.leader.registered(NOW, [].into_iter());
    assert_eq!(site.leader.high_watermark(), Offset(20));
}

#[test]
fn the_high_watermark_does_not_wait_for_a_follower_that_returns_far_behind() {
    let mut site = Site::new(&[1, 2, 3]);
    site.grows(20, 20);
    for node in [2, 3] {
        site.confirms(NOW, node, 20, 20);
    }
    // The third replica restarts, and drops out of the in-sync set.
    site.leader.decided(NOW, &state(&[1, 2], 8));
    site.grows(500, 500);
    assert_eq!(site.confirms(at(1), 2, 500, 500), 500);
    site.leader.registered(at(1), [(NodeId(2), 102), (NodeId(3), 153)].into_iter());
    let comes_back = |site: &mut Site, end| {
        let fetch = Fetch { broker_epoch: 50, ..site.fetch(end, end, 5) };
        site.says(at(2), 3, fetch);
    };
    comes_back(&mut site, 20);
    site.grows(600, 600);
    assert_eq!(site.confirms(at(2), 2, 600, 600), 600);
    // Once it reaches the log end from the time of its return, it is about to join.
    comes_back(&mut site, 500);
    site.grows(700, 700);
    assert_eq!(site.confirms(at(3), 2, 700, 700), 600);
    comes_back(&mut site, 600);
    assert_eq!(site.requests(at(3)), Some(vec![1, 2, 3]));
}

#[test]
fn a_follower_that_lost_confirmed_records_is_out_of_sync_until_it_refetches_them() {
    let mut site = Site::new(&[1, 2, 3]);
    site.grows(20, 20);
    site.confirms(NOW, 3, 20, 20);
    assert_eq!(site.confirms(NOW, 2, 20, 18), 18);
    let shorter = Fetch { broker_epoch: 50, ..site.fetch(12, 12, 5) };
    site.leader.registered(NOW, [(NodeId(2), 152), (NodeId(3), 103)].into_iter());
    assert_eq!(site.says(NOW, 2, shorter), FetchAction::Serve { from: Offset(12) });
    assert_eq!(site.leader.high_watermark(), Offset(18), "never goes back");
    assert_eq!(site.leader.followers().map(|follower| follower.lies).sum::<u32>(), 1);
    assert_eq!(site.requests(NOW), Some(vec![1, 3]));
    site.leader.decided(NOW, &state(&[1, 3], 8));
    assert_eq!(site.leader.high_watermark(), Offset(20));
    for (durable, joins) in [(17, false), (20, true)] {
        let fetch = Fetch { broker_epoch: 50, ..site.fetch(20, durable, 5) };
        site.says(NOW, 2, fetch);
        assert_eq!(site.requests(NOW).is_some(), joins, "{durable}");
    }
}

#[test]
fn a_member_that_lacks_committed_records_leaves() {
    let mut site = Site::new(&[1, 2, 3]);
    site.confirms(NOW, 2, 5, 5);
    assert_eq!(site.requests(NOW), Some(vec![1, 3]), "6 was the high watermark before");
}

#[test]
fn with_too_few_in_sync_nothing_is_accepted_or_committed() {
    let mut site = Site::new(&[1]);
    site.leader.settings.min_insync_replicas = 2;
    site.grows(20, 20);
    assert_eq!(site.leader.check_insync(), Err(ErrorCode::NOT_ENOUGH_REPLICAS));
    assert_eq!(site.confirms(NOW, 2, 20, 20), 10, "as it was before the second was wanted");
    assert_eq!(site.requests(NOW), Some(vec![1, 2]));
    assert!(site.leader.check_insync().is_err(), "a requested member is none yet");
    site.leader.decided(NOW, &state(&[1, 2], 8));
    assert_eq!((site.leader.check_insync(), site.leader.high_watermark()), (Ok(()), Offset(20)));
    let over = PartitionState { leader_epoch: 6, ..state(&[2], 9) };
    assert_eq!(site.leader.decided(NOW, &over), Decided::Over);
    assert_eq!(site.leader.decided(NOW, &state(&[1], 8)), Decided::Old);
}

/// A follower in epoch 5, with a log of the given epochs.
struct Replica {
    follower: Follower,
    log: LogState,
    starts: Vec<(i32, i64)>,
}

impl Replica {
    fn new(starts: &[(i32, i64)], end: i64) -> Replica {
        let settings = FollowerSettings::default();
        let follower = Follower::new(LeaderEpoch(5), 102, Offset(2), settings);
        let log = log(0, end, end, starts.last().map_or(-1, |(epoch, _)| *epoch));
        Replica { follower, log, starts: starts.to_vec() }
    }

    fn fetch(&mut self) -> Fetch {
        self.follower.next_fetch(NOW, &self.log).expect("a fetch is due")
    }

    fn hears(&mut self, sequence: u64, content: Content) -> Vec<Step> {
        let answer = FetchReply {
            leader_epoch: LeaderEpoch(5),
            sequence,
            log_start: Offset::ZERO,
            high_watermark: Offset(4),
            content,
        };
        let epoch_end = epochs(&self.starts, self.log.end.0);
        self.follower.answered(NOW, &answer, &self.log, epoch_end)
    }
}

fn batches(from: i64, bytes: u64) -> Content {
    Content::Batches { from: Offset(from), bytes }
}

#[test]
fn a_follower_truncates_to_the_common_epoch() {
    let check = |starts: &[(i32, i64)], end, (epoch, theirs), to: i64| {
        let mut replica = Replica::new(starts, end);
        let sequence = replica.fetch().sequence;
        let diverging = Content::Diverging { epoch: LeaderEpoch(epoch), end: Offset(theirs) };
        let steps = replica.hears(sequence, diverging);
        assert_eq!(steps, [Step::Truncate(Offset(to))], "{starts:?}");
        replica.log = log(0, to, to, 0);
        assert!(replica.follower.next_fetch(NOW, &replica.log).is_some(), "asks again at once");
    };
    check(&[(1, 0), (3, 7)], 12, (1, 9), 7);
    check(&[(1, 0), (3, 7)], 12, (3, 9), 9);
    check(&[(1, 0), (3, 7)], 12, (1, 6), 6);
    // It has no epoch 2, so it truncates to the end of its epoch 1 and fetches from there.
    check(&[(1, 0), (3, 7)], 12, (2, 20), 7);
    check(&[(3, 0)], 12, (2, 20), 0);
}

#[test]
fn a_follower_restarts_at_the_leaders_log_start_offset() {
    let mut replica = Replica::new(&[(1, 0)], 12);
    let sequence = replica.fetch().sequence;
    let answer = FetchReply {
        leader_epoch: LeaderEpoch(5),
        sequence,
        log_start: Offset(50),
        high_watermark: Offset(60),
        content: Content::OutOfRange,
    };
    let steps = replica.follower.answered(NOW, &answer, &replica.log, epochs(&[], 0));
    assert_eq!(steps, [Step::RestartAt(Offset(50))]);
}

#[test]
fn only_batches_that_continue_the_log_are_appended() {
    let mut replica = Replica::new(&[(1, 0)], 12);
    let first = replica.fetch().sequence;
    replica.follower.failed(Time::ZERO);
    let second = replica.fetch().sequence;
    assert_eq!(replica.hears(first, batches(12, 9)), [], "nothing matched yet");
    let steps = replica.hears(second, batches(12, 9));
    assert_eq!(steps, [Step::Append, Step::HighWatermark(Offset(4))]);
    replica.log = log(0, 15, 12, 5);
    assert_eq!(replica.hears(second, batches(12, 9)), [], "the same again");
    let third = replica.fetch().sequence;
    let late = Content::Diverging { epoch: LeaderEpoch(0), end: Offset(0) };
    assert_eq!(replica.hears(second, late), [], "it judged a log that is no more");
    assert_eq!(replica.hears(third, batches(15, 9)), [Step::Append]);
}

#[test]
fn a_flush_is_reported_while_a_fetch_is_held() {
    let mut replica = Replica::new(&[(1, 0)], 12);
    let first = replica.fetch().sequence;
    replica.hears(first, batches(12, 9));
    replica.log = log(0, 15, 12, 5);
    let second = replica.fetch();
    assert_eq!(second.durable_offset, Offset(12));
    assert_eq!(replica.follower.next_fetch(NOW, &replica.log), None);
    replica.log.durable = Offset(15);
    assert_eq!(replica.fetch().durable_offset, Offset(15));
    assert_eq!(replica.hears(second.sequence, batches(15, 9)), [Step::Append], "held, and good");
}

#[test]
fn a_flush_is_reported_before_the_leaders_first_response() {
    let mut replica = Replica::new(&[(1, 0)], 15);
    replica.log = log(0, 15, 12, 5);
    assert_eq!(replica.fetch().durable_offset, Offset(12));
    replica.log.durable = Offset(15);
    assert_eq!(replica.fetch().durable_offset, Offset(15));
}

#[test]
fn the_first_fetch_of_an_epoch_gets_a_response_even_without_new_data() {
    let mut site = Site::new(&[1, 2]);
    let mut replica = Replica::new(&[(4, 0)], 10);
    let first = replica.fetch();
    site.says(NOW, 2, Fetch { broker_epoch: 0, ..first });
    let status = |site: &Site| site.leader.followers().next().unwrap();
    assert!(site.leader.has_news(NodeId(2)) && !status(&site).is_readable);
    replica.hears(first.sequence, batches(10, 0));
    assert!(replica.follower.is_matched());
    let second = replica.fetch();
    assert_eq!(second.high_watermark, Offset(4));
    site.says(NOW, 2, Fetch { broker_epoch: 0, ..second });
    assert!(status(&site).is_readable);
    let older = Fetch { starts: None, sequence: second.sequence + 1, ..second };
    site.says(NOW, 2, older);
    assert!(!status(&site).is_readable, "an older release does not ask for that answer");
}

#[test]
fn a_deletion_completes_when_it_is_durable_on_the_in_sync_set() {
    let mut site = Site::new(&[1, 2]);
    site.confirms(NOW, 2, 10, 10);
    site.leader.delete_below(Offset(7));
    let fetch = site.fetch(10, 10, 4);
    assert!(!site.leader.has_new_start(&fetch), "the leader's own log is not trimmed yet");
    let trimmed = |durable_deleted| LogState { durable_deleted, ..log(7, 10, 10, 4) };
    site.leader.advance(NOW, trimmed(Offset(0)));
    assert!(site.leader.has_new_start(&fetch));
    let begins = |site: &mut Site, node, own| {
        let starts = Some(Starts { leader: Offset(7), own: Offset(own) });
        let fetch = Fetch { starts, ..site.fetch(10, 10, 4) };
        assert!(!site.leader.has_new_start(&fetch));
        site.says(NOW, node, fetch);
        site.leader.is_deleted_below(Offset(7))
    };
    assert!(!begins(&mut site, 2, 7), "not on the leader's flash");
    site.leader.advance(NOW, trimmed(Offset(7)));
    assert!(!begins(&mut site, 2, 6));
    assert!(begins(&mut site, 2, 7));
    // A joining replica must have applied the deletion too.
    assert!(begins(&mut site, 3, 6));
    assert_eq!(site.requests(NOW), None);
    assert!(begins(&mut site, 3, 7));
    assert_eq!(site.requests(NOW), Some(vec![1, 2, 3]));
    site.leader.settings.min_insync_replicas = 3;
    assert!(!site.leader.is_deleted_below(Offset(7)), "somebody else may lead");
}

#[test]
fn a_follower_trims_deleted_records_once_they_are_on_flash() {
    let mut replica = Replica::new(&[(1, 0)], 12);
    let answer = FetchReply {
        leader_epoch: LeaderEpoch(5),
        sequence: replica.fetch().sequence,
        log_start: Offset(14),
        high_watermark: Offset(15),
        content: batches(12, 9),
    };
    replica.follower.answered(NOW, &answer, &replica.log, epochs(&[(1, 0)], 12));
    replica.log = log(0, 15, 12, 5);
    assert_eq!(replica.follower.trim_due(&replica.log), None);
    replica.log.durable = Offset(15);
    assert_eq!(replica.follower.trim_due(&replica.log), Some(Offset(14)));
    assert_eq!(replica.fetch().starts, Some(Starts { leader: Offset(14), own: Offset(0) }));
    replica.log.start = Offset(14);
    assert_eq!(replica.follower.next_fetch(NOW, &replica.log), None);
    replica.log.durable_start = Offset(14);
    assert_eq!(replica.fetch().starts, Some(Starts { leader: Offset(14), own: Offset(14) }));
}

#[test]
fn replication_messages_round_trip_through_postcard() {
    let (number, fetch) = (PartitionNumber(300), Site::new(&[1]).fetch(3, 2, 1));
    let bytes = fetch.encode(number);
    assert_eq!(Fetch::decode(&bytes).unwrap(), (number, fetch));
    // Releases without log start offsets write a prefix of the message, and read only that prefix.
    let older = Fetch { starts: None, ..fetch };
    let short = older.encode(number);
    assert!(bytes.starts_with(&short));
    assert_eq!(postcard::from_bytes::<(PartitionNumber, Fetch)>(&bytes).unwrap(), (number, older));
    for cut in 0..bytes.len() {
        match Fetch::decode(&bytes[..cut]) {
            Ok(decoded) => assert_eq!((cut, decoded), (short.len(), (number, older))),
            Err(_) => assert_ne!(cut, short.len()),
        }
    }
}
