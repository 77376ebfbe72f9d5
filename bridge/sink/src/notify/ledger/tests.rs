//! Tests which events a ledger reports, second by second.

use super::*;

const START_MS: i64 = 1_800_000_000_000;

/// A gateway whose lists the test edits.
struct World {
    ledger: Ledger,
    list: Vec<Condition>,
    absence: Absence,
    seconds: u64,
    started: u64,
    is_link_up: bool,
}

impl World {
    fn new(role: Role) -> World {
        let mut ledger = Ledger::new(None, START_MS);
        ledger.assume(role);
        let (list, absence) = (Vec::new(), Absence::Likely);
        World { ledger, list, absence, seconds: 1, started: 0, is_link_up: true }
    }

    fn now(&self) -> Now {
        let elapsed_ms = (self.seconds - self.started) * 1_000;
        Now { elapsed_ms, wall_ms: START_MS + self.seconds as i64 * 1_000 }
    }

    fn raise(&mut self, kind: Kind, subject: &str) {
        let id = Id { kind, name: "q".into(), subject: subject.into() };
        let (detail, since_ms) = (String::new(), self.now().wall_ms);
        self.list.push(Condition { id, detail, is_urgent: false, since_ms, ended_ms: None });
    }

    fn clear(&mut self) {
        let now_ms = self.now().wall_ms;
        self.list.iter_mut().for_each(|it| _ = it.ended_ms.get_or_insert(now_ms));
    }

    /// Lets time pass, and returns the events: `+a` for a start, `-a` for an end, then any count.
    fn run(&mut self, seconds: u64) -> String {
        let mut reported = Vec::new();
        for _ in 0..seconds {
            let now = self.now();
            self.list.retain(|it| it.ended_ms.is_none_or(|ms| now.wall_ms - ms < 300_000));
            for kind in [Kind::Alarm, Kind::Problem, Kind::SiteProblem] {
                let list: Vec<_> =
                    self.list.iter().filter(|it| it.id.kind == kind).cloned().collect();
                self.ledger.observe(kind, &list, self.absence, now);
            }
            let events = if self.is_link_up { self.ledger.due(now) } else { Vec::new() };
            self.ledger.on_sent(&events, now);
            reported.extend(events.into_iter().map(|Event { latest, count, .. }| {
                let count = if count > 1 { format!("*{count}") } else { String::new() };
                format!(
                    "{}{}{count}",
                    if latest.is_active() { '+' } else { '-' },
                    latest.id.subject
                )
            }));
            self.seconds += 1;
        }
        reported.join(" ")
    }

    fn flap(&mut self, times: usize, half_period: u64) -> Vec<String> {
        let mut reported = Vec::new();
        for _ in 0..times {
            self.raise(Kind::Alarm, "a");
            reported.push(self.run(half_period));
            self.clear();
            reported.push(self.run(half_period));
        }
        reported.retain(|it| !it.is_empty());
        reported
    }

    fn restart(&mut self) {
        let json = serde_json::to_string(&self.ledger.saved()).expect("it is plain data");
        self.ledger = Ledger::new(serde_json::from_str(&json).ok(), self.now().wall_ms);
        self.started = self.seconds;
    }

    fn share_with(&mut self, other: &mut World) {
        let record = self.ledger.unshared().expect("there is news");
        self.ledger.on_shared(&record);
        assert_eq!(self.ledger.unshared(), None);
        other.seconds = other.seconds.max(self.seconds);
        other.ledger.adopt(&record, other.now());
    }
}

#[test]
fn a_start_and_an_end_are_reported_once_and_then_forgotten() {
    let mut world = World::new(Role::Leads);
    world.raise(Kind::Alarm, "a");
    assert_eq!([world.run(1), world.run(9_000)], ["+a", ""]);
    world.clear();
    assert_eq!([world.run(1), world.run(4_000)], ["-a", ""]);
    assert!(world.ledger.entries.is_empty());
}

#[test]
fn a_short_alarm_is_reported_unless_it_was_over_before_the_sink_existed() {
    let mut world = World::new(Role::Leads);
    world.raise(Kind::Alarm, "old");
    world.clear();
    world.raise(Kind::Alarm, "still");
    world.ledger = Ledger::new(None, world.now().wall_ms);
    assert_eq!(world.run(5), "+still");
    world.raise(Kind::Alarm, "short");
    world.clear();
    assert_eq!(world.run(600), "-short -still");
}

#[test]
fn a_flapping_alarm_counts_as_raised_until_it_has_settled() {
    let mut world = World::new(Role::Leads);
    assert_eq!(world.flap(100, 1), ["+a", "-a", "+a"]);
    assert_eq!(world.run(30), "-a*99");
    world.raise(Kind::Alarm, "a");
    assert_eq!(world.run(1), "+a", "a start never waits");

    let mut slow = World::new(Role::Leads);
    assert_eq!(slow.flap(48, 300).len(), 7);
    assert_eq!(slow.run(600), "-a*45");
    assert_eq!(slow.run(4_000), "");
    assert_eq!(slow.flap(1, 1), ["+a", "-a"]);
}

#[test]
fn a_returning_link_gets_the_final_state_of_each_condition_even_after_a_restart() {
    let mut world = World::new(Role::Leads);
    world.raise(Kind::Alarm, "b");
    assert_eq!(world.run(1), "+b");
    world.is_link_up = false;
    world.flap(50, 60);
    world.raise(Kind::Alarm, "c");
    world.run(5_000);
    world.restart();
    world.run(5);
    world.is_link_up = true;
    assert_eq!(world.run(5_000), "-a*50 -b +c");
}

#[test]
fn a_restart_repeats_nothing_and_waits_for_problems_to_show_again() {
    let mut world = World::new(Role::Leads);
    world.raise(Kind::Problem, "mended");
    world.raise(Kind::Problem, "stays");
    assert_eq!(world.run(1), "+mended +stays");
    world.list.clear();
    world.restart();
    assert_eq!(world.run(60), "");
    world.raise(Kind::Problem, "stays");
    assert_eq!(world.run(600), "-mended");
    world.list[0].is_urgent = true;
    assert_eq!(world.run(600), "+stays", "it has become critical");
}

#[test]
fn an_alarm_that_a_full_list_omits_has_not_cleared() {
    let mut world = World::new(Role::Leads);
    world.raise(Kind::Alarm, "a");
    assert_eq!(world.run(1), "+a");
    world.list.clear();
    world.absence = Absence::Unknown;
    assert_eq!(world.run(600), "");
    world.absence = Absence::Likely;
    assert_eq!(world.run(1), "-a");
}

#[test]
fn alarms_beyond_the_limit_wait_for_room_and_displace_no_problem() {
    let mut world = World::new(Role::Leads);
    (0..ALARMS_MAX).for_each(|at| world.raise(Kind::Alarm, &at.to_string()));
    world.run(1);
    world.raise(Kind::Alarm, "late");
    world.raise(Kind::Problem, "p");
    assert_eq!(world.run(1), "+p");
    world.list.drain(..ALARMS_MAX);
    assert!(world.run(70).ends_with(" +late"));
}

#[test]
fn a_standby_reports_its_own_problems_and_after_a_failover_only_what_is_missing() {
    let [mut first, mut second] = [Role::Leads, Role::StandsBy].map(World::new);
    for world in [&mut first, &mut second] {
        world.raise(Kind::Alarm, "told");
        world.raise(Kind::SiteProblem, "site");
    }
    second.raise(Kind::Problem, "own");
    assert_eq!([first.run(5), second.run(5)], ["+told +site", "+own"]);
    first.share_with(&mut second);
    second.raise(Kind::Alarm, "untold");
    assert_eq!(second.run(600), "");
    second.ledger.assume(Role::Leads);
    assert_eq!(second.run(600), "+untold");
    second.clear();
    assert_eq!(second.run(600), "-told -untold -own -site");
    // The first gateway returns with its old ledger.
    first.list.clear();
    first.restart();
    second.share_with(&mut first);
    assert_eq!(first.run(600), "");
}

#[test]
fn the_site_does_not_repeat_or_contradict_a_gateway_that_was_alone() {
    let [mut site, mut alone] = [Role::Leads, Role::Alone].map(World::new);
    site.raise(Kind::Alarm, "before");
    site.run(1);
    site.share_with(&mut alone);
    alone.list = site.list.clone();
    alone.run(9);
    alone.clear();
    alone.raise(Kind::Alarm, "during");
    alone.raise(Kind::SiteProblem, "outdated");
    assert_eq!(alone.run(60), "-before +during");
    alone.share_with(&mut site);
    assert_eq!(site.run(60), "", "the merge has not arrived");
    site.list = alone.list[..2].to_vec();
    assert_eq!(site.run(600), "");
    site.clear();
    assert_eq!(site.run(1), "-during");
}

#[test]
fn an_alarm_that_came_and_went_during_a_cut_without_a_link_is_reported_afterwards() {
    let mut world = World::new(Role::Alone);
    world.is_link_up = false;
    world.flap(1, 600);
    world.raise(Kind::Alarm, "for-the-site");
    world.run(1);
    world.ledger.assume(Role::StandsBy);
    world.is_link_up = true;
    assert_eq!(world.run(600), "-a");
}

#[test]
fn the_record_of_an_earlier_sink_with_the_same_name_pages_nobody() {
    let [mut earlier, mut later] = [Role::Leads; 2].map(World::new);
    earlier.raise(Kind::Alarm, "a");
    earlier.run(600);
    later.ledger = Ledger::new(None, earlier.now().wall_ms);
    earlier.share_with(&mut later);
    assert_eq!(later.run(600), "");
}

#[test]
fn the_stored_forms_stay_readable() {
    let mut world = World::new(Role::Leads);
    let saved = serde_json::from_str(include_str!("version-1.json")).expect("it is a ledger");
    world.ledger = Ledger::new(Some(saved), START_MS);
    world.raise(Kind::Alarm, "a");
    assert_eq!(world.run(600), "");
    let record = serde_json::to_string(&world.ledger.unshared()).expect("it is plain data");
    assert!(include_str!("version-1.json").contains(record.trim_matches(['[', ']'])), "{record}");
    world.clear();
    assert_eq!(world.run(1), "-a");
}
