//! Runs mirrors, simulated centres and real nodes on the test's thread, in simulated time.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use smol::{LocalExecutor, Task};
use weir_client::centre::Centre;
use weir_client::{Acks, Bootstrap, Client, CoverageLookup, DownlinkGate, PendingCoverage};
use weir_cluster::Cluster;
use weir_net::runtime;
use weir_net::runtime::simulated::Simulation;
use weir_protocol::batch::Builder;

use crate::settings::Route;
use crate::{Gateway, Handle, RouteStatus, State};

/// The simulated time after which a wait fails.
const PATIENCE: Duration = Duration::from_secs(600);

thread_local! {
    static PARTS: RefCell<Option<Rc<Parts>>> = const { RefCell::new(None) };
}

struct Parts {
    mirrors: LocalExecutor<'static>,
    clusters: RefCell<Vec<Cluster>>,
    simulation: Simulation,
}

/// Keeps the thread in simulated time. The functions of this module need one.
pub(super) struct World(());

impl World {
    pub fn start() -> World {
        let simulation = Simulation::start();
        let parts =
            Parts { mirrors: LocalExecutor::new(), clusters: RefCell::default(), simulation };
        PARTS.set(Some(Rc::new(parts)));
        World(())
    }
}

impl Drop for World {
    fn drop(&mut self) {
        PARTS.take();
    }
}

fn parts() -> Rc<Parts> {
    PARTS.with_borrow(Clone::clone).expect("the test has started a world")
}

impl Parts {
    /// Runs everything that is ready. Returns whether anything was.
    fn run(&self) -> bool {
        let mut has_moved = self.simulation.run_tasks();
        while self.mirrors.try_tick() {
            has_moved = true;
        }
        self.clusters.borrow_mut().iter_mut().fold(has_moved, |has_moved, it| it.run() | has_moved)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let clusters = self.clusters.borrow();
        let nodes = clusters.iter().filter_map(Cluster::next_deadline);
        nodes.chain(self.simulation.next_deadline()).min()
    }
}

/// The first real node of a cluster.
#[derive(Clone, Copy)]
pub(super) struct RealNode(usize);

impl RealNode {
    pub fn start() -> RealNode {
        RealNode::among(1)
    }

    pub fn among(count: usize) -> RealNode {
        let parts = parts();
        let index = parts.clusters.borrow().len();
        parts.clusters.borrow_mut().push(Cluster::numbered(index as u8, count));
        let node = RealNode(index);
        node.with(|cluster| (1..count).for_each(|other| cluster.start(other)));
        node.power_on();
        node
    }

    pub fn with<T>(self, action: impl FnOnce(&mut Cluster) -> T) -> T {
        action(&mut parts().clusters.borrow_mut()[self.0])
    }

    pub fn power_on(self) {
        self.with(|cluster| cluster.start(0));
        wait("the node", || self.with(|cluster| cluster.machines[0].is_ready()), String::new);
    }

    pub fn power_off(self) {
        self.with(|cluster| {
            cluster.kill(0);
            cluster.machines[0].flash.lose_unflushed();
        });
    }

    pub fn bootstrap(self) -> Bootstrap {
        Bootstrap::Local(self.with(|cluster| cluster.test_port(0)))
    }

    pub fn client(self) -> Client {
        Client::new(weir_client::Settings::new(self.bootstrap(), "test"))
    }
}

/// Runs the world until a future is ready.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let parts = parts();
    let mut future = pin!(future);
    let limit = runtime::now() + PATIENCE;
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return value;
        }
        if !parts.run() {
            let next = parts.next_deadline().filter(|next| *next <= limit);
            parts.simulation.advance_to(next.expect("the future makes progress"));
        }
    }
}

pub(super) fn sleep_ms(milliseconds: u64) {
    block_on(runtime::sleep(Duration::from_millis(milliseconds)));
}

pub(super) fn wait(what: &str, mut holds: impl FnMut() -> bool, describe: impl Fn() -> String) {
    let start = runtime::now();
    while !holds() {
        assert!(runtime::elapsed(start) < PATIENCE, "waited for {what}: {}", describe());
        sleep_ms(10);
    }
}

/// The mirror of a gateway's process. Dropping it ends it immediately, like a power cut.
pub(super) struct Process {
    pub handle: Handle,
    stop: async_channel::Sender<()>,
    task: Task<Result<(), String>>,
}

impl Process {
    /// Mirrors the topics `t.*` of a simulated cluster to `m.t.*`, as the route `r`.
    pub fn with(source: &Centre, target: &Centre, route: Route) -> Process {
        Process::named("r", source, target, route)
    }

    pub fn named(name: &str, source: &Centre, target: &Centre, route: Route) -> Process {
        let route = Route {
            name: name.into(),
            bootstrap: target.bootstrap(),
            topics: vec!["t.*".into()],
            prefix: "m.".into(),
            linger_ms: Some(0),
            request_timeout_ms: 1_000,
            ..route
        };
        Process::run(Bootstrap::Tcp(source.bootstrap()), route)
    }

    pub fn run(source: Bootstrap, route: Route) -> Process {
        let handle = Handle::new();
        let (stop, stopped) = async_channel::bounded(1);
        let coverages = || Box::new(NoQueries) as Box<dyn CoverageLookup>;
        let gateway = Gateway { downlinks: DownlinkGate::default(), coverages };
        let run = crate::run(vec![route], source, gateway, handle.clone(), stopped);
        Process { handle, stop, task: parts().mirrors.spawn(run) }
    }

    /// Shuts down gracefully.
    pub fn stop(self) {
        self.stop.close();
        block_on(self.task).unwrap();
    }

    pub fn wait(&self, what: &str, holds: impl Fn(&RouteStatus) -> bool) {
        wait(
            what,
            || self.handle.snapshot().routes.first().is_some_and(&holds),
            || format!("{:#?}", self.handle.snapshot()),
        );
    }

    /// Makes the route discover topics immediately.
    pub fn rediscover(&self) {
        self.wait("the route", |_| true);
        self.handle.pause("r").unwrap();
        self.wait("the pause", |route| route.state == State::Paused);
        self.handle.resume("r").unwrap();
        // The resume is saved by then, so a power cut does not undo it.
        self.wait("the route to go on", |route| route.state != State::Paused);
    }
}

struct NoQueries;

impl CoverageLookup for NoQueries {
    fn get<'a>(&'a self, _: &'a Client, name: &'a str) -> PendingCoverage<'a> {
        Box::pin(async move { Ok(Err(format!("there is no query named {name}"))) })
    }
}

/// Appends a batch of numbered records, `tag:number`.
pub(super) fn produce(source: &Centre, topic: &str, tag: &str, numbers: std::ops::Range<i64>) {
    let mut builder = Builder::new();
    for number in numbers {
        builder.push(1_000, None, Some(format!("{tag}:{number}").as_bytes()), &[]);
    }
    let batch = builder.build(None).into();
    block_on(source.client().produce(topic, 0, batch, Acks::All)).unwrap();
}
