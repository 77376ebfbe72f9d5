//! Replays a response that the caller has fetched itself.

use super::{Fetched, OwnedRecord, RecordCursor};

/// See [`RecordCursor::replay`].
pub fn walk(part: &Fetched, offset: i64, each: &mut impl FnMut(OwnedRecord)) -> i64 {
    RecordCursor::new(part.clone(), offset).replay(each)
}
