//! Tests of listing, describing and expiring transactions.

use super::*;

fn listed(world: &World, change: impl FnOnce(&mut ListTransactionsRequest)) -> Vec<String> {
    let mut request = ListTransactionsRequest::default();
    change(&mut request);
    let (filter, unknown) = Filter::new(request).unwrap();
    assert!(unknown.is_empty());
    world.transactions.list(world.now, &filter).map(|one| one.transactional_id).collect()
}

#[test]
fn transactions_are_listed_by_state_producer_duration_and_pattern() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    world.add_partitions(producer, &[0]);
    let other = world.ask_begin(init("valve-1", (-1, -1)));
    world.begun(other).unwrap();
    world.pass(5_000);
    let none: [&str; 0] = [];
    assert_eq!(listed(&world, |_| {}), [ID, "valve-1"]);
    assert_eq!(listed(&world, |it| it.state_filters.push("Ongoing".into())), [ID]);
    assert_eq!(listed(&world, |it| it.state_filters.push("Dead".into())), none);
    assert_eq!(listed(&world, |it| it.producer_id_filters.push(producer.0 + 1)), ["valve-1"]);
    assert_eq!(listed(&world, |it| it.duration_filter = 4_000), [ID]);
    assert_eq!(listed(&world, |it| it.duration_filter = 6_000), none);
    let pattern = |text: &str| listed(&world, |it| it.transactional_id_pattern = Some(text.into()));
    assert_eq!((pattern("pump-.*"), pattern("pump")), (vec![ID.to_string()], vec![]));
    let bad = ListTransactionsRequest {
        transactional_id_pattern: Some("(".into()),
        ..ListTransactionsRequest::default()
    };
    assert_eq!(Filter::new(bad).unwrap_err(), ErrorCode::INVALID_REGULAR_EXPRESSION);
    let odd = ListTransactionsRequest { state_filters: vec!["Odd".into()], ..Default::default() };
    assert_eq!(Filter::new(odd).unwrap().1, ["Odd"]);
}

#[test]
fn an_id_is_described_with_the_partitions_of_its_transaction() {
    let mut world = World::new();
    let producer = world.begin().unwrap();
    world.add_partitions(producer, &[2, 1]);
    let said = world.transactions.describe(ID);
    assert_eq!((said.producer_id, said.producer_epoch), producer);
    assert_eq!((said.transaction_state.as_str(), said.transaction_timeout_ms), ("Ongoing", 60_000));
    assert_eq!(
        (said.topics[0].topic.as_str(), &said.topics[0].partitions),
        ("readings", &vec![1, 2])
    );
    let unknown = world.transactions.describe("nobody").error_code;
    assert_eq!(unknown, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
}

#[test]
fn ids_without_a_transaction_are_forgotten_after_a_week_and_open_ones_never() {
    const DAY: u64 = 24 * 3_600_000;
    let mut world = World::new();
    let idle = world.ask_begin(init("valve-1", (-1, -1)));
    world.begun(idle).unwrap();
    let open = InitProducerIdRequest { transaction_timeout_ms: 900_000, ..init(ID, (-1, -1)) };
    let open = world.ask_begin(open);
    let producer = world.begun(open).unwrap();
    world.pass(8 * DAY);
    assert_eq!(world.add_partitions(producer, &[0]), ErrorCode::NONE);
    world.transactions.expire(world.now, i64::MIN / 2);
    world.pump();
    assert_eq!(world.transactions.len(), 2, "the date that nothing can push is not there yet");
    world.pass(3_600_000);
    world.mark(true);
    assert!(world.begin().is_ok(), "it was aborted, and is complete");
    world.transactions.expire(world.now, i64::MAX);
    world.pump();
    assert_eq!(listed(&world, |_| {}), [ID]);
    world.lead_anew(0);
    assert_eq!(listed(&world, |_| {}), [ID], "its tombstone is on flash");
}

/// The id string and the map's overhead triple the size, so 10,000 ids need 2 MiB.
#[test]
fn an_id_without_a_transaction_takes_little_memory() {
    assert!(size_of::<Transaction>() <= 56, "{}", size_of::<Transaction>());
    let mut world = World::new();
    let producer = world.begin().unwrap();
    assert_eq!(
        (world.add_partitions(producer, &[0]), world.end(producer, true)),
        (ErrorCode::NONE, ErrorCode::NONE)
    );
    world.mark(true);
    assert!(world.transactions.by_id[ID].progress.is_some());
    world.pass(10_000);
    assert!(world.transactions.by_id[ID].progress.is_none(), "when the record says so");
    world.lead_anew(0);
    assert!(world.transactions.by_id[ID].progress.is_none());
}
