//! Brings a site's queries in line with an order, or back to what they were.
//!
//! The earlier definitions are stored first, and each step can be repeated. Queries are replaced in
//! place, which keeps their positions and state. Those that the order lacks are dropped only
//! after the trial, because that cannot be undone.

use super::ledger::QueryTrial;
use super::settings::INTERRUPTIONS_MAX;
use super::step::{Action, Event, Flow, Input, perform};
use crate::order;
use std::ops::ControlFlow::Continue;
use std::time::{Duration, Instant};
use weir_sql::{Declaration, QueryState};

/// The time that changed queries get to fail on their first records.
const SOAK: Duration = Duration::from_secs(2);

/// | state | event | actions | next |
/// |---|---|---|---|
/// | any, in a new run | | save the way back | started; failing the fourth time |
/// | started | | execute what differs | applied, or failing |
/// | applied | a changed query does not run | save the failure | failing |
/// | applied | they run, and a report has arrived | drop the surplus, save | kept |
/// | failing | | execute the earlier definitions, save | failed |
#[derive(Default)]
pub struct Queries {
    /// The order that this gateway works on, and since when.
    started: Option<(u64, Instant)>,
    /// The time at which its statements had all succeeded, and the report that must follow.
    applied: Option<(Instant, u64)>,
}

impl Queries {
    pub fn step(&mut self, input: &Input, serial: u64, script: &str) -> Flow {
        let site = input.site;
        let wanted = match order::declarations(script) {
            Ok(wanted) => wanted,
            Err(why) => return perform([site.changed(|it| it.fail(serial, &why))]),
        };
        let (current, states) = match (&input.event, site.ledger.query_trial.clone()) {
            (Event::Queries(current, states), _) => (current, states),
            (Event::Executed(error), Some(trial)) => {
                return self.executed(input, trial, wanted, error.clone());
            }
            _ => return perform([Action::ListQueries]),
        };
        let mut trial = site.ledger.query_trial.clone().unwrap_or_else(|| {
            self.started = None;
            let before = current.iter().filter(|it| find(&wanted, &it.name).is_some());
            QueryTrial { serial, before: before.cloned().collect(), starts: 0, failure: None }
        });
        if trial.failure.is_some() {
            return self.execute(input, undo(&trial, &wanted, current));
        }
        if self.started.is_none_or(|(started, _)| started != serial) {
            trial.starts += 1;
            let why = "the gateway kept stopping during the trial of the queries";
            trial.failure = (trial.starts > INTERRUPTIONS_MAX).then(|| why.into());
            *self = Queries { started: Some((serial, input.now)), applied: None };
            return perform([site.changed(|it| it.query_trial = Some(trial))]);
        }
        let Some((applied_at, report)) = self.applied else {
            let changed = wanted.iter().filter(|it| differs(it, current));
            return self
                .execute(input, changed.map(|it| (it.name.clone(), it.statement())).collect());
        };
        let is_changed = |name| find(&wanted, name).is_some_and(|it| differs(it, &trial.before));
        let mut states = states.iter().filter(|it| is_changed(&it.name));
        let is_starting = states.clone().any(|it| it.state == QueryState::Starting);
        if input.now - applied_at < if is_starting { input.policy().confirm_within } else { SOAK } {
            return Continue(());
        }
        let stuck = [QueryState::Failed, QueryState::Denied, QueryState::Starting];
        // A query's error may quote a record.
        if let Some(query) = states.find(|it| stuck.contains(&it.state)) {
            trial.failure = Some(format!("query {} has the state {}", query.name, query.state));
            return perform([site.changed(|it| it.query_trial = Some(trial))]);
        }
        match input.delivered_news >= report {
            true => self.execute(input, surplus(input, &wanted).map(|it| removal(it)).collect()),
            false => Continue(()),
        }
    }

    fn execute(&self, input: &Input, statements: Vec<(String, String)>) -> Flow {
        let time_max = input.policy().confirm_within * 2;
        let may_retry = self.started.is_none_or(|(_, at)| input.now - at <= time_max);
        perform([Action::Execute(statements, may_retry)])
    }

    fn executed(
        &mut self,
        input: &Input,
        mut trial: QueryTrial,
        wanted: Vec<Declaration>,
        error: Option<String>,
    ) -> Flow {
        let serial = trial.serial;
        if trial.failure.is_none() && self.applied.is_none() && error.is_none() {
            self.applied = Some((input.now, input.request_report()));
            return Continue(());
        }
        perform([input.site.changed(|ledger| match (&trial.failure, error) {
            (Some(why), None) => ledger.fail(serial, why),
            (Some(why), Some(rest)) => {
                ledger.fail(serial, &format!("{why}. Not everything could be undone: {rest}"));
            }
            (None, error) if self.applied.is_none() => {
                trial.failure = error;
                ledger.query_trial = Some(trial);
            }
            (None, error) => {
                // The next order tries again to drop them.
                let left = surplus(input, &wanted).filter(|_| error.is_some());
                let names = wanted.iter().map(|it| &it.name).chain(left).cloned().collect();
                ledger.keep_change(serial, Some(names));
                if let Some(why) = error {
                    ledger.fail(serial, &format!("it is in effect, but cannot drop {why}"));
                }
            }
        })])
    }
}

/// The names that earlier orders have defined, and this one lacks.
fn surplus<'a>(input: &'a Input, wanted: &[Declaration]) -> impl Iterator<Item = &'a String> {
    input.site.ledger.names().iter().filter(|name| find(wanted, name).is_none())
}

/// The statements that restore the definitions from before a trial. Topics stay.
fn undo(
    trial: &QueryTrial,
    wanted: &[Declaration],
    current: &[Declaration],
) -> Vec<(String, String)> {
    let created = wanted.iter().filter(|it| find(&trial.before, &it.name).is_none());
    let replaced = trial.before.iter().filter(|it| differs(it, current));
    let restore = |it: &Declaration| {
        (it.name.clone(), Declaration { is_forced: true, ..it.clone() }.statement())
    };
    created.map(|it| removal(&it.name)).chain(replaced.map(restore)).collect()
}

fn removal(name: &str) -> (String, String) {
    (name.into(), format!("DROP QUERY IF EXISTS '{}'", name.replace('\'', "''")))
}

fn find<'d>(all: &'d [Declaration], name: &str) -> Option<&'d Declaration> {
    all.iter().find(|it| it.name == name)
}

fn differs(declaration: &Declaration, others: &[Declaration]) -> bool {
    find(others, &declaration.name).is_none_or(|other| other.body != declaration.body)
}
