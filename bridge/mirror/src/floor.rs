//! The saved limit of thinning (see [`crate::thin`]).

use serde::{Deserialize, Serialize};
use weir_protocol::types::TopicId;

/// The raw offsets that must not be skipped, because rows that cover them may never reach the
/// target. The site saves it with the route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floor {
    /// The table that the route has watched for lost rows. Empty if there is none.
    pub table: String,
    /// Whether rows were lost and `offsets` is yet to be raised.
    pub is_outdated: bool,
    pub input_id: TopicId,
    /// By partition of the input: its end when rows were last found missing.
    pub offsets: Vec<i64>,
}

impl Floor {
    pub fn after_loss(table: &str) -> Floor {
        Floor { table: table.into(), is_outdated: true, ..Floor::default() }
    }
}
