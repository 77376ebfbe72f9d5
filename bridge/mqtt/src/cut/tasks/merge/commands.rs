//! Lists the [receivers](crate::commands::heard) of the commands that alarms have sent in a cut.

use super::turn;
use crate::commands::heard::{CommandId, Receipts};
use crate::cut::Mark;
use crate::cut::tasks::alarms::is_from_alarm;
use crate::delivery::{Delivery, entry, header_of};
use crate::net::context::Context;
use std::collections::VecDeque;
use weir_client::{Correction, Dating, Error, headers, record_timestamp};
use weir_packet::slab::Key;
use weir_protocol::batch::{Header, Record};
use weir_protocol::small::SmallSet;

/// The number of commands whose receivers are looked up again in each pass.
const OPEN_MAX: usize = 200;

pub(super) struct Commands {
    receipts: Receipts,
    has_changed: bool,
    /// The newest commands. A session that is offline may still get them during the merge.
    open: VecDeque<Command>,
    /// The subscribers that continue at another gateway.
    moved: SmallSet<Key>,
}

struct Command {
    id: CommandId,
    topic: String,
    offset: i64,
    time_ms: i64,
    is_retained: bool,
    /// The clients and shared subscriptions that were connected when it was sent.
    connected: Vec<u64>,
}

impl Commands {
    /// The notices must have been read. The cut began at `log_from` in the site's delivery log.
    pub fn new(context: &Context, log_from: i64) -> Commands {
        let node = context.peek().ingest().node();
        let receipts = context.peek().delivery().commands().heard().of(node).for_cut(log_from);
        Commands { receipts, has_changed: false, open: VecDeque::new(), moved: SmallSet::default() }
    }

    pub fn set_moved(&mut self, moved: &SmallSet<Key>) {
        self.moved.clone_from(moved);
    }

    /// Notes an entry of the local log.
    pub fn note(&mut self, context: &Context, entry: (&Header, &Record, i64), by: Correction) {
        let (batch, record, offset) = entry;
        let Some(message) = record.value.filter(|_| is_from_alarm(record)).and_then(entry::decode)
        else {
            return;
        };
        let time = by.redate(message.time, Dating::of(record));
        let connected = header_of(record, headers::LOCAL_GROUPS).unwrap_or_default();
        self.open.push_back(Command {
            id: CommandId { time, ..CommandId::of(&message) },
            topic: message.topic.into(),
            offset,
            time_ms: time.min(by.apply(record_timestamp(batch, record.timestamp_delta))),
            is_retained: message.retain,
            connected: Mark::receivers(&String::from_utf8_lossy(connected)).collect(),
        });
        if self.open.len() > OPEN_MAX
            && let Some(oldest) = self.open.pop_front()
        {
            self.has_changed |=
                oldest.list(context.peek().delivery(), &self.moved, &mut self.receipts);
        }
    }

    /// Returns when the site has the list.
    pub async fn announce(&mut self, context: &Context) -> Result<(), Error> {
        let Some(receipts) = self.update(context) else { return Ok(()) };
        let (key, value) = context.peek().notices().receipts_record(&receipts);
        turn::produce(context, &key, &[Some(&value)]).await
    }

    /// Adds the receivers since the last pass. Call it right before the hub returns to the site.
    pub fn finish(mut self, context: &Context) {
        // A long merge may have outlasted the list's time for retained commands.
        self.has_changed |= !self.open.is_empty();
        if let Some(receipts) = self.update(context) {
            context.hub().notices().write_receipts(&receipts);
        }
    }

    /// Applies the list here, and returns it, if it has changed.
    fn update(&mut self, context: &Context) -> Option<Receipts> {
        for command in &self.open {
            self.has_changed |=
                command.list(context.peek().delivery(), &self.moved, &mut self.receipts);
        }
        let receipts = std::mem::take(&mut self.has_changed)
            .then(|| self.receipts.publish(context.site_ms()))?;
        let node = context.peek().ingest().node();
        context.peek().delivery().commands().heard().set(node, receipts.clone());
        Some(receipts)
    }
}

impl Command {
    /// Adds its receivers to a list, and returns whether any is new. The state of a subscriber that
    /// is still here counts for more than its connection back then.
    fn list(&self, delivery: &mut Delivery, moved: &SmallSet<Key>, list: &mut Receipts) -> bool {
        let here = delivery.receivers((&self.topic, self.offset), self.is_retained, moved);
        let gone = self.connected.iter().filter(|it| !here.contains_key(*it));
        let mut has_new = false;
        for receiver in gone.chain(here.iter().filter(|it| *it.1).map(|it| it.0)) {
            has_new |= list.add(self.id, *receiver, self.time_ms);
        }
        has_new
    }
}
