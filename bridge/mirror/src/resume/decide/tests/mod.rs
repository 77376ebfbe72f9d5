//! Tests the decisions after every sequence of a few events: nothing may be skipped, and a record
//! may arrive twice only where the manual's promises say so.

mod model;

use weir_protocol::types::TopicId;

use self::model::{Card, Centre, Model, Target};
use super::{Evidence, Findings, Probe, TargetTopic, decide};
use crate::placement::Placement;
use crate::progress::Lane;
use crate::store::{PartitionProgress, TopicRecord};

#[derive(Clone, Copy, Debug)]
enum Event {
    /// A record is written, and the next one of the live lane is committed. The site may not learn
    /// of that.
    Send {
        is_saved: bool,
    },
    /// The newest of three new records overtakes the others.
    Overtake,
    SendBacklog {
        is_saved: bool,
    },
    Expiry,
    RecreateSource,
    RecreateTarget(Lane),
    Backup,
    Restore,
    BackUpCentre,
    RestoreCentre,
}

const EVENTS: [Event; 13] = [
    Event::Send { is_saved: true },
    Event::Send { is_saved: false },
    Event::Overtake,
    Event::SendBacklog { is_saved: true },
    Event::SendBacklog { is_saved: false },
    Event::Expiry,
    Event::RecreateSource,
    Event::RecreateTarget(Lane::Live),
    Event::RecreateTarget(Lane::Backfill),
    Event::Backup,
    Event::Restore,
    Event::BackUpCentre,
    Event::RestoreCentre,
];

#[derive(Clone)]
struct History {
    model: Model,
    events: Vec<Event>,
    records_count: u32,
    backup: Option<Card>,
    centre_backup: Option<Centre>,
    /// Whether a restore has brought back a topic that was recreated since. The promises allow
    /// repeats then, as they do for any topic that is recreated on the target.
    may_repeat: bool,
}

impl History {
    fn write(&mut self) {
        let card = &mut self.model.card;
        card.log.push((self.records_count, card.epoch));
        self.records_count += 1;
    }

    /// Returns `None` if the event cannot happen now, or would change nothing.
    fn after(&self, event: Event) -> Option<History> {
        let mut next = self.clone();
        next.events.push(event);
        let number = next.events.len() as u8;
        let Model { card, centre, is_live_first, .. } = &mut next.model;
        match event {
            Event::Send { is_saved } => next.send(1, Lane::Live, is_saved)?,
            Event::Overtake if *is_live_first => next.send(3, Lane::Live, false)?,
            Event::SendBacklog { is_saved } if !card.saved.backfills.is_empty() => {
                next.send(0, Lane::Backfill, is_saved)?;
            }
            Event::Expiry if !centre.groups.is_empty() => centre.groups.clear(),
            Event::RecreateSource if !card.log.is_empty() => {
                card.topic = number;
                card.log.clear();
            }
            // The simulation of lives covers a backup that is older than the target topic.
            Event::RecreateTarget(lane) if self.backup.is_none() => {
                centre.logs[lane as usize].drain(..).next()?;
                centre.topics[lane as usize] = number;
                centre.groups.retain(|_, _| lane == Lane::Backfill);
            }
            Event::Backup if self.backup.is_none() && !self.model.has_outdated_target() => {
                next.backup = Some(card.clone())
            }
            Event::Restore => {
                let backup = self.backup.clone()?;
                next.may_repeat |= backup.topic != card.topic;
                *card = Card { epoch: number.into(), ..backup };
                card.restores.push(card.epoch);
            }
            Event::BackUpCentre if self.centre_backup.is_none() => {
                next.centre_backup = Some(centre.clone());
            }
            Event::RestoreCentre => {
                let backup = self.centre_backup.clone()?;
                next.may_repeat |= backup.topics != centre.topics;
                *centre = backup;
            }
            _ => return None,
        }
        Some(next)
    }

    fn send(&mut self, new_records: usize, lane: Lane, is_saved: bool) -> Option<()> {
        (0..new_records).for_each(|_| self.write());
        let mut session = self.model.start_session();
        if new_records > 1 {
            self.model.overtake(&mut session);
        }
        self.model.send(&mut session, lane, i64::MAX).then_some(())?;
        if is_saved {
            self.model.save(&session);
        }
        Some(())
    }

    /// Lets the route catch up, and compares both logs.
    fn check(mut self) -> Result<(), String> {
        self.write();
        let mut session = self.model.start_session();
        self.model.send_all(&mut session, i64::MAX);
        let Model { card, centre, target, .. } = &self.model;
        let lanes = centre.logs.each_ref().map(|log| log.iter().filter_map(|it| it.number));
        let lanes = lanes.map(Iterator::collect::<Vec<u32>>);
        let mut all = lanes.concat();
        all.sort_unstable();
        let fault = if card.log.iter().any(|record| !all.contains(&record.0)) {
            "a record is skipped"
        } else if !self.may_repeat && !all.is_sorted_by(|one, other| one < other) {
            "a record is repeated"
        } else if !self.may_repeat && !lanes.iter().all(|lane| lane.is_sorted()) {
            "records are reordered"
        } else {
            return Ok(());
        };
        Err(format!("{fault}: {target:?} {:?}: {:?} became {lanes:?}", self.events, card.log))
    }
}

fn start((target, is_live_first): (Target, bool), is_blind: fn(Probe) -> bool) -> History {
    let model =
        Model { target, is_live_first, card: Card::default(), centre: Centre::default(), is_blind };
    History {
        model,
        events: Vec::new(),
        records_count: 0,
        backup: None,
        centre_backup: None,
        may_repeat: false,
    }
}

/// Checks all sequences up to a length, the shortest first. Returns their number.
fn explore(
    route: (Target, bool),
    length: usize,
    is_blind: fn(Probe) -> bool,
) -> Result<usize, String> {
    let mut results = Vec::new();
    (0..=length).for_each(|length| walk(start(route, is_blind), length, &mut results));
    let faults: Vec<String> = results.iter().filter_map(|it| it.clone().err()).take(12).collect();
    if faults.is_empty() { Ok(results.len()) } else { Err(faults.join("\n")) }
}

fn walk(history: History, left: usize, results: &mut Vec<Result<(), String>>) {
    match left {
        0 => results.push(history.check()),
        _ => EVENTS
            .iter()
            .filter_map(|it| history.after(*it))
            .for_each(|it| walk(it, left - 1, results)),
    }
}

#[test]
fn no_sequence_of_events_skips_or_repeats_a_record() {
    let length = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 7 } else { 5 };
    let strict = [Target::Own, Target::Shared, Target::Old].map(|target| (target, false));
    // An old broker cannot show that its backfill topic was deleted.
    let routes = strict.into_iter().chain([(Target::Own, true), (Target::Shared, true)]);
    let results: Vec<_> = routes.map(|route| explore(route, length, |_| false)).collect();
    let faults: Vec<String> = results.iter().filter_map(|it| it.clone().err()).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(results.iter().flatten().all(|count| *count > 2_000), "too few sequences: {results:?}");
}

#[test]
fn longer_sequences_with_a_restore_on_either_side_skip_and_repeat_nothing() {
    use Event::*;
    let [saved, unsaved] = [true, false].map(|is_saved| Send { is_saved });
    let [live, backfill] = [Lane::Live, Lane::Backfill].map(RecreateTarget);
    let (backlog, new, lose) = (SendBacklog { is_saved: true }, RecreateSource, RestoreCentre);
    let strict: [&[Event]; 5] = [
        &[saved, Expiry, new, BackUpCentre, live, unsaved, lose],
        &[BackUpCentre, saved, Backup, new, lose, saved, Restore],
        &[saved, saved, new, BackUpCentre, live, saved, lose],
        &[saved, new, BackUpCentre, saved, live, saved, lose],
        &[saved, Backup, saved, Expiry, Restore, unsaved, Expiry],
    ];
    let without_ids: [&[Event]; 3] = [
        &[saved, saved, live, Backup, Restore, saved, Restore],
        &[saved, saved, live, Backup, new, saved, Restore],
        &[saved, new, saved, live, Backup, saved, Restore],
    ];
    let live_first: [&[Event]; 11] = [
        &[Backup, saved, Expiry, Restore, unsaved, Expiry],
        &[Overtake, backlog, live, BackUpCentre, saved, lose],
        &[Overtake, BackUpCentre, backlog, live, saved, lose],
        &[BackUpCentre, saved, Backup, lose, Overtake, Restore],
        &[BackUpCentre, saved, Backup, lose, Overtake, Expiry, Restore],
        &[saved, new, BackUpCentre, Overtake, lose, backlog, lose],
        &[saved, BackUpCentre, Overtake, Backup, lose, saved, Restore],
        &[Overtake, backlog, backfill, BackUpCentre, saved, saved, lose],
        &[Overtake, backlog, backfill, BackUpCentre, live, unsaved, lose],
        &[Overtake, backlog, Expiry, BackUpCentre, live, Overtake, lose],
        &[Overtake, Backup, new, Overtake, backlog, Expiry, Restore],
    ];
    for (route, sequences) in [
        ((Target::Own, false), &strict[..]),
        ((Target::Old, false), &strict),
        ((Target::Old, false), &without_ids),
        ((Target::Own, true), &live_first),
    ] {
        for events in sequences {
            let end = events.iter().try_fold(start(route, |_| false), |it, event| it.after(*event));
            assert_eq!(end.map(History::check), Some(Ok(())), "{events:?}");
        }
    }
}

#[test]
fn the_model_notices_a_search_that_finds_nothing() {
    let fault =
        |is_blind| explore((Target::Own, false), 4, is_blind).expect_err("no check has failed");
    assert!(fault(|it| matches!(it, Probe::LastSent { .. })).starts_with("a record is repeated"));
    assert!(fault(|it| matches!(it, Probe::Loss(_))).starts_with("a record is skipped"));
}

#[test]
fn a_deleted_topic_leaves_a_marker_but_a_replaced_placeholder_does_not() {
    for (half, has_marker) in [(1, false), (2, true)] {
        let mut source_id = TopicId([half; 16]);
        source_id.0[6] = 0x80;
        let partitions = vec![PartitionProgress { position: 5, ..PartitionProgress::default() }];
        let evidence = Evidence {
            partition: 0,
            source_id: TopicId([1; 16]),
            target: TargetTopic { id: TopicId([3; 16]), is_new: false, partitions: 1 },
            saved: &TopicRecord::default(),
            earlier: Some(&TopicRecord { source_id, partitions, ..TopicRecord::default() }),
            in_group: None,
            placement: &Placement::default(),
            is_named: false,
            is_live_first: false,
            is_backfill_lost: false,
            refill_room: 0,
            fork: None,
        };
        let mut findings = Findings::new(Vec::new());
        findings.add(Probe::TargetEndIfAny(Lane::Live, 0), vec![9.into()]);
        let resume = decide(&evidence, &findings).expect("nothing else is needed").resume;
        let marker = resume.gap.map(|gap| gap.from);
        assert_eq!((resume.progress.position, marker), (0, has_marker.then_some(5)));
    }
}
