//! The read path: slot scans, pending reads and caches.

pub mod footers;
pub mod packs;
pub mod requests;
pub mod scan;
pub mod slot;
pub mod span;
pub mod tail;
pub mod walk;
