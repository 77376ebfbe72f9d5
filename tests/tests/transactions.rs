//! Transactions with unmodified Kafka clients (librdkafka, kafka-python and Java), and Kafka's
//! tools for managing them.
//!
//! With `WEIR_TESTS_REFERENCE=kafka` the same scenarios run against a real Apache Kafka.

use std::fs::File;
use std::ops::Range;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use weir_protocol::rng::Rng;
use weir_tests::kafka::{ask, console_producer, script, tool};
use weir_tests::ledger::Client;
use weir_tests::tools::{Background, command, python, run, run_for, run_with_input};
use weir_tests::{Broker, Gateway, Site, long, skipped, wait_for, wait_patiently, wait_within};

fn seed(name: &str) -> u64 {
    let given = std::env::var("WEIR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = given.unwrap_or_else(|| std::process::id().into());
    println!("{name}: seed {seed}");
    seed
}

fn scenario(name: &str) {
    let broker = Broker::started(name);
    let mut client = python("transactions.py");
    client.arg(name).arg(broker.bootstrap()).arg(format!("t-{name}"));
    run(client.arg(seed(name).to_string())).success();
}

macro_rules! scenarios {
    ($($fact:ident: $name:literal;)*) => {
        $(#[test] fn $fact() { scenario($name); })*
    };
}

scenarios! {
    librdkafka_commits_and_aborts: "librdkafka-ends";
    librdkafka_copies_each_record_once: "librdkafka-copy";
    a_producer_of_librdkafka_fences_the_one_before: "librdkafka-fence";
    a_producer_that_hangs_holds_readers_up_for_its_timeout: "librdkafka-timeout";
    kafka_python_commits_and_aborts: "python-ends";
    a_producer_of_kafka_python_fences_the_one_before: "python-fence";
}

const COPIER: &str = "org.apache.kafka.tools.TransactionalMessageCopier";

/// Kafka's own test of consume-transform-produce, which gives up every third transaction.
#[test]
fn javas_copier_copies_each_record_once_though_it_aborts() {
    let broker = Broker::started("txn-copier");
    let servers = broker.bootstrap();
    for topic in ["source", "copy"] {
        ask(&servers, "topics", &["--create", "--topic", topic, "--partitions", "1"]).success();
    }
    let lines: String = (0..1_000).map(|n| format!("{n}\n")).collect();
    console_producer(&servers, "source", &[], &lines);
    let flags = "--transactional-id copier --input-topic source --input-partition 0 --output-topic \
                 copy --consumer-group copiers --transaction-size 50 --transaction-timeout 30000 \
                 --max-messages 1000 --enable-random-aborts --use-group-metadata --broker-list";
    let flags: Vec<&str> = flags.split_whitespace().chain([servers.as_str()]).collect();
    tool(COPIER, &flags).success();
    let read = ["--topic", "copy", "--from-beginning", "--max-messages", "1000"];
    let isolated = [&read[..], &["--isolation-level", "read_committed"]].concat();
    assert_eq!(ask(&servers, "console-consumer", &isolated).success(), lines);
}

#[test]
fn hanging_transactions_are_listed_described_and_aborted() {
    let broker = Broker::started("txn-tools");
    let servers = broker.bootstrap();
    let transactions =
        |args: &str| ask(&servers, "transactions", &args.split(' ').collect::<Vec<_>>()).success();
    let mut hanging = python("transactions.py");
    hanging.arg("librdkafka-hang").arg(&servers).arg("t-tools");
    let _hanging = Background::new(&mut hanging);
    wait_for("an open transaction", Duration::from_secs(40), || {
        transactions("list").contains("t-tools-hung").then_some(())
    });
    let said = transactions("describe --transactional-id t-tools-hung");
    assert!(said.contains("Ongoing") && said.contains("t-tools-0"), "{said}");
    let producers = transactions("describe-producers --topic t-tools --partition 0");
    let open = producers.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        words.last()?.parse::<i64>().ok()
    });
    let open = open.unwrap_or_else(|| panic!("{producers}"));
    transactions(&format!("abort --topic t-tools --partition 0 --start-offset {open}"));
}

#[test]
fn a_site_copies_each_record_once_though_its_gateways_are_killed() {
    let mut site = Site::new("txn-site", 3).started();
    let seed = seed("site");
    let topics = ["t-site", "t-site-source"];
    for topic in topics {
        site.create(topic, 1, 3, 2);
    }
    let mut client = python("transactions.py");
    client.arg("librdkafka-survive").arg(site.bootstrap()).args(["t-site", &seed.to_string()]);
    let copy = thread::spawn(move || run_for(&mut client, Duration::from_secs(240)));
    kill_leaders_during(copy, &mut site, &topics, seed).success();
}

/// Kafka's system test for a group of copiers, with the same numbers of partitions and copiers.
/// Each aborts every third transaction, while a consumer reads. With `--long`, it runs for ten
/// minutes.
#[test]
fn javas_copiers_copy_each_record_once_though_leaders_are_killed() {
    let mut site = Site::new("txn-copiers", 3).started();
    let seed = seed("copiers");
    for topic in ["source", "copy"] {
        site.create(topic, PARTITIONS, 3, 2);
    }
    let servers = site.bootstrap();
    let read = ["copy", "isolation.level=read_committed"];
    let all_along = [&read[..], &["enable.partition.eof=false"]].concat();
    let reader = Client::of_site("reader", "read", &servers, &all_along);
    let limit = Duration::from_secs(if long() { 600 } else { 0 });
    let at = servers.clone();
    let copy = thread::spawn(move || {
        let (begun, mut count) = (Instant::now(), 0);
        while count == 0 || begun.elapsed() < limit {
            copy_more(&at, count..count + 2_000);
            count += 2_000;
        }
        count
    });
    let count = kill_leaders_during(copy, &mut site, &["source", "copy"], seed);
    let expected = vec![count; PARTITIONS];
    wait_patiently(Duration::from_secs(60), || (copied(&reader.lines()) == expected).then_some(()));
    assert_eq!(copied(&reader.lines()), expected, "read meanwhile");
    let again = run(python("site.py").args(["read", &servers]).args(read)).success();
    let again: Vec<String> = again.lines().map(String::from).collect();
    assert_eq!(copied(&again), expected, "read in the end");
    println!("{count} records copied in each of {PARTITIONS} partitions");
}

const PARTITIONS: usize = 9;

/// Puts these numbers into each partition, and waits until three copiers have copied them all.
fn copy_more(servers: &str, numbers: Range<u32>) {
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    for partition in 0..PARTITIONS {
        let write = format!("kcat -b {servers} -P -t source -p {partition}");
        let mut write = command(&format!("{write} -X enable.idempotence=true"));
        run_with_input(&mut write, lines.as_bytes()).success();
    }
    let copiers = ["a", "b", "c"].map(|id| {
        let mut copier = script();
        copier.args(["tool", COPIER, "--transactional-id", id, "--broker-list", servers]).args(
            "--group-mode --input-topic source --input-partition -1 --output-topic copy \
             --consumer-group copiers --use-group-metadata --enable-random-aborts \
             --transaction-size 100 --transaction-timeout 40000"
                .split_whitespace(),
        );
        thread::spawn(move || run_for(&mut copier, Duration::from_secs(240)))
    });
    for copier in copiers {
        copier.join().unwrap().success();
    }
}

/// Returns each partition's record count, and checks that its numbers count up from 0.
fn copied(lines: &[String]) -> Vec<u32> {
    let mut counts = vec![0; PARTITIONS];
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        let ["got", partition, _, number] = words[..] else { continue };
        let count = &mut counts[partition.parse::<usize>().unwrap()];
        assert_eq!(number, count.to_string(), "in partition {partition}");
        *count += 1;
    }
    counts
}

/// Kills a leader of these topics or of a coordinator's soon, and then every ten seconds until the
/// work is done.
fn kill_leaders_during<T>(work: JoinHandle<T>, site: &mut Site, topics: &[&str], seed: u64) -> T {
    let topics = [topics, &["__transaction_state", "__consumer_offsets"]].concat();
    let mut rng = Rng::new(seed);
    let is_done_within =
        |ms| wait_within(Duration::from_millis(ms), || work.is_finished().then_some(())).is_some();
    let (mut killed, mut pause) = (0, 1_000 + rng.below(2_000));
    while !is_done_within(pause) {
        let topic = topics[rng.below(topics.len() as u64) as usize];
        let leaders = site.partitions(topic).unwrap_or_default();
        let leader = leaders.get(rng.below(leaders.len().max(1) as u64) as usize);
        site.kill(leader.map_or(1, |partition| partition.leader));
        (killed, pause) = (killed + 1, 4_000 + rng.below(6_000));
        // Another one leads when it comes back, or it still does.
        is_done_within(rng.below(5_000));
        site.start_all();
    }
    let done = work.join().unwrap();
    println!("leaders were killed {killed} times");
    assert!(killed > 0, "nothing was killed: the test proved nothing");
    done
}

/// Kafka's own smoke test of Kafka Streams, in exactly-once mode with two instances. Every result
/// must appear once, although the gateway is killed every ten seconds, `STREAMS_KILLS` times or 8.
#[test]
fn kafka_streams_processes_exactly_once_while_the_gateway_is_killed() {
    streams_smoke_test("classic");
}

#[test]
fn so_it_does_with_its_own_group_protocol() {
    streams_smoke_test("streams");
}

fn streams_smoke_test(protocol: &str) {
    if !long() {
        return skipped("Kafka Streams takes two minutes: --long");
    }
    let kills = std::env::var("STREAMS_KILLS").map_or(8, |kills| kills.parse().unwrap());
    let mut gateway = Gateway::started(&format!("txn-{protocol}"));
    let servers = gateway.bootstrap();
    let topics = "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg \
                  tagg fk";
    for topic in topics.split_whitespace() {
        gateway.weir(&["topic", "create", topic, "--partitions", "5"]).success();
    }
    let instance = |name: &str| {
        let folder = gateway.folder().join(name);
        std::fs::create_dir_all(&folder).unwrap();
        let (state, properties) = (folder.display(), folder.join("properties"));
        let lines = format!(
            "bootstrap.servers={servers}\nstate.dir={state}\ncommit.interval.ms=500\n\
             processing.guarantee=exactly_once_v2\ngroup.protocol={protocol}\n"
        );
        std::fs::write(&properties, lines).unwrap();
        let said = File::create(folder.join("said")).unwrap();
        Background::new(script().arg("streams").arg(properties).arg("process").stdout(said))
    };
    let _instances = [instance("one"), instance("two")];
    // Data is produced until the gateway has been killed for the last time.
    let (said, seconds) = (gateway.folder().join("driver"), 11 * kills);
    let mut driver = script();
    driver.args(["smoke", &servers, &seconds.to_string()]).stdout(File::create(&said).unwrap());
    let _driver = Background::new(&mut driver);
    let mut rng = Rng::new(seed("streams"));
    let verdict = || {
        let said = std::fs::read_to_string(&said).unwrap_or_default();
        let verdict = said.lines().find(|line| ["SUCCESS", "FAILURE"].contains(line));
        verdict.map(|verdict| (verdict == "SUCCESS", said.clone()))
    };
    for killed in 0..kills {
        let pause = Duration::from_millis(8_000 + rng.below(4_000));
        let early = wait_within(pause, verdict);
        assert!(early.is_none(), "a verdict after {killed} kills: {early:?}");
        gateway.kill();
        gateway.start();
    }
    let (succeeded, said) = wait_for("a verdict", Duration::from_secs(900), verdict);
    let last: Vec<&str> = said.lines().rev().take(40).collect();
    assert!(succeeded, "{}", last.into_iter().rev().collect::<Vec<_>>().join("\n"));
}
