//! `instructions CASE COUNT`: runs one operation COUNT times on a node with an in-memory disk.
//! `tests/bench/run instructions` runs this under an emulator to count the instructions per
//! operation on a board, because timings on a virtual machine say nothing about a Raspberry Pi.

use bytes::Bytes;
use std::collections::BTreeMap;
use weir_core::node::{Input, Node, Output, Release, Settings};
use weir_log::{FLUSH_WINDOW, Io, IoResult, Start};
use weir_protocol::batch::Builder;
use weir_protocol::types::{ConnId, NodeId, Time, WallTime};
use weir_protocol::wire::fetch::{FetchPartition, FetchRequest, FetchTopic};
use weir_protocol::wire::metadata::{MetadataRequest, MetadataRequestTopic};
use weir_protocol::wire::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use weir_protocol::wire::{self, Request};

const SLOT_BYTES: u32 = 1 << 20;
const SLOTS: u32 = 64;
const CLIENT: ConnId = ConnId(1);
const PARTITIONS: i32 = 100;

struct World {
    node: Node,
    now: Time,
    medium: Vec<u8>,
    is_ready: bool,
    replies: u64,
}

impl World {
    fn new() -> World {
        let now = Time(1);
        let mut world = World {
            node: Node::new(now, settings()),
            now,
            medium: vec![0; (SLOTS as usize + 2) * SLOT_BYTES as usize],
            is_ready: false,
            replies: 0,
        };
        world.input(Input::WallClock { now: WallTime(1_800_000_000_000), trusted: true });
        while !world.is_ready {
            world.pass();
        }
        world
    }

    /// Advances the clock to the node's next deadline.
    fn pass(&mut self) {
        self.now = self.node.deadline().unwrap_or(self.now).max(Time(self.now.0 + 1));
        self.input(Input::Tick);
    }

    fn input(&mut self, input: Input) {
        self.node.handle(self.now, input);
        while let Some(output) = self.node.poll(self.now) {
            match output {
                Output::Io(io) => {
                    let (op, result) = (io.op(), self.perform(io));
                    self.node.handle(self.now, Input::Done { op, result });
                }
                Output::Reply { .. } => self.replies += 1,
                Output::Ready => self.is_ready = true,
                Output::Refused(error) => panic!("the node refuses its log: {error:?}"),
                _ => {}
            }
        }
    }

    fn perform(&mut self, io: Io) -> IoResult {
        match io {
            Io::Write { at, bytes, .. } => {
                self.medium[at as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
            Io::Zero { at, len, .. } => self.medium[at as usize..][..len as usize].fill(0),
            Io::Read { at, len, .. } | Io::Verify { at, len, .. } => {
                let bytes = &self.medium[at as usize..][..len as usize];
                return IoResult::Read(Bytes::copy_from_slice(bytes));
            }
            Io::Unpack { .. } | Io::Compress { .. } | Io::Pack { .. } => return IoResult::Failed,
            Io::Flush { .. } => {}
        }
        IoResult::Done
    }

    /// Sends a request, and advances the clock until the node responds.
    fn ask(&mut self, frame: &Bytes) {
        let answered = self.replies + 1;
        self.input(Input::Request { conn: CLIENT, frame: frame.clone() });
        while self.replies < answered {
            self.pass();
        }
    }
}

fn settings() -> Settings {
    Settings {
        node: NodeId(1),
        rack: None,
        advertised_host: "gateway".into(),
        advertised_port: 9092,
        advertised_tls: None,
        start: Start::Format { store: *b"a node's counter", slot_bytes: SLOT_BYTES, slots: SLOTS },
        medium_bytes: 0,
        flush_cap: None,
        flush_window: FLUSH_WINDOW,
        flush_interval: weir_core::node::FLUSH_INTERVAL,
        upkeep: Default::default(),
        checkpoint_bytes: 16 << 20,
        tail_cache_bytes: 4 << 20,
        footer_cache_bytes: 1 << 20,
        index_runs_max: 100_000,
        topic_defaults: BTreeMap::new(),
        num_partitions: PARTITIONS,
        default_replication_factor: None,
        auto_create_topics: true,
        voters: Vec::new(),
        healing: Default::default(),
        holds_partitions: true,
        peer_address: ("gateway".into(), 9093),
        release: Release::default(),
        local_access: Default::default(),
        nonces: Default::default(),
        replica_limits: Default::default(),
        history: Default::default(),
        unguarded: Default::default(),
        seed: 7,
    }
}

fn frame<R: Request>(version: i16, request: &R) -> Bytes {
    let frame = wire::encode_request(request, version, 1, Some("bench"));
    let whole: Vec<u8> = frame.0.iter().flatten().copied().collect();
    Bytes::from(whole).slice(4..)
}

/// Builds a Produce request with one batch per partition, each with `records` values of `bytes`
/// bytes.
fn produce(partitions: i32, records: usize, bytes: usize) -> Bytes {
    let mut builder = Builder::new();
    for _ in 0..records {
        builder.push(1_800_000_000_000, None, Some(&vec![b'x'; bytes]), &[]);
    }
    let batch = Bytes::from(builder.build(None));
    let data = |index| PartitionProduceData { index, records: batch.clone().into() };
    let partition_data = (0..partitions).map(data).collect();
    let topic =
        TopicProduceData { name: "bench".into(), partition_data, ..TopicProduceData::default() };
    let request =
        ProduceRequest { acks: -1, timeout_ms: 1_000, topic_data: vec![topic], ..<_>::default() };
    frame(11, &request)
}

/// Builds a Fetch request that starts at offset 0.
fn fetch() -> Bytes {
    let partition = FetchPartition { partition_max_bytes: 1 << 20, ..FetchPartition::default() };
    let topic =
        FetchTopic { topic: "bench".into(), partitions: vec![partition], ..FetchTopic::default() };
    frame(12, &FetchRequest { topics: vec![topic], max_bytes: 1 << 20, ..<_>::default() })
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let request = match args.first().map(String::as_str) {
        Some("reading") => Some(produce(1, 1, 100)),
        Some("batch") => Some(produce(1, 100, 100)),
        Some("partitions") => Some(produce(PARTITIONS, 1, 1_000)),
        Some("fetch") => Some(fetch()),
        _ => None,
    };
    let count = args.get(1).and_then(|count| count.parse::<u32>().ok());
    let (Some(request), Some(count)) = (request, count) else {
        eprintln!("instructions reading|batch|partitions|fetch COUNT");
        std::process::exit(2);
    };
    let mut world = World::new();
    let topic = MetadataRequestTopic { name: Some("bench".into()), ..<_>::default() };
    let topics = MetadataRequest { topics: Some(vec![topic]), ..<_>::default() };
    world.ask(&frame(12, &MetadataRequest { allow_auto_topic_creation: true, ..topics }));
    world.ask(&produce(1, 100, 100));
    let before = world.node.status().log.payload_bytes;
    for _ in 0..count {
        world.ask(&request);
    }
    let stored = world.node.status().log.payload_bytes - before;
    let is_stored = stored >= u64::from(count) * request.len() as u64 / 2;
    assert!(is_stored || args[0] == "fetch", "{stored} bytes were stored: the node refuses them");
}
