//! Every decision of the agent, as a state machine without I/O.

use super::commands::Commands;
use super::dispatch::Dispatch;
use super::duties::{Lapse, Vigil};
use super::proof::Proof;
use super::queries::Queries;
use super::release::Releases;
use super::settings::Settings;
use super::site::Member;
use super::step::{Action, Event, Facts, Flow, Input, perform};
use super::upkeep::Upkeep;
use super::{lead, questions};
use crate::layers::policy;
use std::cell::Cell;
use std::ops::ControlFlow::{Break, Continue};
use std::time::{Duration, Instant};
use weir_mirror::fleet::orders::{Attempt, Orders, Stage};

/// The pause between two rounds, while there is work and otherwise.
pub const BUSY_PAUSE: Duration = Duration::from_millis(250);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The site is busy for this long after a change of what it has stored.
const RECENT: Duration = Duration::from_secs(5);
/// Errors are reported once they have lasted longer than a failover.
const STUCK_AFTER: Duration = Duration::from_secs(20);

const MISSED: &str =
    "the centre has deleted orders before the site could read them: apply its files again";

/// Goes through its parts in rounds. A part keeps the turn, and receives the events, until it has
/// no more actions. Each documents its own transitions.
///
/// | part | decides | next | after an error |
/// |---|---|---|---|
/// | `Confirm` | whether a release on trial does its work | `Supervise` | the same |
/// | `Supervise` | the end of a trial of settings | `Enrol` | the same |
/// | `Enrol` | the name of a new card | `Read`; `Show` without orders | the same |
/// | `Read` | nothing | `Commands` | `Show` |
/// | `Commands` | this gateway's part of a command | `Release` | `Show` |
/// | `Release` | its part of a release | `Settings` | `Show` |
/// | `Settings` | the start of a trial of settings | `Answer` | `Show` |
/// | `Answer` | the questions that this gateway works on | `Publish` | `Show` |
/// | `Publish` | its progress, for the others | `Advance` if it leads, or `Show` | `Show` |
/// | `Advance` | whether the site keeps an order | `Upkeep` | `Look` |
/// | `Upkeep` | what the site runs, and whether queries can be tried again | `Look` | the same |
/// | `Look` | nothing | `Dispatch` | the same |
/// | `Dispatch` | who runs a command; the outcomes of commands and questions | `Show` | the same |
/// | `Show` | the status, and the pause | `Confirm` | |
///
/// The first two do not use the site's storage, because going back must work without it. An order
/// that is stuck in `Advance` does not keep the next one from being read.
#[derive(Default)]
pub struct Machine {
    news: Cell<u64>,
    parts: Parts,
}

#[derive(Default)]
struct Parts {
    turn: Part,
    uplink: Proof,
    vigil: Vigil,
    confirming_since: Option<Instant>,
    /// Whether this run has told the updater that it has reached the centre.
    has_confirmed: bool,
    commands: Commands,
    releases: Releases,
    settings: Settings,
    queries: Queries,
    upkeep: Upkeep,
    dispatch: Dispatch,
    /// The gateway's progress with a release and with settings, and the round's first error.
    release: Option<Attempt>,
    layer: Option<Attempt>,
    error: Option<String>,
    failing_since: Option<Instant>,
    shown: Option<Orders>,
}

#[derive(Clone, Copy, Default)]
enum Part {
    #[default]
    Confirm,
    Supervise,
    Enrol,
    Read,
    Commands,
    Release,
    Settings,
    Answer,
    Publish,
    Advance,
    Upkeep,
    Look,
    Dispatch,
    Show,
}

impl Machine {
    /// Returns the actions to perform, in order, until one is not [`Event::Done`]. The first event
    /// must be [`Event::Due`].
    pub fn step(&mut self, event: Event, facts: &Facts, now: Instant) -> Vec<Action> {
        // An earlier thread of this process may have requested reports.
        self.news.set(self.news.get().max(facts.delivered_news));
        let mut input = Input { event, facts, now, news: &self.news };
        loop {
            match self.parts.step(&input) {
                Break(actions) => return actions,
                Continue(next) => self.parts.turn = next,
            }
            input.event = Event::Due;
        }
    }
}

impl Parts {
    fn step(&mut self, input: &Input) -> Flow<Part> {
        let takes_orders = policy(&input.config).is_some() && input.config.node.roles.broker;
        let is_updating = input.progress.is_some() || input.is_trying;
        let is_on_trial = input.layers.deadline.is_some();
        Continue(match (self.turn, &input.event) {
            (Part::Confirm, _) => self.confirm(input).map_continue(|()| Part::Supervise)?,
            (Part::Supervise, _) => {
                self.settings.supervise(input).map_continue(|()| Part::Enrol)?
            }
            (Part::Enrol, _) => enrol(input).map_continue(|()| Part::Read)?,
            (Part::Show, _) => return self.end_round(input),
            _ if !takes_orders => Part::Show,
            _ if input.config.reporting().is_none() => {
                self.fail("the site has no mirror to read orders through", Part::Show)
            }
            (Part::Advance | Part::Upkeep, Event::Failed(why)) => self.fail(why, Part::Look),
            (Part::Look, Event::Failed(why)) => self.fail(why, Part::Dispatch),
            (_, Event::Failed(why)) => self.fail(why, Part::Show),
            (Part::Read, Event::Due) => return perform([Action::Read]),
            (Part::Read, _) if self.shown.is_none() => return perform([self.show(input, None)]),
            (Part::Read, _) => Part::Commands,
            (Part::Commands, _) => self.commands.step(input).map_continue(|()| Part::Release)?,
            (Part::Release, _) => {
                self.release = self.releases.step(input)?;
                Part::Settings
            }
            (Part::Settings, _) => {
                self.layer = Some(self.settings.step(input, is_updating)?);
                Part::Answer
            }
            (Part::Answer, _) => {
                questions::work(input, is_on_trial).map_continue(|()| Part::Publish)?
            }
            (Part::Publish, _) => {
                self.publish(input, is_updating || is_on_trial)?;
                // Settings on trial may lead nowhere, or to another cluster.
                if input.site.is_first() && !is_on_trial { Part::Advance } else { Part::Show }
            }
            (Part::Advance, Event::Done) => Part::Look,
            (Part::Advance, _) => {
                lead::advance(input, &mut self.queries).map_continue(|()| Part::Upkeep)?
            }
            (Part::Upkeep, _) => self.upkeep.step(input).map_continue(|()| Part::Look)?,
            (Part::Look, Event::Due) => return perform([Action::Look]),
            (Part::Look, _) => Part::Dispatch,
            (Part::Dispatch, _) => match self.dispatch.step(input)? {
                Ok(()) => Part::Show,
                Err(why) => self.fail(&why, Part::Show),
            },
        })
    }

    fn publish(&mut self, input: &Input, is_busy: bool) -> Flow {
        let (settings, release) = (self.layer.clone(), self.release.clone());
        input.site.publish(Member { settings, release, is_busy, ..input.site.own() })?;
        if !input.site.is_first() {
            (self.queries, self.upkeep, self.dispatch) = Default::default();
        }
        Continue(())
    }

    fn fail(&mut self, why: &str, next: Part) -> Part {
        log::debug!("orders: {why}");
        self.error.get_or_insert_with(|| why.into());
        next
    }

    fn confirm(&mut self, input: &Input) -> Flow {
        self.has_confirmed |= matches!(input.event, Event::Confirmed);
        if !input.is_trying && input.holds_level {
            return perform([Action::ReleaseLevel]);
        }
        if !input.is_trying || self.has_confirmed || matches!(input.event, Event::Done) {
            return Continue(());
        }
        let waited = input.now - *self.confirming_since.get_or_insert(input.now);
        let is_late = policy(&input.config).is_none_or(|it| waited >= it.confirm_within);
        let lapse = self.vigil.watch(input, input.update.duties(), is_late)?;
        let works = lapse.map(Lapse::into_reason).map_or(Ok(()), Err);
        perform([match self.uplink.check(input, None)?.and(works) {
            Ok(()) if input.config.mirrors.is_empty() => Action::SetUplink("none", String::new()),
            Ok(()) => Action::SetUplink("confirmed", String::new()),
            Err(why) => Action::SetUplink("waiting", why),
        }])
    }

    fn end_round(&mut self, input: &Input) -> Flow<Part> {
        let error = self.error.take();
        self.failing_since = self.failing_since.or(Some(input.now)).filter(|_| error.is_some());
        let is_stuck = self.failing_since.is_some_and(|since| input.now - since >= STUCK_AFTER);
        let has_changed = input.site.changed_at.is_some_and(|at| input.now - at < RECENT);
        let pause = match has_changed || input.layers.deadline.is_some() {
            _ if self.releases.take_progress() => Duration::ZERO,
            true => BUSY_PAUSE,
            false => IDLE_PAUSE,
        };
        self.turn = Part::Confirm;
        perform([self.show(input, error.filter(|_| is_stuck)), Action::Pause(pause)])
    }

    fn show(&mut self, input: &Input, error: Option<String>) -> Action {
        let mut orders = lead::describe(input.site);
        let stages = |it: &Orders| {
            let tried: Vec<(u64, Stage)> =
                it.tried.iter().map(|it| (it.serial, it.state)).collect();
            (it.config, it.queries, it.release, it.files, it.keys, tried)
        };
        if self.shown.as_ref().is_some_and(|shown| stages(shown) != stages(&orders)) {
            input.request_report();
        }
        orders.installed.clone_from(&input.installed);
        orders.news = input.news.get();
        self.shown = Some(orders.clone()).filter(|orders| !orders.unknown);
        let own = input.site.own().settings.filter(|it| it.state == Stage::Failed);
        let differs = own.filter(|it| it.serial == input.site.ledger.config().serial);
        let differs = differs.map(|it| format!("its settings differ from the site's: {}", it.why));
        let unread = input.inbox_fault.as_ref().map(|why| format!("cannot read orders: {why}"));
        let missed = input.site.ledger.has_missed().then_some(MISSED);
        let faults = [unread, error, differs, missed.map(String::from), self.upkeep.drift()];
        Action::Show(orders, faults.into_iter().flatten().collect())
    }
}

/// Asks for a name until the card has one. Each step can be repeated after a power cut.
fn enrol(input: &Input) -> Flow {
    match &input.event {
        Event::Due if input.config.enrolment.is_some() && input.config.fleet.is_none() => {
            perform([Action::Ask])
        }
        Event::Admitted(name, labels) => perform([
            Action::AdoptKey(name.clone()),
            Action::TakeName(name.clone(), labels.clone()),
            Action::Apply,
        ]),
        Event::Failed(why) | Event::Applied(Err(why)) => {
            log::error!("orders: the card cannot take its name: {why}");
            Continue(())
        }
        _ => Continue(()),
    }
}
