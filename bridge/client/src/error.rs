//! The errors of the Kafka client.

use std::fmt;

use weir_net::budget::Shortage;
use weir_protocol::error::ErrorCode;

use super::handling::{Handling, RequestKind};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    /// The operation and its target, for log messages.
    pub context: String,
    /// The records that caused a batch to be rejected, if the broker reports them (KIP-467).
    pub records: Vec<RecordError>,
}

/// A record that a broker has rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// The zero-based index in the batch.
    pub index: i32,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The connection failed or closed before the response. The request may have taken effect.
    Network,
    /// No response arrived in time. The request may have taken effect.
    TimedOut,
    /// The broker and this client have no version of the API in common.
    Unsupported,
    /// The response violates the protocol.
    Malformed,
    /// A login or certificate was rejected, or a file that it needs is missing. An operator must
    /// correct this.
    Login,
    /// This process lacks the memory to read a response or a batch. The data is intact.
    Memory,
    /// The broker returned an error code.
    Code(ErrorCode),
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(kind: ErrorKind, context: impl Into<String>) -> Error {
        Error { kind, context: context.into(), records: Vec::new() }
    }

    pub(super) fn malformed(context: impl Into<String>) -> Error {
        Error::new(ErrorKind::Malformed, context)
    }

    /// Whether memory was short. The caller must try again later, and must not skip the records.
    pub fn is_memory(&self) -> bool {
        self.kind == ErrorKind::Memory
    }

    pub fn refuses_config(&self) -> bool {
        matches!(self.code(), Some(ErrorCode::POLICY_VIOLATION | ErrorCode::INVALID_CONFIG))
    }

    pub fn code(&self) -> Option<ErrorCode> {
        match self.kind {
            ErrorKind::Code(code) => Some(code),
            _ => None,
        }
    }

    /// Whether the same request may succeed later without an operator's help.
    pub fn is_retriable(&self) -> bool {
        match self.kind {
            ErrorKind::Network | ErrorKind::TimedOut | ErrorKind::Memory => true,
            ErrorKind::Unsupported | ErrorKind::Malformed | ErrorKind::Login => false,
            ErrorKind::Code(code) => code.is_retriable(),
        }
    }

    /// Classifies the error. Without a request kind, only Kafka's retriable flag counts.
    pub fn handling(&self, request_kind: Option<RequestKind>) -> Handling {
        match (self.kind, request_kind) {
            (ErrorKind::Code(code), Some(request_kind)) => Handling::of(request_kind, code),
            (ErrorKind::Memory, _) => Handling::Retry,
            _ if self.is_retriable() => Handling::Refresh,
            _ => Handling::Fatal,
        }
    }

    /// Converts an error code to a result. `context` is called only for an error.
    pub fn check(code: ErrorCode, context: impl FnOnce() -> String) -> Result<()> {
        match code {
            ErrorCode::NONE => Ok(()),
            code => Err(Error::new(ErrorKind::Code(code), context())),
        }
    }
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Error {
        Error::new(ErrorKind::Memory, shortage.to_string())
    }
}

/// Appends the broker's error message to a context, if there is one.
pub(super) fn explained(context: String, message: Option<String>) -> String {
    match message {
        Some(message) => format!("{context}: {message}"),
        None => context,
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let context = &self.context;
        match self.kind {
            ErrorKind::Network | ErrorKind::Login | ErrorKind::Memory => write!(f, "{context}"),
            ErrorKind::TimedOut => write!(f, "{context}: timed out"),
            ErrorKind::Unsupported => {
                write!(f, "{context}: the broker does not support this request")
            }
            ErrorKind::Malformed => write!(f, "{context}: the response is malformed"),
            ErrorKind::Code(code) => write!(f, "{context}: {code}"),
        }
    }
}

impl std::error::Error for Error {}
