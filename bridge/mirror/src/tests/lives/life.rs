//! A site and a centre, each a real node, and everything that can happen to them.

use std::collections::BTreeSet;
use std::time::Duration;

use weir_client::compress::compress;
use weir_client::{Acks, Broker, Client, NewTopic, TransactionalId};
use weir_cluster::Flash;
use weir_protocol::batch::{Builder, Codec, seal};
use weir_protocol::rng::Rng;
use weir_protocol::wire::group::DeleteGroupsRequest;
use weir_protocol::wire::topics::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};

use super::checker::{Arrived, Deleted, Partition, value};
use super::link::{CENTRE, Cut, Link};
use crate::State;
use crate::progress::Lane;
use crate::settings::{Order, Partitioning, Route};
use crate::tests::world::{Process, RealNode, World, block_on, sleep_ms};

const TOPIC: &str = "t";

/// The `max.message.bytes` of the centre's topics. Compressed test batches stay below it.
const MESSAGE_BYTES_MAX: usize = 40_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Write(Shape),
    WaitMs(u64),
    /// Waits until the centre has everything.
    CatchUp,
    CutLink(Cut),
    MendLink,
    PowerCut,
    /// The link is down for so long that the centre forgets the route's group and producer.
    Expiry,
    Trim,
    AddPartition,
    RecreateSource,
    DeleteTarget(Lane),
    Backup,
    Restore,
    /// Like a restore, but the gateway is not told.
    CopyCardBack,
    BackUpCentre,
    RestoreCentre,
    Rename,
    ChangePrefix,
    ChangeOrder,
    ChangePartitioning,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// A few small records in each partition.
    Small,
    /// Enough for new records to overtake.
    Backlog,
    /// A compressed batch of more than 16 KiB.
    Compressed,
    /// A compressed batch that is too large to unpack.
    Huge,
    /// A record that the centre accepts only without origin headers.
    JustFits,
}

struct Backup {
    flash: Flash,
    source: Vec<Partition>,
    is_topic_recreated: bool,
    backfilled: BTreeSet<u64>,
}

pub(super) struct Life {
    rng: Rng,
    route: Route,
    process: Option<Process>,
    link: Link,
    site: (RealNode, Client),
    centre: (RealNode, Client),
    source: Vec<Partition>,
    records_count: u64,
    backup: Option<Backup>,
    centre_backup: Option<Flash>,
    deleted: Deleted,
    /// Whether the centre has deleted a topic since its backup.
    is_target_recreated: bool,
    has_lost_positions: bool,
    was_shared: bool,
    /// The log start offsets when the route got its name, unless it has been edited again.
    starts_at_rename: Vec<usize>,
    /// The row of the manual's promises that allows records to arrive twice.
    exception: Option<&'static str>,
    _world: World,
}

impl Life {
    pub fn start(seed: u64, route: Route, partitions: usize) -> Life {
        let world = World::start();
        let [site, centre] = [(); 2].map(|()| RealNode::start()).map(|it| (it, it.client()));
        block_on(site.1.create_topic(&NewTopic::new(TOPIC, partitions as i32, &[]))).unwrap();
        let mut life = Life {
            rng: Rng::new(seed),
            was_shared: route.partition == Partitioning::Site,
            route: Route {
                name: "r".into(),
                bootstrap: vec![CENTRE.into()],
                topics: vec![TOPIC.into()],
                prefix: "m.".into(),
                linger_ms: Some(0),
                request_timeout_ms: 500,
                ..route
            },
            process: None,
            link: Link::to(centre.0.with(|cluster| cluster.test_port(0))),
            site,
            centre,
            source: vec![Partition::default(); partitions],
            records_count: 0,
            backup: None,
            centre_backup: None,
            deleted: Deleted::default(),
            is_target_recreated: false,
            has_lost_positions: false,
            starts_at_rename: Vec::new(),
            exception: None,
            _world: world,
        };
        life.create_target(Lane::Live);
        if life.route.order == Order::LiveFirst {
            life.create_target(Lane::Backfill);
        }
        life.link.fail();
        life.start_mirror();
        // Records that are deleted before the route has seen their topic are not its own.
        life.process.as_ref().unwrap().wait("the start", |route| route.backlog().is_some());
        life
    }

    pub fn perform(&mut self, event: Event) -> Result<(), String> {
        log::info!("test: {event:?}");
        match event {
            Event::Write(shape) => self.write(shape),
            Event::WaitMs(milliseconds) => sleep_ms(milliseconds),
            Event::CatchUp => return self.catch_up().map(drop),
            Event::CutLink(cut) => self.link.arm(cut),
            Event::MendLink => self.mend_link(),
            Event::PowerCut => self.restart_site(|_| {}),
            Event::Expiry => self.expire(),
            Event::Trim => self.trim(),
            Event::AddPartition => {
                self.source.push(Partition::default());
                block_on(self.site.1.create_partitions(TOPIC, self.source.len() as i32)).unwrap();
            }
            Event::RecreateSource => self.recreate_source(),
            Event::DeleteTarget(lane) => {
                let name = self.target(lane);
                self.is_target_recreated = self.centre_backup.is_some();
                if lane == Lane::Backfill {
                    self.deleted.records.0.extend(Arrived::read(&self.centre.1, &name).0);
                }
                if block_on(self.centre.1.find_topic(&name)).unwrap().is_some() {
                    block_on(self.centre.1.delete_topic(&name)).unwrap();
                }
            }
            Event::Backup => {
                let source = self.source.clone();
                let flash = image_of(self.site.0);
                let backfilled = self.backfilled();
                self.backup = Some(Backup { flash, source, is_topic_recreated: false, backfilled });
            }
            Event::Restore => self.restore(true),
            Event::CopyCardBack => self.restore(false),
            Event::BackUpCentre => self.centre_backup = Some(image_of(self.centre.0)),
            Event::RestoreCentre => self.restore_centre(),
            Event::Rename => {
                self.edit(|it| it.name = other(&*it.name, ["r", "s"]).into());
                self.starts_at_rename = self.source.iter().map(|it| it.start).collect();
            }
            Event::ChangePrefix => {
                // With another name and another prefix it is a new mirror, if the centre has not
                // linked it to the old one meanwhile. That starts at the oldest record.
                if !self.is_streaming() {
                    let starts = self.source.iter_mut().zip(&self.starts_at_rename);
                    starts.for_each(|(it, start)| it.unmarked = 0..it.unmarked.end.max(*start));
                }
                self.edit(|it| it.prefix = other(&*it.prefix, ["m.", "n."]).into());
            }
            Event::ChangeOrder => {
                self.create_target(Lane::Backfill);
                self.edit(|it| it.order = other(it.order, [Order::Strict, Order::LiveFirst]));
            }
            Event::ChangePartitioning if self.route.site.is_none() => {}
            Event::ChangePartitioning => {
                let both = [Partitioning::Source, Partitioning::Site];
                self.edit(|it| it.partition = other(it.partition, both));
                self.was_shared = true;
            }
        }
        Ok(())
    }

    /// Checks that everything arrives, and that a restart then sends nothing again.
    pub fn finish(&mut self) -> Result<Arrived, String> {
        self.write(Shape::Small);
        self.catch_up()?;
        self.restart_site(|_| {});
        self.write(Shape::Small);
        self.catch_up()
    }

    pub fn source(&self) -> &[Partition] {
        &self.source
    }

    fn catch_up(&mut self) -> Result<Arrived, String> {
        self.mend_link();
        let mut pause_ms = 100;
        loop {
            sleep_ms(pause_ms);
            pause_ms += pause_ms / 2;
            let status = self.process.as_ref().unwrap().handle.snapshot().routes.remove(0);
            let is_over = pause_ms > 120_000;
            if status.state != State::Streaming && !is_over {
                continue;
            }
            let arrived = Arrived::read(&self.centre.1, &self.target(Lane::Live));
            let explain = |what| format!("{what}\n{}\n{status:?}", arrived.describe());
            if self.exception.is_none() {
                arrived.check_once_and_in_order().map_err(explain)?;
            }
            match arrived.check_complete(&self.source, &self.deleted) {
                Ok(()) => {
                    self.source
                        .iter_mut()
                        .for_each(|it| it.unmarked.end = it.unmarked.end.min(it.start));
                    return Ok(arrived);
                }
                Err(what) if is_over => return Err(explain(what)),
                // Without that, an idle route checks the centre's topics only every 15 minutes.
                Err(_) => self.hurry(),
            }
        }
    }

    fn target(&self, lane: Lane) -> String {
        lane.topic(&format!("{}{TOPIC}", self.route.prefix))
    }

    fn create_target(&self, lane: Lane) {
        let (name, limit) = (self.target(lane), MESSAGE_BYTES_MAX.to_string());
        if block_on(self.centre.1.find_topic(&name)).unwrap().is_none() {
            let live = block_on(self.centre.1.find_topic(&self.target(Lane::Live))).unwrap();
            let partitions = live.map_or(2, |it| it.partitions.len().max(2) as i32);
            let topic = NewTopic::new(&name, partitions, &[("max.message.bytes", &limit)]);
            block_on(self.centre.1.create_topic(&topic)).unwrap();
        }
    }

    /// The records that have reached a backfill topic.
    fn backfilled(&self) -> BTreeSet<u64> {
        let topics = ["m", "n"].map(|prefix| Lane::Backfill.topic(&format!("{prefix}.{TOPIC}")));
        let now = topics.iter().flat_map(|it| Arrived::read(&self.centre.1, it).numbers());
        now.chain(self.deleted.records.numbers()).collect()
    }

    fn is_streaming(&self) -> bool {
        self.process.as_ref().unwrap().handle.snapshot().routes[0].state == State::Streaming
    }

    fn start_mirror(&mut self) {
        self.process = Some(Process::run(self.site.0.bootstrap(), self.route.clone()));
        sleep_ms(0);
    }

    fn hurry(&self) {
        // The route is unknown until its task has run.
        let _ = self.process.as_ref().unwrap().handle.resume(&self.route.name);
    }

    fn mend_link(&self) {
        if self.link.mend() {
            self.hurry();
        }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Route)) {
        self.process.take().unwrap().stop();
        self.starts_at_rename.clear();
        change(&mut self.route);
        self.start_mirror();
    }

    fn write(&mut self, shape: Shape) {
        let one = self.rng.below(self.source.len() as u64) as usize;
        match shape {
            Shape::Small => (0..self.source.len()).for_each(|partition| {
                let count = 1 + self.rng.below(4);
                self.append(partition, count, b"", Codec::None);
            }),
            Shape::Backlog => self.append(one, 18, &[0; 4_000], Codec::None),
            Shape::Compressed => {
                let padding = self.noise(10_000);
                self.append(one, 2, &padding, Codec::Lz4);
            }
            Shape::Huge => self.append(one, 9, &vec![0; 1 << 20], Codec::Zstd),
            Shape::JustFits => {
                let padding = self.noise(MESSAGE_BYTES_MAX - 100);
                self.append(one, 1, &padding, Codec::None);
            }
        }
    }

    fn noise(&mut self, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| self.rng.below(256) as u8).collect()
    }

    fn append(&mut self, partition: usize, count: u64, padding: &[u8], codec: Codec) {
        let mut builder = Builder::new();
        for number in self.records_count..self.records_count + count {
            let value = value(partition, number, padding);
            builder.push(weir_net::runtime::wall_ms(), None, Some(&value), &[]);
            self.source[partition].numbers.push(number);
        }
        self.records_count += count;
        let (header, section) = builder.into_section();
        let batch = seal(header, codec, &compress(codec, &section).unwrap(), None);
        block_on(self.site.1.produce(TOPIC, partition as i32, batch.into(), Acks::All)).unwrap();
    }

    fn trim(&mut self) {
        let index = self.rng.below(self.source.len() as u64) as usize;
        let partition = &mut self.source[index];
        partition.start = partition.numbers.len();
        let offset = partition.start as i64;
        let partitions = vec![DeleteRecordsPartition { partition_index: index as i32, offset }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 1_000 };
        let response = block_on(self.site.1.request(Broker::Any, &request)).unwrap();
        assert!(!response.topics[0].partitions[0].error_code.is_error());
    }

    fn recreate_source(&mut self) {
        block_on(self.site.1.delete_topic(TOPIC)).unwrap();
        let topic = NewTopic::new(TOPIC, self.source.len() as i32, &[]);
        block_on(self.site.1.create_topic(&topic)).unwrap();
        self.source.fill(Partition::default());
        self.backup.iter_mut().for_each(|backup| backup.is_topic_recreated = true);
    }

    fn expire(&mut self) {
        self.link.fail();
        for id in self.link.identities() {
            let producer = TransactionalId { id: id.clone(), timeout: Duration::from_secs(1) };
            block_on(self.centre.1.init_producer_id(Some(&producer))).unwrap();
            let request = DeleteGroupsRequest { groups_names: vec![id.clone()] };
            block_on(self.centre.1.request(Broker::Group(&id), &request)).unwrap();
            assert_eq!(block_on(self.centre.1.committed(&id, None, true)).unwrap(), []);
        }
        self.has_lost_positions = true;
        // No request outlasts a week.
        sleep_ms(600);
    }

    fn restart_site(&mut self, change: impl FnOnce(&mut weir_cluster::Machine)) {
        self.process = None;
        self.site.0.power_off();
        self.site.0.with(|cluster| change(&mut cluster.machines[0]));
        self.site.0.power_on();
        self.site.1.reset();
        self.start_mirror();
    }

    fn restore(&mut self, is_told: bool) {
        let Some(backup) = &self.backup else { return };
        let forgotten = &self.backfilled() - &backup.backfilled;
        self.deleted.forgotten.extend(forgotten);
        let exceptions = [
            (!is_told, "a card image is copied back"),
            (backup.is_topic_recreated, "a topic was recreated after the backup"),
            (self.was_shared && self.has_lost_positions, "a shared topic's position has expired"),
        ];
        self.exception = exceptions.iter().find(|it| it.0).map(|it| it.1).or(self.exception);
        let lost = std::mem::replace(&mut self.source, backup.source.clone());
        // A record that has had its gap marker is not sent when it comes back.
        for (partition, lost) in self.source.iter_mut().zip(lost) {
            partition.start = partition.start.max(lost.start.min(partition.numbers.len()));
            if !is_told {
                partition.unmarked = partition.numbers.len()..lost.numbers.len();
            }
        }
        let flash = backup.flash.clone();
        self.restart_site(|machine| {
            machine.flash = flash;
            machine.is_restored = is_told;
        });
    }

    fn restore_centre(&mut self) {
        let Some(flash) = self.centre_backup.clone() else { return };
        self.link.fail();
        self.centre.0.power_off();
        self.centre.0.with(|cluster| cluster.machines[0].flash = flash);
        self.centre.0.power_on();
        self.centre.1.reset();
        if self.is_target_recreated {
            self.exception = Some("a topic is recreated on the target");
        }
        sleep_ms(600);
    }
}

fn image_of(node: RealNode) -> Flash {
    let mut flash = node.with(|cluster| cluster.machines[0].flash.clone());
    flash.lose_unflushed();
    flash
}

fn other<T: PartialEq>(one: T, [first, second]: [T; 2]) -> T {
    if one == first { second } else { first }
}
