//! The outputs of a coordinator's state machine: responses, batches to append, and actions to run
//! once a batch is durable.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use weir_protocol::batch::ProducerStamp;
use weir_protocol::error::ErrorCode;
use weir_protocol::limits::GROUP_APPEND_BYTES_MAX;
use weir_protocol::types::Time;
use weir_protocol::wire::AnyResponse;

/// Identifies a request whose response is sent later. The node assigns the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestToken(pub u64);

/// Identifies a batch to append. Tokens increase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendToken(pub u64);

/// A record of an internal topic. A record without a value is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Record {
    /// The record's approximate size in a batch.
    pub fn bytes(&self) -> usize {
        16 + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// An action for the node to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Append these records as one batch, then call [`durable`](super::Machine::durable) or
    /// [`refused`](super::Machine::refused).
    Append {
        token: AppendToken,
        records: Vec<Record>,
        /// The producer whose transaction the records belong to, if any.
        producer: Option<ProducerStamp>,
    },
    Respond {
        reply_to: RequestToken,
        response: AnyResponse,
    },
}

/// A batch that is not durable yet, and the action `T` to run once it is.
#[derive(Clone, Debug)]
pub struct InFlight<T> {
    pub token: AppendToken,
    pub records: Vec<Record>,
    pub producer: Option<ProducerStamp>,
    pub on_durable: T,
}

#[derive(Clone, Debug, Default)]
pub struct Outbox<T> {
    outputs: VecDeque<Output>,
    /// By ascending token.
    in_flight: VecDeque<InFlight<T>>,
    next_token: u64,
    /// All batches with lower tokens have been polled.
    polled: u64,
    /// No timer is due before this. It may be too early, as it is not updated when a timer is
    /// moved.
    wake: Option<Time>,
}

impl<T: Default> Outbox<T> {
    pub fn respond(&mut self, reply_to: RequestToken, response: AnyResponse) {
        self.outputs.push_back(Output::Respond { reply_to, response });
    }

    /// Appends records, split into batches if necessary. `on_durable` is attached to the last
    /// batch.
    pub fn append(&mut self, records: Vec<Record>, on_durable: T) -> AppendToken {
        self.append_for(None, records, on_durable)
    }

    /// Appends records that nothing waits for, if there are any.
    pub fn append_unawaited(&mut self, records: Vec<Record>) {
        if !records.is_empty() {
            self.append(records, T::default());
        }
    }

    /// Like [`Outbox::append`], but in `producer`'s transaction if one is given.
    pub fn append_for(
        &mut self,
        producer: Option<ProducerStamp>,
        records: Vec<Record>,
        on_durable: T,
    ) -> AppendToken {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for record in records {
            let record_bytes = record.bytes();
            if bytes + record_bytes > GROUP_APPEND_BYTES_MAX && !batch.is_empty() {
                self.append_batch(producer, core::mem::take(&mut batch), T::default());
                bytes = 0;
            }
            bytes += record_bytes;
            batch.push(record);
        }
        self.append_batch(producer, batch, on_durable)
    }

    /// Appends records atomically, as one batch.
    pub fn append_atomically(&mut self, records: Vec<Record>, on_durable: T) -> AppendToken {
        self.append_batch(None, records, on_durable)
    }

    fn append_batch(
        &mut self,
        producer: Option<ProducerStamp>,
        records: Vec<Record>,
        on_durable: T,
    ) -> AppendToken {
        let token = AppendToken(self.next_token);
        self.next_token += 1;
        self.outputs.push_back(Output::Append { token, records: records.clone(), producer });
        self.in_flight.push_back(InFlight { token, records, producer, on_durable });
        token
    }

    pub fn poll(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if let Some(Output::Append { token, .. }) = &output {
            self.polled = token.0 + 1;
        }
        output
    }

    /// Removes the oldest batch in flight. It must be `token`, since the log preserves order.
    pub fn take_oldest(&mut self, token: AppendToken) -> InFlight<T> {
        let entry = self.in_flight.pop_front().expect("a batch is durable that was asked for");
        assert_eq!(entry.token, token, "batches become durable in their order");
        entry
    }

    /// Removes a batch that the log has rejected.
    pub fn remove(&mut self, token: AppendToken) -> Option<InFlight<T>> {
        let at = self.in_flight.iter().position(|entry| entry.token == token)?;
        self.in_flight.remove(at)
    }

    /// The token of the first batch that has not been polled.
    pub fn polled(&self) -> AppendToken {
        AppendToken(self.polled)
    }

    /// Cancels a batch that was not polled.
    pub fn withdraw(&mut self, token: AppendToken) -> Option<T> {
        let is_other =
            |output: &Output| !matches!(output, Output::Append { token: it, .. } if *it == token);
        self.outputs.retain(is_other);
        self.remove(token).map(|entry| entry.on_durable)
    }

    /// The newest `on_durable` of a batch in flight for which `is` returns true.
    pub fn last_in_flight(&mut self, is: impl Fn(&T) -> bool) -> Option<&mut T> {
        let entry = self.in_flight.iter_mut().rfind(|entry| is(&entry.on_durable))?;
        Some(&mut entry.on_durable)
    }

    /// A batch that is not durable yet.
    pub fn in_flight_mut(&mut self, token: AppendToken) -> Option<&mut InFlight<T>> {
        self.in_flight.iter_mut().rfind(|entry| entry.token == token)
    }

    pub fn in_flight(&self) -> impl Iterator<Item = &InFlight<T>> {
        self.in_flight.iter()
    }

    /// Consumes the outbox. Returns the unsent responses, and the `on_durable` of each batch in
    /// flight.
    pub fn resign(self) -> (Vec<(RequestToken, AnyResponse)>, Vec<T>) {
        let decided = self.outputs.into_iter().filter_map(|output| match output {
            Output::Respond { reply_to, response } => Some((reply_to, response)),
            Output::Append { .. } => None,
        });
        let waiting = self.in_flight.into_iter().map(|entry| entry.on_durable);
        (decided.collect(), waiting.collect())
    }

    pub fn wake_at(&mut self, at: Time) {
        self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
    }

    pub fn wake(&self) -> Option<Time> {
        self.wake
    }

    pub fn set_wake(&mut self, wake: Option<Time>) {
        self.wake = wake;
    }
}

/// Translates the error of an append for clients of a coordinator, as Kafka does.
pub fn append_error_code(append: ErrorCode) -> ErrorCode {
    match append {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        | ErrorCode::NOT_ENOUGH_REPLICAS
        | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => {
            ErrorCode::NOT_COORDINATOR
        }
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => {
            ErrorCode::UNKNOWN_SERVER_ERROR
        }
        code => code,
    }
}
