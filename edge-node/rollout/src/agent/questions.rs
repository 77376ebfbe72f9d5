//! Decides which questions this gateway works on, and when the site's outcome is complete.
//!
//! | state of a question | event | actions | next |
//! |---|---|---|---|
//! | waiting | it is the oldest of its kind | start its job | running |
//! | running | a trial, a reload, a failover or a restart | drop the job | waiting |
//! | running | the job has ended | publish its reply | answered |
//! | waiting, running | it has expired, unless it is a pull | | answered |
//! | answered | the other gateways have too, if each is asked | send the outcome, save | removed |

use super::ledger::Asked;
use super::site::{Member, SiteState};
use super::step::{Action, Flow, Input, perform};
use crate::outcome::Reply;
use std::ops::ControlFlow::Continue;
use std::time::{Duration, Instant};

/// The time for which the first gateway waits for the others after its own answer. One with release
/// 0.4, or without a link, never answers.
const OTHERS_WITHIN: Duration = Duration::from_secs(120);

/// The reply of a job that has ended, and its traffic.
#[derive(Clone)]
pub struct Answered {
    pub reply: Reply,
    pub bytes: u64,
}

/// Finds the questions whose outcome is complete.
#[derive(Default)]
pub struct Collector {
    /// The question that this gateway has answered before the others, and when.
    waiting: Option<(u64, Instant)>,
}

/// This gateway's part. Settings on trial may lead to another cluster.
pub fn work(input: &Input, is_on_trial: bool) -> Flow {
    let (site, mut own) = (input.site, input.site.own());
    let is_due = |asked: &&Asked| match asked.question.is_for_each_gateway() {
        true => !own.answers.contains_key(&asked.serial),
        false => site.is_first() && any_answer(site, asked).is_none(),
    };
    let due = site.ledger.questions.current().filter(is_due).filter(|_| !is_on_trial);
    let due: Vec<Asked> = due.cloned().collect();
    if !input.jobs.iter().map(|(asked, _)| *asked).eq(&due) {
        return perform([Action::Answer(due)]);
    }
    let ended = input.jobs.iter().find_map(|(asked, it)| Some((asked.serial, it.clone()?)));
    let Some((serial, Answered { reply, bytes })) = ended else { return Continue(()) };
    let waiting = site.ledger.questions.waiting();
    own.answers.retain(|serial, _| waiting.iter().any(|it| it.serial == *serial));
    own.answers.insert(serial, reply);
    let downloaded_bytes = own.downloaded_bytes + if site.is_first() { 0 } else { bytes };
    perform([Action::Publish(Member { downloaded_bytes, ..own })])
}

impl Collector {
    /// `now_ms` is the centre's time.
    pub fn next<'s>(&mut self, input: &Input<'s>, now_ms: i64) -> Option<(&'s Asked, Vec<Reply>)> {
        let site = input.facts.site;
        site.ledger.questions.waiting().iter().find_map(|asked| {
            let is_expired = now_ms > asked.expires_ms && !asked.question.is_pull();
            let expired = is_expired.then(|| Err("it expired before the site answered".into()));
            let replies = match asked.question.is_for_each_gateway() {
                true => self.of_each(site, asked, input.now),
                false => any_answer(site, asked).map(|reply| vec![reply.clone()]),
            };
            let verdict = || Some(vec![Reply::new(site.node, asked.verdict.clone().or(expired)?)]);
            Some((asked, replies.or_else(verdict)?))
        })
    }

    fn of_each(&mut self, site: &SiteState, asked: &Asked, now: Instant) -> Option<Vec<Reply>> {
        let answer = |node: &i32| site.members.get(node)?.answers.get(&asked.serial).cloned();
        answer(&site.node)?;
        self.waiting.take_if(|(serial, _)| *serial != asked.serial);
        let is_late = now - self.waiting.get_or_insert((asked.serial, now)).1 >= OTHERS_WITHIN;
        let reply = |node: &i32| {
            let why = match answer(node) {
                Some(reply) => return Some(reply),
                None if !site.online.contains(node) => "the gateway is offline",
                None if !site.members.contains_key(node) => "the gateway takes no orders",
                None if is_late => "the gateway has not answered",
                None => return None,
            };
            Some(Reply::new(*node, Err(why.into())))
        };
        site.all.iter().map(reply).collect()
    }
}

fn any_answer<'s>(site: &'s SiteState, asked: &Asked) -> Option<&'s Reply> {
    site.members.values().find_map(|member| member.answers.get(&asked.serial))
}
