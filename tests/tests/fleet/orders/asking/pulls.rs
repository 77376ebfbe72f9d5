//! A pull copies each record once, whatever happens meanwhile.

use super::*;
use crate::mirror::way::delete_records;
use weir_client::NewTopic;
use weir_tests::Proxy;

const FIRST_MS: i64 = 1_767_323_045_000;

/// A payload of 128 characters that compresses to half.
pub fn noise(number: i64) -> String {
    let word = |at: i64| (number as u64 * 8 + at as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..8)
        .map(|at| {
            format!("{:016x}", (word(at) ^ word(at) >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9))
        })
        .collect()
}

/// Readings of five sensors, a second apart and sorted by time.
pub fn readings(count: i64) -> Vec<Reading> {
    (0..count).map(|it| (FIRST_MS + it * 1_000, format!("pump/{}", it % 5), noise(it))).collect()
}

/// Returns the committed readings of a pull, sorted by time, and the gap markers of all pulls.
pub fn pulled(site: &str, serial: u64) -> (Vec<Reading>, Vec<String>) {
    let all =
        smol::block_on(numbered::records(&centre().client(), &format!("{site}.raw.pulled"), 0));
    let text = |bytes: &Option<bytes::Bytes>| {
        String::from_utf8_lossy(bytes.as_deref().unwrap()).into_owned()
    };
    let gaps = all.iter().filter(|it| header(it, "weir.gap").is_some()).map(|it| text(&it.value));
    let own: Vec<_> =
        all.iter().filter(|it| header(it, "weir.pull") == Some(&serial.to_string())).collect();
    let place = |it: &OwnedRecord| {
        ["weir.partition", "weir.offset"]
            .map(|name| header(it, name).unwrap().parse::<i64>().unwrap())
    };
    assert!(
        own.is_sorted_by(|a, b| place(a) < place(b)),
        "each record is there once, and in order"
    );
    assert!(
        own.iter()
            .all(|it| header(it, "weir.site") == Some(site)
                && header(it, "weir.topic") == Some("raw"))
    );
    let time = |it: &OwnedRecord| {
        header(it, "weir.timestamp").map_or(it.timestamp, |ms| ms.parse().unwrap())
    };
    let mut readings: Vec<_> =
        own.iter().map(|it| (time(it), text(&it.key), text(&it.value))).collect();
    readings.sort();
    (readings, gaps.collect())
}

fn end_of_pulled(site: &str) -> i64 {
    let (client, topic) = (centre().client(), format!("{site}.raw.pulled"));
    let exists = smol::block_on(client.find_topic(&topic)).unwrap().is_some();
    if exists { smol::block_on(client.log_range(&topic, 0)).unwrap().end } else { 0 }
}

pub fn await_first(site: &str) {
    poll("the first pulled records", || (end_of_pulled(site) > 0).then_some(()));
}

pub fn await_result(operator: &Operator, serial: u64) -> Output {
    poll("the outcome", || {
        Some(operator.fleet(&format!("results {serial}"))).filter(|it| !it.stderr.contains("later"))
    })
}

#[test]
fn a_pull_delivers_each_record_once_through_cuts_kills_and_an_old_card_image() {
    let operator = Operator::new("pull");
    let mut gateway = operator.open_site("a", "");
    start(&mut gateway);
    let all = readings(30_000);
    // Two readings of the range arrive long after their time.
    let (mut arrived, range) = (all.clone(), 2_000..28_000);
    arrived.swap(5_000, 29_999);
    arrived.swap(0, 27_000);
    store(&gateway, "raw", arrived.into_iter());
    let times = [range.start, range.end].map(|at| all[at].0);
    let line = format!(
        "pull -t raw --since {} --until {} --sensor pump/0 --sensor pump/3",
        times[0], times[1]
    );
    let mut expected = all[range].to_vec();
    expected.retain(|it| it.1 == "pump/0" || it.1 == "pump/3");
    check(operator.order("a", &format!("{line} --dry-run")), 0, &["would copy 10,400 records"]);
    assert_eq!(end_of_pulled("pull-a"), 0);

    operator.link.throttle(60_000);
    let serial = operator.send("a", &line);
    await_first("pull-a");
    check(operator.order("a", "run restart"), 0, &["restarted"]);
    gateway.kill();
    let image = gateway.folder().join("image");
    tools::run(Command::new("cp").arg("-a").arg(gateway.data()).arg(&image)).success();
    gateway.start();
    for fault in [Proxy::swallow_responses, |it: &Proxy| it.cut_after(30_000)] {
        let before = end_of_pulled("pull-a");
        poll("progress", || (end_of_pulled("pull-a") > before).then_some(()));
        fault(&operator.link);
        std::thread::sleep(Duration::from_secs(1));
        operator.link.cut();
        operator.link.repair();
        operator.link.throttle(60_000);
    }
    assert!(pulled("pull-a", serial).0.len() < expected.len(), "the faults have met the pull");
    operator.link.repair();
    check(await_result(&operator, serial), 0, &["copied 10,400 records"]);

    gateway.kill();
    fs::remove_dir_all(gateway.data()).unwrap();
    fs::rename(image, gateway.data()).unwrap();
    gateway.start();
    let outcome = format!("order {serial}, pull");
    poll("the old image's outcome", || {
        (gateway.log().matches(&outcome).count() == 2).then_some(())
    });
    assert_eq!(pulled("pull-a", serial), (expected, Vec::new()));
    let retention =
        smol::block_on(centre().client().topic_config("pull-a.raw.pulled", "retention.ms"));
    assert_eq!(retention.unwrap().as_deref(), Some("-1"));
}

#[test]
fn a_pull_goes_after_a_mirrors_backlog_and_can_be_cancelled() {
    let operator = Operator::new("cancel");
    let mut gateway = operator.open_site("a", "transaction_bytes = 65536");
    start(&mut gateway);
    store(&gateway, "raw", readings(40_000).into_iter());
    operator.link.throttle(100_000);
    let backlog = (0..16_000).map(|it| (weir_net::runtime::wall_ms(), "k".to_string(), noise(it)));
    store(&gateway, "readings", backlog);
    let serial = operator.send("a", "pull -t raw --since 1970-01-01");
    check(operator.sql("a", "SELECT COUNT(*) FROM raw", ""), 0, &["40000"]);
    let mirrored = || gateway.status()["mirror"]["routes"][0]["records"].as_u64().unwrap();
    await_first("cancel-a");
    assert!(mirrored() > 15_000, "{}", mirrored());

    check(operator.fleet(&format!("cancel {serial} --key key")), 0, &["cancelled question"]);
    let outcome = await_result(&operator, serial);
    let count = pulled("cancel-a", serial).0.len();
    assert!((1..40_000).contains(&count));
    assert!(
        outcome
            .stderr
            .replace(',', "")
            .contains(&format!("it was cancelled; copied {count} records")),
        "{outcome:?}"
    );
    check(operator.fleet(&format!("cancel {serial} --key key")), 1, &["has already ended"]);
}

#[test]
fn deleted_and_rejected_records_become_gap_markers() {
    let operator = Operator::new("gaps");
    let mut gateway = operator.open_site("a", "");
    start(&mut gateway);
    let configs = [("max.message.bytes", "20000"), ("retention.ms", "86400000")];
    smol::block_on(centre().client().create_topic(&NewTopic::new(
        "gaps-a.raw.pulled",
        1,
        &configs,
    )))
    .unwrap();
    let mut all: Vec<Reading> =
        readings(600).into_iter().map(|(ms, _, it)| (ms, "k".into(), it)).collect();
    all[300].2 = (0..500).map(noise).collect();
    all[599].0 = 4_000_000_000_000;
    gateway.weir(&["topic", "create", "raw", "--partitions", "1"]).success();
    store(&gateway, "raw", all.iter().cloned());
    smol::block_on(delete_records(&numbered::client(&gateway.bootstrap()), "raw", 100));

    let serial = operator.send("a", "pull -t raw --since 1970-01-01 --until 2100-01-01");
    check(
        await_result(&operator, serial),
        0,
        &["499 records", "2 gap markers", "raise its retention.ms"],
    );
    let (readings, gaps) = pulled("gaps-a", serial);
    assert_eq!(readings, [&all[100..300], &all[301..]].concat());
    assert!(gaps[0].starts_with(r#"{"from":0,"to":100,"reason":"deleted"#), "{gaps:?}");
    assert!(gaps[1].starts_with(r#"{"from":300,"to":301,"#), "{gaps:?}");
    let later = operator.order("a", &format!("pull -t raw --since {}", all[400].0)).success();
    assert!(later.contains("199 records") && !later.contains("gap marker"), "{later}");
}
