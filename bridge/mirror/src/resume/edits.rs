//! Predicts what a change of the routes makes the gateway send again, for `weir config check`.

use std::collections::BTreeMap;

use crate::settings::{Direction, Route};
use crate::status::RouteStatus;

/// Describes each topic that the `running` routes have copied, and that one of the `wanted` routes
/// would copy to another place.
pub fn describe_edits(running: &[RouteStatus], wanted: &[Route]) -> Vec<String> {
    let mut lines = Vec::new();
    for route in wanted {
        let filter = route.filter().unwrap_or_default();
        // By topic: the most offsets that were copied, and whether that was to the same place.
        let mut copied = BTreeMap::<&str, (i64, bool)>::new();
        for before in running.iter().filter(|it| it.direction == route.direction) {
            let is_same_centre = before.target.iter().any(|it| route.bootstrap.contains(it));
            let keeps_position = route.direction == Direction::Down && before.name == route.name;
            let is_same = is_same_centre && (before.prefix == route.prefix || keeps_position);
            let mut offsets = BTreeMap::<&str, i64>::new();
            for row in before.partitions.iter().filter(|row| filter.matches(&row.topic)) {
                *offsets.entry(&row.topic).or_default() += row.source_position - row.backfill_lag;
            }
            for (topic, count) in offsets {
                let known = copied.entry(topic).or_default();
                *known = (known.0.max(count), known.1 || is_same);
            }
        }
        for (topic, (count, _)) in
            copied.into_iter().filter(|(_, (count, is_same))| *count > 0 && !is_same)
        {
            let (name, prefix) = (&route.name, &route.prefix);
            let place = match route.direction {
                Direction::Up => route.bootstrap.join(","),
                Direction::Down => "the gateway".into(),
            };
            lines.push(format!(
                "mirror {name} will send up to {count} records of {topic} again, to \
                 {prefix}{topic} at {place}, unless that topic has them already"
            ));
        }
    }
    if lines.is_empty() {
        lines.push("the mirrors will send nothing again".into());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::PartitionStatus;

    #[test]
    fn only_a_new_destination_gets_records_again() {
        let row = |source_position| PartitionStatus {
            topic: "t".into(),
            source_position,
            ..Default::default()
        };
        let (target, prefix, partitions) = (vec!["a:1".into()], "p.".into(), vec![row(5), row(2)]);
        let running =
            [RouteStatus { name: "old".into(), target, prefix, partitions, ..Default::default() }];
        for (address, prefix, expected) in [
            ("a:1", "p.", "nothing again"),
            ("a:1", "q.", "up to 7 records of t again, to q.t at a:1"),
            ("b:1", "p.", "up to 7 records of t again, to p.t at b:1"),
        ] {
            let (bootstrap, topics, prefix) =
                (vec![address.into()], vec![".*".into()], prefix.into());
            let lines = describe_edits(
                &running,
                &[Route { name: "new".into(), bootstrap, topics, prefix, ..Route::default() }],
            );
            assert!(lines.len() == 1 && lines[0].contains(expected), "{lines:?}");
        }
    }
}
