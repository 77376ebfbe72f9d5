//! One site lives through ten years, or through one in an ordinary run of the tests.
//!
//! It starts as a single gateway and grows to three. Every card is replaced twice, a gateway is cut
//! off for a week, the power fails every year, a fourth gateway takes the place of the first, and
//! in the end the site shrinks to two. Its readings would fill the largest card twice.

use super::history::{Layout, OldSite, SIZES};
use super::meter::BATCH_RECORDS;
use super::plan::Bug;
use crate::checks::{Verdict, Violation};
use crate::runner::{Tally, seeds};
use weir_protocol::types::Nanos;

const WEEK_SECONDS: u64 = 7 * 86_400;

/// The story has this many chapters of equal length.
const CHAPTERS: u64 = 26;

struct Life {
    site: OldSite,
    weekly_batches: u64,
}

impl Life {
    fn week(site: &mut OldSite, batches: u64) -> Verdict {
        site.write(batches)?;
        // Each gateway notes the arrival of the readings.
        site.cluster.pass(Nanos::from_ms(1_100))?;
        site.cluster.world.skip(Nanos::from_ms(WEEK_SECONDS * 1_000));
        Ok(())
    }

    fn chapter(&mut self, number: u64) -> Verdict {
        let (site, batches) = (&mut self.site, self.weekly_batches);
        site.write(1)?;
        match number {
            3 => site.grow(),
            // The large cards are never replaced together, so the site has one at all times.
            5 | 7 | 9 | 13 | 15 | 17 => {
                let index = (number as usize / 2 + 1) % 3;
                site.replace_card(index, SIZES[if index == 1 && number < 10 { 0 } else { 2 }])
            }
            11 => site.without(2, |site| Life::week(site, batches)),
            19 => {
                site.cluster.gateways[3].slots = SIZES[2];
                site.cluster.add(3)?;
                site.members.push(3);
                self.remove(0)
            }
            25 => self.remove(1),
            _ if number.is_multiple_of(2) && site.members.len() == 3 => site.lose_power(),
            _ => site.check(),
        }
    }

    fn remove(&mut self, index: usize) -> Verdict {
        let site = &mut self.site;
        site.members.retain(|it| *it != index);
        site.cluster.settle(&site.members, Some(index))?;
        site.cluster.take_away(index);
        site.cluster.settle(&site.members, Some(index))?;
        site.kept.forget(index);
        site.check()
    }

    /// Checks that each log is full, and knows how old its records are although all are copies.
    fn check_end(&self) -> Verdict {
        let cluster = &self.site.cluster;
        for (index, held) in cluster.held_of(&self.site.meter) {
            let gateway = &cluster.gateways[index];
            let batches = ((held.end - held.start) / BATCH_RECORDS) as u64;
            let history = gateway.node.as_ref().and_then(|node| node.status().log.history.seconds);
            let (weeks, said) =
                (batches / self.weekly_batches, history.unwrap_or(0) / WEEK_SECONDS);
            if batches < cluster.batches_in(gateway.slots) || said.abs_diff(weeks) > 1 + weeks / 4 {
                let what = format!("gateway {} has {weeks} weeks, and says {said}", index + 1);
                return Err(Violation { checker: "HistoryKept", what });
            }
        }
        Ok(())
    }
}

fn live(seed: u64, years: u64) -> Result<Tally, Violation> {
    let site = OldSite::new(seed, Layout::Growing, Bug::None)?;
    let weeks = years * 52 / CHAPTERS;
    let weekly_batches = (3 * site.cluster.batches_in(SIZES[2])).div_ceil(weeks * CHAPTERS);
    let mut life = Life { site, weekly_batches };
    for number in 0..CHAPTERS {
        (0..weeks).try_for_each(|_| Life::week(&mut life.site, weekly_batches))?;
        life.chapter(number)?;
    }
    life.check_end()?;
    Ok(life.site.cluster.tally())
}

#[test]
fn a_site_keeps_as_much_history_as_its_cards_allow_for_years() {
    let years = if std::env::var_os("WEIR_TESTS_LONG").is_some() { 10 } else { 1 };
    seeds(&format!("a_site_lives_{years}_years"), 1, |seed| live(seed, years));
}
