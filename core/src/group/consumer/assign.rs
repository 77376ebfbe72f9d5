//! The server-side assignors `uniform` and `range`.
//!
//! Both are sticky: members keep as many of their partitions as possible. Neither considers racks,
//! as the gateways of a site are close to each other.

use super::{Partition, Partitions};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use weir_protocol::small::{OrderBy, SmallMap};
use weir_protocol::types::TopicId;

/// The assignors by name, the default first.
pub(super) const ASSIGNORS: [&str; 2] = [UNIFORM, "range"];

pub(super) const UNIFORM: &str = "uniform";

/// A member, as input of an assignor.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub topics: BTreeSet<TopicId>,
    /// Its last target assignment.
    pub target: Option<&'a Partitions>,
}

/// The target assignment of each candidate, in their order. `topics` has the partition counts.
pub(super) fn assign(
    assignor: &str,
    candidates: &[Candidate<'_>],
    topics: &SmallMap<TopicId, i32>,
) -> Vec<Partitions> {
    let mut readers: SmallMap<TopicId, Vec<usize>> = SmallMap::new();
    for (position, candidate) in candidates.iter().enumerate() {
        for topic in candidate.topics.iter().filter(|topic| topics.contains_key(topic)) {
            readers.entry(*topic).or_default().push(position);
        }
    }
    match assignor {
        UNIFORM => uniform(candidates, topics, &readers),
        _ => range(candidates, topics, &readers),
    }
}

/// All members get the same number of partitions, of all topics together, if the subscriptions
/// allow it.
fn uniform(
    candidates: &[Candidate<'_>],
    topics: &SmallMap<TopicId, i32>,
    readers: &SmallMap<TopicId, Vec<usize>>,
) -> Vec<Partitions> {
    let exists = |candidate: &Candidate<'_>, (topic, index): &Partition| {
        candidate.topics.contains(topic) && topics.get(topic).is_some_and(|count| index < count)
    };
    let mut owners: BTreeMap<Partition, usize> = BTreeMap::new();
    let mut loads = vec![0usize; candidates.len()];
    for (position, candidate) in candidates.iter().enumerate() {
        for partition in candidate.target.into_iter().flatten() {
            if exists(candidate, partition) && !owners.contains_key(partition) {
                owners.insert(*partition, position);
                loads[position] += 1;
            }
        }
    }
    let least = |loads: &[usize], readers: &[usize]| {
        readers.iter().copied().min_by_key(|position| (loads[*position], *position))
    };
    // Topics with few readers first: the others have more choice.
    let mut by_readers: Vec<(&TopicId, &Vec<usize>)> = readers.iter().collect();
    by_readers.order_by_key(|(_, readers)| readers.len());
    for (topic, readers) in &by_readers {
        for partition in (0..topics[*topic]).map(|index| (**topic, index)) {
            if !owners.contains_key(&partition)
                && let Some(position) = least(&loads, readers)
            {
                owners.insert(partition, position);
                loads[position] += 1;
            }
        }
    }
    // Each move makes two loads more equal, so the loop ends.
    let mut has_moved = true;
    while has_moved {
        has_moved = false;
        for (partition, owner) in &mut owners {
            let Some(position) = least(&loads, &readers[&partition.0]) else { continue };
            if loads[position] + 1 < loads[*owner] {
                loads[*owner] -= 1;
                loads[position] += 1;
                *owner = position;
                has_moved = true;
            }
        }
    }
    let mut assigned = vec![Partitions::new(); candidates.len()];
    for (partition, position) in owners {
        assigned[position].insert(partition);
    }
    assigned
}

/// Assigns each topic in ranges, so that a member has the same partitions of all topics with the
/// same size.
fn range(
    candidates: &[Candidate<'_>],
    topics: &SmallMap<TopicId, i32>,
    readers: &SmallMap<TopicId, Vec<usize>>,
) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::new(); candidates.len()];
    for (topic, readers) in readers {
        let count = topics[topic].max(0) as usize;
        let (least, mut extra) = (count / readers.len(), count % readers.len());
        let mut left: BTreeSet<i32> = (0..topics[topic]).collect();
        let mut wanting = Vec::new();
        for position in readers {
            let before = candidates[*position].target.into_iter().flatten();
            let before = before.filter(|(it, index)| it == topic && left.contains(index));
            let before: Vec<i32> = before.map(|(_, index)| *index).collect();
            // A member may keep one more than the minimum while extra partitions remain.
            let has_extra = extra > 0 && before.len() > least;
            extra -= usize::from(has_extra);
            let kept = before.into_iter().take(least + usize::from(has_extra));
            let kept: Vec<i32> = kept.collect();
            left.retain(|index| !kept.contains(index));
            assigned[*position].extend(kept.iter().map(|index| (*topic, *index)));
            wanting.push((*position, least - kept.len().min(least), has_extra));
        }
        for (position, missing, has_extra) in wanting {
            let gets_extra = extra > 0 && !has_extra;
            extra -= usize::from(gets_extra);
            for _ in 0..missing + usize::from(gets_extra) {
                let Some(index) = left.pop_first() else { break };
                assigned[position].insert((*topic, index));
            }
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: [TopicId; 2] = [TopicId([1; 16]), TopicId([2; 16])];

    /// Runs an assignor on members with these topics and previous partitions. Checks that each
    /// partition of a subscribed topic goes to exactly one of its subscribers.
    fn check(
        assignor: &str,
        sizes: [i32; 2],
        members: &[(&[usize], Partitions)],
    ) -> Vec<Partitions> {
        let topics: SmallMap<TopicId, i32> = TOPICS.into_iter().zip(sizes).collect();
        let candidate = |(reads, target): &(&[usize], Partitions)| {
            (
                reads.iter().map(|position| TOPICS[*position]).collect::<BTreeSet<TopicId>>(),
                target.clone(),
            )
        };
        let owned: Vec<_> = members.iter().map(candidate).collect();
        let candidates: Vec<Candidate<'_>> = owned
            .iter()
            .map(|(topics, target)| Candidate { topics: topics.clone(), target: Some(target) })
            .collect();
        let assigned = assign(assignor, &candidates, &topics);
        let mut seen = Partitions::new();
        for (candidate, partitions) in candidates.iter().zip(&assigned) {
            for partition in partitions {
                assert!(candidate.topics.contains(&partition.0) && seen.insert(*partition));
            }
        }
        let is_read = |topic: &TopicId| candidates.iter().any(|it| it.topics.contains(topic));
        let all: i32 = topics.iter().filter(|(topic, _)| is_read(topic)).map(|(_, n)| n).sum();
        assert_eq!(seen.len(), all as usize);
        assigned
    }

    fn sizes(assigned: &[Partitions]) -> Vec<usize> {
        assigned.iter().map(Partitions::len).collect()
    }

    #[test]
    fn uniform_balances_and_moves_no_more_than_it_has_to() {
        let none = Partitions::new;
        let one = check(UNIFORM, [4, 3], &[(&[0, 1], none())]);
        assert_eq!(sizes(&one), [7]);
        let two = check(UNIFORM, [4, 3], &[(&[0, 1], one[0].clone()), (&[0, 1], none())]);
        assert_eq!(sizes(&two), [4, 3]);
        assert!(two[0].is_subset(&one[0]));
        let three = [(&[0, 1][..], two[0].clone()), (&[0, 1], two[1].clone()), (&[0, 1], none())];
        let three = check(UNIFORM, [4, 3], &three);
        assert_eq!(three.iter().map(Partitions::len).max(), Some(3));
        assert!(three[0].is_subset(&two[0]) && three[1].is_subset(&two[1]));
        // The member with fewer topics gets all partitions of one.
        let mixed = check(UNIFORM, [4, 4], &[(&[0, 1], none()), (&[1], none())]);
        assert_eq!(sizes(&mixed), [4, 4]);
    }

    #[test]
    fn range_gives_the_same_partitions_of_topics_of_one_size() {
        let both = |assigned: &Partitions| {
            let of = |topic: usize| {
                assigned
                    .iter()
                    .filter(|it| it.0 == TOPICS[topic])
                    .map(|it| it.1)
                    .collect::<Vec<_>>()
            };
            assert_eq!(of(0), of(1));
            of(0)
        };
        let none = Partitions::new;
        let new = check("range", [5, 5], &[(&[0, 1], none()), (&[0, 1], none())]);
        assert_eq!((both(&new[0]), both(&new[1])), (vec![0, 1, 2], vec![3, 4]));
        let members = [(&[0, 1][..], new[0].clone()), (&[0, 1], new[1].clone()), (&[0, 1], none())];
        let three = check("range", [5, 5], &members);
        assert_eq!(three.iter().map(both).map(|it| it.len()).max(), Some(2));
        assert!(three[0].is_subset(&new[0]) && three[1].is_subset(&new[1]));
        let left = check("range", [5, 5], &[(&[0, 1], three[0].clone())]);
        assert_eq!(both(&left[0]).len(), 5);
    }

    #[test]
    fn random_groups_are_assigned_completely_and_evenly() {
        let mut rng = weir_protocol::rng::Rng::new(848);
        for _ in 0..300 {
            let sizes = [rng.below(9) as i32, 1 + rng.below(9) as i32];
            let mut members: Vec<(&[usize], Partitions)> = Vec::new();
            for _ in 0..3 {
                let reads: [&[usize]; 4] = [&[0, 1], &[0, 1], &[1], &[0]];
                members.extend(
                    (0..rng.below(4)).map(|_| (reads[rng.below(4) as usize], Partitions::new())),
                );
                for assignor in ASSIGNORS {
                    let assigned = check(assignor, sizes, &members);
                    let all_read_all = members.iter().all(|(reads, _)| reads.len() == 2);
                    let loads = assigned.iter().map(Partitions::len);
                    if assignor == UNIFORM && all_read_all && !members.is_empty() {
                        assert!(loads.clone().max() <= loads.min().map(|least| least + 1));
                    }
                    let next = members.iter().zip(assigned).map(|((reads, _), it)| (*reads, it));
                    members = next.collect();
                }
            }
        }
    }
}
