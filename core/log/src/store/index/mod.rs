//! The in-memory index: the slots that hold each partition's records, and the free slots.

pub mod arrivals;
pub mod clock;
pub mod eviction;
pub mod holds;
pub mod image;
pub mod partition;
mod remap;
pub mod runs;
pub mod sizes;
pub mod space;
