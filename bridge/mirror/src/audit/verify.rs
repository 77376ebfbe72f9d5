//! Compares one partition on the gateway with its copies at the centre.
//!
//! The first pass reads the target topic and then the backfill topic, and collects the source
//! offsets that have a copy. It sees duplicates and wrong order. The second pass reads the
//! gateway's log and looks for an explanation for each record without a copy.

use std::collections::HashMap;
use std::ops::Range;

use weir_net::budget::Pool;

use super::align::{Aligner, Match};
use super::coverage::Coverage;
use super::cursor::Cursor;
use super::entry::{Entry, Kind};
use super::missing::Missing;
use super::report::{Difference, DifferenceKind, GapMarker, PartitionReport};
use super::request::{Result, Verify};
use super::search::{self, Before};
use super::sides::{Lane, Mirrored, Sides};
use crate::gap::Gap;

const GAPS_LISTED_MAX: usize = 100;

/// Unmatched records without origin headers that are kept until the gateway's log is searched for
/// their twins, at about 50 bytes each.
const STRAYS_MAX: usize = 32_768;

/// Limits on the unmatched records that are kept as possibly changed copies of missing ones: per
/// run of missing records, and in total.
const NEIGHBOURS_MAX: usize = 64;
const SUSPECTS_MAX: usize = 4_096;

/// Reading this many offsets too many costs less than the round trips of a finer search.
const SEARCH_PRECISION: i64 = 2_048;

/// A record at the centre: the index of its topic among the partition's lanes, and its offset.
type Location = (usize, i64);

struct Comparison<'a> {
    partition: &'a Mirrored,
    /// The source offsets in which differences are reported.
    window: Range<i64>,
    report: PartitionReport,
    copied: Coverage,
    in_gaps: Coverage,
    /// Before this source offset, the centre's retention or compaction may have removed copies.
    removed_until: i64,
    /// From this source offset on, an open transaction at the centre may hide copies.
    hidden_from: i64,
    /// A difference that a later restore or truncation marker would explain.
    provisional: Option<Difference>,
    strays: HashMap<(u64, Option<i64>), Location>,
    suspects: Vec<(usize, Entry)>,
    /// The offsets at which restores have cut off the log, each with the number of records that
    /// were verified from there to the next.
    forks: Vec<(i64, u64)>,
}

/// The state of the pass over one topic at the centre.
#[derive(Default)]
struct Pass {
    lane: usize,
    /// The highest source offset that had a copy.
    last: Option<i64>,
    /// Whether the centre has removed records since that copy.
    has_removed: bool,
    neighbours: Vec<Entry>,
}

pub(super) async fn compare(
    sides: &Sides,
    partition: &Mirrored,
    request: &Verify,
) -> Result<PartitionReport> {
    let (mut source, mut lanes) = sides.open(partition).await?;
    let (start, mut until) = (source.offsets.start, i64::MAX);
    let mut from = start.max(partition.first);
    if let Some(time) = request.since {
        from = from.max(source.offset_at(time.max(0)).await?);
    }
    if let Some(time) = request.until {
        until = source.offset_at(time.max(0)).await?;
    }
    let to = partition.position.min(until);
    let mut comparison = Comparison::new(partition, from..until, to);
    comparison.forks = sides.forks(partition).await.into_iter().map(|it| (it, 0)).collect();
    if start > partition.first && from == start {
        comparison.note(format!("the gateway no longer has the records before offset {start}"));
    }
    if partition.has_moved {
        let first = partition.first;
        comparison.note(format!(
            "the records before offset {first} are not compared: they were sent before the \
             mirror's partitioning or the site's name changed"
        ));
    }
    if partition.is_target_replaced {
        comparison.note(format!("{} was deleted or recreated at the centre", partition.lanes[0]));
    }
    if partition.position > source.offsets.end {
        comparison.note("the mirror's position is beyond the end of the gateway's log".into());
    }
    if partition.position > partition.first {
        for (index, lane) in lanes.iter_mut().enumerate() {
            if let Some(lane) = lane {
                comparison.read_lane(&mut source, lane, index).await?;
            }
        }
        comparison.find_twins(&mut source).await?;
        if let Some(missing) = comparison.sweep(sides, &mut source).await? {
            comparison.report_missing(sides, &mut source, missing).await?;
        }
    }
    if source.has_holes {
        comparison.note("compaction or retention has removed records from the gateway".into());
    }
    Ok(comparison.report)
}

impl<'a> Comparison<'a> {
    fn new(partition: &'a Mirrored, window: Range<i64>, to: i64) -> Comparison<'a> {
        let report = PartitionReport {
            topic: partition.topic().into(),
            partition: partition.index(),
            target_topic: partition.lanes[0].clone(),
            from: window.start.min(to),
            to,
            ..PartitionReport::default()
        };
        Comparison {
            partition,
            window,
            report,
            copied: Coverage::default(),
            in_gaps: Coverage::default(),
            removed_until: 0,
            hidden_from: i64::MAX,
            provisional: None,
            strays: HashMap::new(),
            suspects: Vec::new(),
            forks: Vec::new(),
        }
    }

    async fn read_lane<'c>(
        &mut self,
        source: &mut Cursor<'c>,
        Lane { cursor: target, is_stable }: &mut Lane<'c>,
        lane: usize,
    ) -> Result<()> {
        let before = Before {
            source_offset: self.window.start,
            target_offset: i64::MAX,
            precision: SEARCH_PRECISION,
        };
        let source_offset = search::seek(source, target, before).await?;
        let has_removed = target.offsets.start > 0 && source_offset == 0;
        let mut pass = Pass { lane, has_removed, ..Pass::default() };
        let mut aligner = Aligner::new(source, target, source_offset);
        while pass.last < Some(self.window.end) {
            let chunk = aligner.next_chunk().await?;
            if chunk.is_empty() {
                break;
            }
            chunk.into_iter().for_each(|(entry, found)| self.visit(&mut pass, entry, found));
            if self.strays.len() >= STRAYS_MAX {
                self.find_twins(aligner.source()).await?;
            }
        }
        if pass.last < Some(self.window.end) && (pass.has_removed || target.ends_in_hole()) {
            self.removed_until = i64::MAX;
        }
        if !*is_stable {
            self.hidden_from = self.hidden_from.min(pass.last.unwrap_or(0));
        }
        self.keep_suspects(&mut pass);
        if let Some(difference) = self.provisional.take() {
            keep_first(&mut self.report.difference, difference);
        }
        Ok(())
    }

    fn visit(&mut self, pass: &mut Pass, entry: Entry, found: Match) {
        pass.has_removed |= entry.follows_hole;
        let copy = (pass.lane, entry.offset);
        match (found, &entry.kind) {
            (Match::Copy { first, offset }, _) => {
                return self.visit_copy(pass, first, offset, copy);
            }
            (_, Kind::Marker(marker)) => return self.visit_marker(pass, marker),
            (Match::Removed, &Kind::Stamped { source_offset, .. }) => {
                return self.end_removal(pass, source_offset);
            }
            // Before the first copy, these may be records of an earlier topic of the same name.
            (found, &Kind::Stamped { source_offset, is_current: true }) if pass.last.is_some() => {
                let difference = match found {
                    Match::Changed(fields) => self.changed(source_offset, copy, &fields),
                    _ => self.difference(DifferenceKind::Unexpected, source_offset, Some(copy)),
                };
                if self.window.contains(&source_offset) {
                    keep_first(&mut self.provisional, difference);
                }
                return;
            }
            (_, Kind::Plain) if entry.content.timestamp.is_some() => {
                self.strays.entry((entry.content.hash(), entry.content.timestamp)).or_insert(copy);
            }
            _ => {}
        }
        self.report.others += 1;
        if pass.neighbours.len() < NEIGHBOURS_MAX {
            pass.neighbours.push(entry);
        }
    }

    fn visit_copy(&mut self, pass: &mut Pass, first: i64, offset: i64, copy: Location) {
        self.end_removal(pass, offset);
        if pass.last.map_or(0, |last| last + 1) < first {
            self.keep_suspects(pass);
        }
        pass.neighbours.clear();
        let is_late = pass.last >= Some(offset);
        if self.copied.contains(offset) && (is_late || !self.copied.is_coarse()) {
            self.found(DifferenceKind::Duplicated, offset, Some(copy));
        } else if is_late {
            self.found(DifferenceKind::Reordered, offset, Some(copy));
        } else if (self.report.from..self.report.to).contains(&offset) {
            self.report.verified += 1;
            self.forks.iter_mut().rfind(|it| it.0 <= offset).into_iter().for_each(|it| it.1 += 1);
        }
        self.copied.insert(first..offset + 1, self.removed_until);
        pass.last = pass.last.max(Some(offset));
    }

    fn visit_marker(&mut self, pass: &mut Pass, marker: &GapMarker) {
        if marker.starts_topic() && pass.lane == 0 {
            let notes = std::mem::take(&mut self.report.notes);
            let forks = self.forks.iter().map(|(offset, _)| (*offset, 0)).collect();
            *self = Comparison::new(self.partition, self.window.clone(), self.report.to);
            (self.report.notes, self.forks) = (notes, forks);
        }
        if marker.reason == Gap::RESTORED && pass.lane == 0 {
            self.forget_lost_history(marker.from);
        }
        if marker.starts_history() {
            self.provisional = None;
            *pass = Pass { lane: pass.lane, has_removed: pass.has_removed, ..Pass::default() };
            pass.has_removed &= !marker.starts_topic();
        } else {
            self.in_gaps.insert(marker.from..marker.to, 0);
        }
        self.report.gap_count += 1;
        if self.report.gaps.len() < GAPS_LISTED_MAX {
            self.report.gaps.push(marker.clone());
        }
    }

    /// Takes back the matches from beyond the fork that a restore's marker stands for. They were
    /// sent before the restore, and only equal the records that a query has since written again.
    fn forget_lost_history(&mut self, marker_offset: i64) {
        let first = self.forks.partition_point(|(offset, _)| *offset < marker_offset);
        let Some(&(fork, _)) = self.forks.get(first) else { return };
        let count: u64 = self.forks[first..].iter_mut().map(|it| std::mem::take(&mut it.1)).sum();
        self.copied.truncate(fork);
        self.report.verified -= count;
        self.report.others += count;
        if count > 0 {
            self.note(format!(
                "{count} records from offset {fork} on were written again after a restore, so the \
                 centre also has their lost twins"
            ));
        }
    }

    /// Notes that all records that the centre has removed so far came from before this source
    /// offset.
    fn end_removal(&mut self, pass: &mut Pass, offset: i64) {
        if std::mem::take(&mut pass.has_removed) {
            self.removed_until = self.removed_until.max(offset);
        }
    }

    fn keep_suspects(&mut self, pass: &mut Pass) {
        let (lane, free) = (pass.lane, SUSPECTS_MAX - self.suspects.len());
        self.suspects.extend(pass.neighbours.drain(..).take(free).map(|entry| (lane, entry)));
    }

    /// Looks for the originals of the unmatched records without origin headers. One that equals a
    /// record on the gateway, timestamp included, is a second or a misplaced copy.
    async fn find_twins(&mut self, source: &mut Cursor<'_>) -> Result<()> {
        let strays = std::mem::take(&mut self.strays);
        if strays.is_empty() {
            return Ok(());
        }
        // The original may also be an identical record that the gateway has removed.
        source.seek(0);
        let oldest = source.next().await?.filter(|_| source.offsets.start > 0);
        let cut_at = oldest.and_then(|record| record.content.timestamp);
        source.seek(self.window.start);
        while let Some(Entry { offset, content, .. }) = source.next_before(self.report.to).await? {
            let Some(copy) = strays.get(&(content.hash(), content.timestamp)) else { continue };
            if !self.copied.contains(offset) {
                self.found(DifferenceKind::Reordered, offset, Some(*copy));
                self.copied.insert(offset..offset + 1, self.removed_until);
            } else if !source.has_holes && content.timestamp != cut_at {
                self.found(DifferenceKind::Duplicated, offset, Some(*copy));
            }
        }
        Ok(())
    }

    /// Accounts for each record on the gateway that has no copy, and returns the unexplained ones.
    async fn sweep(&mut self, sides: &Sides, source: &mut Cursor<'_>) -> Result<Option<Missing>> {
        let (mut removed, mut hidden, mut missing) = (0, 0, None::<Missing>);
        source.seek(self.window.start);
        while let Some(record) = source.next_before(self.report.to).await? {
            let offset = record.offset;
            if let Some(missing) = &mut missing {
                missing.supersede(&record);
            }
            if record.kind == Kind::Loop {
                self.report.loops += 1;
            } else if self.copied.contains(offset) || self.in_gaps.contains(offset) {
                continue;
            } else if self.partition.unsent.iter().any(|range| range.contains(&offset)) {
                self.report.unsent += 1;
            } else if offset < self.removed_until {
                removed += 1;
            } else if offset >= self.hidden_from {
                hidden += 1;
            } else if let Some(missing) = &mut missing {
                missing.add(record)?;
            } else {
                let found = sides.gateway.client.is_compacted(self.partition.topic()).await;
                let is_compacted = found.map_err(|error| sides.gateway.explain(&error))?;
                let memory = sides.gateway.budget.empty(Pool::State);
                missing.insert(Missing::new(is_compacted, memory)).add(record)?;
            }
        }
        self.unchecked(removed, "retention or compaction has removed records at the centre");
        self.unchecked(hidden, "an open transaction at the centre hides them");
        Ok(missing)
    }

    /// `source` must still be at the position where the sweep ended.
    async fn report_missing(
        &mut self,
        sides: &Sides,
        source: &mut Cursor<'_>,
        mut missing: Missing,
    ) -> Result<()> {
        let mut lost = missing.all();
        let (client, topic) = (&sides.gateway.client, self.partition.topic());
        let explain = |error| sides.gateway.explain(&error);
        if missing.is_compacted() {
            while missing.is_undecided()
                && let Some(record) = source.next().await?
            {
                missing.supersede(&record);
            }
            let kept = missing.kept_by_compaction();
            self.unchecked(
                lost.count - kept.count,
                "compaction may have removed them before they were sent",
            );
            lost = kept;
        } else if client.was_compacted(topic).await.map_err(explain)? {
            // Nothing records how far compaction got, so excusing these could hide any later loss.
            self.note(
                "the topic used to be compacted, which may explain missing records from that \
                 time. Use --since to compare only later records"
                    .into(),
            );
        }
        self.report.missing = lost.count;
        if let Some(record) = lost.first {
            let difference = self.missing_or_changed(&record);
            keep_first(&mut self.report.difference, difference);
        }
        Ok(())
    }

    fn unchecked(&mut self, count: u64, reason: &str) {
        if count > 0 {
            self.report.unchecked += count;
            self.note(format!("{count} records could not be checked: {reason}"));
        }
    }

    /// A record has changed if an unmatched one at its position names it, or differs in one field.
    fn missing_or_changed(&self, record: &Entry) -> Difference {
        let changed = self.suspects.iter().filter_map(|(lane, suspect)| {
            let fields = record.content.changes(&suspect.content);
            let is_its_copy = match suspect.kind {
                Kind::Stamped { source_offset, .. } => source_offset == record.offset,
                _ => fields.len() == 1,
            };
            is_its_copy.then(|| self.changed(record.offset, (*lane, suspect.offset), &fields))
        });
        let changed = changed.min_by_key(|difference| difference.fields.len());
        changed.unwrap_or_else(|| self.difference(DifferenceKind::Missing, record.offset, None))
    }

    fn found(&mut self, kind: DifferenceKind, offset: i64, copy: Option<Location>) {
        if self.window.contains(&offset) {
            let difference = self.difference(kind, offset, copy);
            keep_first(&mut self.report.difference, difference);
        }
    }

    fn changed(&self, offset: i64, copy: Location, fields: &[&str]) -> Difference {
        let fields = fields.iter().map(|name| name.to_string()).collect();
        Difference { fields, ..self.difference(DifferenceKind::Changed, offset, Some(copy)) }
    }

    fn difference(&self, kind: DifferenceKind, offset: i64, copy: Option<Location>) -> Difference {
        Difference {
            kind,
            offset,
            target_topic: copy.map(|(lane, _)| self.partition.lanes[lane].clone()),
            target_offset: copy.map(|(_, offset)| offset),
            fields: Vec::new(),
        }
    }

    fn note(&mut self, note: String) {
        self.report.notes.push(note);
    }
}

fn keep_first(first: &mut Option<Difference>, difference: Difference) {
    if first.as_ref().is_none_or(|first| difference.offset < first.offset) {
        *first = Some(difference);
    }
}
