//! The reader and the writer of an upward session, which its components work on.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::context::RouteContext;
use crate::progress::Key;
use crate::resume::rollback::Rollback;
use crate::send::reader::Reader;
use crate::send::rejection::Rejections;
use crate::send::writer::Writer;
use crate::store::Carrier;

/// The state that discovery, backfill and thinning share within one session.
pub(crate) struct Pipeline<'a> {
    pub route: &'a RouteContext,
    /// The reader of the live lane.
    pub reader: Reader<'a>,
    pub writer: Writer,
    pub rejections: &'a mut Rejections,
    /// Set while the records from before a restore are sent under the old identity.
    pub rollback: Option<Rollback>,
    /// This route, as the saved records name it.
    pub carrier: Carrier,
    /// The ranges that the live lane has yet to leave out (see [`crate::resume::refill`]).
    pub skipped: BTreeMap<Key, Vec<Range<i64>>>,
    /// Source topics that could not be prepared on the target, each with the error.
    pub failed_topics: BTreeMap<String, String>,
}

impl Pipeline<'_> {
    /// The offset up to which a partition may be sent, while that happens under an old identity.
    pub fn fork(&self, key: &Key) -> Option<i64> {
        self.rollback.as_ref().map(|rollback| rollback.end(key))
    }
}
