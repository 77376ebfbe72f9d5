//! Connection state that is rarely or only briefly needed.

use super::oversize::Oversize;
use super::{Allowance, ClaimedIdentity, Connection};
use crate::cut::hash;
use std::rc::Rc;
use std::task::Waker;
use std::time::Instant;
use weir_packet::Version;
use weir_packet::lazy_box::Empty;
use weir_protocol::small::SmallMap;

/// The number of topics in [`Extras::resent_states`]. Clients have fewer publishes in flight.
const RESENT_STATES_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Extras {
    /// Index of the source, if this is an outgoing connection to another broker.
    pub source: Option<usize>,
    /// Incoming topic aliases (MQTT 5), indexed by alias minus 1.
    pub incoming_aliases: Vec<Option<Rc<str>>>,
    /// Outgoing topic aliases, by topic.
    pub outgoing_aliases: SmallMap<Box<str>, u16>,
    /// Total size of the large messages that the client has not read yet.
    pub large_bytes: usize,
    /// Bytes that went straight to the socket, and are not in the statistics yet.
    pub sent_bytes: usize,
    /// Time until which its CONNECT is delayed because of a duplicate client identifier.
    pub connect_delayed_until: Option<Instant>,
    /// Time until which its login response is delayed because of failed logins.
    pub login_delayed_until: Option<Instant>,
    /// The sync that its SUBSCRIBE waits for; 0 if there is none.
    pub sync: u64,
    /// Memory reserved for a packet that is incomplete or blocked.
    pub reserved_bytes: usize,
    /// An oversized packet that is being received.
    pub oversize: Option<Box<Oversize>>,
    /// Buffered input, such as the start of an incomplete packet.
    pub input: Vec<u8>,
    /// The task that waits for the client to hang up.
    pub lingering: Option<Waker>,
    /// Set from its CONNECT until that is accepted.
    pub claimed_identity: Option<Box<ClaimedIdentity>>,
    /// A response was withheld during an outage, so the client must reconnect when that ends.
    pub must_reconnect: bool,
    /// The hashes of the topics on which a resent QoS 1 publish may have followed a newer one.
    pub resent_states: Vec<u64>,
    /// The limits from before a reload lowered them.
    pub kept_allowance: Option<Allowance>,
}

impl Connection {
    /// Returns the index of the source, if this is an outgoing connection to another broker.
    pub fn source(&self) -> Option<usize> {
        self.extras.source
    }

    /// Keeps limits that are being lowered, since MQTT cannot tell a connected client of new ones.
    pub fn keep_allowance(&mut self, mut old: Allowance) {
        if self.is_new() {
            return;
        }
        // Other peers were not told this limit, and are not disconnected for a larger publish.
        if self.version != Some(Version::V5) || self.source().is_some() {
            old.packet_bytes_max = 0;
        }
        self.extras.kept_allowance = Some(self.kept_allowance().map_or(old, |it| it.max(old)));
    }

    pub fn kept_allowance(&self) -> Option<Allowance> {
        self.extras.kept_allowance
    }

    /// Returns the topic for which the client has defined an alias, which must not be 0.
    pub fn incoming_alias(&self, alias: u16) -> Option<Rc<str>> {
        self.extras.incoming_aliases.get(usize::from(alias) - 1)?.clone()
    }

    /// Defines or redefines one of the client's aliases, which must not be 0.
    pub fn define_incoming_alias(&mut self, alias: u16, topic: &str) {
        let (aliases, at) = (&mut self.extras.incoming_aliases, usize::from(alias) - 1);
        if aliases.len() <= at {
            aliases.resize(at + 1, None);
        }
        aliases[at] = Some(topic.into());
    }

    /// Returns the outgoing alias of a topic, and whether the client already knows it. Returns
    /// `None` if the client accepts no more aliases.
    pub fn outgoing_alias(&mut self, topic: &str) -> Option<(u16, bool)> {
        let max = self.limits.outgoing_aliases_max();
        if max == 0 {
            return None;
        }
        let aliases = &mut self.extras.outgoing_aliases;
        if let Some(alias) = aliases.get(topic) {
            return Some((*alias, true));
        }
        let next = aliases.len() as u16 + 1;
        (next <= max).then(|| {
            aliases.insert(topic.into(), next);
            (next, false)
        })
    }

    /// Returns the number of the sync that its SUBSCRIBE waits for, or 0 if there is none.
    pub fn awaited_sync(&self) -> u64 {
        self.extras.sync
    }

    pub fn must_reconnect(&self) -> bool {
        self.extras.must_reconnect
    }

    /// Notes that a response is withheld. MQTT repeats an exchange only on a new connection.
    pub fn require_reconnect(&mut self) {
        self.extras.must_reconnect = true;
    }

    /// Notes that a resent QoS 1 publish has become the last or the retained message of a topic.
    pub fn note_resent_state(&mut self, topic: &str) {
        let states = &mut self.extras.resent_states;
        states.drain(..states.len().saturating_sub(RESENT_STATES_MAX - 1));
        states.push(hash(&[topic.as_bytes()]));
    }

    pub fn has_resent_state(&self, topic: &str) -> bool {
        self.extras.resent_states.contains(&hash(&[topic.as_bytes()]))
    }

    pub fn await_sync(&mut self, number: u64) {
        self.extras.sync = number;
    }

    pub fn finish_sync(&mut self) {
        if let Some(extras) = self.extras.existing() {
            extras.sync = 0;
        }
    }
}

impl Extras {
    pub fn is_empty(&self) -> bool {
        // A pattern without `..`, so that a new field cannot be forgotten.
        matches!(
            self,
            Extras {
                source: None,
                incoming_aliases,
                outgoing_aliases,
                large_bytes: 0,
                sent_bytes: 0,
                connect_delayed_until: None,
                login_delayed_until: None,
                sync: 0,
                reserved_bytes: 0,
                oversize: None,
                input,
                lingering: None,
                claimed_identity: None,
                must_reconnect: false,
                resent_states,
                kept_allowance: None,
            } if incoming_aliases.is_empty()
                && outgoing_aliases.is_empty()
                && input.is_empty()
                && resent_states.is_empty()
        )
    }
}

impl Empty for Extras {
    const EMPTY: &'static Extras = &Extras {
        source: None,
        incoming_aliases: Vec::new(),
        outgoing_aliases: SmallMap::new(),
        large_bytes: 0,
        sent_bytes: 0,
        connect_delayed_until: None,
        login_delayed_until: None,
        sync: 0,
        reserved_bytes: 0,
        oversize: None,
        input: Vec::new(),
        lingering: None,
        claimed_identity: None,
        must_reconnect: false,
        resent_states: Vec::new(),
        kept_allowance: None,
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Limits;

    #[test]
    fn a_connection_is_small_and_has_extras_only_while_it_needs_them() {
        assert!(size_of::<Connection>() <= 320, "{} bytes", size_of::<Connection>());
        let mut connection = Connection::new(Instant::now(), false, "".into());
        assert!(connection.take_input().is_empty() && connection.extras.existing().is_none());
        connection.buffer_input(vec![0x30]);
        connection.shrink();
        assert_eq!(connection.take_input(), [0x30]);
        connection.buffer_input(Vec::new());
        assert!(connection.extras.existing().is_none());

        connection.limits = Limits::with_aliases(1);
        assert_eq!(connection.outgoing_alias("a"), Some((1, false)));
        connection.shrink();
        assert_eq!(connection.outgoing_alias("a"), Some((1, true)));
    }
}
