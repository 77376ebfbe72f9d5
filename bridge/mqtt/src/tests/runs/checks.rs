//! The named checkers, one for each guarantee.

/// A guarantee that clients may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checker {
    /// An acknowledged publish is in a Kafka topic.
    AckedIsDurable,
    /// A publish with QoS 2 is stored once (MQTT 5, 4.3).
    StoredOnce,
    /// A partition has the messages of a connection and topic in the order they were published.
    StoredInOrder,
    /// A session is present on reconnect, unless its client or MQTT has ended it (MQTT 5,
    /// 3.2.2.1.1).
    SessionPresent,
    /// Every message with QoS 1 or 2 reaches every session with a subscription that matches.
    Complete,
    /// A message that a session loses to its queue limits is counted.
    LossReported,
    /// The messages of a connection arrive in the order they were published, across topics and QoS
    /// levels.
    ConnectionOrder,
    /// Messages on one topic arrive in the order they were acknowledged.
    TopicOrder,
    /// A QoS 2 message is delivered once, end to end.
    ExactlyOnce,
    /// A QoS 1 message is repeated only on another connection, and with DUP (MQTT-3.3.1-1,
    /// MQTT-4.4.0-1).
    RepeatedWithDup,
    /// A QoS 1 or 2 delivery that has started is completed, even after an UNSUBSCRIBE
    /// (MQTT-3.10.4-3).
    Finished,
    /// A filter matches, and the message is not older than the subscription.
    OnlyWanted,
    /// Retained messages are the newest, and come for new subscriptions only (MQTT 5, 3.3.1.3).
    RetainedNewest,
    /// A new subscription receives all matching retained messages.
    RetainedComplete,
    /// A retained message that was deleted does not come back.
    RetainedDeleted,
    /// A will is published once.
    WillOnce,
    /// A will is published after its delay, and not if its client withdrew it or reconnected first
    /// (MQTT-3.1.3-9).
    WillInTime,
    /// A packet identifier is used for one message at a time (MQTT-2.2.1-4).
    PacketIdentifiers,
    /// No more messages are in flight than the client's Receive Maximum (MQTT-3.3.4-9).
    ReceiveMaximum,
    /// No client receives what it may not read.
    OnlyAllowed,
    /// A client misses nothing that it may read.
    AllowedComplete,
    /// No client publishes where it may not.
    OnlyAllowedStored,
    /// Only a session's own user can resume it.
    OwnSession,
    /// The gateway never disconnects a conforming client, and nothing panics.
    Serves,
}

#[derive(Clone, Debug)]
pub(super) struct Violation {
    pub checker: Checker,
    pub what: String,
}

pub(super) fn require(
    checker: Checker,
    holds: bool,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { checker, what: what() }) }
}
