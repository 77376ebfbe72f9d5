//! The errors of the Kafka client.

use std::fmt;

use weir_core::error::ErrorCode;

use super::handling::{Asked, Handling};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    /// What was asked of whom, for the reader of a log line.
    pub context: String,
    /// The records of a batch that are to blame, where the broker names them (KIP-467).
    pub records: Vec<RecordError>,
}

/// A record that a broker will not take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// In its batch, from 0 on.
    pub index: i32,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// No connection, or it ended before the answer came. What was asked may have happened.
    Network,
    /// No answer in time: the link hangs. What was asked may have happened.
    TimedOut,
    /// The broker speaks no version of the API that we speak.
    Unsupported,
    /// The broker's bytes are not what the protocol says.
    Malformed,
    /// One side does not take the other's login or certificate, or a file that this needs is not
    /// there: somebody has to change something.
    Login,
    /// The broker says no, and why.
    Code(ErrorCode),
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(kind: ErrorKind, context: impl Into<String>) -> Error {
        Error { kind, context: context.into(), records: Vec::new() }
    }

    pub fn code(&self) -> Option<ErrorCode> {
        match self.kind {
            ErrorKind::Code(code) => Some(code),
            _ => None,
        }
    }

    /// Whether the same request may succeed later without anybody changing anything.
    pub fn is_retriable(&self) -> bool {
        match self.kind {
            ErrorKind::Network | ErrorKind::TimedOut => true,
            ErrorKind::Unsupported | ErrorKind::Malformed | ErrorKind::Login => false,
            ErrorKind::Code(code) => code.is_retriable(),
        }
    }

    /// What the client does about it. Without `asked`, only Kafka's own word on the code counts.
    pub fn handling(&self, asked: Option<Asked>) -> Handling {
        match (self.kind, asked) {
            (ErrorKind::Code(code), Some(asked)) => Handling::of(asked, code),
            _ if self.is_retriable() => Handling::Refresh,
            _ => Handling::Fatal,
        }
    }

    /// The answer's code as a result; `context` is made only when it is an error.
    pub fn check(code: ErrorCode, context: impl FnOnce() -> String) -> Result<()> {
        match code {
            ErrorCode::NONE => Ok(()),
            code => Err(Error::new(ErrorKind::Code(code), context())),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let context = &self.context;
        match self.kind {
            ErrorKind::Network | ErrorKind::Login => write!(f, "{context}"),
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
