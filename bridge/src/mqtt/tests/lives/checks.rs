//! The named checkers, one for each guarantee.

/// What a client may rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checker {
    /// An acknowledged publish is in a Kafka topic.
    AckedIsDurable,
    /// A publish with QoS 2 is stored once (MQTT 5, 4.3).
    StoredOnce,
    /// A partition has the messages of a connection and topic in the order they were published.
    StoredInOrder,
    /// A session is there again, unless its client or MQTT has ended it (MQTT 5, 3.2.2.1.1).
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
    /// With QoS 2 once, end to end.
    ExactlyOnce,
    /// With QoS 1 again only on another connection, and with DUP (MQTT-3.3.1-1, MQTT-4.4.0-1).
    RepeatedWithDup,
    /// What was begun with QoS 1 or 2 is finished, also after an UNSUBSCRIBE (MQTT-3.10.4-3).
    Finished,
    /// A filter matches, and the message is not older than the subscription.
    OnlyWanted,
    /// Retained messages are the newest, and come for new subscriptions only (MQTT 5, 3.3.1.3).
    RetainedNewest,
    /// All that match a new subscription come.
    RetainedComplete,
    /// A retained message that was deleted does not come back.
    RetainedDeleted,
    /// A will is published once.
    WillOnce,
    /// After its delay, and not if its client took it back or returned before (MQTT-3.1.3-9).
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
    /// A session is there for its user, and for nobody else.
    OwnSession,
    /// The gateway ends no connection of a client that keeps to MQTT, and nothing panics.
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
