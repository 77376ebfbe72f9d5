//! Compares the histories of a partition's replicas, so that the controller elects the longest.
//!
//! A replica's *shortness* is the number of replicas whose history is longer. Full logs of one size
//! never evict in step, so a small difference counts only against a replica that has everything.

use super::super::Node;
use super::super::changes::{Continuation, ControllerRequest};
use super::super::site::HISTORY_LEVEL;
use super::log_state;
use crate::metadata::Broker;
use crate::metadata::controller::Ranking;
use crate::replica::LogState;
use alloc::vec::Vec;
use weir_protocol::types::{NodeId, Offset, PartitionNumber, Time};

const RANKING_EVERY_MS: u64 = 5_000;

/// A history is shorter if it lacks one record in so many, and until it lacks half as many.
const SHORTER_ONE_IN: i64 = 16;

#[derive(Clone, Copy, Debug)]
struct History {
    node: NodeId,
    /// The shortness in the metadata.
    known: u8,
    /// The first offset that it has, unless it has not fetched in this epoch.
    start: Option<Offset>,
    /// Whether its release tells evicted records from deleted ones.
    is_exact: bool,
}

impl History {
    fn is_shorter(&self, other: &History, log: &LogState) -> bool {
        let was_shorter = self.known > other.known;
        let Some((own, others)) = self.start.zip(other.start) else { return was_shorter };
        let (lacks, of) = (own.0 - others.0, log.end.0 - others.0);
        let one_in = SHORTER_ONE_IN << u8::from(was_shorter);
        let is_whole = others == log.deleted && self.is_exact;
        lacks > 0 && (is_whole || lacks.saturating_mul(one_in) > of)
    }
}

impl Node {
    /// Tells the controller of changes from time to time.
    pub(in crate::node) fn report_histories(&mut self, now: Time) {
        if now < self.replicas.next_ranking || !self.controller_supports(HISTORY_LEVEL) {
            return;
        }
        self.replicas.next_ranking = now.plus_ms(RANKING_EVERY_MS);
        let rankings = self.new_rankings(self.image.led_by(self.settings.node));
        if let Some(&Broker { node, epoch, .. }) = self.image.broker(self.settings.node)
            && !rankings.is_empty()
        {
            let alter_partitions = Vec::new();
            let request =
                ControllerRequest::AlterPartitions { node, epoch, alter_partitions, rankings };
            self.call_controller(now, request, Continuation::Nothing);
        }
    }

    /// The rankings of these led partitions that differ from the metadata.
    pub(super) fn new_rankings(&self, led: impl Iterator<Item = PartitionNumber>) -> Vec<Ranking> {
        let ranks = self.settings.release.level >= HISTORY_LEVEL
            && !self.settings.unguarded.ignores_histories;
        led.filter(|_| ranks).filter_map(|number| self.new_ranking(number)).collect()
    }

    fn new_ranking(&self, number: PartitionNumber) -> Option<Ranking> {
        let (leader, log) = (self.replicas.led(number)?, log_state(&self.log, number)?);
        let history = |node, start: Option<Offset>, deleted: Option<Offset>| History {
            node,
            known: self.image.shortness(number, node),
            // Retention does not run at the same moment everywhere.
            start: start
                .map(|it| if deleted < Some(it) { it.max(log.deleted) } else { log.deleted }),
            is_exact: deleted.is_some(),
        };
        let followers = leader.followers().map(|it| history(it.node, it.start, it.deleted));
        let own = history(self.settings.node, Some(log.start), Some(log.deleted));
        let all: Vec<History> = followers.chain([own]).collect();
        let rank = |one: &History| all.iter().filter(|it| one.is_shorter(it, &log)).count() as u8;
        all.iter().any(|it| rank(it) != it.known).then(|| Ranking {
            number,
            leader_epoch: leader.epoch().0,
            shortness: all.iter().map(|it| (it.node, rank(it))).collect(),
        })
    }
}
