//! The interface through which a mirror learns which records a query has summarised.

use super::{Client, Error};
use std::ops::Range;
use weir_net::runtime::LocalBoxed;
use weir_protocol::types::TopicId;

/// The part of its input that a windowed table's final results cover, as of its last commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    pub input: String,
    pub input_id: TopicId,
    /// The topic of the results.
    pub output: String,
    /// For each input partition, ascending ranges of offsets whose records are in all their
    /// windows, each of which has been committed to `output`.
    pub covered: Vec<Vec<Range<i64>>>,
}

/// The result of a lookup. The inner error says why the table cannot be used for thinning.
pub type PendingCoverage<'a> = LocalBoxed<'a, Result<Result<Coverage, String>, Error>>;

/// Implemented by the SQL engine, on which the mirror does not depend.
pub trait CoverageLookup {
    /// Returns the coverage of a table over one stream with tumbling or hopping windows and
    /// `EMIT FINAL`.
    fn get<'a>(&'a self, client: &'a Client, name: &'a str) -> PendingCoverage<'a>;
}
