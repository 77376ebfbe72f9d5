//! The rate limit, and how routes share a slow link.

use crate::mirror::way::{ROUTE, TOPIC, Way};
use std::time::{Duration, Instant};
use weir_tests::numbered::{arrived, create, produce};
use weir_tests::say;

const WINDOW: Duration = Duration::from_secs(10);

pub fn the_rate_limit_holds_over_any_ten_seconds(mut way: Way) {
    let (limit, count) = (100_000, 9_000);
    way.start(&format!("bytes_per_second = {limit}"));
    smol::block_on(create(&way.from, TOPIC, 1));
    way.write(0..100);
    way.check_lanes(ROUTE, 0, 100);
    // Some of these batches are compressed, and take the limit's bytes of most of a second.
    way.write(100..count);
    way.wait_for_route(ROUTE, "all is sent", |route| route.records >= u64::from(count));
    let requests = way.link.requests();
    way.check_lanes(ROUTE, 0, count);

    let percent = |from: Instant| {
        let inside = requests.iter().filter(|(at, _)| (from..from + WINDOW).contains(at));
        let bytes: usize = inside.map(|(_, bytes)| bytes).sum();
        100.0 * bytes as f64 / (f64::from(limit) * WINDOW.as_secs_f64())
    };
    let most = requests.iter().map(|(at, _)| percent(*at)).fold(0.0, f64::max);
    assert!(most <= 105.0, "the route sent {most:.1} % of its limit within 10 s");

    // The emptiest windows begin just after a request, and count only while there is a backlog.
    let busy: Vec<_> = requests.iter().filter(|(_, bytes)| *bytes > 2_000).map(|it| it.0).collect();
    let starts = busy.iter().skip(2).filter(|at| **at + WINDOW < busy[busy.len() - 1]);
    let least = starts.map(|at| percent(*at + Duration::from_nanos(1))).reduce(f64::min);
    let least = least.expect("the records exceed ten seconds of the limit");
    say(&format!("a limited route sent {least:.1} to {most:.1} % of its limit in any 10 s"));
}

pub fn a_backlog_does_not_starve_other_routes(mut way: Way) {
    let (backlog, others) = (30_000, [("high", 20), ("equal", 10), ("low", 0)]);
    let mut config = way.section(ROUTE, TOPIC, "priority = 10");
    for (route, priority) in others {
        config += &way.section(route, "alarms", &format!("priority = {priority}"));
    }
    // The backlog takes five minutes at this rate.
    way.link.throttle(20_000);
    way.start_with(&config);
    smol::block_on(create(&way.from, TOPIC, 1));
    smol::block_on(create(&way.from, "alarms", 1));
    way.write(0..backlog);
    way.wait_for_route(ROUTE, "the backlog is under way", |route| route.records > 0);
    smol::block_on(produce(&way.from, "alarms", 1, 20, Duration::ZERO));
    for (route, _) in others {
        let target = way.target_of(route, "alarms");
        smol::block_on(arrived(&way.to, || way.status(), &target, 1, 20));
    }
    let sent = way.route(ROUTE).records;
    assert!(sent < u64::from(backlog) / 2, "the alarms have waited for {sent} records");
}
