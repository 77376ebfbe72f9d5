//! Handles new records of the partitions that the gateway follows.

use super::Hub;
use crate::clock::Clock;
use crate::delivery::{LOG, RETAINED, each_record};
use crate::session::Seen;
use crate::{notices, session};
use std::ops::ControlFlow;
use std::time::Instant;
use weir_client::{Batch, Batches, Fetched};
use weir_protocol::types::NodeId;

/// A partition that is read as it grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Only on a site.
    Log,
    Retained,
    Notices,
    /// The sessions of another gateway.
    Sessions(NodeId),
}

impl Tail {
    pub fn topic(self) -> String {
        match self {
            Tail::Log => LOG.into(),
            Tail::Retained => RETAINED.into(),
            Tail::Notices => notices::TOPIC.into(),
            Tail::Sessions(node) => session::topic(node),
        }
    }
}

impl Hub {
    /// The offset from which a tail is read next.
    pub fn tail_offset(&self, tail: Tail) -> i64 {
        match tail {
            Tail::Log => self.delivery.log_end(),
            Tail::Retained => self.delivery.retained().end(),
            Tail::Notices => self.notices.end(),
            Tail::Sessions(node) => self.remote.read_to(node),
        }
    }

    /// Handles the response to a fetch from [`Hub::tail_offset`] that was sent at `sent_at`.
    pub fn tail_read(&mut self, tail: Tail, fetched: &Fetched, sent_at: Instant, clock: Clock) {
        self.clock = clock;
        match tail {
            Tail::Log => {
                for batch in Batches::new(fetched) {
                    if let Ok(Batch::Data(header, _)) = batch {
                        self.ingest.read_back(&header);
                    }
                }
                each_record(fetched, self.delivery.log_end(), |_, record, offset| {
                    self.note_site_entry(record, offset);
                    ControlFlow::Continue(())
                });
                let (delivery, mut outputs) = self.outputs();
                delivery.log_read(fetched, &mut outputs);
            }
            Tail::Retained => {
                self.delivery.retained_mut().read(fetched);
                if self.is_retained_read_back() {
                    self.delivery.retained_mut().release_reserved();
                }
            }
            Tail::Notices => {
                if self.notices.read(fetched, sent_at, clock.now) {
                    let names = self.notices.groups().iter().cloned().collect();
                    self.delivery.groups_mut().set_stored(names);
                }
                self.delivery
                    .set_trimmed(self.notices.trimmed_to().min(self.delivery.log_durable()));
            }
            Tail::Sessions(node) => {
                let next = each_record(fetched, self.remote.read_to(node), |_, record, offset| {
                    let header = |name: &str| record.headers.iter().find(|it| it.0 == name)?.1;
                    let contents = (record.key, record.value);
                    let seen = Seen::new((node, offset), contents, header, clock.now);
                    seen.into_iter().for_each(|seen| self.session_seen(seen));
                    ControlFlow::Continue(())
                });
                self.remote.set_read_to(node, next);
                if next >= fetched.high_watermark {
                    self.reconcile_sessions();
                }
            }
        }
    }

    /// Repositions a tail whose offset is outside its partition's range, `offsets`.
    pub fn tail_moved(&mut self, tail: Tail, offsets: std::ops::Range<i64>, clock: Clock) {
        self.clock = clock;
        let from = self.tail_offset(tail);
        if (offsets.start..=offsets.end).contains(&from) {
            return;
        }
        match tail {
            Tail::Log if from < offsets.start => {
                let (delivery, mut outputs) = self.outputs();
                delivery.log_skipped(offsets.start, &mut outputs);
            }
            Tail::Log => {
                log::warn!(
                    "mqtt: the delivery log has lost its messages from offset {}",
                    offsets.end
                );
                self.delivery.reset_log(offsets.end, offsets.end);
            }
            Tail::Retained => self.delivery.retained_mut().skip_to(offsets.start),
            Tail::Notices => self.notices.skip_to(offsets.start),
            Tail::Sessions(node) => self.remote.set_read_to(node, offsets.start),
        }
    }

    pub(super) fn is_retained_read_back(&self) -> bool {
        let partition = self.internal_partition(crate::topics::Internal::Retained);
        !self.ingest.has_pending(partition)
            && self.delivery.retained().end() >= self.ingest.accepted_end(partition)
    }
}
