//! Selects the regions of damaged groups from which frames with a correct checksum are salvaged.
//!
//! Only regions that held acknowledged groups are searched: before a valid group in the same slot,
//! before the end recorded in the footer, or at a header from the right epoch whose group was
//! acknowledged. This excludes torn writes, groups that a later recovery invalidated, and anything
//! after a group whose header shows that it was invalidated. A frame's checksum includes the slot's
//! `seg_seq`, so frames from earlier segments do not match.

use crate::store::index::partition::without;
use crate::store::layout::BLOCK;
use crate::store::recovery::accept::{Candidate, Validation};
use crate::store::recovery::visit::Visited;
use alloc::vec::Vec;

/// Returns the damaged regions of a slot as half-open ranges. `accepted` are its valid groups.
pub fn damaged_regions(
    (slot, slot_bytes): (u32, u32),
    visited: &Visited,
    accepted: &[Candidate],
    validation: &Validation,
) -> Vec<(u32, u32)> {
    let mut regions = Vec::new();
    let mut end = BLOCK;
    let mut previous = None;
    for group in accepted {
        // A misdirected write can leave a gap between a group and its direct predecessor. Anything
        // in that gap was written after both, so they do not prove that it was acknowledged.
        let is_successor = previous == Some(group.header.prev_group_seq);
        let mut within = visited.damaged.iter().filter(|it| (end..group.at).contains(&it.at));
        if group.at > end
            && (!is_successor || within.any(|it| validation.was_acknowledged(&it.header)))
        {
            regions.push((end, group.at));
        }
        previous = Some(group.header.group_seq);
        end = group.at + group.header.padded_bytes() as u32;
    }
    let epoch = accepted.last().map(|group| group.header.boot_epoch);
    let is_acknowledged = |group: &&Candidate| {
        group.at >= end
            && group.header.slot == slot
            && epoch.is_none_or(|epoch| epoch == group.header.boot_epoch)
            && validation.was_acknowledged(&group.header)
    };
    let damaged = visited.damaged.iter().filter(is_acknowledged);
    let damaged = damaged.map(|group| group.at.saturating_add(group.header.padded_bytes() as u32));
    // Everything after an invalidated group belongs to the same boot epoch, and is invalid too.
    let invalidated =
        |group: &&Candidate| group.at >= end && validation.was_invalidated(&group.header);
    let invalidated = visited.damaged.iter().find(invalidated).map_or(slot_bytes, |group| group.at);
    // Length and epoch in a damaged header may have any value.
    let claimed_end = damaged.max().unwrap_or(end).min(invalidated);
    let tail = visited.data_end.unwrap_or(claimed_end).min(slot_bytes);
    if tail > end {
        regions.push((end, tail));
    }
    // Intact groups that are invalid are not searched.
    for group in &visited.groups {
        let end = group.at + group.header.padded_bytes() as u32;
        regions = without(&regions, (group.at, end));
    }
    regions
}

/// Splits a damaged region whose age relative to the checkpoint is unknown. Groups whose headers
/// claim to be older become separate regions, which are not applied. A header that claims to be
/// newer is not trusted.
pub fn split_by_age(
    visited: &Visited,
    (from, until): (u32, u32),
    later: Option<bool>,
    covered: u64,
) -> Vec<(u32, u32, Option<bool>)> {
    let mut parts = Vec::new();
    let (mut begin, mut damaged) = (from, visited.damaged.iter());
    let is_older = |group: &&Candidate| later.is_none() && group.header.group_seq <= covered;
    while let Some(group) = damaged.find(|group| is_older(group) && group.at >= begin) {
        let end = group.at.saturating_add(group.header.padded_bytes() as u32).min(until);
        if group.at < end {
            parts.extend([(begin, group.at, later), (group.at, end, Some(false))]);
            begin = end;
        }
    }
    parts.push((begin, until, later));
    parts.retain(|(from, until, _)| from < until);
    parts
}
