//! The I/O of a [cut](super).
//!
//! ```text
//! alone        decides when the gateway leaves its site, and when it returns
//! local_store  the gateway's own partitions
//! merge        writes their records to the site
//! ```

pub(crate) mod alone;
pub(crate) mod local_store;
pub(crate) mod merge;
