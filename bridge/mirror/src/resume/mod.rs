//! Finds out where each partition of an upward route resumes, and under which identity.

pub(crate) mod admission;
pub(crate) mod decide;
pub(crate) mod discover;
pub(crate) mod edits;
pub(crate) mod feature_level;
pub(crate) mod handover;
pub(crate) mod identity;
pub(crate) mod partitioning;
pub(crate) mod recover;
pub(crate) mod refill;
pub(crate) mod rollback;
pub(crate) mod start_offsets;
pub(crate) mod topics;
