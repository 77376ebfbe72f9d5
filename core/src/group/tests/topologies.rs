//! The topics of streams groups (KIP-1071): partition counts of internal topics, and the status
//! that members get when topics are missing or wrong.

use super::streams::{Thread, codes, counting, joining, subtopology, topic};
use super::*;
use weir_protocol::wire::streams_group::{CopartitionGroup, Subtopology};

#[test]
fn internal_topics_get_the_partitions_that_follow_from_those_before_them() {
    let mut world = World::new();
    world.topics.0.push(("tariffs".into(), TopicId([8; 16]), 6));
    let group = CopartitionGroup {
        source_topics: vec![0],
        repartition_source_topics: vec![0],
        ..CopartitionGroup::default()
    };
    let joined = Subtopology {
        state_changelog_topics: vec![topic("app-join-changelog", 0)],
        copartition_groups: vec![group],
        ..subtopology(
            "1",
            &["tariffs"],
            &[topic("app-by-meter-repartition", 0)],
            &["app-last-repartition"],
        )
    };
    let topology = vec![
        subtopology("0", &["sensors"], &[], &["app-by-meter-repartition"]),
        joined,
        subtopology("2", &[], &[topic("app-last-repartition", 0)], &[]),
        subtopology("3", &["sensors"], &[topic("app-own-repartition", 2)], &[]),
    ];
    let request = joining("a", "p", topology);
    let (response, missing) = world.streams_beat(&request);
    assert_eq!((codes(&response), response.heartbeat_interval_ms), (vec![3, 5], 201));
    let sizes = missing.iter().map(|topic| (topic.name.as_str(), topic.num_partitions));
    let want = [
        ("app-by-meter-repartition", 6),
        ("app-join-changelog", 6),
        ("app-last-repartition", 6),
        ("app-own-repartition", 2),
    ];
    assert_eq!(sizes.collect::<Vec<_>>(), want);
    assert!(missing.iter().all(|topic| topic.replication_factor == -1));
    world.groups.note_internal_topics(GROUP, Some("x (no room)".into()));
    let mut thread = Thread { request };
    let response = thread.beat(&mut world);
    let detail = &response.status.as_ref().unwrap()[0].status_detail;
    assert!(detail.ends_with("and 1 additional topics; Creation failed: x (no room)."), "{detail}");
    for (position, (name, partitions)) in want.into_iter().enumerate() {
        world.topics.0.push((name.into(), TopicId([20 + position as u8; 16]), partitions));
    }
    world.pass(201);
    thread.beat(&mut world);
    let all = "0[0, 1, 2, 3] 1[0, 1, 2, 3, 4, 5] 2[0, 1, 2, 3, 4, 5] 3[0, 1, 2, 3]";
    assert_eq!(thread.has().0, all);
}

#[test]
fn members_get_a_status_for_missing_or_wrong_topics() {
    let status = |topics: &[(&str, i32)], of: Vec<Subtopology>| {
        let mut world = World::new();
        for (position, (name, partitions)) in topics.iter().enumerate() {
            world.topics.0.push((
                name.to_string(),
                TopicId([20 + position as u8; 16]),
                *partitions,
            ));
        }
        let response = world.streams_beat(&joining("a", "p", of)).0;
        let status = response.status.into_iter().flatten().next();
        let status = status.map(|it| (it.status_code, it.status_detail));
        status.unwrap_or_else(|| (-1, response.error_message.unwrap_or_default()))
    };
    let reads = |names: &[&str]| vec![subtopology("0", names, &[], &[])];
    let (code, why) = status(&[], reads(&["sensors", "x", "y"]));
    assert_eq!((code, why.as_str()), (1, "Source topics x, y are missing."));
    let (code, why) = status(&[("app-store-changelog", 3)], counting());
    assert_eq!(code, 2, "{why}");
    let mut joined = reads(&["sensors", "x"]);
    let places = CopartitionGroup { source_topics: vec![0, 1], ..CopartitionGroup::default() };
    joined[0].copartition_groups = vec![places];
    let (code, why) = status(&[("x", 3)], joined.clone());
    let want = "Following topics do not have the same number of partitions: [{sensors=4, x=3}]";
    assert_eq!((code, why.as_str()), (2, want));
    assert_eq!(status(&[("x", 4)], joined.clone()).0, 5);
    // A topology that can never run is rejected.
    joined[0].copartition_groups[0].source_topics = vec![7];
    assert_eq!(status(&[("x", 4)], joined).0, -1);
    let loops = subtopology("0", &[], &[topic("a", 0)], &["a"]);
    assert_eq!(status(&[], vec![loops]).0, -1);
    assert_eq!(status(&[("x", 5_000)], reads(&["x"])).0, -1);
    assert_eq!(
        status(&[], vec![subtopology("a-very-long-subtopology", &["sensors"], &[], &[])]).0,
        -1
    );
}
