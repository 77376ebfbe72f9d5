//! Hands each command to the gateways that are to run it, and sends the outcomes of commands and
//! questions to the centre.
//!
//! The site first notes the command's serial in a consumer group at the centre. A restored or
//! replaced card, which has forgotten the command, finds it there. Kafka keeps the note for a week,
//! and no command is valid for longer.

use super::ledger::{OrderLedger, Queued};
use super::questions::Collector;
use super::site::SiteState;
use super::step::{Action, Event, Flow, Input, Request, Retry, perform};
use crate::Result;
use crate::order::Command;
use crate::outcome::{Outcome, Reply};
use std::ops::ControlFlow::Continue;

/// | state of the oldest command | event | actions | next |
/// |---|---|---|---|
/// | queued | the centre has no note of it | write the note, save | assigned |
/// | queued | it has expired, or another run has noted it | send a failure | sent |
/// | assigned | each gateway has replied, or cannot | send the replies | sent |
/// | sent | | save | removed |
#[derive(Default)]
pub struct Dispatch {
    retry: Retry,
    has_requested_report: bool,
    /// The last command that this run has found unnoted, and so may note again.
    noting: u64,
    questions: Collector,
}

impl Dispatch {
    pub fn step(&mut self, input: &Input) -> Flow<Result<()>> {
        let site = input.site;
        match &input.event {
            Event::Refused(why) => return Continue(self.retry.note(input.now, Err(why.clone()))),
            Event::Done => return Continue(self.retry.note(input.now, Ok(()))),
            Event::Sent(Outcome { serial, command, replies, .. }) => {
                for Reply { gateway, message, .. } in replies {
                    log::info!(
                        "orders: order {serial}, {command}, on gateway {gateway}: {message}"
                    );
                }
                return perform([site.changed(|it| remove(it, *serial, command))]);
            }
            _ => {}
        }
        let is_idle = site.ledger.commands.is_empty() && site.ledger.questions.waiting().is_empty();
        let Some((fleet, _)) = input.config.reporting().filter(|_| !is_idle) else {
            return Continue(Ok(()));
        };
        // A report yields the site's key and the centre's time.
        let Some(now_ms) = input.true_ms.filter(|_| input.has_key) else {
            if !std::mem::replace(&mut self.has_requested_report, true) {
                input.request_report();
            }
            return Continue(Err("a command waits until a report tells the centre's time".into()));
        };
        if let Err(why) = self.retry.admit(input.now, fleet.interval) {
            return Continue(Err(why));
        }
        let send = |serial, command: &str, replies| {
            let (site, command) = (fleet.name.clone(), command.into());
            perform([Action::Centre(Request::Send(Outcome { site, serial, command, replies }))])
        };
        if let Some((asked, replies)) = self.questions.next(input, now_ms) {
            return send(asked.serial, asked.question.name(), replies);
        }
        let Some(queued) = site.ledger.commands.first() else { return Continue(Ok(())) };
        match self.advance(input, queued, now_ms)? {
            Some(replies) => send(queued.serial, queued.command.name(), replies),
            None => Continue(Ok(())),
        }
    }

    /// Returns the replies to a command, once they are complete.
    fn advance(&mut self, input: &Input, queued: &Queued, now_ms: i64) -> Flow<Option<Vec<Reply>>> {
        let (site, serial) = (input.site, queued.serial);
        let is_expired = now_ms > queued.expires_ms;
        let failed = |why: &str| Some(vec![Reply::new(site.node, Err(why.into()))]);
        Continue(match input.event {
            _ if !queued.gateways.is_empty() => collect(site, queued, is_expired),
            _ if is_expired => failed("it expired before the site could run it"),
            Event::Noted(noted) if noted >= Some(serial) && self.noting != serial => {
                failed("the site took it before a power cut or a restore, and does not repeat it")
            }
            Event::Noted(_) => {
                self.noting = serial;
                let gateways = match queued.command {
                    Command::Restart | Command::Acknowledge { .. } | Command::Diagnostics => {
                        site.present.clone()
                    }
                    _ => vec![site.node],
                };
                let assign = site.changed(|it| it.commands[0].gateways = gateways);
                let note = Request::WriteNote(serial, site.ledger.position.offset);
                return perform([Action::Centre(note), assign]);
            }
            _ => return perform([Action::Centre(Request::ReadNote)]),
        })
    }
}

/// A command and a question can have the same serial.
fn remove(ledger: &mut OrderLedger, serial: u64, name: &str) {
    let is_sent = |it: &Queued| it.serial == serial && it.command.name() == name;
    match ledger.commands.iter().position(is_sent) {
        Some(at) => _ = ledger.commands.remove(at),
        None => ledger.questions.remove(serial),
    }
}

/// Returns `None` while a gateway may still reply.
fn collect(site: &SiteState, queued: &Queued, is_expired: bool) -> Option<Vec<Reply>> {
    let reply = |node: &i32| {
        let member = site.members.get(node);
        let started = member.filter(|it| it.command == queued.serial);
        let why = match started {
            Some(member) if member.reply.is_some() => return member.reply.clone(),
            _ if !site.present.contains(node) => "the gateway is offline",
            None if member.is_none() => "the gateway takes no orders",
            None if is_expired => "it expired before the gateway could run it",
            _ => return None,
        };
        Some(Reply::new(*node, Err(why.into())))
    };
    queued.gateways.iter().map(reply).collect()
}
