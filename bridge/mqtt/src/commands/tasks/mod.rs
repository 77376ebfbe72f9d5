//! The I/O of [commands](super).
//!
//! ```text
//! feeds       follows the topics of downlinks
//! additions   finds where new downlinks start
//! backlog     holds back retention for them, and notices a stall
//! copier      copies their records into the delivery log
//! journal     writes and reads what has become of each command
//! unfinished  stores how far connected clients have acknowledged
//! ```

pub(crate) mod additions;
pub(crate) mod backlog;
pub(crate) mod copier;
pub(crate) mod feeds;
pub(crate) mod journal;
pub(crate) mod unfinished;
