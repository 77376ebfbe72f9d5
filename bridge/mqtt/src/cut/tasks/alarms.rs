//! Turns the results of the alarms that run here during a cut into commands.
//!
//! | a command | during the cut | at the merge |
//! |---|---|---|
//! | its entry | is in the local log, with its receivers | is [listed](crate::commands::heard) |
//! | its retained copy | is in the local store | is dropped |
//!
//! Neither enters the site. Its queries process the merged readings, so they alone decide what its
//! topics hold, what stays retained, and what the other gateways' devices get.

use super::{current_cut, with_alone};
use crate::commands::heard::CommandId;
use crate::cut::merge::topic_of;
use crate::delivery::{Message, each_record, entry, header_of};
use crate::encoding::WAITING;
use crate::hub::Hub;
use crate::mode::EntryLog;
use crate::net::context::Context;
use crate::rules::Written;
use crate::waiting::{self, Destination};
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;
use weir_client::{Dating, Error, LocalResult, headers};
use weir_protocol::batch::Record;
use weir_protocol::local;

/// The number of commands in each generation of [`Issued`].
const ISSUED_MAX: usize = 10_000;

/// The newest commands of a cut from before the gateway's last start. The alarms compute them
/// again, since they keep no state of their own.
#[derive(Default)]
struct Issued([HashSet<CommandId>; 2]);

/// The topic into which a record of the local store is merged, or encoded later.
pub fn destination_of(record: &Record<'_>) -> Option<String> {
    let topic = topic_of(record)?;
    match waiting::is_queue(topic) {
        true => Some(Destination::decode(header_of(record, WAITING)?)?.topic),
        false => Some(topic.into()),
    }
}

/// Whether an entry or a retained copy in the local store is the command of an alarm.
pub(crate) fn is_from_alarm(record: &Record) -> bool {
    header_of(record, headers::DOWNLINK_FROM).is_some()
}

/// Sends the results of alarms forever.
pub(crate) async fn run(context: Rc<Context>) {
    let link = context.peek().counters().alarms().clone();
    let mut known = None;
    let mut issued = Issued::default();
    loop {
        let result = link.receive().await;
        let cut = link.cut().filter(|cut| Some(cut.id) == result.cut);
        if std::mem::replace(&mut known, cut) != cut {
            issued = Issued::default();
            if cut.is_some_and(|cut| cut.is_resumed) {
                issued.load(&context).await.unwrap_or_else(|error| log::debug!("mqtt: {error}"));
            }
        }
        let may_write = |hub: &mut Hub| {
            let log = hub.ingest().log();
            !hub.mode().holds_messages() && hub.ingest().has_capacity(log)
        };
        context.until(&may_write).await;
        send(&context, &result, &issued);
    }
}

fn send(context: &Context, result: &LocalResult, issued: &Issued) {
    let LocalResult { cut, topic, timestamp, dating, key, value } = result;
    let downlinks = context.peek().delivery().downlinks().clone();
    let Some(downlink) = downlinks.of(topic) else { return };
    let written = Written { key: key.as_deref(), value: value.as_deref(), headers: &[] };
    let mut name = String::new();
    // The site counts and reports a result without a valid topic.
    if !downlink.mqtt_topic(topic, &written, &mut name) {
        return;
    }
    let mut properties = Vec::new();
    let flags = (downlink.qos, downlink.retain);
    let message = Message::written(&written, *timestamp, &name, flags, &mut properties);
    let Some(message) = message.map(|it| Message { stored_in: Some(topic), ..it }) else { return };
    let is_due = with_alone(context, |alone| {
        cut.is_none_or(|id| id == alone.cut().id) && alone.offset_before_cut(&message).is_none()
    });
    let is_in_site = context.peek().mode().entry_log() == EntryLog::Site;
    if is_due == Some(true) && !issued.has(&message) {
        context.hub().pipeline().command_alone(message, dating.map(Dating::text).as_deref());
    } else if cut.is_none() && is_in_site {
        context.hub().pipeline().command_in_site(message);
    }
}

impl Issued {
    async fn load(&mut self, context: &Context) -> Result<(), Error> {
        let mut next = current_cut(context)?.starts.log;
        let end = context.peek().delivery().log_end();
        while next < end {
            let fetched = context.store().read(local::LOG, next, Duration::ZERO).await?;
            let after = each_record(&fetched, next, |_, record, _| {
                let command = record.value.filter(|_| is_from_alarm(record));
                let Some(command) = command.and_then(entry::decode) else { return };
                if self.0[0].len() >= ISSUED_MAX {
                    self.0[1] = std::mem::take(&mut self.0[0]);
                }
                self.0[0].insert(CommandId::of(&command));
            });
            next = if after > next { after } else { end };
        }
        Ok(())
    }

    fn has(&self, command: &Message) -> bool {
        self.0.iter().any(|generation| generation.contains(&CommandId::of(command)))
    }
}
