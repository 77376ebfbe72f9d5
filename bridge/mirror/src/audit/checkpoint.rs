//! Writes MirrorMaker 2 checkpoints, which `RemoteClusterUtils.translateOffsets` reads.
//!
//! ```text
//! key     string group, string topic at the centre, int32 partition
//! value   int16 version (0), int64 upstream offset, int64 downstream offset, string metadata
//! ```
//!
//! A string is an int16 length and UTF-8. The layout is that of `Checkpoint` in Apache Kafka's
//! `connect/mirror-client`. Its `MirrorClient` reads partition 0 only, and the last record wins.

use weir_client::{Acks, Client, NewTopic, Result};
use weir_net::runtime::wall_ms;
use weir_protocol::batch::Builder;

use super::report::OffsetPair;
use crate::settings::Route;

/// Keeps a batch below the limits of every known centre.
const BATCH_BYTES: usize = 8 << 10;

/// The cluster alias is the prefix without its separator, or else the mirror's name.
pub(super) fn topic(route: &Route) -> String {
    let alias = route.prefix.trim_end_matches(['.', '_', '-']);
    format!("{}.checkpoints.internal", if alias.is_empty() { &route.name } else { alias })
}

pub(super) async fn write(
    centre: &Client,
    route: &Route,
    group: &str,
    pairs: &[OffsetPair],
) -> Result<()> {
    let name = topic(route);
    if centre.topic(&name).await.is_err() {
        let replication_factor = route.replication_factor;
        centre.ensure_topic(&NewTopic { replication_factor, ..NewTopic::compacted(&name) }).await?;
    }
    let now = wall_ms();
    let mut builder = Builder::new();
    for (index, pair) in pairs.iter().enumerate() {
        let key = [string(group), string(&pair.target_topic), pair.partition.to_be_bytes().into()];
        let offsets = [pair.offset.to_be_bytes(), pair.target_offset.to_be_bytes()].concat();
        let value = [0_i16.to_be_bytes().into(), offsets, string(&pair.metadata)];
        builder.push(now, Some(&key.concat()), Some(&value.concat()), &[]);
        if builder.len() >= BATCH_BYTES || index + 1 == pairs.len() {
            let batch = std::mem::take(&mut builder).build(None);
            centre.produce(&name, 0, batch.into(), Acks::All).await?;
        }
    }
    Ok(())
}

/// Kafka limits group names, topic names and metadata to what an int16 can count.
fn string(text: &str) -> Vec<u8> {
    let bytes = &text.as_bytes()[..text.len().min(i16::MAX as usize)];
    [&(bytes.len() as i16).to_be_bytes(), bytes].concat()
}
