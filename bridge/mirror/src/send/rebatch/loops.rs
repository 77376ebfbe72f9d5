//! Breaks mirror loops without letting a forged header hide a record.
//!
//! A route appends `weir.cluster`, `weir.topic`, `weir.partition` and `weir.offset` to each record.
//! Any Kafka client can write these headers, and applications copy them from their input, so a
//! record is not skipped merely because it names this site or the target. For such a record:
//!
//! | its last headers | meaning | action |
//! |---|---|---|
//! | another site's, for this topic and partition | delivered by that site's route | skipped |
//! | this site's, for this topic and partition | copied back by some tool | a gap marker |
//! | anything else | an application's own record | sent |
//!
//! A loop in the last row also ends: each round adds this site's name, and after [`VISITS_MAX`]
//! rounds the record becomes a gap marker. A marker that comes back is skipped.
//!
//! A downward route also adds `weir.copied_to`, the name of the local topic. An application's copy
//! of such a record in any other topic is therefore sent, whatever that topic is called.
//!
//! A client that imitates the first row exactly is indistinguishable from a route, which is also a
//! Kafka client. Only the topic's ACLs can prevent that. Its records are counted as loops.

use weir_protocol::batch::Record;

use crate::gap::{GAP, is_marker_key};
use crate::origin::{
    HEADER_CLUSTER, HEADER_OFFSET, HEADER_PARTITION, HEADER_SITE, HEADER_TIMESTAMP, HEADER_TOPIC,
    Origin, original_key,
};
use crate::progress::BACKFILL_SUFFIX;

/// Precedes the origin headers of a record that a downward route has copied.
pub(crate) const HEADER_COPIED_TO: &str = "weir.copied_to";

/// Allows a reading, the command derived from it and the reply to that to share their headers.
const VISITS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoopAction {
    Send,
    Skip,
    /// Replace the record with a gap marker.
    Mark,
}

pub(super) fn classify(record: &Record<'_>, origin: &Origin) -> LoopAction {
    let visits_here = visits(record, &origin.cluster);
    if visits_here == 0 && visits(record, &origin.target_cluster) == 0 {
        return LoopAction::Send;
    }
    let action = match delivered_by(record, (&origin.topic, origin.partition)) {
        Some(cluster) if !is_same_site(cluster, &origin.cluster) => LoopAction::Skip,
        Some(_) => LoopAction::Mark,
        None if visits_here >= VISITS_MAX => LoopAction::Mark,
        None => LoopAction::Send,
    };
    if action == LoopAction::Mark && is_marker(record) { LoopAction::Skip } else { action }
}

/// Whether the record's last headers are those of a route of this site that writes to this
/// partition of the other cluster.
pub(crate) fn was_sent_by(record: &Record<'_>, site: &str, to: (&str, i32)) -> bool {
    let topics = [Some(to.0), to.0.strip_suffix(BACKFILL_SUFFIX)].into_iter().flatten();
    topics.filter_map(|topic| delivered_by(record, (topic, to.1))).any(|it| is_same_site(it, site))
}

/// Counts the headers that name a cluster.
pub(super) fn visits(record: &Record<'_>, cluster: &str) -> usize {
    let named = record.headers.iter().filter(|(name, _)| *name == HEADER_CLUSTER);
    named.filter(|(_, value)| text(*value).is_some_and(|one| is_same_site(one, cluster))).count()
}

/// Returns the cluster whose route would have ended the record's headers like this, when writing to
/// this topic and partition. A route may put a prefix before the topic. It keeps the partition,
/// unless it writes to a shared topic.
fn delivered_by<'a>(record: &Record<'a>, to: (&str, i32)) -> Option<&'a str> {
    let mut headers: Vec<_> = record.headers.iter().collect();
    headers.pop_if(|(name, _)| *name == HEADER_TIMESTAMP);
    let [
        ref earlier @ ..,
        (HEADER_CLUSTER, cluster),
        (HEADER_TOPIC, topic),
        (HEADER_PARTITION, partition),
        (HEADER_OFFSET, _),
    ] = headers[..]
    else {
        return None;
    };
    let is_this_topic = match earlier.last() {
        Some((HEADER_COPIED_TO, local)) => text(*local)? == to.0,
        _ => to.0.ends_with(text(topic)?),
    };
    let is_shared = matches!(
        earlier.last(),
        Some((HEADER_SITE, Some(site))) if original_key(site, record.key).is_some()
    );
    let is_here = is_this_topic && (is_shared || text(partition)?.parse() == Ok(to.1));
    text(cluster).filter(|_| is_here)
}

pub(crate) fn is_marker(record: &Record<'_>) -> bool {
    is_marker_key(record.key) && record.headers.iter().any(|(name, _)| name == GAP)
}

/// Compares cluster ids without the suffix (`.` and eight hex digits) that a route takes after a
/// restore or on a copied card.
fn is_same_site(one: &str, other: &str) -> bool {
    fn id(origin: &str) -> &str {
        let is_suffix = |text: &str| text.len() == 8 && text.bytes().all(|b| b.is_ascii_hexdigit());
        origin.rsplit_once('.').filter(|(_, suffix)| is_suffix(suffix)).map_or(origin, |(id, _)| id)
    }
    id(one) == id(other)
}

fn text(value: Option<&[u8]>) -> Option<&str> {
    std::str::from_utf8(value?).ok()
}
