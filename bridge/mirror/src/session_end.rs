//! The ways in which a session of an upward route ends.

use weir_client::{Error, ErrorKind};

/// Why a session ended.
pub(super) enum SessionEnd {
    /// A topic was recreated or the route's identity has changed. Start a new session immediately.
    Again,
    Paused,
    OverBudget,
    /// Another gateway of the site runs the route.
    NotFirst,
    Source(Error),
    Target(Error),
}

/// Whether the target rejects a topic, rather than the link having failed. Some targets have no
/// CreateTopics or CreatePartitions.
pub(super) fn concerns_topic(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Code(_) | ErrorKind::Unsupported)
}

/// Whether the target has rejected a request, and would do so again.
pub(super) fn is_refusal(error: &Error) -> bool {
    concerns_topic(error) && !error.is_retriable()
}

/// Replaces a harmless error with the default value, which stands for "unknown" or "none".
pub(super) fn default_if<T: Default>(
    is_harmless: fn(&Error) -> bool,
    result: Result<T, Error>,
) -> Result<T, Error> {
    result.or_else(|error| if is_harmless(&error) { Ok(T::default()) } else { Err(error) })
}
