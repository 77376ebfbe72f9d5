//! Decides when this gateway runs a command. It stores the serial first, so none runs twice.

use super::site::{Lane, Member};
use super::step::{Action, Event, Flow, Input, perform};
use crate::order::Command;
use crate::outcome::Reply;
use std::ops::ControlFlow::Continue;

/// | state | event | actions | next |
/// |---|---|---|---|
/// | idle | a command is assigned and has not expired | publish its serial | claimed |
/// | idle | an earlier run has published that serial | publish a reply | idle |
/// | claimed | | run it, or restart | started |
/// | started | it has ended | publish its reply | idle |
#[derive(Default)]
pub struct Commands {
    /// The last command that this run has stored, or has tried to.
    claimed: u64,
    is_started: bool,
}

impl Commands {
    pub fn step(&mut self, input: &Input) -> Flow {
        let site = input.site;
        let own = site.own();
        let queued = site.ledger.commands.first().filter(|it| it.gateways.contains(&site.node));
        let Some(queued) = queued else {
            *self = Commands::default();
            return site.publish(Member { reply: None, ..own });
        };
        let is_restart = queued.command == Command::Restart;
        let reply = |result| {
            let reply = own.reply.clone().or(Some(Reply::new(site.node, result)));
            site.publish(Member { reply, ..site.own() })
        };
        if self.claimed != queued.serial {
            if own.command >= queued.serial {
                return reply(match is_restart {
                    true => Ok("restarted".into()),
                    false => Err("the gateway stopped while it ran the command".into()),
                });
            }
            // A standby may not know the time. The first gateway withdraws what has expired.
            let is_due = matches!(input.event, Event::Due);
            if input.true_ms.map_or(site.is_first(), |now_ms| now_ms > queued.expires_ms)
                || is_restart
                    && (is_due && own.is_busy || site.take_turn(Lane::Settings)?.is_some())
            {
                return Continue(());
            }
            *self = Commands { claimed: queued.serial, is_started: false };
        }
        if own.command != queued.serial {
            return perform([Action::Publish(Member {
                command: queued.serial,
                reply: None,
                ..own
            })]);
        }
        match (input.policy().permit("commands"), &input.event) {
            _ if own.reply.is_some() => Continue(()),
            _ if self.is_started => site.publish(Member { reply: input.reply.clone(), ..own }),
            (Err(why), _) => reply(Err(why)),
            (_, Event::Refused(why)) => reply(Err(why.clone())),
            _ if is_restart => perform([Action::CheckRestart, Action::Restart]),
            _ => {
                self.is_started = true;
                perform([Action::Run(queued.serial, queued.command.clone())])
            }
        }
    }
}
