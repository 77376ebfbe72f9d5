//! Divides the messages of a shared subscription among the gateways of a site.
//!
//! Each offset belongs to one of 60 stripes, and the stripes are assigned to gateways in proportion
//! to their number of members. All of them read the log, and each delivers the messages of its own
//! stripes. The group commits the offset below which everything is done. The commit's metadata
//! holds the position of each stripe and the unacknowledged messages below it. So a stripe that
//! moves to another gateway resumes where it was, and a member that never acknowledges does not
//! cause completed messages to be read again.

use std::collections::BTreeSet;
use std::ops::Range;
use weir_client::CommittedOffset;

/// Divisible by 2, 3, 4, 5 and 6.
const STRIPES: usize = 60;

/// A set of stripes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stripes(u64);

impl Stripes {
    pub const ALL: Stripes = Stripes((1 << STRIPES) - 1);

    pub fn from_bits(bits: u64) -> Stripes {
        Stripes(bits & Stripes::ALL.0)
    }

    pub fn to_bits(self) -> u64 {
        self.0
    }

    fn has(self, stripe: usize) -> bool {
        self.0 >> stripe & 1 == 1
    }

    /// The lowest stripe; 0 if there is none.
    pub fn first(self) -> u32 {
        self.iter().next().unwrap_or(0) as u32
    }

    fn iter(self) -> impl Iterator<Item = usize> {
        (0..STRIPES).filter(move |stripe| self.has(*stripe))
    }

    /// Divides all stripes among gateways in proportion to their member counts. A gateway without
    /// members gets stripes only if no gateway has any.
    pub fn divide(members: &[u32]) -> Vec<Stripes> {
        let mut counts = vec![0_u64; members.len()];
        let is_empty = members.iter().all(|count| *count == 0);
        for _ in 0..STRIPES {
            // Give the stripe to the gateway with the fewest per member.
            let fill = |at: &usize| (counts[*at] << 32) / u64::from(members[*at].max(1));
            let takes_part = (0..members.len()).filter(|at| is_empty || members[*at] > 0);
            let Some(next) = takes_part.min_by_key(fill) else { break };
            counts[next] += 1;
        }
        let mut from = 0;
        let run = |count| {
            let run = ((1_u64 << count) - 1) << from;
            from += count;
            Stripes(run)
        };
        counts.into_iter().map(run).collect()
    }
}

/// Maps an offset to its stripe. Multiples of the golden ratio spread evenly, even if only every
/// second offset belongs to the group.
fn stripe_of(offset: i64) -> usize {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let spread = offset as u64;
    let spread = spread.wrapping_mul(GOLDEN_RATIO) >> 32;
    ((spread * STRIPES as u64) >> 32) as usize
}

/// Maximum number of unfinished offsets listed in a commit's metadata. Beyond it, the stripes of
/// the newest ones count as done only up to those offsets. Kafka's brokers accept 4,096 bytes of
/// metadata.
const LEFT_MAX: usize = 200;

/// The set of a group's completed messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Done {
    /// For each stripe, the offset below which all messages are done, except for `left`.
    below: [i64; STRIPES],
    /// Unfinished offsets below those.
    left: BTreeSet<i64>,
}

impl Done {
    pub fn below(offset: i64) -> Done {
        Done { below: [offset; STRIPES], left: BTreeSet::new() }
    }

    /// Decodes an offset that the group has committed, or that a tool has reset.
    pub fn committed(committed: &CommittedOffset) -> Done {
        let offset = committed.offset;
        Done::parse(offset, &committed.metadata).unwrap_or(Done::below(offset))
    }

    /// Parses runs such as `40+0 20+17`: 40 stripes end at the offset, and 20 end 17 later. The
    /// unfinished offsets may follow, as in `0,3,9`. A gateway that cannot parse this starts at the
    /// offset.
    fn parse(offset: i64, metadata: &str) -> Option<Done> {
        let further = |text: &str| offset.checked_add(text.parse::<u32>().ok()?.into());
        let (mut done, mut from) = (Done::below(offset), 0);
        for word in metadata.split(' ') {
            let Some((count, end)) = word.split_once('+') else {
                done.left.clear();
                for text in word.split(',') {
                    done.left.insert(further(text)?);
                }
                continue;
            };
            let to = count.parse::<usize>().ok()?.checked_add(from)?;
            done.below.get_mut(from..to)?.fill(further(end)?);
            from = to;
        }
        (from == STRIPES).then_some(done)
    }

    fn metadata(&self) -> String {
        let lowest = self.lowest();
        if self.left.is_empty() && self.below.iter().all(|end| *end == lowest) {
            return String::new();
        }
        let further = |end: i64| u32::try_from(end - lowest).unwrap_or(u32::MAX);
        let run = |run: &[i64]| format!("{}+{}", run.len(), further(run[0]));
        let mut words: Vec<String> = self.below.chunk_by(|a, b| a == b).map(run).collect();
        let left: Vec<String> = self.left.iter().map(|left| further(*left).to_string()).collect();
        words.extend((!left.is_empty()).then(|| left.join(",")));
        words.join(" ")
    }

    fn lowest(&self) -> i64 {
        self.below.iter().chain(self.left.first()).copied().min().unwrap_or(0)
    }

    /// Returns the unfinished offsets in some stripes.
    fn left_in(&self, stripes: Stripes) -> impl Iterator<Item = i64> {
        let left = self.left.iter().copied();
        left.filter(move |offset| stripes.has(stripe_of(*offset)))
    }

    /// Copies the state of some stripes from `other`.
    fn take(&mut self, other: &Done, stripes: Stripes) {
        stripes.iter().for_each(|stripe| self.below[stripe] = other.below[stripe]);
        self.left.retain(|offset| !stripes.has(stripe_of(*offset)));
        self.left.extend(other.left_in(stripes));
    }

    fn has(&self, offset: i64) -> bool {
        offset < self.below[stripe_of(offset)] && !self.left.contains(&offset)
    }

    fn to_offset(&self) -> CommittedOffset {
        CommittedOffset::new(super::LOG, 0, self.lowest(), self.metadata())
    }

    /// Whether both agree on the state of some stripes.
    fn is_same(&self, other: &Done, stripes: Stripes) -> bool {
        stripes.iter().all(|stripe| self.below[stripe] == other.below[stripe])
            && self.left_in(stripes).eq(other.left_in(stripes))
    }
}

/// Combines two offsets of a group: a message is done if either of them says so.
pub(crate) fn merge(one: &CommittedOffset, other: &CommittedOffset) -> CommittedOffset {
    let (one, other) = (Done::committed(one), Done::committed(other));
    let below = std::array::from_fn(|stripe| one.below[stripe].max(other.below[stripe]));
    let left = one.left.iter().chain(&other.left).filter(|it| !one.has(**it) && !other.has(**it));
    let mut merged = Done { below, left: BTreeSet::new() };
    merged.left.extend(left);
    merged.to_offset()
}

/// A gateway's progress in a group.
#[derive(Debug)]
pub(super) struct Progress {
    /// The stripes assigned to this gateway.
    pub stripes: Stripes,
    /// Offset below which all records have been read.
    pub next: i64,
    /// Offsets that were read and are not done.
    pub left: BTreeSet<i64>,
    /// The offsets in `left` that must be read again because their member has disconnected.
    pub again: BTreeSet<i64>,
    /// The offsets in `left` that no connected member may read.
    pub withheld: Vec<i64>,
    /// Start offset of the current read, if the group takes part in it.
    pub reads_from: Option<i64>,
    /// Each stripe's position when reading started. Some may be ahead of others.
    started_at: [i64; STRIPES],
    /// The last commit.
    committed: Done,
}

impl Progress {
    pub fn new(stripes: Stripes, done: Done) -> Progress {
        let next = stripes.iter().map(|stripe| done.below[stripe]).min().unwrap_or(i64::MAX);
        let mut left = BTreeSet::new();
        left.extend(done.left_in(stripes));
        let (again, started_at, committed) = (left.clone(), done.below, done);
        let (withheld, reads_from) = (Vec::new(), None);
        Progress { stripes, next, left, again, withheld, reads_from, started_at, committed }
    }

    /// Applies a new assignment. Stripes that the gateway keeps retain their state, unless another
    /// gateway has advanced them meanwhile.
    pub fn divided(self, stripes: Stripes, mut done: Done) -> Progress {
        let kept = stripes.iter().filter(|stripe| {
            self.stripes.has(*stripe) && done.below[*stripe] <= self.committed.below[*stripe]
        });
        let kept = Stripes(kept.fold(0, |kept, stripe| kept | 1 << stripe));
        let committed = done.clone();
        let is_kept = |offset: &i64| kept.has(stripe_of(*offset));
        kept.iter().for_each(|stripe| done.below[stripe] = self.started_at[stripe].max(self.next));
        done.left.retain(|offset| !is_kept(offset));
        let mut new = Progress { committed, ..Progress::new(stripes, done) };
        new.left.extend(self.left.iter().filter(|offset| is_kept(offset)));
        new.again.extend(self.again.iter().filter(|offset| is_kept(offset)));
        new
    }

    /// Returns the lowest offset that must be read.
    pub fn first(&self) -> i64 {
        self.again.first().map_or(self.next, |again| self.next.min(*again))
    }

    /// Whether a record being read must be delivered here and has not been yet.
    pub fn reads(&mut self, offset: i64) -> bool {
        let is_redelivery = self.again.remove(&offset);
        if offset < self.next {
            return is_redelivery;
        }
        self.next = offset + 1;
        let stripe = stripe_of(offset);
        is_redelivery || self.stripes.has(stripe) && offset >= self.started_at[stripe]
    }

    /// Notes that everything below `next` was read. Offsets that were to be read again and did not
    /// appear have been deleted.
    pub fn read_to(&mut self, next: i64) {
        let Some(from) = self.reads_from else { return };
        self.forget(from..next.max(from));
        self.next = self.next.max(next);
    }

    /// Notes that retention has deleted the records below `offset`.
    pub fn starts_at(&mut self, offset: i64) {
        self.forget(i64::MIN..offset);
        self.next = self.next.max(offset);
    }

    /// Forgets the deleted offsets that were to be read again.
    fn forget(&mut self, deleted: Range<i64>) {
        while let Some(&offset) = self.again.range(deleted.clone()).next() {
            self.again.remove(&offset);
            self.left.remove(&offset);
        }
    }

    fn done(&self) -> Done {
        let below = self.started_at.map(|started_at| started_at.max(self.next));
        let mut done = Done { below, left: BTreeSet::new() };
        done.left.extend(self.left.iter().take(LEFT_MAX));
        for offset in self.left.iter().skip(LEFT_MAX).rev() {
            done.below[stripe_of(*offset)] = *offset;
        }
        done
    }

    /// Returns the offset to commit, or `None` if nothing has changed. It combines the current
    /// state of this gateway's stripes with the other stripes in `known`, which may have advanced.
    pub fn uncommitted(&mut self, known: Option<&CommittedOffset>) -> Option<CommittedOffset> {
        let (done, stripes) = (self.done(), self.stripes);
        if done.is_same(&self.committed, stripes) {
            return None;
        }
        self.committed.take(&done, stripes);
        let mut all = known.map_or(Done::below(0), Done::committed);
        all.take(&done, stripes);
        Some(all.to_offset())
    }

    /// The group's offset as this gateway has last committed it.
    pub fn committed(&self) -> CommittedOffset {
        self.committed.to_offset()
    }

    /// Whether there is something to commit.
    pub fn has_uncommitted_progress(&self) -> bool {
        !self.done().is_same(&self.committed, self.stripes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_are_divided_by_members() {
        for (members, counts) in [
            (&[1][..], &[60][..]),
            (&[1, 1], &[30, 30]),
            (&[2, 1], &[40, 20]),
            (&[1, 1, 1], &[20, 20, 20]),
            (&[0, 200], &[0, 60]),
            (&[0, 0], &[30, 30]),
            (&[], &[]),
        ] {
            let divided = Stripes::divide(members);
            let found: Vec<u32> = divided.iter().map(|one| one.0.count_ones()).collect();
            assert_eq!(found, counts, "{members:?}");
            let all = divided.iter().fold(0, |all, one| all | one.0);
            assert!(members.is_empty() || all == Stripes::ALL.0, "{members:?}");
        }
    }

    #[test]
    fn whichever_offsets_are_for_a_group_each_gateway_gets_its_share() {
        let divided = Stripes::divide(&[1, 1, 1]);
        for (from, step) in [(0, 1), (7, 2), (1_000_000, 3), (5, 4), (0, 10), (1, 60)] {
            for stripes in &divided {
                let offsets = (0..300).map(|number| from + number * step);
                let count = offsets.filter(|offset| stripes.has(stripe_of(*offset))).count();
                assert!((85..115).contains(&count), "{count} of 300, each {step}");
            }
        }
    }

    #[test]
    fn merged_offsets_have_all_that_either_has() {
        let (mut one, mut other) = (Done::below(10), Done::below(20));
        one.below[..30].fill(90);
        one.left.extend([3, 4]);
        other.left.extend([4, 5, 15]);
        let merged = Done::committed(&merge(&one.to_offset(), &other.to_offset()));
        for offset in 0..100 {
            assert_eq!(merged.has(offset), one.has(offset) || other.has(offset), "{offset}");
        }
    }

    #[test]
    fn a_commit_holds_the_position_of_each_stripe() {
        let mut done = Done::below(100);
        done.below[10..30].fill(117);
        assert_eq!(done.metadata(), "10+0 20+17 30+0");
        assert_eq!(Done::parse(100, &done.metadata()), Some(done.clone()));
        done.left.extend([95, 98]);
        assert_eq!(done.metadata(), "10+5 20+22 30+5 0,3");
        assert_eq!(Done::parse(95, &done.metadata()), Some(done));
        assert_eq!(Done::below(9).metadata(), "");
        for metadata in
            ["", "60", "61+0", "59+0", "60+-1", "99999999999999999999+0", "x+y", "60+1 x"]
        {
            assert_eq!(Done::parse(9, metadata), None, "{metadata}");
        }
    }
}
