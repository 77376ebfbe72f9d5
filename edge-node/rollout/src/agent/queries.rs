//! Brings a site's queries in line with an order, or back to what they were.
//!
//! The earlier definitions are stored first, and each step can be repeated. Queries are replaced in
//! place, which keeps their positions and state. Those that the order lacks are dropped only
//! after the trial, because that cannot be undone. New queries start only once all statements have
//! succeeded, so a mistake in one leaves no results of another to be repeated.

use super::ledger::QueryTrial;
use super::settings::INTERRUPTIONS_MAX;
use super::step::{Action, Event, Flow, Input, Refusal, perform};
use crate::order;
use std::ops::ControlFlow::Continue;
use std::time::{Duration, Instant};
use weir_sql::{Declaration, QueryState};

/// The time that changed queries get to fail on their first records.
const SOAK: Duration = Duration::from_secs(2);

/// | state | event | actions | next |
/// |---|---|---|---|
/// | no trial | it would overwrite a query of the site's own | save | failed |
/// | any, in a new run | | save the way back | started; failing the fourth time |
/// | any | an order restarts a gateway | forget the earlier runs | the same |
/// | started | | execute what differs | created, or failing |
/// | created | | resume the new queries | applied, or failing |
/// | applied | a changed query does not run | save the failure | failing |
/// | applied | they run, and a report has arrived | drop the surplus, save | kept |
/// | failing | | execute the earlier definitions, save | failed |
#[derive(Default)]
pub struct Queries {
    /// The order that this gateway works on, and since when.
    started: Option<(u64, Instant)>,
    is_created: bool,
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
        if let Some(why) = takeover(input, &wanted, current) {
            return perform([site.changed(|it| it.fail(serial, &why))]);
        }
        let mut trial = site.ledger.query_trial.clone().unwrap_or_else(|| {
            self.started = None;
            let before = current.iter().filter(|it| find(&wanted, &it.name).is_some());
            let before = before.cloned().collect();
            QueryTrial { serial, before, starts: 0, failure: None, missing_topic: None }
        });
        if trial.failure.is_some() {
            return self.execute(input, undo(&trial, &wanted, current));
        }
        self.count_starts(input, &trial)?;
        let is_new = |name: &str| find(&trial.before, name).is_none();
        let Some((applied_at, report)) = self.applied else {
            let changed = wanted.iter().filter(|it| differs(it, current));
            let new = wanted.iter().filter(|it| is_new(&it.name) && it.is_query());
            let statements = match self.is_created {
                false => changed.map(|it| (it.name.clone(), it.statement())).collect(),
                true => new.map(|it| on_query("RESUME", &it.name)).collect(),
            };
            return self.execute(input, statements);
        };
        let is_changed = |name| find(&wanted, name).is_some_and(|it| differs(it, &trial.before));
        let mut states = states.iter().filter(|it| is_changed(&it.name));
        let is_starting = states.clone().any(|it| {
            it.state == QueryState::Starting || it.state == QueryState::Paused && is_new(&it.name)
        });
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
            true => {
                let end =
                    |name: &String| site.ledger.displaced(name).map_or(removal(name), restore);
                self.execute(input, surplus(input, &wanted).map(end).collect())
            }
            false => Continue(()),
        }
    }

    /// Counts the runs that the trial has taken, in case its queries are what ends them.
    fn count_starts(&mut self, input: &Input, trial: &QueryTrial) -> Flow {
        let is_new_run = self.started.is_none_or(|(started, _)| started != trial.serial);
        if is_new_run {
            *self = Queries { started: Some((trial.serial, input.now)), ..Queries::default() };
        }
        let starts = match input.site.restarts_on_order() {
            true => 0,
            false => trial.starts + u32::from(is_new_run),
        };
        if !is_new_run && starts == trial.starts {
            return Continue(());
        }
        let why = "the gateway kept stopping during the trial of the queries";
        let failure = (starts > INTERRUPTIONS_MAX).then(|| why.into());
        let trial = QueryTrial { starts, failure, ..trial.clone() };
        perform([input.site.changed(|it| it.query_trial = Some(trial))])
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
        error: Option<Refusal>,
    ) -> Flow {
        let serial = trial.serial;
        if trial.failure.is_none() && self.applied.is_none() && error.is_none() {
            if std::mem::replace(&mut self.is_created, true) {
                self.applied = Some((input.now, input.request_report()));
            }
            return Continue(());
        }
        perform([input.site.changed(|ledger| match (&trial.failure, error) {
            (Some(why), None) => ledger.fail_queries(serial, why),
            (Some(why), Some(Refusal { why: rest, .. })) => {
                ledger.fail(serial, &format!("{why}. Not everything could be undone: {rest}"));
            }
            (None, error) if self.applied.is_none() => {
                trial.missing_topic = error.as_ref().and_then(|it| it.missing_topic.clone());
                trial.failure = error.map(|it| it.why);
                ledger.query_trial = Some(trial);
            }
            (None, error) => {
                // The next order tries again to drop them.
                let left = surplus(input, &wanted).filter(|_| error.is_some());
                ledger.keep_queries(serial, &wanted, left.cloned().collect());
                if let Some(Refusal { why, .. }) = error {
                    ledger
                        .report_failure(serial, &format!("it is in effect, but cannot drop {why}"));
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
    created.map(|it| removal(&it.name)).chain(replaced.map(restore)).collect()
}

fn restore(earlier: &Declaration) -> (String, String) {
    (earlier.name.clone(), Declaration { is_forced: true, ..earlier.clone() }.statement())
}

fn removal(name: &str) -> (String, String) {
    on_query("DROP QUERY IF EXISTS", name)
}

fn on_query(verb: &str, name: &str) -> (String, String) {
    (name.into(), format!("{verb} '{}'", name.replace('\'', "''")))
}

/// The reason to refuse an order that would change a definition which no order has made.
fn takeover(input: &Input, wanted: &[Declaration], current: &[Declaration]) -> Option<String> {
    let ledger = &input.site.ledger;
    let is_local = |it: &&Declaration| {
        find(current, &it.name).is_some_and(|own| own.body != it.body)
            && !ledger.names().contains(&it.name)
    };
    let mut unforced = wanted.iter().filter(|it| !it.is_forced && ledger.query_trial.is_none());
    let name = &unforced.find(is_local)?.name;
    Some(format!(
        "the site has its own {name}. Choose another name, or take it over with CREATE OR REPLACE \
         FORCE"
    ))
}

fn find<'d>(all: &'d [Declaration], name: &str) -> Option<&'d Declaration> {
    all.iter().find(|it| it.name == name)
}

fn differs(declaration: &Declaration, others: &[Declaration]) -> bool {
    find(others, &declaration.name).is_none_or(|other| other.body != declaration.body)
}
