//! Sessions as they were when the gateway stopped or was cut off: read back from their topic, and
//! from the ends of the partitions that they were publishing to. See [`crate::mqtt::session`].

use super::Hub;
use super::republish::{is_of_source, publisher};
use crate::client::OwnedRecord;
use crate::ingest::{PartitionHandle, Ticket};
use crate::mqtt::headers;
use crate::mqtt::session::{Session, SessionRecord, parse_exchange};
use crate::slab::Key;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

/// What was found: sessions, and publishes of theirs that still wait for a PUBREL.
#[derive(Debug, Default)]
pub(crate) struct Restored {
    /// With their epochs.
    sessions: BTreeMap<String, (Stored, u32)>,
    open: BTreeMap<String, Vec<(u16, u64)>>,
    /// What subscribers were reading.
    topics: BTreeSet<String>,
    /// Records in the sessions' topic.
    records_count: usize,
    /// Some of these records were written before the site was restored from a backup.
    pub is_from_backup: bool,
}

/// A session's record. There may be thousands, so most stay as they came.
#[derive(Debug)]
enum Stored {
    Asleep(Box<[u8]>),
    Awake(Box<SessionRecord>),
}

impl Restored {
    /// Of a single session.
    pub(crate) fn one(client_id: &str, record: SessionRecord) -> Restored {
        let stored = Stored::Awake(Box::new(record));
        let sessions = BTreeMap::from([(client_id.into(), (stored, 0))]);
        Restored { sessions, ..Restored::default() }
    }

    /// Publishes of a client that still wait for a PUBREL.
    pub(crate) fn open_of(&self, client_id: &str) -> Vec<(u16, u64)> {
        self.open.get(client_id).cloned().unwrap_or_default()
    }

    pub(crate) fn session(&mut self, record: &OwnedRecord) {
        self.records_count += 1;
        let key = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok());
        let Some(client_id) = key else { return };
        let Some(value) = record.value.as_deref() else {
            self.sessions.remove(client_id);
            return;
        };
        let Some(session) = SessionRecord::decode(value) else {
            return log::error!("mqtt: the session of \"{client_id}\" cannot be read");
        };
        for topic in session.subscriber.iter().flat_map(|subscriber| subscriber.topics()) {
            if !self.topics.contains(topic) {
                self.topics.insert(topic.into());
            }
        }
        let stored = match session.can_sleep() && !is_of_source(client_id) {
            true => Stored::Asleep(value.into()),
            false => Stored::Awake(Box::new(session)),
        };
        self.sessions.insert(client_id.into(), (stored, epoch_of(record)));
    }

    /// Topics that subscribers were reading.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(String::as_str)
    }

    /// Those of which something may be in flight.
    fn awake(&self) -> impl Iterator<Item = &SessionRecord> {
        self.sessions.values().filter_map(|(stored, _)| match stored {
            Stored::Awake(record) => Some(&**record),
            Stored::Asleep(_) => None,
        })
    }

    /// From which offset on each partition has to be looked at.
    pub(crate) fn positions(&self) -> BTreeMap<(String, i32), i64> {
        let mut least = BTreeMap::new();
        for (topic, index, offset) in self.awake().flat_map(|session| &session.positions) {
            let known = least.entry((topic.clone(), *index)).or_insert(*offset);
            *known = (*known).min(*offset);
        }
        least
    }

    pub(crate) fn publish(&mut self, record: &OwnedRecord) {
        if record.is_external {
            return;
        }
        let header = |name: &str| {
            let found = record.headers.iter().find(|(key, _)| key == name);
            found.and_then(|(_, value)| value.as_deref())
        };
        let Some((id, sequence, identifier)) = header(headers::EXCHANGE).and_then(parse_exchange)
        else {
            return;
        };
        let client_id = header(headers::CLIENT_ID).and_then(|id| std::str::from_utf8(id).ok());
        let Some(client_id) = client_id else { return };
        let Some((Stored::Awake(session), _)) = self.sessions.get(client_id) else { return };
        if session.id == id && session.is_open(identifier, sequence) {
            let open = self.open.entry(client_id.into()).or_default();
            open.retain(|(other, _)| *other != identifier);
            open.push((identifier, sequence));
        }
    }
}

/// Where a session comes from: see [`Session`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub epoch: u32,
    pub left_in: Option<PartitionHandle>,
}

/// How often a session has moved, as its record says.
pub(crate) fn epoch_of(record: &OwnedRecord) -> u32 {
    let epoch = record.headers.iter().find(|(name, _)| name == headers::SESSION_EPOCH);
    let text = epoch.and_then(|(_, value)| std::str::from_utf8(value.as_deref()?).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl Hub {
    /// Takes up the sessions again. Those that were connected get records without positions, so
    /// that a later start need not look at the same place.
    pub fn restored(&mut self, restored: Restored, now: Instant) {
        self.clock.go_on(now);
        let Restored { sessions, open, records_count, is_from_backup, .. } = restored;
        self.has_sessions_from_backup = is_from_backup;
        let count = sessions.len();
        // What was read is freed in one piece afterwards: the system would never get back the holes
        // between sessions.
        for (client_id, (stored, epoch)) in &sessions {
            let found = open.get(client_id).map_or(&[][..], Vec::as_slice);
            let (client_id, epoch): (Rc<str>, u32) = (client_id.as_str().into(), *epoch);
            if self.elsewhere.has_newer(&client_id, epoch) {
                // It has moved while this gateway was away.
                self.push_record(&client_id, None, 0, &[], Ticket::Nobody, self.clock);
                continue;
            }
            self.elsewhere.is_here(&client_id);
            let record = match stored {
                Stored::Awake(record) => record,
                Stored::Asleep(record) => {
                    let record = SessionRecord::decode(record).expect("it was read before");
                    self.lay_down(&client_id, record, epoch, now);
                    continue;
                }
            };
            let origin = Origin { epoch, left_in: None };
            self.restore_session(client_id, record, found, now, origin);
        }
        self.place_restored();
        self.written_count = records_count;
        if count > 0 {
            let open: usize = open.values().map(Vec::len).sum();
            log::info!(
                "mqtt: restored {count} sessions and {open} QoS 2 publishes without a PUBREL"
            );
        }
    }

    /// Takes up a session as it was stored, without a connection; `None`: it is over.
    pub(crate) fn restore_session(
        &mut self,
        client_id: Rc<str>,
        record: &SessionRecord,
        found: &[(u16, u64)],
        now: Instant,
        Origin { epoch, left_in }: Origin,
    ) -> Option<Key> {
        let session = Session::restored(client_id.clone(), record, found, now);
        let session = Session { epoch, left_in, ..session };
        let key = self.sessions.insert(session);
        if let (Some(stored), 1..) = (&record.subscriber, record.expiry) {
            let (delivery, ingest) = (&mut self.delivery, &self.ingest);
            let subscriber = delivery.restore(key, publisher(&client_id), stored, ingest);
            self.sessions.get_mut(key)?.subscriber = Some(subscriber);
        }
        self.by_client.insert(client_id, key);
        self.stored_count += 1;
        self.recount(key);
        if record.expiry == 0 {
            // It ended with its connection; only its client's will is left of it.
            self.forget(key);
            return None;
        }
        if !record.positions.is_empty() {
            self.write_session(Some(key));
        }
        self.send_will(key, now);
        Some(key)
    }
}
