//! Tests the promise Bounded for the smallest board, by driving a gateway with 128 MiB to its
//! limits.
//!
//! Memory is capped with `RLIMIT_DATA`, which needs no privileges. The gateway scales its limits to
//! the cap, and an allocation beyond it ends the process. The cap does not count the kernel's
//! socket buffers. Each test prints its peak anonymous memory.

mod kafka;
mod mqtt;
mod settings;
mod together;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use weir_tests::{Gateway, long, release_binary, say, wait_for};

const CAP_MIB: u64 = 128;
/// The amount that the gateway deducts from `RLIMIT_DATA`, which also counts the unused part of
/// thread stacks.
const RESERVED_MIB: u64 = 32;
const PATIENCE: Duration = Duration::from_secs(120);

/// Drives a gateway to a limit. Returns the connections that keep it there.
type Load = fn(&Gateway) -> Vec<TcpStream>;

pub fn small_gateway(name: &str) -> Gateway {
    let cap = format!("--data={}", (CAP_MIB + RESERVED_MIB) << 20);
    Gateway::new(name).emulated(vec!["prlimit".into(), cap.into(), release_binary().into()])
}

/// The peak of resident memory without the program's pages, which depend on the build.
fn peak_mib(gateway: &Gateway) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.pid())).unwrap();
    let kib = |name| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.expect("the gateway is alive").trim().trim_end_matches(" kB").parse::<u64>().unwrap()
    };
    kib("VmHWM:").saturating_sub(kib("RssFile:")) >> 10
}

/// Applies the loads to one gateway. Its peak memory may reach `max_mib`, and it must keep serving
/// and restart with the stored data.
fn check(name: &str, loads: &[Load], max_mib: u64) {
    let mut gateway = small_gateway(name);
    gateway.start();
    let held: Vec<_> = loads.iter().map(|load| load(&gateway)).collect();
    mqtt::still_serves(&gateway);
    let peak = peak_mib(&gateway);
    say(&format!("{name}: peak of {peak} MiB"));
    assert!(peak <= max_mib, "{peak} MiB");
    gateway.kill();
    drop(held);
    gateway.start();
    mqtt::still_serves(&gateway);
}

/// Checks that the log names a limit, and does not repeat it for every client.
fn logged(gateway: &Gateway, text: &str) {
    let count = || gateway.log().lines().filter(|line| line.contains(text)).count();
    wait_for(text, PATIENCE, || (count() > 0).then_some(()));
    assert!(count() < 10, "{} lines with {text}", count());
}

/// The size of a response; it is not kept.
fn download(gateway: &Gateway, path: &str) -> u64 {
    let mut stream = TcpStream::connect(("127.0.0.1", gateway.http_port)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: weir\r\nConnection: close\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200", "{path}");
    std::io::copy(&mut stream, &mut std::io::sink()).unwrap()
}

/// Every view of records, over pictures and over batches that are compressed a hundredfold.
fn console(gateway: &Gateway) -> Vec<TcpStream> {
    let count = if long() { 1_000 } else { 200 };
    mqtt::pictures(gateway, count);
    kafka::compressed(gateway, "packed");
    let last = wait_for("the readings", PATIENCE * 5, || {
        let last: serde_json::Value =
            serde_json::from_str(&gateway.http("/api/v1/last")?.1).ok()?;
        (last["complete"] == true).then_some(last)
    });
    let sensors = last["sensors"].as_array().unwrap();
    let cameras = sensors.iter().filter(|one| one[0].as_str().unwrap().starts_with("camera/"));
    let shown = cameras.filter(|one| one[1].as_str().unwrap().chars().count() == 200).count();
    // Together with the other loads, the page is at its limit before the cameras begin.
    assert!(shown == count || last["more"] == true, "{shown} of {}", sensors.len());
    let paths = [
        "/readings",
        "/topic?name=sensors&since=earliest",
        "/topic?name=packed&since=earliest&search=nothing",
        "/api/v1/topics/sensors/records?since=earliest",
        "/api/v1/topics/packed/records?since=earliest",
    ];
    std::thread::scope(|scope| {
        for path in paths.iter().cycle().take(15) {
            scope.spawn(move || download(gateway, path));
        }
    });
    let export = download(gateway, "/api/v1/topics/sensors/records?since=earliest&format=csv");
    assert!(export > (count * mqtt::PICTURE_BYTES) as u64, "{export} bytes");
    Vec::new()
}

#[test]
fn the_console_keeps_no_complete_payloads() {
    check("limits-console", &[console], 48);
}

#[test]
fn retained_messages_stay_within_their_memory() {
    check("limits-retained", &[mqtt::retained], 48);
}

#[test]
fn subscriptions_and_wills_stay_within_their_memory() {
    check("limits-subscriptions", &[mqtt::subscriptions, mqtt::wills], 48);
}

#[test]
fn subscribers_that_do_not_read_stay_within_their_memory() {
    // The peak includes the part of the 12 MB burst that is in flight through the log, which is
    // larger on a busy machine. A queue for each subscriber would take gigabytes.
    check("limits-flood", &[mqtt::flood], 64);
}

#[test]
fn large_mqtt_packets_take_turns() {
    check("limits-packets", &[mqtt::large_packets], 64);
}

#[test]
fn groups_and_offsets_beyond_their_limits_are_rejected_and_logged() {
    check(
        "limits-groups",
        &[kafka::groups, mqtt::shared_subscriptions, kafka::offsets_with_metadata],
        48,
    );
}

#[test]
fn large_kafka_requests_and_fetches_take_turns() {
    check("limits-requests", &[kafka::large_requests], 64);
}

#[test]
fn no_kafka_producer_starves_while_the_flash_is_the_bottleneck() {
    let mut gateway = small_gateway("limits-fairness").set("flash.flushes_per_second=10");
    gateway.start();
    let counts = kafka::competing_producers(&gateway);
    say(&format!("limits-fairness: requests per producer: {counts:?}"));
    assert!(counts.iter().all(|count| *count >= 3), "{counts:?}");
}

#[test]
fn short_lived_producers_stay_within_their_memory() {
    check("limits-producers", &[kafka::producers], 48);
}

#[test]
fn a_lower_limit_of_retained_messages_keeps_those_that_are_stored() {
    let mut gateway = small_gateway("limits-retained-max").config("mqtt.retained_max = 3");
    gateway.start();
    mqtt::fill_three_retained(&gateway);
    logged(&gateway, "mqtt.retained_max");
    gateway.reconfigure(|_| "mqtt.retained_max = 1".into());
    gateway.restart();
    mqtt::find_three_retained(&gateway);
}
