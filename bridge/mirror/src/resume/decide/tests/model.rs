//! A model of one partition at the site and at the centre, which answers the probes of decisions.
//!
//! Every action starts a new session, so each state of the saved record, the group and the target's
//! records reaches a decision.

use std::collections::BTreeMap;

use weir_client::EpochEnd;
use weir_protocol::types::TopicId;

use crate::gap::Gap;
use crate::placement::{Placement, SitePartition};
use crate::position::Position;
use crate::progress::Lane;
use crate::resume::decide::history::{Cause, Fork, Found};
use crate::resume::decide::{
    Decided, Decision, Evidence, Finding, Findings, Probe, Stretch, TargetTopic, decide,
};
use crate::store::{TopicRecord, ids_differ};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Own,
    Shared,
    /// A broker that has no topic ids.
    Old,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Card {
    pub topic: u8,
    /// The number and the leader epoch of each record.
    pub log: Vec<(u32, i32)>,
    pub epoch: i32,
    pub saved: TopicRecord,
    /// The epoch of the restore that has led to the route's identity, or 0.
    pub identity: i32,
    /// The first epoch after each restore.
    pub restores: Vec<i32>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Centre {
    /// By lane.
    pub topics: [u8; 2],
    pub logs: [Vec<Entry>; 2],
    /// By identity.
    pub groups: BTreeMap<i32, Position>,
}

/// A record or a gap marker at the centre.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub number: Option<u32>,
    pub is_recreation: bool,
    identity: i32,
    position_after: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub target: Target,
    pub is_live_first: bool,
    pub card: Card,
    pub centre: Centre,
    /// Selects probes that find nothing, to show that the checks can fail.
    pub is_blind: fn(Probe) -> bool,
}

/// The state that a session has in memory.
pub(super) struct Session {
    pub position: Position,
    gap: Option<Gap>,
    skipped: Vec<std::ops::Range<i64>>,
}

impl Model {
    pub fn start_session(&mut self) -> Session {
        while let Some(&epoch) = self.card.restores.iter().find(|it| **it > self.card.identity) {
            let fork = self.fork(epoch);
            if fork.may_have_backlog() {
                let end = fork.offset.max(fork.progress.position);
                let mut session = self.admit(Some(end));
                self.send_all(&mut session, end);
            }
            let fork = self.fork(epoch);
            if !self.is_recreated() {
                Fork::enter(&[fork], &mut self.card.saved);
            }
            self.card.identity = epoch;
        }
        self.admit(None)
    }

    pub fn send_all(&mut self, session: &mut Session, end: i64) {
        while self.send(session, Lane::Live, end) || self.send(session, Lane::Backfill, end) {}
        self.save(session);
    }

    /// Commits the next record of a lane, if there is one before `end`.
    pub fn send(&mut self, session: &mut Session, lane: Lane, end: i64) -> bool {
        let Session { position, gap, skipped } = session;
        for range in skipped.iter().filter(|_| lane == Lane::Live) {
            if range.contains(&position.progress.position) {
                position.progress.position = range.end;
            }
        }
        let offset = position.progress.reached(lane);
        let end = if lane == Lane::Live { end } else { position.progress.position };
        let Some(&(number, epoch)) = self.card.log.get(offset as usize).filter(|_| offset < end)
        else {
            return false;
        };
        let identity = self.card.identity;
        let log = &mut self.centre.logs[lane as usize];
        if let Some(gap) = gap.take_if(|_| lane == Lane::Live) {
            let is_recreation = gap.reason == Gap::RECREATED;
            log.push(Entry { number: None, is_recreation, identity, position_after: gap.from });
        }
        let position_after = offset + 1;
        log.push(Entry { number: Some(number), is_recreation: false, identity, position_after });
        position.progress.advance(lane, position_after);
        if lane == Lane::Live {
            position.target_next = log.len() as i64;
            position.epoch = Some(epoch);
        }
        self.centre.groups.insert(identity, position.clone());
        true
    }

    pub fn save(&mut self, session: &Session) {
        let stored = self.card.saved.set_progress(0, &session.position.progress);
        stored.target_next = stored.target_next.max(session.position.target_next);
        if session.gap.is_none() {
            self.card.saved.history.unmarked.remove(&0);
        }
    }

    /// Moves the live lane to the newest record, as `order = "live-first"` does.
    pub fn overtake(&mut self, session: &mut Session) {
        let record = &mut self.card.saved;
        let progress = &mut session.position.progress;
        let ranges = record.backfilled.partitions.entry(0).or_default();
        if !ranges.allows_jump(progress.position) {
            return;
        }
        if progress.backlog.is_empty() {
            let end = self.centre.logs[Lane::Backfill as usize].len() as i64;
            record.backfills.entry(0).or_default().target_start = end;
        }
        progress.overtake(self.card.log.len() as i64 - 1);
        ranges.add(&progress.backlog);
        record.set_progress(0, progress);
        record.backfilled.target_id = id(self.centre.topics[Lane::Backfill as usize]);
        session.position.epoch = None;
    }

    /// Whether the site has yet to learn that one of the centre's topics was recreated.
    pub fn has_outdated_target(&self) -> bool {
        let saved = [self.card.saved.target_id, self.card.saved.backfilled.target_id];
        saved.into_iter().zip(self.centre.topics).any(|(saved, now)| ids_differ(saved, id(now)))
    }

    fn is_recreated(&self) -> bool {
        ids_differ(self.card.saved.source_id, id(self.card.topic))
    }

    fn saved(&self) -> TopicRecord {
        if self.is_recreated() { TopicRecord::default() } else { self.card.saved.clone() }
    }

    fn admit(&mut self, fork: Option<i64>) -> Session {
        let [live_id, backfill_id] = self.centre.topics.map(id);
        let target_id = if self.target == Target::Old { TopicId::NONE } else { live_id };
        let site = SitePartition { site_hash: 0, index: 0 };
        let shared = (self.target == Target::Shared).then_some(site);
        let placement = Placement { topic: "m.t".into(), shared, ..Placement::default() };
        let mut record = self.saved();
        let evidence = Evidence {
            partition: 0,
            source_id: id(self.card.topic),
            target: TargetTopic { id: target_id, is_new: false, partitions: 1 },
            saved: &record,
            earlier: self.is_recreated().then_some(&self.card.saved),
            in_group: self.centre.groups.get(&self.card.identity),
            placement: &placement,
            is_named: shared.is_some(),
            is_live_first: self.is_live_first,
            is_backfill_lost: record.has_backfilled() && record.backfilled.target_id != backfill_id,
            refill_room: 20,
            fork,
        };
        let decision = self.decide(|findings| decide(&evidence, findings));
        record.placement = placement;
        decision.enter(0, &mut record);
        record.backfilled.target_id = backfill_id;
        let restore = self.card.restores.iter().find(|it| **it > self.card.identity);
        let epoch = restore.map_or(self.card.epoch, |first| first - 1);
        record.begin(id(self.card.topic), vec![epoch], target_id);
        self.card.saved = record;
        let Decision { resume, lanes, .. } = decision;
        let mut position = Position::new(id(self.card.topic), resume.progress);
        position.target_next = resume.target_next;
        position.epoch = resume.epoch;
        position.shared = shared;
        Session { position, gap: resume.gap, skipped: lanes.ranges.skipped }
    }

    fn fork(&self, epoch: i32) -> Fork {
        let position = self.centre.groups.get(&self.card.identity);
        let found = position.filter(|it| it.topic_id == id(self.card.topic)).map(|position| {
            let end = |epoch| EpochEnd { epoch, offset: self.epoch_end(epoch) };
            Found { position: position.clone(), epoch_end: position.epoch.map(end) }
        });
        let restore_epoch = Some(epoch);
        let cause =
            Cause { restore_epoch, is_marked: false, is_foreign: true, is_transactional: true };
        self.decide(|findings| Fork::decide(cause, (&self.saved(), 0), found.as_ref(), findings))
    }

    fn decide<T>(&self, decide: impl Fn(&Findings) -> Decided<T>) -> T {
        let mut findings = Findings::new(self.card.restores.clone());
        loop {
            match decide(&findings) {
                Ok(decision) => return decision,
                Err(probe) => findings.add(probe, self.answer(probe)),
            }
        }
    }

    fn epoch_end(&self, epoch: i32) -> i64 {
        self.card.log.partition_point(|record| record.1 <= epoch) as i64
    }

    fn answer(&self, probe: Probe) -> Vec<Finding> {
        let log = |lane: Lane| &self.centre.logs[lane as usize];
        let entries = |lane, from: i64| log(lane).iter().zip(1..).skip(from as usize);
        let is_own = |it: &(&Entry, i64)| it.0.identity == self.card.identity;
        let finding = |(entry, target_next): (&Entry, i64)| Finding {
            start: entry.position_after - i64::from(entry.number.is_some()),
            offset: if entry.is_recreation { 0 } else { entry.position_after },
            target_next,
            timestamp: entry.number.map(i64::from),
            other_identity: Some(entry.identity).filter(|it| *it != self.card.identity),
        };
        let offset = |offset: usize| Some((offset as i64).into());
        Vec::from_iter(match probe {
            _ if (self.is_blind)(probe) => None,
            Probe::SourceStart => offset(0),
            Probe::SourceEnd => offset(self.card.log.len()),
            Probe::SourceHas { offset, timestamp } => {
                let record = self.card.log.get(offset as usize);
                record.filter(|it| i64::from(it.0) == timestamp).map(|_| offset.into())
            }
            Probe::EpochEnd(epoch) => Some(self.epoch_end(epoch).into()),
            Probe::TargetEnd(_) => offset(log(Lane::Live).len()),
            Probe::TargetEndIfAny(Lane::Backfill, _) if !self.is_live_first => None,
            Probe::TargetEndIfAny(lane, _) => offset(log(lane).len()),
            Probe::LastSent { lane, from, .. } => {
                entries(lane, from).filter(is_own).last().map(finding)
            }
            Probe::Loss(it) if it.target_next <= log(Lane::Live).len() as i64 => None,
            Probe::Loss(_) => entries(Lane::Live, 0).last().map(finding).or(offset(0)),
            Probe::LastOfSite(lane, _) => entries(lane, 0).last().map(finding).or(offset(0)),
            Probe::Record(it) => {
                let entry = entries(Lane::Live, it.target_next - 1).next();
                entry.filter(|it| it.0.number.is_some() || it.0.is_recreation).map(finding)
            }
            Probe::Runs(stretch) => {
                let Stretch { after, until, .. } = stretch;
                let mut runs: Vec<Finding> = Vec::new();
                let all = entries(Lane::Live, after.target_next.max(0));
                for entry in all.filter(|it| !stretch.is_own || is_own(it)) {
                    let next = runs.last().map_or(after.position, |run| run.offset);
                    let has_begun = runs.first().is_some_and(|it| it.start <= after.position);
                    let record = finding(entry);
                    if next >= until || entry.0.is_recreation && has_begun {
                        break;
                    } else if entry.0.is_recreation {
                        runs.clear();
                    } else if record.offset > next {
                        let joined = runs.pop_if(|_| record.start <= next);
                        runs.push(Finding { start: joined.unwrap_or(record).start, ..record });
                    }
                }
                return runs;
            }
            Probe::BeforeRecreation(from) => {
                let own = entries(Lane::Live, from).filter(is_own);
                own.take_while(|it| !it.0.is_recreation).last().map(finding)
            }
        })
    }
}

fn id(number: u8) -> TopicId {
    TopicId([number + 1; 16])
}
