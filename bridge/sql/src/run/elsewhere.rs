//! Keeps a gateway that stands by from showing a query as running when no gateway runs it.
//!
//! Its status is that of the query's last commit, which stays `running` however the query stops.

use std::time::{Duration, Instant};

use super::session::SAVE_INTERVAL;
use crate::status::{Counters, QueryState, QueryStatus};
use weir_client::Turn;

/// A query that reads new records commits well within this time.
const COMMIT_WITHIN: Duration = SAVE_INTERVAL.saturating_add(Duration::from_secs(15));

/// The commits of a gateway that does not say whether it runs the queries.
#[derive(Default)]
pub struct Elsewhere(Vec<Commit>);

#[derive(Clone, Copy)]
struct Commit {
    query: u64,
    counters: Counters,
    /// The lag when the commit was first seen. Transaction markers may keep it above 0 for good.
    lag: u64,
    /// The time at which more records were first seen.
    outdated_at: Option<Instant>,
}

impl Elsewhere {
    pub fn correct(&mut self, statuses: &mut [(u64, QueryStatus)], turn: Turn, now: Instant) {
        let before = std::mem::take(&mut self.0);
        for (id, status) in statuses {
            if !matches!(status.state, QueryState::Starting | QueryState::Running) {
                continue;
            }
            let reason = match turn {
                Turn::Starting { .. } | Turn::Paused { .. } => {
                    status.state = QueryState::Starting;
                    continue;
                }
                Turn::Overdue { gateway, .. } => {
                    format!("gateway {gateway} should run it but does not; check its status")
                }
                Turn::Presumed(gateway) if self.is_stalled(&before, *id, status, now) => format!(
                    "gateway {gateway} should run it but commits nothing; check whether it is in \
                     safe mode"
                ),
                _ => continue,
            };
            (status.state, status.error) = (QueryState::Waiting, Some(reason));
        }
    }

    fn is_stalled(
        &mut self,
        before: &[Commit],
        query: u64,
        status: &QueryStatus,
        now: Instant,
    ) -> bool {
        let Some(lag) = status.lag else { return false };
        let counters = status.counters;
        let same = before.iter().find(|it| it.query == query && it.counters == counters);
        let mut commit = *same.unwrap_or(&Commit { query, counters, lag, outdated_at: None });
        if lag > commit.lag {
            commit.outdated_at.get_or_insert(now);
        }
        self.0.push(commit);
        commit.outdated_at.is_some_and(|at| now.duration_since(at) >= COMMIT_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after observations of the records read and the lag, a minute apart.
    fn check(turn: Turn, observations: &[(u64, u64)]) -> QueryState {
        let (mut elsewhere, mut now) = (Elsewhere::default(), Instant::now());
        let mut state = QueryState::Unknown;
        for &(records_in, lag) in observations {
            let counters = Counters { records_in, ..Counters::default() };
            let running = QueryStatus { state: QueryState::Running, ..QueryStatus::default() };
            let mut statuses = [(1, QueryStatus { counters, lag: Some(lag), ..running })];
            elsewhere.correct(&mut statuses, turn, now);
            state = statuses[0].1.state;
            now += Duration::from_secs(60);
        }
        state
    }

    #[test]
    fn a_query_is_running_only_while_some_gateway_runs_it() {
        use QueryState::{Running, Starting, Waiting};
        assert_eq!(check(Turn::Elsewhere, &[(0, 0)]), Running);
        assert_eq!(check(Turn::Starting { is_here: false }, &[(0, 0)]), Starting);
        assert_eq!(check(Turn::Overdue { gateway: 1, is_stand_in: false }, &[(0, 0)]), Waiting);
        let old = Turn::Presumed(1);
        assert_eq!(check(old, &[(5, 1), (5, 1), (5, 1)]), Running);
        assert_eq!(check(old, &[(5, 1), (5, 2)]), Running);
        assert_eq!(check(old, &[(5, 1), (5, 2), (5, 2)]), Waiting);
        assert_eq!(check(old, &[(5, 1), (5, 2), (5, 2), (6, 3)]), Running);
    }
}
