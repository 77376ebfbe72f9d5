//! The budgets that apply to a route, derived from the settings of all routes.

use serde::{Deserialize, Serialize};
use weir_protocol::small::SmallSet;

use crate::acls::may_have_commands;
use crate::settings::{PRIORITY_URGENT, Route};

/// At this share of a budget, routes start to batch, and the lowest priority stops.
const SAVING_PERCENT: u64 = 80;

/// The share of the uplink's budget that only commands and urgent routes may use.
const COMMANDS_PERCENT: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Budgets {
    /// The limit on the route's own bytes.
    pub own: Option<u64>,
    /// The bytes of all routes together at which this one stops.
    pub shared: Option<u64>,
    /// The budget of the uplink, which the route uses up even if it never stops for it.
    pub uplink: Option<u64>,
}

impl Budgets {
    pub fn of(route: &Route, routes: &[Route]) -> Budgets {
        let uplink = Some(route.uplink.bytes_per_month).filter(|bytes| *bytes > 0);
        let priorities: SmallSet<i32> = routes.iter().map(|route| route.priority).collect();
        let higher = priorities.iter().filter(|priority| **priority > route.priority).count();
        let steps = priorities.len().saturating_sub(1).max(1);
        let share = |bytes: u64| {
            let held_back = u128::from(bytes - saving_from(bytes)) * higher as u128 / steps as u128;
            let is_yielding =
                route.priority < PRIORITY_URGENT && routes.iter().any(may_have_commands);
            let reserve = if is_yielding { bytes / 100 * COMMANDS_PERCENT } else { 0 };
            if may_have_commands(route) { bytes } else { bytes - reserve.max(held_back as u64) }
        };
        Budgets {
            own: Some(route.bytes_per_month).filter(|bytes| *bytes > 0),
            shared: uplink.filter(|_| !route.ignore_budget).map(share),
            uplink,
        }
    }

    /// The smallest budget that the route's bytes count against.
    pub fn smallest(&self) -> Option<u64> {
        self.own.into_iter().chain(self.uplink).min()
    }

    /// The bytes that the route may still use.
    pub fn left(&self, used: Used) -> u64 {
        let left = |limit: Option<u64>, used| limit.map_or(u64::MAX, |it| it.saturating_sub(used));
        left(self.own, used.route).min(left(self.shared, used.all))
    }

    /// Whether a budget is nearly used up, so that the route should linger longer.
    pub fn is_short(&self, used: Used) -> bool {
        let is_short = |budget: Option<u64>, used| budget.is_some_and(|it| used >= saving_from(it));
        is_short(self.own, used.route) || is_short(self.uplink, used.all)
    }
}

/// The bytes of this month.
#[derive(Clone, Copy, Debug)]
pub(super) struct Used {
    pub route: u64,
    pub all: u64,
}

fn saving_from(budget: u64) -> u64 {
    (u128::from(budget) * u128::from(SAVING_PERCENT) / 100) as u64
}
