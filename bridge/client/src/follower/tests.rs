//! Tests of the lag and the stalls of a follower, in made-up time.

use super::*;

fn place(position: i64, [start, stable, end]: [i64; 3]) -> Place {
    Place::new(position, Some(Bounds { start, stable, end }))
}

/// The seconds for which a follower has stalled after a minute, given its places at each second.
fn stalled<const N: usize>(places: impl Fn(i64) -> [Place; N]) -> u64 {
    let start = Instant::now();
    let at = |second: i64| start + Duration::from_secs(second as u64);
    let mut follower = Follower::new(start);
    for second in 0..=60 {
        follower.observe(places(second).into_iter().enumerate(), at(second));
    }
    at(60).saturating_duration_since(follower.stalled_from(Duration::ZERO)).as_secs()
}

#[test]
fn the_lag_includes_missed_records_and_is_unknown_with_any_partition() {
    let now = Instant::now();
    let mut follower = Follower::new(now);
    let overtaking = Place { read_ahead: 4, ..place(0, [0, 9, 9]) };
    let places = [place(2, [5, 7, 9]), place(i64::MAX, [0, 3, 3]), overtaking];
    follower.observe(places.into_iter().enumerate(), now);
    assert_eq!((follower.lag(), follower.missed()), (Some(7 + 5), 3));
    follower.observe([places[0], Place::new(0, None)].into_iter().enumerate(), now);
    assert_eq!((follower.lag(), follower.missed()), (None, 3));
}

#[test]
fn a_backlog_that_does_not_move_or_cannot_be_measured_is_a_stall() {
    assert_eq!(stalled(|second| [place(second.min(10), [0, 99, 99])]), 50);
    assert_eq!(stalled(|_| [Place::new(0, None)]), 60);
    assert_eq!(stalled(|_| [place(9, [0, 9, 9])]), 0);
    assert_eq!(stalled(|second| [place(0, [0, 9, 9]), place(second, [0, 99, 99])]), 0);
}

#[test]
fn an_open_transaction_stalls_a_follower_that_has_reached_it_while_other_partitions_move() {
    let moving = |second| place(second, [0, 99, 99]);
    assert_eq!(stalled(|second| [moving(second), place(5, [0, 5, 9])]), 60);
    assert_eq!(stalled(|second| [place(second, [0, 70, 99])]), 0);
    assert_eq!(stalled(|second| [moving(second), place(second / 50, [0, second / 50, 9])]), 10);
    let catching_up = |second: i64| place(second.min(45), [0, 45, 99]);
    assert_eq!(stalled(|second| [moving(second), catching_up(second)]), 15);
}

#[test]
fn neither_a_rest_nor_the_usual_wait_is_a_stall() {
    let start = Instant::now();
    let at = |second| start + Duration::from_secs(second);
    let mut follower = Follower::new(start);
    follower.rest_until(at(100));
    follower.observe([(0, place(0, [0, 9, 9]))], at(1));
    assert_eq!(follower.stalled_from(Duration::from_secs(5)), at(105));
    follower.disregard(Duration::from_secs(20), at(130));
    assert_eq!(follower.idle_for(at(130)).as_secs(), 10);
}
