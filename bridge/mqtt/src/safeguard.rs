//! Safeguards that the simulation disables, one at a time, to prove that its checkers notice. In
//! the gateway they are always enabled.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// Unacknowledged messages are remembered when the connection ends.
    Window,
    /// A backlog starts with the message that did not fit.
    Cursor,
    /// A new message waits behind those in the queue.
    QueueOrder,
    /// A subscription gets no message from before it was made.
    Since,
    /// A retained message that does not fit is sent later.
    RetainedRetry,
    /// Each retained message replaces the previous one of its topic.
    Newest,
    /// A client gets only what it may read.
    Receive,
    /// A client publishes only where it may write.
    Publish,
    /// Cached decisions are dropped when permissions change.
    NewPermissions,
    /// A session belongs to its user.
    Owner,
    /// A retained message is stored before subscribers on other gateways get it.
    CopyFirst,
    /// A new subscription waits for the retained messages that are stored by then.
    CopiesRead,
    /// A session's record lists the retained messages that are still to be sent.
    RetainedPending,
    /// The offset of downlinks waits for the acknowledgements of connected clients.
    Unfinished,
    /// A command is not redelivered to a client that has had it.
    Journal,
    /// PUBREL is sent only when the session's record says that the client has the message.
    Release,
    /// A session's record names no offset of the delivery log that is not durable yet.
    Durable,
    /// The delivery log keeps what any subscriber still needs.
    Pin,
    /// A subscription waits until the other gateways log its messages.
    Announced,
    /// State that a restart needs from the delivery log is saved before a full disk can delete it.
    Safekeeping,
    /// A subscriber does not get again what it has received during a cut or as a retained message.
    Exclusions,
    /// A merge passes on no message that is older than one that the site has.
    Conflicts,
    /// A merge skips the records that the site has already.
    Duplicates,
    /// Readers skip a merged message if a newer one was logged while the merge wrote it.
    MergeRace,
    /// During a cut, a session whose record is missing is searched for in all replicas.
    Replicas,
    /// The session of a QoS 2 publisher moves only when its old gateway can write no more.
    LateWrites,
    /// A gateway checks that it still holds a session before it stores its QoS 2 publishes.
    StillHeld,
    /// A gateway that was frozen or out of touch checks before it continues a QoS 2 exchange.
    Adoptions,
    /// After a merge, subscriptions get the retained messages that their gateway did not have.
    UnknownRetained,
    /// A message is not sent after its expiry.
    Expiry,
    /// A message of a cut that no member takes reaches its shared subscription with the merge.
    Untaken,
    /// The site does not repeat a command that an alarm has sent to the client during a cut.
    HeardAlone,
}

#[cfg(test)]
thread_local! {
    static REMOVED: std::cell::Cell<Option<Safeguard>> = const { std::cell::Cell::new(None) };
}

impl Safeguard {
    /// Disables one safeguard in all gateways of this thread. `None` enables it again.
    #[cfg(test)]
    pub fn remove(safeguard: Option<Safeguard>) {
        REMOVED.set(safeguard);
    }

    #[cfg(test)]
    pub fn holds(self) -> bool {
        REMOVED.get() != Some(self)
    }

    #[cfg(not(test))]
    pub const fn holds(self) -> bool {
        true
    }
}
