//! The modes of the broker, and every decision that depends on them.

mod in_site;

pub(crate) use in_site::{FROZEN_FROM, InSite};

use crate::clock::{Clock, Reading, time_at};
use crate::cut::Offsets;
use crate::cut::alone::Alone;
use crate::ingest::{AckToken, Ingest};
use crate::notices::Notices;
use crate::session::{Checks, Session, SessionStore};
use std::time::Instant;
use weir_client::LocalNode;
use weir_packet::Incoming;
use weir_packet::slab::Key;
use weir_packet::sparkplug::certificate_of;
use weir_protocol::batch::Record;
use weir_protocol::types::NodeId;

/// The gateway's relation to other gateways. Other code never asks which mode this is, but what to
/// do:
///
/// | question | standalone | in a site | alone |
/// |---|---|---|---|
/// | Which [clock](Mode::clock) dates an entry? | its own | the site's | the site's, running on |
/// | [Where](Mode::entry_log) is an entry written? | its own log | the site's | the local store |
/// | [Which](Mode::needs_entry) messages may need one? | any | those in the notices | any |
/// | [When](Mode::reads_entries_back) is it delivered? | at once | when read back | at once |
/// | May it [share](Mode::shares_requests) a request with its retained copy? | yes | no | yes |
/// | Does a publish [wait](Mode::waits_for_room) for a slow subscriber? | yes | no | no |
/// | When is it [acknowledged](Mode::holds_acknowledgements)? | durable | durable | merged¹ |
/// | How is QoS 0 [flushed](Mode::qos_0_token)? | lazily | within the budget | the same |
/// | Where are partitions [read](Mode::local_starts)? | at the node | at their leaders | locally |
/// | Does it [write notices, trim and run sources](Mode::coordinates)? | yes | yes | no |
/// | Do other gateways [read its notices](Mode::exchanges_notices)? | no | yes | after the merge |
/// | Can a client be [at another gateway](Mode::clients_roam)? | no | yes | yes |
/// | Does it [announce](Mode::announces_clients) its clients? | no | yes | no |
/// | Must it check for [adoptions](Mode::knows_of_adoptions)? | no | after an absence | no |
/// | Can a session [diverge](Mode::sessions_may_diverge)? | after a cut | after a cut | yes |
/// | Can another gateway [take over](Mode::hands_over_tasks) its feeds? | no | yes | yes |
/// | Can the network [hide its topics](Mode::may_be_cut_off)? | no | yes | yes |
/// | Does a read-only card [hide them](Mode::is_isolated)? | no | yes | no |
///
/// ¹ With `mqtt.acknowledge_alone`, when it is durable in the local store.
///
/// [`crate::cut::tasks::alone`] decides when the mode changes.
#[derive(Debug)]
pub(crate) enum Mode {
    Standalone,
    InSite(InSite),
    /// With the site to which it returns. A gateway that has become standalone before its last cut
    /// was merged has none. It merges the cut into its own topics, and answers the questions about
    /// other gateways as a standalone one does.
    Alone(Box<Alone>, Option<InSite>),
}

/// The log to which the entries of published messages are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryLog {
    /// Only this gateway writes it, and only for the subscribers that need an entry.
    Own,
    Site,
    /// The local store. Every message gets an entry, in case the site needs one.
    Local,
}

/// The changes of mode.
impl Mode {
    pub fn new(node: &dyn LocalNode) -> Mode {
        match node.is_standalone() {
            true => Mode::Standalone,
            false => Mode::InSite(InSite::default().with_time(node.site().time)),
        }
    }

    pub fn leave(&mut self, alone: Alone) {
        *self = Mode::Alone(Box::new(alone), self.site().map(std::mem::take));
    }

    /// Ends a cut, with a new reading of the site's clock. Returns the state of the cut.
    pub fn rejoin(&mut self, time: Option<Reading>) -> Option<Box<Alone>> {
        let site = self.site().map(|site| std::mem::take(site).with_time(time));
        match std::mem::replace(self, site.map_or(Mode::Standalone, Mode::InSite)) {
            Mode::Standalone | Mode::InSite(_) => None,
            Mode::Alone(alone, _) => Some(alone),
        }
    }

    /// The state of the current cut, for the code that begins, merges and ends it.
    pub fn alone(&mut self) -> Option<&mut Alone> {
        match self {
            Mode::Standalone | Mode::InSite(_) => None,
            Mode::Alone(alone, _) => Some(alone),
        }
    }

    /// The state of the site, for the same code.
    pub fn site(&mut self) -> Option<&mut InSite> {
        match self {
            Mode::Standalone | Mode::Alone(_, None) => None,
            Mode::InSite(site) | Mode::Alone(_, Some(site)) => Some(site),
        }
    }

    fn as_alone(&self) -> Option<&Alone> {
        match self {
            Mode::Standalone | Mode::InSite(_) => None,
            Mode::Alone(alone, _) => Some(alone),
        }
    }

    /// Whether it belongs to a site, even if it is cut off from it.
    fn has_site(&self) -> bool {
        matches!(self, Mode::InSite(_) | Mode::Alone(_, Some(_)))
    }

    fn is_in_site(&self) -> bool {
        matches!(self, Mode::InSite(_))
    }
}

/// Messages.
impl Mode {
    /// Dates an event for the delivery log, the retained messages and the sessions. On a site all
    /// gateways use one clock, so that an expiry counts elapsed time whichever of them checks it.
    pub fn clock(&self, clock: Clock) -> Clock {
        Clock { wall_ms: self.reading().map_or(clock.own_ms, |it| time_at(it, clock.now)), ..clock }
    }

    /// The time of an earlier event, by the same clock.
    pub fn time_at(&self, at: Instant, clock: Clock) -> i64 {
        time_at(self.reading().unwrap_or((clock.now, clock.own_ms)), at)
    }

    /// The header that lets a merge correct a timestamp of this gateway's own clock.
    pub fn dating(&self, clock: Clock) -> Option<String> {
        Some(self.as_alone()?.unchecked_clock()?.dating(clock.own_ms, clock.wall_ms).text())
    }

    fn reading(&self) -> Option<Reading> {
        match self {
            Mode::Standalone => None,
            Mode::InSite(site) => site.time(),
            Mode::Alone(alone, _) => Some(alone.since()),
        }
    }

    /// The time of a session's will, unless that is the present. During a cut it must be older than
    /// anything that the client has published at another gateway since.
    pub fn will_time(&self, session: &Session) -> Option<i64> {
        let since_ms = self.as_alone()?.cut().since_ms;
        Some(if session.seen_ms == 0 { since_ms } else { session.seen_ms })
    }

    pub fn entry_log(&self) -> EntryLog {
        match self {
            Mode::Standalone => EntryLog::Own,
            Mode::InSite(_) => EntryLog::Site,
            Mode::Alone(..) => EntryLog::Local,
        }
    }

    pub fn needs_entry(&self, notices: &Notices, topic: &str, now: Instant) -> bool {
        !self.is_in_site() || notices.is_needed(topic, now)
    }

    /// Whether entries are delivered when they are read from the log. Otherwise this gateway knows
    /// each offset in advance, and learns from the Produce responses which are durable.
    pub fn reads_entries_back(&self) -> bool {
        self.is_in_site()
    }

    /// Whether one node stores all partitions, so that the records of a request keep their order.
    pub fn shares_requests(&self) -> bool {
        !self.is_in_site()
    }

    /// Whether a large publish waits briefly for room in a subscriber's queue.
    pub fn waits_for_room(&self) -> bool {
        !self.has_site()
    }

    /// On a site, subscribers wait until retained messages and certificates are stored.
    pub fn qos_0_token(&self, message: &Incoming) -> AckToken {
        match self {
            Mode::Standalone | Mode::Alone(_, None) => AckToken::Lazy,
            _ if message.publish.retain || certificate_of(message.topic).is_some() => {
                AckToken::Untracked
            }
            Mode::InSite(_) | Mode::Alone(_, Some(_)) => AckToken::Patient,
        }
    }

    /// Whether acknowledgements wait for the merge. Clients are sent away meanwhile, so each QoS 1
    /// publish may be a resend.
    pub fn holds_acknowledgements(&self) -> bool {
        self.as_alone().is_some_and(|alone| !alone.acknowledges())
    }

    /// Keeps the acknowledgement of a durable publish if it must wait. Returns whether it must.
    pub fn hold_acknowledgement(&mut self, key: Key, number: u32, now: Instant) -> bool {
        self.alone().is_some_and(|alone| alone.hold(key, number, now))
    }

    /// Whether a client that was sent away has returned with a QoS 1 publish that is stored here.
    pub fn is_resent(&mut self, message: &Incoming) -> bool {
        self.alone().is_some_and(|alone| alone.is_resent(message))
    }

    /// The offset at which subscribers get a resent QoS 2 publish from the site's log.
    pub fn earlier_entry(&mut self, message: &Incoming) -> Option<i64> {
        self.alone()?.take_delivered(message)
    }

    /// Whether new messages wait, so that a merge can catch up with the last ones.
    pub fn holds_messages(&mut self) -> bool {
        self.alone().is_some_and(|alone| alone.merge().holds_messages)
    }

    /// Notes an entry of the site's log, whose publish may be resent here during the next cut.
    pub fn note_entry(&mut self, record: &Record, offset: i64) {
        self.site().into_iter().for_each(|site| site.recent().note(record, offset));
    }

    /// Notes that a subscription has asked for retained messages, in case some are unknown.
    pub fn note_retained_request(&mut self, subscriber: Key, path: &str) {
        self.alone().into_iter().for_each(|alone| alone.note_retained_request(subscriber, path));
    }
}

/// Sessions.
impl Mode {
    /// Whether a client may have its session, or an older connection, at another gateway.
    pub fn clients_roam(&self) -> bool {
        self.has_site()
    }

    /// Whether clients without a stored session are announced, which ends their older connections.
    pub fn announces_clients(&self) -> bool {
        self.is_in_site()
    }

    /// The time since which the process has run without being suspended, if other gateways may have
    /// taken its sessions before that.
    pub fn awake_since(&mut self, now: Instant) -> Option<Instant> {
        match self {
            Mode::Standalone | Mode::Alone(..) => None,
            Mode::InSite(site) => Some(site.awake_since(now)),
        }
    }

    /// Whether it has read what the other gateways did while they may have taken it for lost.
    pub fn knows_of_adoptions(&mut self, checks: &mut Checks, now: Instant) -> bool {
        match self {
            Mode::Standalone | Mode::Alone(..) => true,
            Mode::InSite(site) => {
                site.present_since(now).is_some_and(|at| checks.covers_or_fails(at))
            }
        }
    }

    /// Whether this gateway and another may each have served the same session.
    pub fn sessions_may_diverge(&self, sessions: &SessionStore, now: Instant) -> bool {
        self.as_alone().is_some() || sessions.follows_cut(now)
    }

    /// Notes QoS 2 publishes that their client may have completed at another gateway.
    pub fn abandon(&mut self, session_id: u64, sequences: impl Iterator<Item = u64>) {
        if let Some(alone) = self.alone() {
            alone.abandon(session_id, sequences);
        }
    }
}

/// Topics and tasks.
impl Mode {
    /// The offsets from which the local store continues the internal topics, if they are read there
    /// and from this gateway's replicas.
    pub fn local_starts(&self) -> Option<Offsets> {
        self.as_alone().map(|alone| alone.cut().starts)
    }

    /// Whether it writes notices and claims, trims the log, deletes groups and runs sources.
    pub fn coordinates(&self) -> bool {
        self.as_alone().is_none()
    }

    pub fn writes_notices(&self, ingest: &Ingest) -> bool {
        self.coordinates() && !ingest.is_unwritable(ingest.notices())
    }

    /// Whether its notices tell other gateways which messages to log, and theirs tell it.
    pub fn exchanges_notices(&self) -> bool {
        self.has_site()
    }

    /// Whether a feed or a waiting topic that it serves may pass to another gateway, and back.
    pub fn hands_over_tasks(&self) -> bool {
        self.has_site()
    }

    /// Whether a failed network or another gateway's power cut can keep it from its topics.
    pub fn may_be_cut_off(&self) -> bool {
        self.has_site()
    }

    /// Whether it can reach no partition even to read, as a read-only gateway of a site.
    pub fn is_isolated(&self, ingest: &Ingest) -> bool {
        self.is_in_site() && ingest.is_read_only()
    }

    /// The epoch with which it stores publishes, given the one that the node has `granted`.
    pub fn producer_epoch(&self, node: NodeId, granted: i16) -> i16 {
        if self.has_site() { weir_client::site_epoch(node) } else { granted }
    }
}
