//! Tests the hand-over of a job, with pings that arrive in any order and arbitrarily late.
#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Job, Notice, Roster, Turn};
use weir_net::SafeMode;

struct Site {
    /// `None` for a gateway with release 0.4. The index is the id.
    gateways: Vec<Option<(Roster, SafeMode)>>,
    now: Instant,
}

impl Site {
    /// One letter for each gateway: in safe mode, old, or healthy.
    fn new(kinds: &str) -> Site {
        let gateway = |kind| {
            let safe_mode =
                if kind == 's' { SafeMode::on("it crashed".into()) } else { SafeMode::default() };
            let roster = Roster::default();
            roster.follow(safe_mode.clone());
            (kind != 'o').then_some((roster, safe_mode))
        };
        Site { gateways: kinds.chars().map(gateway).collect(), now: Instant::now() }
    }

    fn ids(&self) -> Vec<i32> {
        (0..self.gateways.len() as i32).collect()
    }

    fn roster(&self, id: i32) -> Option<&Roster> {
        self.gateways[id as usize].as_ref().map(|(roster, _)| roster)
    }

    fn resume(&self, id: i32) {
        self.gateways[id as usize].as_ref().unwrap().1.end();
    }

    fn notice(&self, from: i32, to: i32) -> Option<Notice> {
        self.roster(from).map(|roster| roster.notice_for(to))
    }

    /// Lets a gateway check its turn, and stop the job if it must.
    fn check(&self, id: i32) -> Option<Turn> {
        let roster = self.roster(id)?;
        let turn = roster.turn(Job::Sinks, id, &self.ids(), self.now);
        if turn != Turn::Here {
            roster.release(Job::Sinks);
        }
        Some(turn)
    }

    fn exchange_pings(&self) {
        for from in self.ids() {
            for to in self.ids().into_iter().filter(|to| *to != from) {
                self.roster(to).inspect(|roster| roster.on_ping(from, self.notice(from, to)));
            }
        }
    }

    /// Returns the turns of the gateways with this release, once they are stable.
    fn settle(&self) -> Vec<Turn> {
        let round = |_| {
            self.exchange_pings();
            self.ids().into_iter().filter_map(|id| self.check(id)).collect::<Vec<_>>()
        };
        (0..4).map(round).collect::<Vec<_>>().pop().unwrap()
    }
}

#[test]
fn the_first_gateway_that_can_runs_the_job() {
    use Turn::{Elsewhere, Here, Paused, Presumed};
    let (first, other) = (Paused { is_first: true }, Paused { is_first: false });
    for (kinds, turns) in [
        ("hsh", &[Here, Elsewhere, Elsewhere][..]),
        ("shh", &[Elsewhere, Here, Elsewhere]),
        ("ssh", &[Elsewhere, Elsewhere, Here]),
        ("sss", &[first, other, other]),
        ("s", &[first]),
        ("ohh", &[Presumed(0), Presumed(0)]),
        ("soh", &[Elsewhere, Here]),
        ("soo", &[first]),
    ] {
        assert_eq!(Site::new(kinds).settle(), turns, "{kinds}");
    }
}

#[test]
fn a_stand_in_stops_when_it_no_longer_hears_that_the_first_gateway_is_paused() {
    let site = Site::new("sh");
    site.settle();
    site.roster(1).unwrap().on_disconnected(0);
    assert_eq!(site.check(1), Some(Turn::Presumed(0)));
    site.roster(1).unwrap().on_ping(0, None);
    assert_eq!(site.check(1), Some(Turn::Presumed(0)), "it has gone back to 0.4");
}

#[test]
fn a_silent_peer_is_awaited_only_for_a_while() {
    let mut site = Site::new("hh");
    assert_eq!(site.check(0), Some(Turn::Starting { is_here: true }));
    site.now += Duration::from_secs(10);
    assert_eq!(site.check(0), Some(Turn::Here));
}

#[test]
fn a_stand_in_that_does_not_start_the_job_is_noticed() {
    let mut site = Site::new("sh");
    site.exchange_pings();
    assert_eq!(site.check(0), Some(Turn::Starting { is_here: false }));
    site.now += Duration::from_secs(10);
    assert_eq!(site.check(0), Some(Turn::Overdue { gateway: 1, is_stand_in: true }));
}

#[test]
fn two_gateways_never_run_the_job_at_once_while_safe_mode_ends() {
    for seed in 1..=2_000_u64 {
        let mut state = seed;
        let mut random = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ((state >> 33) % below) as i32
        };
        let site = Site::new("ssh");
        let mut in_flight = vec![VecDeque::new(); 9];
        let mut is_running = [false; 3];
        for _ in 0..300 {
            let (from, step) = (random(3), random(2));
            let to = (from + 1 + step) % 3;
            let link = &mut in_flight[(3 * from + to) as usize];
            match random(40) {
                0 => site.resume(from),
                1..12 => link.push_back(site.notice(from, to)),
                12..28 => {
                    let ping = link.pop_front();
                    ping.into_iter().for_each(|it| site.roster(to).unwrap().on_ping(from, it));
                }
                _ => is_running[from as usize] = site.check(from) == Some(Turn::Here),
            }
            assert!(is_running.iter().filter(|it| **it).count() <= 1, "seed {seed}");
        }
        site.resume(0);
        assert_eq!(site.settle(), [Turn::Here, Turn::Elsewhere, Turn::Elsewhere], "seed {seed}");
    }
}

#[test]
fn the_bits_of_a_notice_are_fixed() {
    let site = Site::new("sh");
    site.settle();
    assert_eq!([site.notice(0, 1), site.notice(1, 0)], [Some(Notice(0x100)), Some(Notice(2))]);
    site.resume(0);
    site.settle();
    site.roster(0).unwrap().turn(Job::Queries, 0, &[0, 1], site.now);
    assert_eq!([site.notice(0, 1), site.notice(1, 0)], [Some(Notice(0x203)), Some(Notice(0x400))]);
}
