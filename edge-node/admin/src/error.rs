//! The error of an operation, and readable messages for Kafka's error codes.

use std::fmt;
use weir_client::{Broker, Client};
use weir_net::budget::Shortage;
use weir_protocol::error::ErrorCode;
use weir_protocol::wire::Request;

pub type Result<T> = std::result::Result<T, Error>;

/// The reason an operation failed. `Display` gives a message for the operator.
#[derive(Debug)]
pub enum Error {
    /// The request is invalid, whatever the state of the cluster.
    Invalid(String),
    /// The request is valid but could not be carried out.
    Failed(String),
    /// The gateway is short of memory, or in safe mode. The request may succeed later.
    Unavailable(String),
    /// The cluster rejected a Kafka request, or did not respond.
    Kafka(weir_client::Error),
}

impl Error {
    /// Returns the Kafka error code, if the cluster responded with one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Kafka(error) => error.code(),
            Error::Invalid(_) | Error::Failed(_) | Error::Unavailable(_) => None,
        }
    }
}

impl From<weir_client::Error> for Error {
    fn from(error: weir_client::Error) -> Error {
        match error.is_memory() {
            true => Error::Unavailable(format!("{error}: try again")),
            false => Error::Kafka(error),
        }
    }
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Error {
        match shortage.is_permanent {
            true => Error::Failed(shortage.to_string()),
            false => Error::Unavailable(format!("{shortage}: try again")),
        }
    }
}

impl From<weir_schema::Unavailable> for Error {
    fn from(error: weir_schema::Unavailable) -> Error {
        Error::Unavailable(error.to_string())
    }
}

impl From<Error> for String {
    fn from(error: Error) -> String {
        error.to_string()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Invalid(message) | Error::Failed(message) | Error::Unavailable(message) => {
                f.write_str(message)
            }
            Error::Kafka(error) => f.write_str(&kafka_message(error)),
        }
    }
}

/// Fails if a response has an error code. The error names the action, followed by the broker's own
/// message if it sent one.
pub(super) fn check_response(
    code: ErrorCode,
    message: &Option<String>,
    action: &str,
) -> weir_client::Result<()> {
    weir_client::Error::check(code, || match message {
        Some(message) => format!("{action}: {message}"),
        None => action.into(),
    })
}

/// Sends a request until `check` accepts the response, or an error must not be retried.
pub(super) async fn send<R: Request + Sync>(
    client: &Client,
    to: Broker<'_>,
    request: &R,
    check: impl Fn(&R::Response) -> weir_client::Result<()>,
) -> weir_client::Result<R::Response> {
    let attempt = async || {
        let response = client.request(to, request).await?;
        check(&response).map(|()| response)
    };
    client.retry(to, attempt).await
}

/// Retries a change until the controller responds. An attempt may have succeeded even though its
/// response was lost, for example because the change itself closed the connection. After such an
/// attempt, the error code `already_done` counts as success.
pub(super) async fn retry_change(
    client: &Client,
    already_done: ErrorCode,
    mut attempt: impl AsyncFnMut() -> weir_client::Result<()>,
) -> weir_client::Result<()> {
    let mut may_be_done = false;
    let attempt = async || match attempt().await {
        Err(error) if may_be_done && error.code() == Some(already_done) => Ok(()),
        result => result.inspect_err(|error| may_be_done |= error.code().is_none()),
    };
    client.retry(Broker::Controller, attempt).await
}

fn kafka_message(error: &weir_client::Error) -> String {
    let context = error.context.trim_end();
    let Some(code) = error.code() else { return error.to_string() };
    // The context already includes the broker's own message.
    if context.contains(": ") {
        return context.trim_end_matches('.').into();
    }
    if code == ErrorCode::INVALID_TOPIC_EXCEPTION && context.starts_with("deleting topic __") {
        return format!("{context}: it is internal, and the gateway needs it");
    }
    match meaning(code) {
        Some(meaning) => format!("{context}: {meaning}"),
        None => error.to_string(),
    }
}

fn meaning(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => {
            "there is no such topic or partition"
        }
        ErrorCode::TOPIC_ALREADY_EXISTS => "the topic already exists",
        ErrorCode::INVALID_TOPIC_EXCEPTION => {
            "a topic name consists of up to 249 letters, digits, \".\", \"_\" and \"-\". For MQTT \
             topics, use weir last and weir device"
        }
        ErrorCode::GROUP_ID_NOT_FOUND => "there is no such group",
        ErrorCode::INVALID_GROUP_ID => "the group name must not be empty",
        ErrorCode::NON_EMPTY_GROUP | ErrorCode::UNKNOWN_MEMBER_ID => {
            "the group has members: stop them first"
        }
        ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC => "the group is currently subscribed to this topic",
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "not allowed for this topic",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "not allowed for this group",
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => "only administrators may do this",
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => {
            "the partition has no leader at the moment"
        }
        ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::NOT_COORDINATOR => {
            "the group has no coordinator at the moment"
        }
        ErrorCode::NOT_CONTROLLER => "the site has no controller at the moment",
        ErrorCode::NOT_ENOUGH_REPLICAS => "too few replicas are in sync (min.insync.replicas)",
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => {
            "the record is larger than max.message.bytes"
        }
        ErrorCode::INVALID_PARTITIONS => "the number of partitions is invalid",
        ErrorCode::INVALID_REPLICATION_FACTOR => {
            "the replication factor must be between 1 and the number of gateways"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_client::ErrorKind;

    #[test]
    fn error_codes_are_explained_unless_the_broker_sent_a_message() {
        let message = |code, context| {
            Error::from(weir_client::Error::new(ErrorKind::Code(code), context)).to_string()
        };
        let text = message(ErrorCode::GROUP_ID_NOT_FOUND, "describing group panel");
        assert_eq!(text, "describing group panel: there is no such group");
        let text = message(ErrorCode::INVALID_CONFIG, "altering topic t: Unknown topic config a.");
        assert_eq!(text, "altering topic t: Unknown topic config a");
        assert!(message(ErrorCode::INVALID_CONFIG, "x").contains("INVALID_CONFIG"));
    }
}
