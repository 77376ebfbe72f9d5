//! Brings a gateway's layer in line with its site's, always through a trial.

use super::proof::{self, Proof};
use super::site::{Lane, Member};
use super::step::{Action, Event, Flow, Input, Retry, perform};
use crate::layers::{Cause, Layer, Setback, Stored, Trial, policy};
use std::ops::ControlFlow::Continue;
use std::time::Instant;
use weir_mirror::fleet::orders::{Attempt, Stage};
use weir_net::Backoff;

/// A trial that is cut short this often is taken to be the cause.
pub const INTERRUPTIONS_MAX: u32 = 3;

/// The longest pause before a kept layer gets another start, in trials.
const RETRY_TRIALS_MAX: u32 = 64;

/// The states are those on the card, so a start continues from any of them.
///
/// | state | event | actions | next |
/// |---|---|---|---|
/// | kept | the site wants another layer | check it, take the turn, probe | kept |
/// | kept | the layer is refused | set back | failed |
/// | kept | the centre is reached | begin, apply | on trial |
/// | on trial | applied, but for a restart | arm, restart | on trial |
/// | on trial | not applied, or not armed | abandon, apply | failed |
/// | on trial | the [`Proof`] is complete | keep | kept |
/// | on trial | the deadline | abandon, apply | unconfirmed |
/// | on trial | a start that was not armed | | kept; failed the third time |
/// | unconfirmed | the old layer reaches the centre | set back | failed |
/// | unconfirmed | it does not either | set back | kept |
/// | suspended by a failed start | a pause that doubles | restart | kept |
#[derive(Default)]
pub struct Settings {
    proof: Proof,
    probes: Retry,
    /// The start of the pause before the last attempt.
    resting_since: Option<Instant>,
    suspended_since: Option<Instant>,
}

impl Settings {
    /// Ends a trial that has succeeded or run out of time.
    pub fn supervise(&mut self, input: &Input) -> Flow {
        complete_reload(input)?;
        let Some(deadline) = input.layers.deadline else { return self.retry_kept(input) };
        let Some(trial) = &input.layers.stored.trial else { return Continue(()) };
        match self.proof.check(input, Some(&trial.excused))? {
            Ok(()) => perform([Action::Keep(trial.layer.clone())]),
            Err(why) if input.now >= deadline => {
                go_back(Cause::Unconfirmed, format!("the centre was not reached with it: {why}"))
            }
            Err(_) => Continue(()),
        }
    }

    /// Starts again with a kept layer that has failed to start. The cause may have passed, and the
    /// layer may be the only way to the centre.
    fn retry_kept(&mut self, input: &Input) -> Flow {
        let policy = policy(&input.config).filter(|_| input.layers.start_error.is_some());
        let Some(policy) = policy else { return Continue(()) };
        let pauses = Backoff::new(policy.confirm_within, policy.confirm_within * RETRY_TRIALS_MAX);
        let pause = pauses.delay_after(input.layers.failed_starts.saturating_sub(1));
        let is_due = input.now - *self.suspended_since.get_or_insert(input.now) >= pause;
        match input.event {
            Event::Due if is_due && !input.is_trying => {
                perform([Action::CheckRestart, Action::Restart])
            }
            _ => Continue(()),
        }
    }

    /// Returns the gateway's progress towards the layer that it should run.
    pub fn step(&mut self, input: &Input, is_updating: bool) -> Flow<Attempt> {
        complete_reload(input)?;
        let Stored { kept, trial, setback } = &input.layers.stored;
        let ledger = &input.site.ledger;
        let wanted = ledger.wanted_layer();
        let serial = wanted.serial;
        let at = |state, why: &str| Continue(Attempt::new(serial, state, why));
        if let Some(trial) = trial {
            return Continue(Attempt::new(trial.layer.serial, Stage::Trying, ""));
        }
        if kept.serial == serial || ledger.predates(kept) {
            return at(Stage::Kept, "");
        }
        if kept.text == wanted.text && input.layers.suspended.is_none() {
            return perform([Action::Keep(wanted)]);
        }
        let setback = setback.as_ref().filter(|it| it.serial == serial);
        if let Some(setback) = setback
            && let Some((state, why)) = self.judge(input, setback.clone())?
        {
            return at(state, &why);
        }
        let is_new = serial != ledger.config().serial;
        if is_updating || is_new && !input.site.is_next(Lane::Settings, serial) {
            return at(Stage::Waiting, "");
        }
        at(Stage::Waiting, &self.start(input, wanted, setback.map_or(0, |it| it.interruptions))?)
    }

    /// Returns `None` if the layer gets another attempt now.
    fn judge(&mut self, input: &Input, setback: Setback) -> Flow<Option<(Stage, String)>> {
        Continue(match (setback.cause, setback.interruptions) {
            (Cause::Unconfirmed, _) => {
                let Event::Probed(reached) = &input.event else {
                    return perform([Action::Probe(None)]);
                };
                let cause = if reached.is_ok() { Cause::Layer } else { Cause::Link };
                return perform([Action::SetBack(Setback { cause, ..setback })]);
            }
            (Cause::Layer, _) => Some((Stage::Failed, setback.why)),
            (_, count @ INTERRUPTIONS_MAX..) => {
                Some((Stage::Failed, format!("{}, {count} times", setback.why)))
            }
            // A third crash in quick succession would put the old settings into safe mode.
            (Cause::Interruption, 2) => {
                let rested = input.now - *self.resting_since.get_or_insert(input.now);
                let rests = rested < input.policy().confirm_within * 11 / 10;
                rests.then_some((Stage::Waiting, setback.why))
            }
            _ => None,
        })
    }

    /// Begins a trial, or returns the obstacle.
    fn start(&mut self, input: &Input, layer: Layer, interruptions: u32) -> Flow<String> {
        let site = input.site;
        let serial = layer.serial;
        let offline = Continue("the centre cannot be reached".into());
        match &input.event {
            Event::Due => perform([Action::Check(layer)]),
            Event::Refused(why) => {
                let why = why.clone();
                let setback = Setback { serial, interruptions, cause: Cause::Layer, why };
                perform([Action::SetBack(setback)])
            }
            Event::Probed(reached) if self.probes.note(input.now, reached.clone()).is_ok() => {
                self.proof = Proof::default();
                let settings = Some(Attempt::new(serial, Stage::Trying, ""));
                let excused = proof::troubles(input);
                perform([
                    Action::Publish(Member { settings, is_busy: true, ..site.own() }),
                    Action::Begin(Trial { layer, interruptions, excused, is_armed: false }),
                    Action::Apply,
                ])
            }
            Event::Probed(_) => offline,
            _ if self.probes.admit(input.now, input.policy().confirm_within / 4).is_err() => {
                offline
            }
            // A trial proves nothing while the link is down. A restored card may need the layer.
            _ => match site.take_turn(Lane::Settings)? {
                Some(obstacle) => Continue(obstacle),
                None => perform([Action::Probe(Some(layer))]),
            },
        }
    }
}

/// Handles the result of applying a layer on trial, or the old one after it.
fn complete_reload(input: &Input) -> Flow {
    match (&input.event, input.layers.stored.trial.is_some()) {
        (Event::Applied(Ok(true)), true) => perform([Action::Arm, Action::Restart]),
        (Event::Applied(Err(why)) | Event::Refused(why), true) => {
            go_back(Cause::Layer, why.clone())
        }
        (Event::Applied(Ok(false)), false) => perform([Action::EndGuard]),
        (Event::Applied(_), false) => perform([Action::Restart]),
        _ => Continue(()),
    }
}

fn go_back(cause: Cause, why: String) -> Flow {
    perform([Action::Abandon(cause, why), Action::Apply])
}
