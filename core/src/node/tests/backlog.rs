//! Tests of producers that are faster than the disk, on a full log.

use super::*;

/// Sends 384 MB to a log of 256 MiB, 32 requests at a time. Returns the error code and the base
/// offset of each response.
fn burst(configs: &[(&str, &str)]) -> Vec<(ErrorCode, i64)> {
    let start = Start::Format { store: [7; 16], slot_bytes: 4 << 20, slots: 64 };
    let mut world = World::start(Vec::new(), start, |it| it.tail_cache_bytes = 4 << 20);
    world.create_topic("t", 1, configs);
    let request = produce_request("t", -1, batch(&[&"x".repeat(1_000_000)]));
    let whole = wire::encode_request(&request, 12, 1, Some("test")).0.concat();
    let frame = Bytes::from(whole).slice(4..);
    let mut answers = Vec::new();
    for _ in 0..12 {
        world.holds_flushes = true;
        (0..32).for_each(|_| world.input(Input::Request { conn: CLIENT, frame: frame.clone() }));
        world.release_flushes();
        for _ in 0..32 {
            let response = world.response::<ProduceRequest>(CLIENT, 12);
            let partition = &response.responses[0].partition_responses[0];
            answers.push((partition.error_code, partition.base_offset));
        }
    }
    answers
}

#[test]
fn a_fast_producer_waits_in_order_while_old_records_expire() {
    let expected: Vec<_> = (0..12 * 32).map(|offset| (ErrorCode::NONE, offset)).collect();
    assert_eq!(burst(&[]), expected);
}

#[test]
fn a_fast_producer_is_rejected_if_no_record_may_expire() {
    let answers = burst(&[("retention.ms", "-1")]);
    let taken = answers.iter().take_while(|(code, _)| *code == ErrorCode::NONE).count();
    assert!(taken > 200, "{taken}");
    assert_eq!(answers.last().unwrap().0, ErrorCode::KAFKA_STORAGE_ERROR);
}
