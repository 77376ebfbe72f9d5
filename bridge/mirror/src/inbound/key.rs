//! The name of a partition at the centre.

/// Its topic and its index.
pub(super) type Key = (String, i32);
