//! What a cluster has answered, for people: Kafka's codes as sentences.

use super::Failure;
use weir_bridge::client::Error;
use weir_core::error::ErrorCode;

/// Why something was not done that a command and a page of the console do by the same function.
pub enum Refusal {
    /// The cluster refused it, or did not answer.
    Cluster(Error),
    /// It was not asked.
    Own(Failure),
}

impl Refusal {
    /// As the console shows it; a command adds what to do about it.
    pub fn said(&self) -> String {
        match self {
            Refusal::Cluster(error) => said(error),
            Refusal::Own(failure) => failure.sentence().into(),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal::Cluster(error)
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Refusal {
        Refusal::Own(failure)
    }
}

impl From<String> for Refusal {
    fn from(sentence: String) -> Refusal {
        Refusal::Own(sentence.into())
    }
}

/// The error as a person reads it, on the command line and in the console.
pub fn said(error: &Error) -> String {
    let context = error.context.trim_end();
    let Some(code) = error.code() else { return error.to_string() };
    // The cluster has said it in its own words.
    if context.contains(": ") {
        return context.trim_end_matches('.').into();
    }
    if code == ErrorCode::INVALID_TOPIC_EXCEPTION && context.starts_with("deleting topic __") {
        return format!("{context}: it is internal, and the gateway needs it");
    }
    match sentence(code) {
        Some(sentence) => format!("{context}: {sentence}"),
        None => error.to_string(),
    }
}

fn sentence(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => {
            "there is no such topic or partition"
        }
        ErrorCode::TOPIC_ALREADY_EXISTS => "there is one already",
        ErrorCode::INVALID_TOPIC_EXCEPTION => {
            "a name has letters, digits, \".\", \"_\" and \"-\", 249 at most"
        }
        ErrorCode::GROUP_ID_NOT_FOUND => "there is no such group",
        ErrorCode::INVALID_GROUP_ID => "a group needs a name",
        ErrorCode::NON_EMPTY_GROUP | ErrorCode::UNKNOWN_MEMBER_ID => {
            "the group has members: stop them first"
        }
        ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC => "the group reads this topic at the moment",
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
        ErrorCode::NOT_ENOUGH_REPLICAS => "too few gateways are in sync (min.insync.replicas)",
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE => {
            "the record is larger than max.message.bytes"
        }
        ErrorCode::INVALID_PARTITIONS => "that is no number of partitions that it could have",
        ErrorCode::INVALID_REPLICATION_FACTOR => "there are not so many gateways",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use weir_bridge::client::ErrorKind;

    #[test]
    fn codes_are_sentences_and_what_a_cluster_says_stays() {
        let said = |code, context| said(&Error::new(ErrorKind::Code(code), context));
        let text = said(ErrorCode::GROUP_ID_NOT_FOUND, "describing group panel");
        assert_eq!(text, "describing group panel: there is no such group");
        let text = said(ErrorCode::INVALID_CONFIG, "altering topic t: Unknown topic config a.");
        assert_eq!(text, "altering topic t: Unknown topic config a");
        assert!(said(ErrorCode::INVALID_CONFIG, "x").contains("INVALID_CONFIG"));
    }
}
