//! Connection state that is rarely or only briefly needed.

use super::oversize::Oversize;
use crate::rare::Empty;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Waker;
use std::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Extras {
    /// Index of the source, if this is an outgoing connection to another broker.
    pub source: Option<usize>,
    /// Incoming topic aliases (MQTT 5), indexed by alias minus 1.
    pub aliases: Vec<Option<Rc<str>>>,
    /// Outgoing topic aliases, by topic.
    pub(super) given_aliases: BTreeMap<Box<str>, u16>,
    /// Total size of the large messages that the client has not read yet.
    pub large_bytes: usize,
    /// Bytes that went straight to the socket, and are not in the statistics yet.
    pub(super) sent_bytes: usize,
    /// Time until which its CONNECT is delayed because of a duplicate client identifier.
    pub slowed_until: Option<Instant>,
    /// Time until which its login response is delayed because of failed logins.
    pub login_paused_until: Option<Instant>,
    /// The sync that its SUBSCRIBE waits for; 0 if there is none.
    pub sync: u64,
    /// Memory reserved for a packet that is incomplete or blocked.
    pub partial_bytes: usize,
    /// An oversized packet that is being received.
    pub oversize: Option<Box<Oversize>>,
    /// Buffered input, such as the start of an incomplete packet.
    pub(super) kept: Vec<u8>,
    /// The task that waits for the client to hang up.
    pub lingering: Option<Waker>,
    /// Set from its CONNECT until that is accepted.
    pub applicant: Option<Box<Applicant>>,
}

/// The names in a client's CONNECT. They are unverified, and only used to report a rejection.
#[derive(Debug)]
pub(crate) struct Applicant {
    pub client_id: Rc<str>,
    pub user: Option<Box<str>>,
}

impl Extras {
    pub(super) fn is_empty(&self) -> bool {
        // A pattern without `..`, so that a new field cannot be forgotten.
        matches!(
            self,
            Extras {
                source: None,
                aliases,
                given_aliases,
                large_bytes: 0,
                sent_bytes: 0,
                slowed_until: None,
                login_paused_until: None,
                sync: 0,
                partial_bytes: 0,
                oversize: None,
                kept,
                lingering: None,
                applicant: None,
            } if aliases.is_empty() && given_aliases.is_empty() && kept.is_empty()
        )
    }
}

impl Empty for Extras {
    const EMPTY: &'static Extras = &Extras {
        source: None,
        aliases: Vec::new(),
        given_aliases: BTreeMap::new(),
        large_bytes: 0,
        sent_bytes: 0,
        slowed_until: None,
        login_paused_until: None,
        sync: 0,
        partial_bytes: 0,
        oversize: None,
        kept: Vec::new(),
        lingering: None,
        applicant: None,
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Connection;

    #[test]
    fn a_connection_is_small_and_has_extras_only_while_it_needs_them() {
        assert!(size_of::<Connection>() <= 280, "{} bytes", size_of::<Connection>());
        let mut connection = Connection::new(Instant::now(), false, "".into());
        assert!(connection.take_kept().is_empty() && connection.extras.existing().is_none());
        connection.keep(vec![0x30]);
        connection.shrink();
        assert_eq!(connection.take_kept(), [0x30]);
        connection.keep(Vec::new());
        assert!(connection.extras.existing().is_none());

        connection.given_aliases_max = 1;
        assert_eq!(connection.alias("a"), Some((1, false)));
        connection.shrink();
        assert_eq!(connection.alias("a"), Some((1, true)));
    }
}
