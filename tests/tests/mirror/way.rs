//! One scenario's gateway, its link to the centre, and the checks of what arrives there.

use std::ops::Range;
use std::sync::{RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};
use weir_client::{Broker, Client, CommittedOffset, OwnedRecord};
use weir_mirror::{GAP, RouteStatus, State, Status};
use weir_protocol::wire::group::{DeleteGroupsRequest, ListGroupsRequest};
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use weir_protocol::wire::txn::ListTransactionsRequest;
use weir_tests::numbered::{arrived, client, numbers, produce_range, records};
use weir_tests::{Gateway, Kafka, Proxy};

pub const ROUTE: &str = "central";
pub const TOPIC: &str = "plant-a";

/// Far more than any step needs, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(240);

pub struct Centre {
    pub kafka: Kafka,
    /// Every scenario holds this for reading. Only a writer may kill the broker.
    pub in_use: RwLock<()>,
}

pub struct Way<'a> {
    pub gateway: Gateway,
    pub link: Proxy,
    /// A client of the gateway.
    pub from: Client,
    /// A client of the centre, which bypasses the link.
    pub to: Client,
    name: &'static str,
    centre: &'a Centre,
    in_use: Option<RwLockReadGuard<'a, ()>>,
}

/// The numbers in one partition of a target topic and of its backfill topic.
#[derive(Debug, Default)]
pub struct Lanes {
    pub live: Vec<u32>,
    pub backfill: Vec<u32>,
}

impl<'a> Way<'a> {
    pub fn new(name: &'static str, centre: &'a Centre, link: Proxy) -> Way<'a> {
        let in_use = Some(centre.in_use.read().unwrap());
        let gateway = Gateway::new(&format!("mirror-{name}")).config("");
        let (from, to) = (client(&gateway.bootstrap()), client(&centre.kafka.bootstrap()));
        Way { gateway, link, from, to, name, centre, in_use }
    }

    /// A `[[mirror]]` section. Its target topics are named `SCENARIO.ROUTE.TOPIC`.
    pub fn section(&self, route: &str, topics: &str, more: &str) -> String {
        format!(
            "[[mirror]]\nname = '{route}'\nbootstrap = ['{}']\ntopics = ['{topics}']\n\
             prefix = '{}'\nrequest_timeout_ms = 2000\nlinger_ms = 100\n{more}\n",
            self.link.address(),
            self.target_of(route, ""),
        )
    }

    /// Starts the gateway with the route [`ROUTE`], which has `more` keys.
    pub fn start(&mut self, more: &str) {
        self.start_with(&self.section(ROUTE, "plant-.*", more));
    }

    pub fn start_with(&mut self, config: &str) {
        self.gateway.reconfigure(|_| config.into());
        self.gateway.start();
    }

    pub fn target(&self, topic: &str) -> String {
        self.target_of(ROUTE, topic)
    }

    pub fn target_of(&self, route: &str, topic: &str) -> String {
        format!("{}.{route}.{topic}", self.name)
    }

    /// Appends numbered records to the only partition of [`TOPIC`].
    pub fn write(&self, numbers: Range<u32>) {
        smol::block_on(produce_range(&self.from, TOPIC, 1, numbers, Duration::ZERO));
    }

    pub fn status(&self) -> String {
        self.gateway.http("/api/v1/mirror").map_or(String::new(), |(_, text)| text)
    }

    pub fn route(&self, name: &str) -> RouteStatus {
        self.wait("the route is in the status", || {
            let status: Status = serde_json::from_str(&self.status()).ok()?;
            status.routes.into_iter().find(|route| route.name == name)
        })
    }

    /// Waits until `done` returns a value. A timeout shows the mirror's status.
    pub fn wait<T>(&self, what: &str, mut done: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(value) = done() {
                return value;
            }
            assert!(start.elapsed() < PATIENCE, "waited in vain until {what}: {}", self.status());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub fn wait_for_route(&self, name: &str, what: &str, done: impl Fn(&RouteStatus) -> bool) {
        self.wait(what, || done(&self.route(name)).then_some(()));
    }

    pub fn pause(&self) {
        self.gateway.weir(&["mirror", "pause", ROUTE]).success();
        self.wait_for_route(ROUTE, "the route pauses", |route| route.state == State::Paused);
    }

    /// Ends a pause or a backoff.
    pub fn resume(&self) {
        self.gateway.weir(&["mirror", "resume", ROUTE]).success();
    }

    /// Waits until the other scenarios have ended, then kills the centre and starts it again.
    pub fn restart_centre(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.in_use = None;
        let _alone = self.centre.in_use.write().unwrap();
        meanwhile(self);
        // Kafka 4.3.1 with a single broker can complete a transaction without writing its markers
        // if it is killed between PrepareCommit and the markers, which leaves the transaction
        // hanging. So no commit may be under way, but transactions may be open.
        self.link.take_down();
        self.wait("the centre has written its markers", || self.is_not_completing().then_some(()));
        self.centre.kafka.signal("KILL");
        self.centre.kafka.start();
    }

    fn is_not_completing(&self) -> bool {
        let state_filters = ["PrepareCommit", "PrepareAbort"].map(String::from).into();
        let request = ListTransactionsRequest { state_filters, ..Default::default() };
        let listed = smol::block_on(self.to.request(Broker::Any, &request));
        listed.is_ok_and(|listed| listed.transaction_states.is_empty())
    }

    /// Waits until the only partition of a topic has arrived once and in order.
    pub async fn arrived(&self, topic: &str, count: u32) {
        arrived(&self.to, || self.status(), &self.target(topic), 1, count).await;
    }

    /// Waits until the target has this many records of a topic, including gap markers.
    pub async fn records(&self, topic: &str, count: usize) -> Vec<OwnedRecord> {
        let found = self.wait("the records arrive", || {
            Some(self.read(&self.target(topic), 0)).filter(|found| found.len() >= count)
        });
        assert_eq!(found.len(), count);
        found
    }

    /// Reads a target partition and its backfill, without gap markers.
    pub fn lanes(&self, target: &str, partition: i32) -> Lanes {
        let read = |topic: &str| {
            let mut found = self.read(topic, partition);
            found.retain(|record| record.key.as_deref() != Some(GAP.as_bytes()));
            numbers(&found)
        };
        Lanes { live: read(target), backfill: read(&format!("{target}.backfill")) }
    }

    /// Waits for the numbers up to `count` in a partition of [`TOPIC`]. Both lanes must be in
    /// order, and have each number exactly once between them.
    pub fn check_lanes(&self, route: &str, partition: i32, count: u32) -> Lanes {
        self.wait_for_route(route, "the route has caught up", |route| route.lag == 0);
        let target = self.target_of(route, TOPIC);
        let lanes = self.wait(&format!("{target}-{partition} has {count} records"), || {
            let lanes = self.lanes(&target, partition);
            (lanes.live.len() + lanes.backfill.len() >= count as usize).then_some(lanes)
        });
        for (name, lane) in [("live", &lanes.live), ("backfill", &lanes.backfill)] {
            let wrong = lane.windows(2).find(|pair| pair[0] >= pair[1]);
            assert_eq!(wrong, None, "the {name} lane of {target}-{partition} is out of order");
        }
        let mut all = [&lanes.live[..], &lanes.backfill].concat();
        all.sort_unstable();
        let wrong = all.iter().zip(0..).find(|(found, expected)| **found != *expected);
        assert_eq!((wrong, all.len()), (None, count as usize), "{target}-{partition}");
        lanes
    }

    pub fn positions(&self, route: &str) -> Vec<CommittedOffset> {
        let group = self.route(route).transactional_id;
        smol::block_on(self.to.committed(&group, None, true)).unwrap()
    }

    /// Waits until the route's group shows no lag as `kafka-consumer-groups` computes it: every
    /// committed offset is the end of its partition.
    pub fn check_no_lag(&self, route: &str) {
        let lag = |position: &CommittedOffset| {
            let end = smol::block_on(self.to.log_end(&position.topic, position.partition));
            (position.topic.clone(), position.partition, end.unwrap() - position.offset)
        };
        let mut lags = Vec::new();
        let result = weir_tests::wait_patiently(Duration::from_secs(60), || {
            lags = self.positions(route).iter().map(lag).collect();
            (!lags.is_empty() && lags.iter().all(|(_, _, lag)| *lag == 0)).then_some(())
        });
        assert!(result.is_some(), "the centre shows lag: {lags:?}");
    }

    /// Deletes this gateway's groups at the centre, as Kafka does after a week without commits.
    pub async fn expire_positions(&self) {
        let listed = self.to.request(Broker::Any, &ListGroupsRequest::default()).await.unwrap();
        let (prefix, mut deleted) = (format!("{}.", self.name), 0);
        for group in listed.groups.into_iter().map(|group| group.group_id) {
            // Unstable offsets would make this wait for other scenarios' open transactions.
            let positions = self.to.committed(&group, None, false).await.unwrap();
            if positions.iter().any(|position| position.topic.starts_with(&prefix)) {
                let request = DeleteGroupsRequest { groups_names: vec![group.clone()] };
                let response = self.to.request(Broker::Group(&group), &request).await.unwrap();
                assert!(!response.results[0].error_code.is_error(), "{response:?}");
                deleted += 1;
            }
        }
        assert!(deleted > 0, "the centre has no positions");
    }

    /// The committed records of a partition at the centre, which may not exist yet.
    fn read(&self, topic: &str, partition: i32) -> Vec<OwnedRecord> {
        smol::block_on(async {
            let topics = self.to.cluster(None).await.unwrap().topics;
            if topics.iter().any(|it| it.name == topic) {
                records(&self.to, topic, partition).await
            } else {
                Vec::new()
            }
        })
    }
}

pub async fn delete_records(client: &Client, topic: &str, offset: i64) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: topic.into(),
            partitions: vec![DeleteRecordsPartition { partition_index: 0, offset }],
        }],
        timeout_ms: 10_000,
    };
    let response = client.request(Broker::Leader(topic, 0), &request).await.unwrap();
    assert_eq!(response.topics[0].partitions[0].low_watermark, offset);
}
