//! A gateway's view of what its site has stored, and the turns in which gateways may restart.

use super::ledger::OrderLedger;
use super::step::{Action, Flow, perform};
use crate::order::Command;
use crate::outcome::Reply;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::ControlFlow::Continue;
use std::time::Instant;
use weir_admin::cluster;
use weir_mirror::fleet::orders::{Attempt, Stage};

#[derive(Default)]
pub struct SiteState {
    pub node: i32,
    pub is_standalone: bool,
    pub is_loaded: bool,
    pub ledger: OrderLedger,
    pub members: BTreeMap<i32, Member>,
    pub changed_at: Option<Instant>,
    /// The gateways that store records: those that serve, those that serve or may be restarting,
    /// and all as of the last work.
    pub online: Vec<i32>,
    pub present: Vec<i32>,
    pub all: Vec<i32>,
    /// The result of [`Action::Survey`] in this round.
    pub survey: Option<cluster::Status>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Whether it has the turn.
    pub is_busy: bool,
    pub settings: Option<Attempt>,
    pub release: Option<Attempt>,
    /// The serial of the last command that it has started, and the result.
    pub command: u64,
    pub reply: Option<Reply>,
    /// Its replies to questions, by serial.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub answers: BTreeMap<u64, Reply>,
    /// The traffic of its downloads and answers as a standby, which the first gateway counts.
    pub downloaded_bytes: u64,
}

/// The two things that each gateway does for itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Settings,
    Release,
}

impl SiteState {
    pub fn is_first(&self) -> bool {
        self.online.first() == Some(&self.node)
    }

    pub fn own(&self) -> Member {
        self.members.get(&self.node).cloned().unwrap_or_default()
    }

    /// Continues once the site has stored this.
    pub fn publish(&self, own: Member) -> Flow {
        match self.members.get(&self.node) == Some(&own) {
            true => Continue(()),
            false => perform([Action::Publish(own)]),
        }
    }

    pub fn changed(&self, change: impl FnOnce(&mut OrderLedger)) -> Action {
        let mut ledger = Box::new(self.ledger.clone());
        change(&mut ledger);
        Action::Save(ledger)
    }

    /// The site's progress with an order: any failure, or else that of the next gateway in line.
    pub fn progress(&self, lane: Lane, serial: u64) -> Attempt {
        let attempts = self.attempts(lane, serial);
        let failed = attempts.iter().find(|(_, it)| it.state == Stage::Failed);
        match failed.or(attempts.iter().find(|(_, it)| it.state != Stage::Kept)) {
            None => Attempt::new(serial, Stage::Kept, ""),
            Some((_, attempt)) if self.is_standalone => attempt.clone(),
            Some((node, Attempt { state, why, .. })) => Attempt::new(
                serial,
                *state,
                format!("gateway {node}: {why}").trim_end_matches(": "),
            ),
        }
    }

    /// Whether all gateways with lower ids have kept their part. The first runs the mirrors, so its
    /// trial proves the most.
    pub fn is_next(&self, lane: Lane, serial: u64) -> bool {
        let attempts = self.attempts(lane, serial);
        !self.ledger.position.is_behind
            && attempts.iter().all(|(node, it)| *node >= self.node || it.state == Stage::Kept)
    }

    /// Whether a gateway has its turn, or this one has restarted for a command that is still open.
    pub fn restarts_on_order(&self) -> bool {
        let restart = self.ledger.commands.first().filter(|it| it.command == Command::Restart);
        restart.is_some_and(|it| it.serial == self.own().command)
            || self.present.iter().filter_map(|node| self.members.get(node)).any(|it| it.is_busy)
    }

    /// Takes the turn, or returns the obstacle. Two gateways that try at once cannot both succeed,
    /// because each writes its claim before it reads the other's.
    pub fn take_turn(&self, lane: Lane) -> Flow<Option<String>> {
        if self.is_standalone {
            return Continue(None);
        }
        let Some(site) = &self.survey else { return perform([Action::Survey]) };
        let obstacle = |it: &cluster::Gateway| match site.is_up(it) {
            false if !self.needs_all(lane) && !self.present.contains(&it.node) => None,
            false => Some(format!("gateway {} is offline", it.node)),
            true => (it.behind > 0).then(|| format!("gateway {} is catching up", it.node)),
        };
        let mut others = self.present.iter().filter(|node| **node != self.node);
        let busy = others.find(|node| self.members.get(node).is_some_and(|it| it.is_busy));
        let busy = busy.map(|node| format!("gateway {node} has its turn"));
        match busy.or_else(|| site.gateways.iter().find_map(obstacle)) {
            None => self.publish(Member { is_busy: true, ..self.own() }).map_continue(|()| None),
            obstacle => Continue(obstacle),
        }
    }

    fn attempts(&self, lane: Lane, serial: u64) -> Vec<(i32, Attempt)> {
        let attempt = |&node: &i32| {
            let member = self.members.get(&node);
            let own = member.and_then(|it| match lane {
                Lane::Settings => it.settings.clone(),
                Lane::Release => it.release.clone(),
            });
            let why = match member {
                _ if !self.online.contains(&node) => "it is offline",
                None => "it takes no orders",
                Some(_) => "",
            };
            let own = own.filter(|it| it.serial == serial);
            (node, own.unwrap_or_else(|| Attempt::new(serial, Stage::Waiting, why)))
        };
        let nodes = if self.needs_all(lane) { &self.all } else { &self.present };
        nodes.iter().map(attempt).collect()
    }

    /// A gateway that stays away catches up with most settings later.
    fn needs_all(&self, lane: Lane) -> bool {
        lane == Lane::Release || self.ledger.changes_secret()
    }
}
