//! Finds out where each partition of an upward route resumes, and under which identity.
//!
//! ```text
//! handover, rollback   correct the site's record after an edit, a restore or a copied card
//! evidence, recover    look up what a decision asks for
//! decide               chooses the position and its markers, without I/O
//! apply                writes the decision to the site's record, the reader and the writer
//! ```

pub(crate) mod apply;
pub(crate) mod decide;
pub(crate) mod discover;
pub(crate) mod edits;
pub(crate) mod evidence;
pub(crate) mod feature_level;
pub(crate) mod handover;
pub(crate) mod headerless;
pub(crate) mod identity;
pub(crate) mod partitioning;
pub(crate) mod recover;
pub(crate) mod refill;
pub(crate) mod rollback;
mod runs;
pub(crate) mod start_offsets;
pub(crate) mod topics;
