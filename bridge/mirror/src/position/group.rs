//! Decodes the committed offsets of a route's group, whichever form each topic has.

use weir_client::CommittedOffset;

use super::{Position, Positions, shared};

/// Decodes all offsets of a route's group.
pub(crate) fn decode_all(committed: &[CommittedOffset]) -> Positions {
    let packed = committed.iter().filter(|it| it.partition == 0 && shared::is_packed(it));
    let packed: Vec<&String> = packed.map(|it| &it.topic).collect();
    let mut positions = Positions::new();
    for one in committed.iter().filter(|it| !shared::is_packed(it) && !packed.contains(&&it.topic))
    {
        positions.insert((one.topic.clone(), one.partition), Position::decode(one));
    }
    for topic in packed {
        for (partition, position) in shared::decode(topic, committed).unwrap_or_default() {
            positions.insert((topic.clone(), partition), position);
        }
    }
    positions
}
