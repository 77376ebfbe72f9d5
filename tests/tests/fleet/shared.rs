//! Named sites mirror into topics that they share, at an Apache Kafka with ACLs and at a Weir.

use crate::fleet::harness::{LIMIT, centre};
use serde_json::Value;
use std::time::{Duration, Instant};
use weir_client::{Acks, Broker, Client, CommittedOffset, OwnedRecord};
use weir_mirror::{GAP, Partitioning, Route, RouteStatus, State, Status, site_rights};
use weir_protocol::batch::Builder;
use weir_protocol::wire::group::DeleteGroupsRequest;
use weir_protocol::wire::txn::{DescribeTransactionsRequest, DescribedTransaction};
use weir_tests::numbered::{batch, client, create, create_with, first_timestamp, records};
use weir_tests::tools::signal;
use weir_tests::{Gateway, Proxy, long, say, skipped, wait_for, wait_patiently, wait_within};

/// A gateway that mirrors one topic. The values of its records are `partition:number`.
struct Site {
    name: &'static str,
    topic: &'static str,
    gateway: Gateway,
    ends: Vec<u32>,
}

impl Site {
    /// `keys` are further keys of the route, at least its `bootstrap`.
    fn start(name: &'static str, (topic, partitions): (&'static str, usize), keys: &str) -> Site {
        let mut gateway = Gateway::new(name).config(&format!(
            "[fleet]\nname = '{name}'\n[[mirror]]\nname = 'central'\ntopics = ['{topic}']\n\
             partition = 'site'\nlinger_ms = 50\n{keys}\n"
        ));
        gateway.start();
        smol::block_on(create(&client(&gateway.bootstrap()), topic, partitions as i32));
        let site = Site { name, topic, gateway, ends: vec![0; partitions] };
        site.look();
        site
    }

    /// Starts a site that has exactly the rights of [`site_rights`] at Apache Kafka.
    fn with_rights(name: &'static str, topic: (&'static str, usize), bootstrap: &str) -> Site {
        centre().add_users(&[name]);
        allow(name, topic.0);
        Site::start(name, topic, &centre().login(bootstrap, name))
    }

    /// Makes the route look for new topics now.
    fn look(&self) {
        self.gateway.weir(&["mirror", "pause", "central"]).success();
        self.wait("the route pauses", |route| route.state == State::Paused);
        self.gateway.weir(&["mirror", "resume", "central"]).success();
        self.wait("the route resumes", |route| route.state != State::Paused);
    }

    fn wait(&self, what: &str, holds: impl Fn(&RouteStatus) -> bool) -> RouteStatus {
        let found = wait_patiently(LIMIT, || {
            let status: Status =
                serde_json::from_str(&self.gateway.http("/api/v1/mirror")?.1).ok()?;
            status.routes.into_iter().next().filter(&holds)
        });
        found.unwrap_or_else(|| panic!("waited in vain until {what}: {}", self.gateway.log()))
    }

    /// Appends to every partition. All sites use the same keys, and claim to be another site.
    fn write(&mut self, count: u32) {
        let client = client(&self.gateway.bootstrap());
        for (partition, end) in self.ends.iter_mut().enumerate() {
            let mut builder = Builder::new();
            for number in *end..*end + count {
                let text = format!("{partition}:{number}");
                let headers =
                    [("weir.site", Some(&b"forged"[..])), ("mqtt.topic", Some(b"hall/t"))];
                let text = Some(text.as_bytes());
                builder.push(first_timestamp() + i64::from(number), text, text, &headers);
            }
            *end += count;
            let batch = builder.build(None).into();
            smol::block_on(client.produce(self.topic, partition as i32, batch, Acks::All)).unwrap();
        }
    }

    /// The site's records at the centre, without gap markers, and their partitions.
    fn arrived(&self, centre: &Client) -> Vec<(i32, OwnedRecord)> {
        let count = smol::block_on(centre.topic(self.topic)).map_or(0, |it| it.partitions.len());
        let mut found = Vec::new();
        for partition in 0..count as i32 {
            let all = smol::block_on(records(centre, self.topic, partition)).into_iter();
            let own = all.filter(|it| header(it, "weir.site") == [self.name]);
            found.extend(own.filter(|it| header(it, GAP).is_empty()).map(|it| (partition, it)));
        }
        found
    }

    /// Waits until each record has arrived once and in order. Returns the site's one partition.
    fn check(&self, centre: &Client) -> i32 {
        let count = self.ends.iter().sum::<u32>() as usize;
        let found =
            wait_patiently(LIMIT, || Some(self.arrived(centre)).filter(|it| it.len() >= count));
        let found = found.unwrap_or_else(|| panic!("records are missing: {}", self.gateway.log()));
        let mut next = vec![0; self.ends.len()];
        for (partition, record) in &found {
            let source: usize = header(record, "weir.partition")[0].parse().unwrap();
            let value = format!("{source}:{}", next[source]);
            assert_eq!(record.value.as_deref(), Some(value.as_bytes()), "{}", self.gateway.log());
            assert_eq!(record.key.as_deref(), Some(format!("{}/{value}", self.name).as_bytes()));
            assert_eq!(*partition, found[0].0);
            next[source] += 1;
        }
        assert_eq!(next, self.ends);
        found[0].0
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.gateway.weir(&[args, &["--json"]].concat()).success()).unwrap()
    }

    fn transaction(&self, centre: &Client, id: &str) -> DescribedTransaction {
        let request = DescribeTransactionsRequest { transactional_ids: vec![id.into()] };
        let response = smol::block_on(centre.request(Broker::Transaction(id), &request));
        response.unwrap().transaction_states.remove(0)
    }
}

fn allow(site: &str, topic: &str) {
    let (topics, partition) = (vec![topic.into()], Partitioning::Site);
    for right in
        site_rights(&Route { site: Some(site.into()), topics, partition, ..Route::default() })
    {
        let name = format!("{}{}", right.name, if right.is_prefix { "*" } else { "" });
        centre().allow(site, right.resource, &name, right.operations);
    }
}

fn header<'a>(record: &'a OwnedRecord, name: &str) -> Vec<&'a str> {
    let named = record.headers.iter().filter(|(key, _)| key == name);
    named.map(|(_, value)| std::str::from_utf8(value.as_deref().unwrap()).unwrap()).collect()
}

#[test]
fn sites_share_a_compacted_topic_through_new_partitions_expiry_and_a_restore() {
    const TOPIC: &str = "shared-plant";
    let (kafka, bootstrap) = (centre().client(), centre().tls_bootstrap());
    let configs = [("cleanup.policy", "compact")];
    smol::block_on(create_with(&kafka, TOPIC, 1, &configs));
    let mut site = Site::with_rights("shared-1", (TOPIC, 5), &bootstrap);
    let mut other = Site::with_rights("shared-10", (TOPIC, 1), &bootstrap);
    let mut round = |site: &mut Site| {
        site.write(20);
        other.write(20);
        assert_eq!((site.check(&kafka), other.check(&kafka)), (0, 0));
    };
    round(&mut site);
    let id = site.wait("the status", |_| true).transactional_id;
    assert!(id.starts_with("weir.site.shared-1.") && id.ends_with(".central"), "{id}");

    // The centre adds partitions and forgets the positions while the site is off.
    site.gateway.kill();
    smol::block_on(kafka.create_partitions(TOPIC, 7)).unwrap();
    centre().await_metadata();
    wait_for("the group is deleted", LIMIT, || {
        let request = DeleteGroupsRequest { groups_names: vec![id.clone()] };
        let response = smol::block_on(kafka.request(Broker::Group(&id), &request)).unwrap();
        (!response.results[0].error_code.is_error()).then_some(())
    });
    site.gateway.start();
    round(&mut site);

    let (backup, data) = (site.gateway.folder().join("backup"), site.gateway.data());
    site.gateway.weir(&["backup", backup.to_str().unwrap()]).success();
    site.gateway.kill();
    std::fs::remove_dir_all(&data).unwrap();
    let restore = ["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()];
    site.gateway.weir(&restore).success();
    site.gateway.start();
    round(&mut site);
    site.wait("no lag", |route| route.lag == 0 && route.transactional_id != id);

    let report = site.json(&["mirror", "verify"]);
    for partition in report["partitions"].as_array().unwrap() {
        assert_eq!((&partition["verified"], &partition["others"]), (&60.into(), &0.into()));
    }
    move_a_group(&site, &kafka);
}

/// A group at the centre has read some of the site's records, and continues on the gateway.
fn move_a_group(site: &Site, kafka: &Client) {
    const GROUP: &str = "shared-billing";
    centre().allow(site.name, "group", GROUP, &["Read"]);
    let arrived = site.arrived(kafka);
    let (read, offset) = (&arrived[..130], arrived[130].1.offset);
    let (topic, metadata) = (site.topic.into(), String::new());
    let committed = CommittedOffset { topic, partition: 0, offset, leader_epoch: -1, metadata };
    smol::block_on(kafka.commit(GROUP, &[committed])).unwrap();
    let moved = site.json(&["mirror", "offsets", "--group", GROUP, "--to", "gateway"]);
    let offsets = moved["offsets"].as_array().unwrap();
    assert_eq!(offsets.len(), site.ends.len());
    for pair in offsets {
        let partition = pair["partition"].to_string();
        let read = read.iter().filter(|(_, it)| header(it, "weir.partition") == [&partition]);
        assert_eq!(pair["offset"], read.count(), "{moved}");
    }
    let back = site.gateway.weir(&["mirror", "offsets", "--group", GROUP]);
    assert!(back.code == Some(1) && back.stderr.contains("other sites"), "{back:?}");
}

/// As after an upgrade from the first release, which saved nothing at the site.
#[test]
fn a_named_site_whose_acls_allow_only_the_old_identity_uses_that() {
    let (name, topic) = ("shared-old", "shared-old-acls");
    centre().add_users(&[name]);
    let mut site = Site::start(name, (topic, 1), &centre().login(&centre().tls_bootstrap(), name));
    site.wait("the centre refuses", |route| route.failures > 0);
    site.gateway.weir(&["mirror", "pause", "central"]).success();
    site.wait("the route pauses", |route| route.state == State::Paused);
    let cluster = smol::block_on(client(&site.gateway.bootstrap()).cluster(None)).unwrap();
    let id = format!("weir.{}.central", cluster.cluster_id.unwrap());
    centre().allow(name, "transactional-id", &id, &["Write"]);
    centre().allow(name, "group", &id, &["Read"]);
    centre().allow(name, "topic", topic, &["Create", "Read", "Write"]);
    site.write(3);
    site.gateway.weir(&["mirror", "resume", "central"]).success();
    // The site creates the topic, and chooses the partition as Kafka's producer would.
    assert_eq!(site.check(&centre().client()), OLD_PARTITION);
    assert_eq!(site.wait("the status", |_| true).transactional_id, id);
}

/// `Utils.toPositive(Utils.murmur2("shared-old")) % 32`
const OLD_PARTITION: i32 = 13;

#[test]
fn a_site_that_falls_silent_in_a_transaction_holds_up_readers_only_until_its_short_timeout() {
    const TOPIC: &str = "shared-silent";
    let (kafka, link) = (centre().client(), centre().link());
    smol::block_on(create(&kafka, TOPIC, 1));
    let site = Site::with_rights("shared-silent", (TOPIC, 2), &link.bootstrap());
    fall_silent(site, &link, &kafka, "Apache Kafka");
}

#[test]
fn the_same_holds_for_a_weir_as_the_centre() {
    const TOPIC: &str = "shared-silent";
    if !long() {
        return skipped("a silent site at a Weir: it waits for a second timeout");
    }
    let weir = Gateway::new("shared-silent-centre");
    let link = Proxy::to(weir.kafka_port);
    let mut weir = weir.set(&format!("kafka.advertise={}", link.address()));
    weir.start();
    let centre = client(&link.address());
    smol::block_on(create(&centre, TOPIC, 1));
    let keys = format!("bootstrap = ['{}']", link.address());
    fall_silent(Site::start("shared-mute", (TOPIC, 2), &keys), &link, &centre, "Weir");
}

/// Freezes a site inside a transaction, and reads a record that was written after that.
fn fall_silent(mut site: Site, link: &Proxy, centre: &Client, label: &str) {
    site.write(1);
    site.check(centre);
    let id = site.wait("the status", |_| true).transactional_id;
    assert_eq!(site.transaction(centre, &id).transaction_timeout_ms, 10_000);
    link.delay(Duration::from_millis(100));
    let state = |site: &Site| site.transaction(centre, &id).transaction_state;
    let stalled = wait_for("a transaction times out", 3 * LIMIT, || {
        site.write(1);
        wait_within(Duration::from_secs(2), || (state(&site) == "Ongoing").then_some(()))?;
        signal(site.gateway.pid(), "STOP");
        let start = Instant::now();
        let other = smol::block_on(centre.produce(site.topic, 0, batch(0..1, false), Acks::All));
        let offset = other.unwrap().base_offset;
        wait_for("the reader gets through", LIMIT, || {
            let read = smol::block_on(records(centre, site.topic, 0));
            read.iter().any(|record| record.offset == offset).then_some(())
        });
        let stalled = start.elapsed();
        // The commit may already have been in flight.
        let ended = wait_for("the transaction ends", LIMIT, || {
            Some(state(&site)).filter(|it| it.starts_with("Complete") || it == "Empty")
        });
        signal(site.gateway.pid(), "CONT");
        (ended == "CompleteAbort").then_some(stalled)
    });
    say(&format!("a silent site held up a reader at {label} for {stalled:.1?}"));
    link.repair();
    site.check(centre);
}

#[test]
fn a_backlog_and_a_large_record_cross_a_very_slow_link() {
    const TOPIC: &str = "shared-slow";
    if !long() {
        return skipped("a shared topic behind a link of 2 kB/s: it takes minutes");
    }
    let (kafka, link) = (centre().client(), centre().link());
    smol::block_on(create(&kafka, TOPIC, 1));
    let site = Site::with_rights("shared-slow", (TOPIC, 3), &link.bootstrap());
    site.wait("the route streams", |route| route.transactions > 0);
    link.throttle(2_000);
    link.delay(Duration::from_millis(300));
    let (source, start) = (client(&site.gateway.bootstrap()), Instant::now());
    let mut rng = weir_protocol::rng::Rng::new(1);
    let value: Vec<u8> = (0..50_000).map(|_| rng.below(256) as u8).collect();
    let mut large = Builder::new();
    large.push(first_timestamp(), None, Some(&value), &[]);
    for (partition, batch) in
        (0..).zip([batch(0..200, false), batch(0..200, false), large.build(None).into()])
    {
        smol::block_on(source.produce(TOPIC, partition, batch, Acks::All)).unwrap();
    }
    wait_for("all records arrive", 5 * LIMIT, || (site.arrived(&kafka).len() == 401).then_some(()));
    let failures = site.wait("the status", |_| true).failures;
    say(&format!("the slow link took {:.0?}, with {failures} failures", start.elapsed()));
}

#[test]
fn a_weir_centre_tells_sites_apart_and_a_site_does_not_fetch_its_own_records() {
    const TOPIC: &str = "readings";
    let weir = Gateway::started("shared-weir");
    let centre = client(&weir.bootstrap());
    smol::block_on(create(&centre, TOPIC, 2));
    let up = format!("bootstrap = ['{}']", weir.bootstrap());
    let down = format!(
        "{up}\n[[mirror]]\nname = 'down'\ndirection = 'down'\n{up}\ntopics = ['{TOPIC}']\n\
         prefix = 'all.'"
    );
    let mut sites =
        [("north", &down), ("south", &up)].map(|(it, keys)| Site::start(it, (TOPIC, 3), keys));
    for site in &mut sites {
        site.write(2);
        site.check(&centre);
    }
    let last: Value = serde_json::from_str(&weir.weir(&["last", "--json"]).success()).unwrap();
    let sensors: Vec<&String> = last.as_object().unwrap().keys().collect();
    assert_eq!(sensors, ["north/hall/t", "south/hall/t"]);
    let down = wait_for("the downward route has read everything", LIMIT, || {
        let route = sites[0].gateway.status()["mirror"]["routes"][1].clone();
        (route["records"].as_u64()? + route["loops"].as_u64()? >= 12).then_some(route)
    });
    assert_eq!((&down["records"], &down["loops"]), (&6.into(), &6.into()));
}
