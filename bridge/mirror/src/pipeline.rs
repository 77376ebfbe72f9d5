//! The reader and the writer of an upward session, which its components work on.

use std::collections::BTreeMap;

use crate::context::RouteContext;
use crate::reader::Reader;
use crate::rejection::Rejections;
use crate::rollback::Rollback;
use crate::writer::Writer;

/// The state that discovery, backfill and thinning share within one session.
pub(crate) struct Pipeline<'a> {
    pub route: &'a RouteContext,
    /// The reader of the live lane.
    pub reader: Reader,
    pub writer: Writer,
    pub rejections: &'a mut Rejections,
    /// Set while the records from before a restore are sent under the old identity.
    pub rollback: Option<Rollback>,
    /// Source topics that could not be prepared on the target, each with the error.
    pub failed_topics: BTreeMap<String, String>,
}
