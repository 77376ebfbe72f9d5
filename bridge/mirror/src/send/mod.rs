//! Reads the source, converts its batches and commits them at the target.

pub(crate) mod backfill;
pub(crate) mod batch_set;
pub(crate) mod link;
pub(crate) mod pipeline;
pub(crate) mod reader;
pub(crate) mod rebatch;
pub(crate) mod rejection;
pub(crate) mod retention;
pub(crate) mod scheduler;
pub(crate) mod thin;
pub(crate) mod writer;
