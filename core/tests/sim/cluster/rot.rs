//! Gateways lose records to flash damage while other replicas still have them. No reader may skip
//! the records, they must be restored, and the repair must fetch nothing else.
//!
//! Some damage is detected at the gateway's next start, and some only by a read.

use super::gateway::End;
use super::plan::Plan;
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::harm::Key;
use crate::runner::{Tally, seeds};
use std::collections::{BTreeMap, BTreeSet};
use weir_core::peer::VERSION_MIN;
use weir_protocol::rng::Rng;
use weir_protocol::types::{Nanos, PartitionNumber};

/// Lost records are repaired automatically, with no more writes than were damaged, and without
/// refetching a partition.
pub struct RepairsTheRange;

impl RepairsTheRange {
    fn fails(what: String) -> Verdict {
        Err(Violation { checker: "RepairsTheRange", what })
    }
}

/// Counters of damage and repairs.
#[derive(Debug, Default)]
pub struct Repairs {
    /// The gateways on which each batch has rotted.
    rotted: BTreeMap<Key, BTreeSet<usize>>,
    rotted_bytes: u64,
    rotted_packs: u64,
    /// The bytes of groups that recovery did not find, whichever part of them rotted.
    missing_bytes: u64,
    /// The bytes repaired by processes that have since ended.
    repaired_bytes: u64,
    pub refills: u64,
    /// The number of times that a gateway knew of damage.
    seen: u64,
}

pub fn calm(seed: u64, change: impl Fn(&mut Plan)) -> Cluster {
    let mut plan = Plan::random(&mut Rng::new(seed));
    (plan.gateways, plan.voters, plan.witness) = (3, 3, false);
    plan.calm();
    plan.producers = 4;
    change(&mut plan);
    Cluster::new(seed, plan)
}

pub fn random(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut cluster = calm(seed, change);
    cluster.run_rot()?;
    Ok(Tally { harms: cluster.repairs.seen, ..cluster.tally() })
}

/// The faults that accompany bit rot, which moves from gateway to gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Beside {
    /// All gateways stay up.
    Nothing,
    /// The gateways restart one after the other.
    Starts,
    /// The gateways restart, and power is also cut during repairs.
    Cuts,
}

fn changing(seed: u64, beside: Beside, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut cluster = calm(seed, change);
    cluster.run_changing_rot(beside)?;
    Ok(Tally { harms: cluster.repairs.seen, ..cluster.tally() })
}

pub fn restarted(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    changing(seed, Beside::Starts, change)
}

/// A deposed leader's unreplicated records rot while other gateways lead.
pub fn deposed(seed: u64, change: impl Fn(&mut Plan)) -> Result<Tally, Violation> {
    let mut cluster = calm(seed, change);
    cluster.run_deposed()?;
    Ok(Tally { harms: cluster.repairs.seen, ..cluster.tally() })
}

impl Cluster {
    fn run_rot(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        for _ in 0..4 {
            self.pass(Nanos::from_ms(2_000))?;
            let starts_anew = self.world.rng.percent(70);
            if starts_anew {
                self.end(index, End::Kill);
            }
            self.rot(index, 1);
            if starts_anew {
                let away_ms = [50, 4_000][self.world.rng.below(2) as usize];
                self.pass(Nanos::from_ms(away_ms))?;
                self.boot(index)?;
            }
            self.cure()?;
            // Some damage is found only by a read, and repaired afterwards.
            self.audit()?;
            self.cure()?;
        }
        self.audit()?;
        self.has_repaired_ranges()
    }

    fn run_changing_rot(&mut self, beside: Beside) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        // A batch that is intact on only one gateway is unavailable while that is offline. One that
        // rots on a single gateway stays available.
        let most = 1 + self.world.rng.below(2) as usize;
        for _ in 0..6 {
            self.pass(Nanos::from_ms(1_000))?;
            let index = self.world.rng.below(self.gateways.len() as u64) as usize;
            let starts_anew = beside != Beside::Nothing && self.world.rng.percent(50);
            if starts_anew {
                self.end(index, End::Kill);
            }
            for _ in 0..1 + self.world.rng.below(2) {
                self.rot(index, most);
            }
            if starts_anew {
                self.pass(Nanos::from_ms(50))?;
                self.boot(index)?;
            }
            if beside == Beside::Cuts {
                self.cut_any_gateway()?;
            }
            // Otherwise continue with the damage unrepaired, perhaps on another gateway.
            if self.world.rng.percent(40) {
                self.cure()?;
                self.audit()?;
            }
        }
        self.cure()?;
        self.audit()?;
        self.cure()?;
        if most == 1 {
            self.hand_over()?;
            self.cure()?;
        }
        self.has_repaired_ranges()
    }

    /// Cuts a gateway's power at a random time after some data has rotted.
    fn cut_any_gateway(&mut self) -> Verdict {
        let until = self.world.now + Nanos(self.world.rng.below(3_000_000_000));
        let eager = self.world.rng.percent(60);
        while self.world.now < until && !(eager && self.knows_of_damage()) {
            self.pass(Nanos::from_ms(1))?;
        }
        let soon = self.world.rng.below(20_000_000);
        self.pass(Nanos(soon))?;
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        self.end(index, End::Cut);
        let away = self.world.rng.below(2_000);
        self.pass(Nanos::from_ms(50 + away))?;
        self.boot(index)
    }

    fn run_deposed(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        self.pass(Nanos::from_ms(1_000))?;
        let index = self.world.rng.below(self.gateways.len() as u64) as usize;
        let before = self.gateways[index].disk.harm.groups_of_records();
        for other in (0..self.gateways.len()).filter(|other| *other != index) {
            self.cut_way((index, other), 5_000_000, 6_000_000);
            self.cut_way((other, index), 5_000_000, 6_000_000);
        }
        self.pass(Nanos::from_ms(4_000))?;
        self.end(index, End::Kill);
        // The groups that it accepted while isolated. Damage to the last would only look like a
        // torn tail.
        let groups = self.gateways[index].disk.harm.groups_of_records();
        let mut alone: Vec<(u64, u64)> =
            groups.into_iter().filter(|group| !before.contains(group)).collect();
        alone.pop();
        for _ in 0..alone.len().min(3) {
            let group = alone[self.world.rng.below(alone.len() as u64) as usize];
            self.rot_group(index, group);
        }
        self.unblock()?;
        self.boot(index)?;
        self.cure()?;
        self.audit()?;
        self.hand_over()
    }

    /// Damages the middle of a gateway's metadata log, which the others must resend.
    fn run_forgetful(&mut self) -> Verdict {
        self.faulty = false;
        self.begin()?;
        self.converge()?;
        for _ in 0..3 {
            self.pass(Nanos::from_ms(2_000))?;
            let index = self.world.rng.below(self.gateways.len() as u64) as usize;
            self.end(index, End::Kill);
            let harm = &self.gateways[index].disk.harm;
            let mut groups = harm.groups_of(|number| number == PartitionNumber::METADATA);
            // Damage to the last group would only look like a torn tail.
            groups.pop();
            if !groups.is_empty() {
                let group = groups[self.world.rng.below(groups.len() as u64) as usize];
                self.rot_group(index, group);
            }
            self.boot(index)?;
            self.converge()?;
            self.audit()?;
        }
        self.hand_over()
    }

    /// Old gateways do not support range fetches, so a damaged partition is refetched entirely.
    pub fn run_old(&mut self) -> Verdict {
        self.faulty = false;
        for gateway in &mut self.gateways {
            gateway.version = VERSION_MIN;
        }
        self.run_rot()
    }

    /// Damages one group of client records. No batch rots on more than `most` gateways.
    fn rot(&mut self, index: usize, most: usize) {
        let (harm, rotted) = (&self.gateways[index].disk.harm, &self.repairs.rotted);
        let may =
            |key: &Key| rotted.get(key).is_none_or(|on| on.contains(&index) || on.len() < most);
        let mut groups = harm.groups_of_records();
        groups.retain(|group| harm.keys_within(*group).iter().all(may));
        if self.plan.store.packs && groups.iter().any(|group| harm.packs_within(*group) > 0) {
            groups.retain(|group| harm.packs_within(*group) > 0);
        }
        let Some(last) = groups.len().checked_sub(1) else { return };
        let group = groups[self.world.rng.below(last as u64 + 1) as usize];
        self.rot_group(index, group);
    }

    /// Flips a bit, or makes a sector unreadable.
    fn rot_group(&mut self, index: usize, (at, end): (u64, u64)) {
        let byte = at + self.world.rng.below(end - at);
        log::debug!("{:?} gateway {} rots at {byte}, of {at} to {end}", self.world.now, index + 1);
        let harm = &self.gateways[index].disk.harm;
        // A pack is repaired with its batches, which take up to half a slot.
        let packs = harm.packs_within((at, end));
        self.repairs.rotted_bytes += end - at + packs * u64::from(self.plan.store.slot_bytes) / 2;
        self.repairs.rotted_packs += packs;
        for key in harm.keys_within((at, end)) {
            self.repairs.rotted.entry(key).or_default().insert(index);
        }
        let disk = &mut self.gateways[index].disk;
        match self.world.rng.percent(70) {
            true => disk.flash.rot(byte, self.world.rng.below(8) as u32),
            false => disk.flash.lose_sector(byte),
        }
    }

    /// Waits until the site is healthy, and counts whether it knew of damage.
    fn cure(&mut self) -> Verdict {
        let mut seen = false;
        self.converge_watched(50, |site| seen |= site.knows_of_damage())?;
        self.repairs.seen += u64::from(seen);
        Ok(())
    }

    fn knows_of_damage(&self) -> bool {
        let nodes = self.gateways.iter().filter_map(|gateway| gateway.node.as_ref());
        let mut replicas = nodes.flat_map(|node| node.replicas_status());
        replicas.any(|replica| replica.is_damaged)
    }

    /// Saves the repair counters of a process that is about to end.
    pub fn count_repairs(&mut self, index: usize) {
        let Some(node) = &self.gateways[index].node else { return };
        let status = node.status();
        self.repairs.repaired_bytes += status.log.repaired_bytes;
        self.repairs.refills += status.refills;
        let groups = self.gateways[index].disk.harm.groups_of_records();
        let largest = groups.iter().map(|(at, end)| end - at).max().unwrap_or(0);
        self.repairs.missing_bytes += largest * status.log.damaged_groups;
    }

    fn has_repaired_ranges(&mut self) -> Verdict {
        for index in 0..self.gateways.len() {
            self.count_repairs(index);
        }
        let Repairs { rotted_bytes, missing_bytes, repaired_bytes, refills, .. } = self.repairs;
        if self.gateways.iter().any(|gateway| gateway.version == VERSION_MIN) {
            return match repaired_bytes {
                0 => Ok(()),
                bytes => RepairsTheRange::fails(format!("{bytes} bytes with an old release")),
            };
        }
        if refills > 0 && !self.plan.groups {
            return RepairsTheRange::fails(format!("{refills} partitions were started again"));
        }
        let bad = rotted_bytes + missing_bytes;
        if repaired_bytes > bad {
            let what = format!("{repaired_bytes} bytes were written for {bad} bad ones");
            return RepairsTheRange::fails(what);
        }
        Ok(())
    }
}

#[test]
fn records_lost_on_one_gateway_are_repaired_from_another() {
    let total = seeds("records_lost_on_one_gateway", 10, |seed| random(seed, |_| {}));
    assert!(total.harms > 0, "no damage was ever met, so nothing is proved");
}

/// Each gateway chooses its own packs, and a restart or a repair moves their boundaries.
#[test]
fn a_lost_pack_is_repaired_from_a_gateway_that_has_packed_differently() {
    let total = seeds("a_lost_pack_is_repaired", 4, |seed| {
        let mut cluster = calm(seed, |plan| {
            (plan.store.packs, plan.store.slot_bytes, plan.store.slots) = (true, 32 << 10, 1_000);
            (plan.store.partitions, plan.store.value_bytes_max, plan.pace) = (2, 1_000, 2);
        });
        cluster
            .run_changing_rot([Beside::Nothing, Beside::Starts, Beside::Cuts][seed as usize % 3])?;
        Ok(Tally { harms: cluster.repairs.rotted_packs, ..cluster.tally() })
    });
    assert!(total.harms > 0, "no pack was damaged, so nothing is proved");
}

#[test]
fn groups_keep_their_offsets_when_one_gateway_has_lost_some() {
    let total =
        seeds("groups_lose_nothing_to_rot", 2, |seed| random(seed, |plan| plan.groups = true));
    assert!(total.harms > 0, "no damage was ever met, so nothing is proved");
}

#[test]
fn records_lost_on_several_gateways_are_repaired_from_all_the_others() {
    let changing = |seed| changing(seed, Beside::Nothing, |_| {});
    let total = seeds("records_lost_on_several_gateways_are", 4, changing);
    assert!(total.harms > 0, "no damage was ever met, so nothing is proved");
}

#[test]
fn lost_records_are_repaired_despite_restarts() {
    let restarted = |seed| restarted(seed, |_| {});
    let total = seeds("lost_records_are_repaired_despite_restarts", 4, restarted);
    assert!(total.harms > 0, "no damage was ever met, so nothing is proved");
}

#[test]
fn lost_records_are_repaired_despite_power_cuts() {
    let changing = |seed| changing(seed, Beside::Cuts, |_| {});
    let total = seeds("lost_records_are_repaired_despite_power_cuts", 2, changing);
    assert!(total.harms > 0, "no damage was ever met, so nothing is proved");
}

#[test]
fn lost_metadata_is_restored_from_the_other_gateways() {
    seeds("lost_metadata_is_restored_from_the_other", 4, |seed| {
        let mut cluster = calm(seed, |plan| plan.deletes = true);
        cluster.run_forgetful()?;
        Ok(cluster.tally())
    });
}

#[test]
fn a_deposed_leaders_lost_records_are_not_replaced_by_different_ones() {
    seeds("a_deposed_leaders_lost_records_are", 4, |seed| deposed(seed, |_| {}));
}
