//! An old site, whose logs are full of packs and differ in size, goes through repairs and power
//! cuts. It has three gateways from the start, grows from one, or has two and a witness.

use super::gateway::End;
use super::history_kept::HistoryKept;
use super::meter::Meter;
use super::plan::{Bug, Plan};
use super::run::Cluster;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, must_find, seeds};
use weir_protocol::rng::Rng;
use weir_protocol::types::Nanos;

/// The sizes of the cards, in slots.
pub const SIZES: [u32; 3] = [32, 48, 80];

/// The time after which the replicas are ranked and the preferred leaders are back.
const REST: Nanos = Nanos(12_000_000_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Three,
    Growing,
    Witness,
}

pub struct OldSite {
    pub cluster: Cluster,
    /// The gateways that belong to the site.
    pub members: Vec<usize>,
    pub meter: Meter,
    /// It writes a fiftieth as much, and must never lose a record.
    slow: Meter,
    pub kept: HistoryKept,
    written: u64,
}

impl OldSite {
    /// Starts with empty logs. A growing site starts with one gateway, and has a fourth in stock.
    pub fn new(seed: u64, layout: Layout, bug: Bug) -> Result<OldSite, Violation> {
        let (witness, heals) = (layout == Layout::Witness, layout == Layout::Growing);
        let gateways = 3 + usize::from(heals);
        let mut plan = Plan { gateways, voters: 3, witness, ..Plan::random(&mut Rng::new(seed)) };
        plan.calm();
        (plan.store.slot_bytes, plan.store.slots) = (64 << 10, SIZES[2]);
        (plan.store.checkpoint_bytes, plan.store.flush_cap) = (512 << 10, None);
        (plan.kills, plan.cuts, plan.fault_every_ms) = (true, true, 2_000);
        (plan.producers, plan.readers, plan.min_insync) = (0, 0, if witness { 1 } else { 2 });
        (plan.heals, plan.keeps_until_full, plan.bug) = (heals, true, bug);
        let mut cluster = Cluster::new(seed, plan);
        for gateway in &mut cluster.gateways {
            gateway.slots = SIZES[cluster.world.rng.below(3) as usize];
        }
        if heals {
            cluster.begin_alone()?;
        } else {
            cluster.faulty = false;
            cluster.begin()?;
            cluster.converge()?;
        }
        cluster.crowd.paused = true;
        let (meter, slow) =
            (Meter::create(&mut cluster, "meter")?, Meter::create(&mut cluster, "slow")?);
        let members = (0..if heals { 1 } else { 3 }).collect();
        Ok(OldSite { cluster, members, meter, slow, kept: HistoryKept::default(), written: 0 })
    }

    pub fn write(&mut self, batches: u64) -> Verdict {
        for _ in 0..batches {
            self.meter.write(&mut self.cluster, 1)?;
            self.slow.write(&mut self.cluster, self.written.is_multiple_of(50).into())?;
            self.written += 1;
        }
        Ok(())
    }

    /// Lets faults happen while the site repairs itself, and checks it once it is at rest.
    pub fn recover(&mut self) -> Verdict {
        if self.cluster.plan.heals {
            self.cluster.settle(&self.members, None)?;
        } else {
            self.cluster.faulty = true;
            self.cluster.next_chaos();
            self.cluster.pass(Nanos::from_ms(3_000))?;
            self.cluster.heal()?;
            self.cluster.converge()?;
        }
        self.check()
    }

    pub fn check(&mut self) -> Verdict {
        self.cluster.pass(REST)?;
        self.kept.check(&mut self.cluster, &self.meter, &self.slow)
    }

    pub fn grow(&mut self) -> Verdict {
        self.members = vec![0, 1, 2];
        self.cluster.grow(&self.members)?;
        self.check()
    }

    pub fn replace_card(&mut self, index: usize, slots: u32) -> Verdict {
        self.cluster.end(index, End::Wipe);
        self.cluster.gateways[index].slots = slots;
        self.kept.forget(index);
        self.cluster.boot(index)?;
        self.recover()
    }

    /// Switches a gateway off while the site does something.
    pub fn without(&mut self, index: usize, run: impl FnOnce(&mut Self) -> Verdict) -> Verdict {
        let end = |site: &Self| site.cluster.held_of(&site.meter).values().map(|it| it.end).min();
        let from = end(self).unwrap_or(0);
        self.cluster.take_away(index);
        run(self)?;
        let held = self.cluster.held_of(&self.meter);
        self.kept.missed.push(from..held.values().map(|it| it.start).min().unwrap_or(0));
        self.cluster.add(index)?;
        self.recover()
    }

    /// Cuts the power of all gateways. All but one return, in any order, and must accept readings.
    pub fn lose_power(&mut self) -> Verdict {
        let mut order = self.members.clone();
        order.iter().for_each(|&index| self.cluster.end(index, End::Cut));
        while order.len() > 1 {
            let next = order.remove(self.cluster.world.rng.below(order.len() as u64) as usize);
            let delay = self.cluster.world.delay_us(1_000, 6_000_000);
            self.cluster.pass(delay)?;
            self.cluster.boot(next)?;
        }
        self.write(3)?;
        self.cluster.boot(order[0])?;
        self.recover()
    }

    fn episode(&mut self) -> Verdict {
        let full = self.cluster.batches_in(SIZES[1]);
        let rng = &mut self.cluster.world.rng;
        let index = self.members[rng.below(self.members.len() as u64) as usize];
        let (slots, batches) = (SIZES[rng.below(3) as usize], rng.below(full * 2));
        match rng.below(4) {
            0 | 1 => self.replace_card(index, slots),
            2 => self.without(index, |site| site.write(batches)),
            _ => self.lose_power(),
        }
    }
}

pub fn random(seed: u64, bug: Bug) -> Result<Tally, Violation> {
    let layout = [Layout::Three, Layout::Growing, Layout::Witness][seed as usize % 3];
    let mut site = OldSite::new(seed, layout, bug)?;
    for _ in 0..4 {
        site.write(site.cluster.batches_in(SIZES[1]) * 2 / 3)?;
        site.cluster.world.skip(Nanos::from_ms(90 * 86_400_000));
    }
    site.check()?;
    if layout == Layout::Growing {
        site.grow()?;
    }
    (0..3).try_for_each(|_| site.episode())?;
    Ok(site.cluster.tally())
}

#[test]
fn an_old_site_keeps_its_history_through_repairs_and_power_cuts() {
    seeds("an_old_site_keeps_its_history", 3, |seed| random(seed, Bug::None));
}

/// Each of these is how 0.4.0 behaves.
#[test]
fn history_that_replication_destroys_is_found() {
    for bug in [Bug::SpreadsEviction, Bug::CopiesUnpacked, Bug::ElectsShortHistory] {
        must_find(&format!("{bug:?} of an old site"), &["HistoryKept"], |seed| random(seed, bug));
    }
}

#[test]
fn a_site_that_stays_without_leaders_after_a_power_cut_is_found() {
    let run = |seed| OldSite::new(seed, Layout::Witness, Bug::LeavesOneByOne)?.lose_power();
    must_find("LeavesOneByOne", &["Converges"], |seed| run(seed).map(|()| Tally::default()));
}
