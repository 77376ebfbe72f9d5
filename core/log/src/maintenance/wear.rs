//! The wear governor: sets the flush budget so that a card reaches its target lifetime.
//!
//! A card programs whole flash pages, so a 4 KiB commit costs 16 KiB. The records themselves must
//! be written, but fewer commits mean fewer partly filled pages. The allowance is the card's
//! remaining endurance divided by its remaining target lifetime, so a quiet month leaves more for a
//! busy one.
//!
//! The [budget](crate::store::writer::budget) gives way to clients, so the allowance can be
//! exceeded. The governor then reports that the card will wear out early.
//!
//! The governor cannot see the card's internal write amplification or other writers to the card.
//! Write amplification is assumed to be part of the rated endurance, which manufacturers specify
//! for workloads like this one.

use crate::api::{CardBudget, MaintenanceSettings};
use crate::stats::{Card, LifetimeCounters, Stats};
use crate::store::Store;
use crate::store::disk::PAGE_BYTES;
use crate::store::writer::budget::Allowance;
use weir_protocol::types::{Nanos, Time};

const DAY_SECONDS: u64 = 86_400;

/// The interval at which the governor updates the allowance.
const UPDATE_INTERVAL: Nanos = Nanos(10_000_000_000);

/// Near the end of the target lifetime, the remaining endurance is spread over at least this long.
const REST_SECONDS_MIN: u64 = 30 * DAY_SECONDS;

/// Saved endurance is spent at no more than this multiple of the even rate.
const SAVED_FACTOR: u64 = 4;

const PER_SECOND_MAX: u64 = 100_000;

/// After this many flushes, their mean cost replaces the assumption that each takes one page.
const MEASURED_FLUSHES: u64 = 100_000;

/// A forecast from an estimated endurance waits this long, since a start writes more than usual.
const SETTLED: Nanos = Nanos(3_600_000_000_000);

/// The percentage of the allowance that the budget spends. The rest is for the file system.
const SPENT_PERCENT: u64 = 96;

/// A card is over its budget if this percentage of the allowance was spent, both in the last hour
/// and in the last day, and the gateway has run for [`OVER_AFTER`].
const OVER_PERCENT: u64 = 105;
const OVER_AFTER: Nanos = Nanos(30_000_000_000);

impl CardBudget {
    /// An estimated budget is low, so it saves up for longer.
    fn saved_seconds(self) -> u64 {
        if self == CardBudget::Estimated { 120 } else { 5 }
    }
}

impl Card {
    fn allowed_bytes_per_second(&self, life: &LifetimeCounters) -> u64 {
        let left = self.endurance_bytes.saturating_sub(life.programmed_bytes);
        let rest = self.wanted_seconds.saturating_sub(life.seconds).max(REST_SECONDS_MIN);
        let even = self.endurance_bytes / self.wanted_seconds.max(1);
        (left / rest).min(even * SAVED_FACTOR)
    }

    /// The flush rate that a card affords if it also stores this many payload bytes per second.
    pub fn flushes_per_second(&self, life: &LifetimeCounters, payload_per_second: u64) -> u32 {
        let allowed = self.allowed_bytes_per_second(life);
        // A commit may touch two pages, and its blocks were zeroed first.
        let overhead = life.programmed_bytes.saturating_sub(life.payload_bytes);
        let cost = if life.flushes >= MEASURED_FLUSHES { overhead / life.flushes } else { 0 };
        let cost = cost.clamp(PAGE_BYTES, 2 * PAGE_BYTES);
        (allowed.saturating_sub(payload_per_second) / cost).clamp(1, PER_SECOND_MAX) as u32
    }

    /// The card's total lifetime if it continues to be programmed at this rate.
    fn forecast_seconds(&self, life: &LifetimeCounters, programmed_per_second: u64) -> u64 {
        let left = self.endurance_bytes.saturating_sub(life.programmed_bytes);
        life.seconds.saturating_add(left / programmed_per_second.max(1))
    }
}

/// A moving average of a counter's rate. Until the averaging period has elapsed, it is the mean so
/// far.
#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    bytes: u64,
    /// Not an integer, because a day's average moves by less than a byte with each sample.
    mean: f64,
}

impl Rate {
    /// Adds a sample. `bytes` is the counter's value, and the previous sample was `step_ms` ago.
    fn sample(&mut self, bytes: u64, step_ms: u64, over_ms: u64) {
        let grown = bytes.saturating_sub(self.bytes).saturating_mul(1000);
        self.bytes = bytes;
        let over = over_ms.max(step_ms).max(1);
        self.mean = (self.mean * (over - step_ms) as f64 + grown as f64) / over as f64;
    }

    fn per_second(&self) -> u64 {
        self.mean as u64
    }
}

#[derive(Debug, Default)]
pub struct Wear {
    card: Option<Card>,
    budget: CardBudget,
    /// The lifetime counters as of this restart.
    before: LifetimeCounters,
    since: Time,
    sampled_at: Time,
    payload: Rate,
    programmed: Rate,
    /// The bytes programmed beyond the savings that a start has, over a minute, an hour and a day.
    spent: [Rate; 3],
}

impl Wear {
    pub fn new(now: Time, settings: &MaintenanceSettings) -> Wear {
        let MaintenanceSettings { card, budget, life, .. } = *settings;
        let allowed = card.map_or(0, |card| card.allowed_bytes_per_second(&life));
        let spent = [Rate { bytes: allowed * budget.saved_seconds(), mean: 0.0 }; 3];
        Wear { card, budget, before: life, since: now, sampled_at: now, spent, ..Wear::default() }
    }

    /// Samples the write counters and updates the allowance, if that is due.
    pub fn govern(&mut self, now: Time, store: &mut Store) {
        let step = now.since(self.sampled_at);
        if step < UPDATE_INTERVAL {
            return;
        }
        let (step_ms, since_ms) = (step.0 / 1_000_000, now.since(self.since).0 / 1_000_000);
        let (hour_ms, written) = (3_600_000, store.written());
        self.sampled_at = now;
        let worn = store.worn_bytes();
        if store.is_catching_up() {
            // A copy of the history ends, so it only counts against the remaining endurance.
            self.payload.bytes = written.payload_bytes;
            self.spent.iter_mut().for_each(|rate| rate.bytes = rate.bytes.max(worn));
        }
        self.payload.sample(written.payload_bytes, step_ms, since_ms.min(hour_ms));
        self.programmed.sample(worn, step_ms, since_ms.min(24 * hour_ms));
        for (rate, over_ms) in self.spent.iter_mut().zip([60_000, hour_ms, 24 * hour_ms]) {
            rate.sample(worn.max(rate.bytes), step_ms, since_ms.min(over_ms));
        }
        self.set_allowance(store);
        store.age_spenders(now);
    }

    fn budgeted_card(&self) -> Option<Card> {
        self.card.filter(|_| self.budget != CardBudget::Off)
    }

    pub fn set_allowance(&self, store: &mut Store) {
        if let Some(card) = self.budgeted_card() {
            let allowed = card.allowed_bytes_per_second(&self.life(store));
            let saves = Nanos::from_ms(1_000 * self.budget.saved_seconds());
            store.set_allowance(Allowance {
                bytes_per_second: allowed * SPENT_PERCENT / 100,
                saves,
            });
        }
    }

    fn life(&self, store: &Store) -> LifetimeCounters {
        let (before, written) = (&self.before, store.written());
        LifetimeCounters {
            seconds: before.seconds + self.sampled_at.since(self.since).0 / 1_000_000_000,
            programmed_bytes: before.programmed_bytes + written.programmed_bytes,
            payload_bytes: before.payload_bytes + written.payload_bytes,
            written_bytes: before.written_bytes + written.written_bytes,
            zeroed_bytes: before.zeroed_bytes + written.zeroed_bytes,
            flushes: before.flushes + written.flushes,
        }
    }

    pub fn add_stats(&self, store: &Store, stats: &mut Stats) {
        stats.life = self.life(store);
        stats.write_amplification = stats.life.write_amplification();
        let rate = self.programmed.per_second();
        stats.programmed_bytes_per_second = rate;
        let forecast = self.card.map(|card| card.forecast_seconds(&stats.life, rate));
        let days = forecast.map(|seconds| seconds / DAY_SECONDS);
        let uptime = self.sampled_at.since(self.since);
        let Some(card) = self.budgeted_card() else {
            stats.unbudgeted_days = days.filter(|_| uptime >= SETTLED);
            return;
        };
        let allowed = card.allowed_bytes_per_second(&stats.life);
        // Devices that all connect after a start weigh on the first hour, but not for minutes.
        let spent = &self.spent[usize::from(uptime >= SETTLED)..];
        stats.is_over_budget = uptime >= OVER_AFTER
            && spent.iter().all(|it| it.per_second() * 100 > allowed * OVER_PERCENT)
            && forecast < Some(card.wanted_seconds);
        let is_known = self.budget == CardBudget::Rated || uptime >= SETTLED;
        (stats.card, stats.forecast_days) =
            (Some(card), days.filter(|_| is_known || stats.is_over_budget));
        stats.cap_per_second =
            Some(card.flushes_per_second(&stats.life, self.payload.per_second()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::YEAR_SECONDS;

    const TERABYTE: u64 = 1_000_000_000_000;

    fn card(terabytes: u64, years: u64) -> Card {
        Card { endurance_bytes: terabytes * TERABYTE, wanted_seconds: years * YEAR_SECONDS }
    }

    /// Simulates a card's target lifetime a day at a time, committing as often as the cap allows,
    /// and returns its counters.
    fn live(card: Card, payload_per_second: impl Fn(u64) -> u64) -> LifetimeCounters {
        let mut life = LifetimeCounters::default();
        let mut payload = Rate::default();
        while life.seconds < card.wanted_seconds {
            let day = life.seconds / DAY_SECONDS;
            let rate = payload_per_second(day);
            life.payload_bytes += rate * DAY_SECONDS;
            payload.sample(life.payload_bytes, 86_400_000, 86_400_000);
            let flushes = u64::from(card.flushes_per_second(&life, payload.per_second()));
            life.programmed_bytes += (rate + flushes * PAGE_BYTES * 5 / 4) * DAY_SECONDS;
            life.flushes += flushes * DAY_SECONDS;
            life.seconds += DAY_SECONDS;
        }
        life
    }

    #[test]
    fn a_card_of_30_terabytes_that_should_last_10_years_allows_5_commits_a_second() {
        assert_eq!(card(30, 10).flushes_per_second(&LifetimeCounters::default(), 0), 5);
        assert_eq!(card(300, 10).flushes_per_second(&LifetimeCounters::default(), 0), 58);
    }

    #[test]
    fn a_card_reaches_its_target_lifetime_and_uses_its_endurance() {
        for (name, rate) in [
            ("commits alone", (|_| 0) as fn(u64) -> u64),
            ("a steady load", |_| 40_000),
            ("a busy month each year", |day| if day % 365 < 30 { 150_000 } else { 10_000 }),
        ] {
            let card = card(30, 10);
            let used = live(card, rate).programmed_bytes as f64 / card.endurance_bytes as f64;
            assert!((0.80..=1.01).contains(&used), "{name}: {used}");
        }
    }

    #[test]
    fn an_excessive_load_is_not_stopped_but_shortens_the_forecast() {
        let card = card(30, 10);
        assert_eq!(card.flushes_per_second(&LifetimeCounters::default(), 1_000_000), 1);
        let worn =
            LifetimeCounters { programmed_bytes: 31 * TERABYTE, ..LifetimeCounters::default() };
        assert_eq!(card.flushes_per_second(&worn, 0), 1);
        let years = card.forecast_seconds(&LifetimeCounters::default(), 1_000_000) / YEAR_SECONDS;
        assert_eq!(years, 0);
        assert_eq!(card.forecast_seconds(&worn, 1), 0);
    }

    #[test]
    fn a_rate_is_the_mean_until_its_averaging_period_has_elapsed() {
        let mut rate = Rate::default();
        rate.sample(100_000, 10_000, 10_000);
        assert_eq!(rate.per_second(), 10_000);
        rate.sample(100_000, 10_000, 20_000);
        assert_eq!(rate.per_second(), 5_000);
        for _ in 0..2_000 {
            rate.sample(rate.bytes, 10_000, 3_600_000);
        }
        assert!(rate.per_second() < 50);
    }
}
