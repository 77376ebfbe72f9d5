//! The pauses of a follower, after failures and for a throttle.

use super::*;

#[test]
fn a_follower_backs_off_after_failures_and_obeys_the_throttle() {
    let mut replica = Replica::new(&[(1, 0)], 12);
    let mut pauses = Vec::new();
    for _ in 0..8 {
        replica.follower.failed(NOW);
        pauses.push(replica.follower.deadline().since(NOW).0 / 1_000_000);
    }
    assert_eq!(pauses, [20, 40, 80, 160, 320, 640, 1_000, 1_000]);
    let fetch = replica.follower.next_fetch(at(1_000), &replica.log).unwrap();
    replica.follower.throttle = Some(Throttle::All(1_000));
    replica.hears(fetch.sequence, batches(12, 500));
    assert_eq!(replica.follower.deadline().since(NOW), Nanos::from_ms(500));
    assert_eq!(replica.follower.next_fetch(at(499), &log(0, 3, 3, 1)), None);
    replica.follower.throttle = Some(Throttle::All(500));
    assert_eq!(replica.follower.deadline().since(NOW), Nanos::from_ms(1_000));
    // One that has reached the high watermark may be in sync already, so it does not pause.
    assert!(replica.follower.next_fetch(at(499), &replica.log).is_some());
}

#[test]
fn the_throttle_of_a_backlog_does_not_apply_to_newer_records() {
    // The high watermark is 4.
    for (end, pause_ms) in [(3, 500), (4, 0)] {
        let mut replica = Replica::new(&[(1, 0)], end);
        replica.follower.throttle = Some(Throttle::Backlog(1_000));
        let fetch = replica.fetch();
        replica.hears(fetch.sequence, batches(end, 500));
        assert_eq!(replica.follower.deadline().since(NOW), Nanos::from_ms(pause_ms));
    }
}
