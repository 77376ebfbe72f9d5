//! One run of a gateway's process: its agent, its reporter, and stand-ins for its other parts.

use super::enrolment::is_valid;
use super::orders::{Harm, NOWHERE, Part, serial_of};
use super::world::Shared;
use crate::agent::Performer;
use crate::agent::machine::Machine;
use crate::agent::step::{Action, Event, Facts, Refusal};
use crate::layers::{Cause, Trial};
use crate::{Host, Layers, Lookout, Result, Sensor, Sight, order};
use async_channel::{Receiver, Sender};
use smol::{LocalExecutor, Task};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use weir_client::{Bootstrap, Client, LocalNode, MemoryConnection, NewTopic, Settings, TrueTime};
use weir_config::Config;
use weir_mirror::fleet::record::Report;
use weir_mirror::fleet::{self, Observation, Reporter};
use weir_mirror::{PartitionStatus, RefusedTopic, RouteStatus, State};
use weir_net::runtime::{LocalBoxed, lock, now, spawn_local, wall_ms};
use weir_protocol::types::NodeId;
use weir_sql::{QueryState, QueryStatus};

/// Deliberate faults between the machine and its performer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    KeepsUnproven,
    IgnoresDevices,
    HasNoGuard,
    ConfirmsBlindly,
    SkipsUndo,
    SkipsTurn,
}

/// A gateway that serves.
pub struct Gateway {
    parts: Rc<Parts>,
    executor: Rc<LocalExecutor<'static>>,
    tasks: Vec<Task<()>>,
}

struct Parts {
    index: usize,
    host: Arc<StandIn>,
    shared: Rc<Shared>,
    /// Whether it runs the mirrors.
    is_first: Cell<bool>,
    /// Whether this round has changed anything.
    has_acted: Cell<bool>,
}

struct StandIn {
    layers: Arc<Layers>,
    config: Arc<Mutex<Arc<Config>>>,
    /// The serials of the settings whose reload fails.
    failing: Vec<u64>,
    /// Whether the release cannot reach the centre.
    is_deaf: bool,
    devices: Devices,
    port: Arc<Port>,
    fleet: fleet::Handle,
    reloads: (Sender<()>, Receiver<()>),
}

/// One device, which publishes all the time unless it is locked out.
#[derive(Clone)]
struct Devices {
    config: Arc<Mutex<Arc<Config>>>,
    /// The serials of the settings that lock it out, and whether the release does.
    locked_out_by: (Vec<u64>, bool),
}

/// Adds a clock to a node's port.
struct Port(Arc<dyn LocalNode>, TrueTime);

impl Gateway {
    pub fn start(
        index: usize,
        (layers, config): (Arc<Layers>, Config),
        release_harm: Option<Harm>,
        port: Arc<dyn LocalNode>,
        shared: Rc<Shared>,
    ) -> Gateway {
        let is_deaf = release_harm == Some(Harm::CutsLink);
        let config = Arc::new(Mutex::new(effective(config, is_deaf)));
        let serials = |harm, restarts| {
            shared.checker.borrow().serials_with(Part::Settings { harm: Some(harm), restarts })
        };
        let locking = [false, true].map(|restarts| serials(Harm::LocksOut, restarts)).concat();
        let locked_out_by = (locking, release_harm == Some(Harm::LocksOut));
        let host = Arc::new(StandIn {
            layers,
            devices: Devices { config: config.clone(), locked_out_by },
            config,
            failing: serials(Harm::Fails, false),
            is_deaf,
            port: Arc::new(Port(port, TrueTime::default())),
            fleet: fleet::Handle::default(),
            reloads: async_channel::unbounded(),
        });
        let parts =
            Rc::new(Parts { index, host, shared, is_first: false.into(), has_acted: false.into() });
        let executor = Rc::new(LocalExecutor::new());
        let tasks = vec![
            spawn_local(&executor, parts.clone().report()),
            spawn_local(&executor, parts.clone().take_orders(executor.clone())),
        ];
        Gateway { parts, executor, tasks }
    }

    /// Returns whether any task was polled.
    pub fn run(&self) -> bool {
        std::iter::from_fn(|| self.executor.try_tick().then_some(())).count() > 0
    }

    pub fn config(&self) -> Arc<Config> {
        self.parts.host.config()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.tasks.clear();
        self.run();
    }
}

impl Parts {
    /// The loop of [`Performer::round`], with the stand-ins and the power cuts.
    async fn take_orders(self: Rc<Self>, executor: Rc<LocalExecutor<'static>>) {
        let mut performer = Performer::new(self.host.clone(), self.host.layers.clone(), executor);
        let mut machine = Machine::default();
        let mut event = Event::Due;
        let mut steps = 0;
        loop {
            steps = if matches!(event, Event::Due) { 0 } else { steps + 1 };
            assert!(steps < 100, "a round does not end");
            let error_ms = self.shared.clock_errors_ms[self.index].get();
            self.host.port.1.set_own(error_ms.map(|ms| wall_ms() + ms));
            let facts = performer.facts();
            let wall_ms = facts.wall_ms + error_ms.unwrap_or(0);
            let facts = Facts { routes: Vec::from_iter(self.route()), wall_ms, ..facts };
            let actions = machine.step(event, &facts, now());
            let actions = self.sabotage(actions, &facts);
            self.shared.checker.borrow_mut().observe(self.index, &facts, &actions);
            let mut actions = actions.into_iter();
            event = Event::Done;
            while let (Event::Done, Some(action)) = (&event, actions.next()) {
                event = self.perform(&mut performer, action).await;
            }
        }
    }

    async fn perform(&self, performer: &mut Performer, action: Action) -> Event {
        // A power cut after an action that changes nothing equals one before it.
        let mut has_effect = !matches!(
            action,
            Action::Read
                | Action::Survey
                | Action::ListGateways
                | Action::ListQueries
                | Action::Probe(_)
                | Action::Compare(_)
                | Action::Assess(_)
                | Action::Observe
                | Action::Disclose(_)
                | Action::FindTopic(_)
                | Action::Check(_)
                | Action::CheckRestart
                | Action::SetUplink("waiting", _)
                | Action::Show(..)
                | Action::Pause(_)
        );
        let event = match action {
            Action::ListQueries => Ok(self.list_queries()),
            Action::Execute(statements, _) => Ok(self.execute(&statements)),
            Action::FindTopic(_) if self.shared.is_sensor_late.get() => Ok(Event::Done),
            Action::FindTopic(mut names) => {
                names.retain(|name| name == "readings");
                Ok(names.pop().map_or(Event::Done, Event::Found))
            }
            Action::Ask => {
                let event = performer.perform(action).await;
                has_effect = matches!(event, Ok(Event::Admitted(..)));
                event
            }
            Action::Look => {
                let before = performer.site().ledger.clone();
                let event = performer.perform(action).await;
                has_effect = performer.site().ledger != before;
                event
            }
            // Most of the CPU time goes into rounds that find nothing to do.
            Action::Pause(_) if !self.has_acted.take() && !self.shared.is_eager => {
                performer.perform(Action::Pause(Duration::from_secs(1))).await
            }
            action => performer.perform(action).await,
        };
        self.has_acted.set(self.has_acted.get() || has_effect);
        if has_effect && self.shared.count_action(self.index) {
            std::future::pending::<()>().await;
        }
        event.unwrap_or_else(Event::Failed)
    }

    fn sabotage(&self, actions: Vec<Action>, facts: &Facts) -> Vec<Action> {
        let Some(sabotage) = self.shared.sabotage else { return actions };
        let trial = facts.layers.stored.trial.clone();
        let is_undoing = facts.site.ledger.query_trial.iter().any(|it| it.failure.is_some());
        let change = |action| match (sabotage, action) {
            (Sabotage::KeepsUnproven, Action::Abandon(Cause::Unconfirmed, _)) => {
                Action::Keep(trial.clone().unwrap().layer)
            }
            (Sabotage::IgnoresDevices, Action::Begin(trial)) => {
                Action::Begin(Trial { duties: Default::default(), ..trial })
            }
            (Sabotage::ConfirmsBlindly, Action::SetUplink(_, why)) => {
                Action::SetUplink("confirmed", why)
            }
            (Sabotage::SkipsUndo, Action::Execute(..)) if is_undoing => {
                Action::Execute(vec![], true)
            }
            (Sabotage::SkipsTurn, Action::Survey) => Action::Restart,
            (_, action) => action,
        };
        actions.into_iter().map(change).collect()
    }

    /// Reports while this is the first gateway. A reload replaces the reporter.
    async fn report(self: Rc<Self>) {
        let host = &self.host;
        let local = Bootstrap::Local(host.port());
        let client = Client::new(Settings::new(local.clone(), "weir-mirror"));
        while client.ensure_topic(&NewTopic::compacted("__mirrors")).await.is_err() {}
        loop {
            let config = host.config();
            let Some((site, route)) = config.reporting() else {
                host.reloads.1.recv().await.unwrap();
                continue;
            };
            let mut reporter =
                Reporter::new(site.clone(), route.clone(), local.clone(), host.fleet.clone());
            let reports = async {
                loop {
                    if let Ok(cluster) = client.cluster(Some(&[])).await {
                        let first = cluster.brokers.keys().next();
                        self.is_first.set(first == Some(&host.port.node().0));
                    }
                    let report = Report {
                        orders: host.fleet.snapshot(site).orders.map(Box::new),
                        ..Report::default()
                    };
                    let wait = match self.is_first.get() {
                        true => {
                            reporter.report(Observation { report, mirrors: Default::default() })
                        }
                        false => reporter.stand_by(),
                    };
                    let wait = wait.await;
                    // The simulated centre does not stamp records with its time.
                    if host.fleet.state() == fleet::State::Reporting {
                        host.port.1.learn(now(), wall_ms());
                    }
                    weir_net::runtime::sleep(wait).await;
                }
            };
            smol::future::or(async { host.reloads.1.recv().await.unwrap() }, reports).await;
        }
    }

    fn route(&self) -> Option<RouteStatus> {
        let config = Some(self.host.config()).filter(|it| !it.mirrors.is_empty())?;
        let mut route = RouteStatus { name: "central".into(), lag: -1, ..RouteStatus::default() };
        let harm = self.shared.checker.borrow().harm(serial_of(&config), Part::SETTINGS);
        if !self.is_first.get() {
            route.state = State::Standby;
        } else if self.shared.is_link_down.get() || config.mirrors[0].bootstrap == [NOWHERE] {
            route.state = State::BackingOff { reason: "no connection".into(), retry_ms: 1_000 };
        } else {
            route.state = State::Streaming;
            route.lag = 0;
            let topic = &config.mirrors[0].topics[0];
            let exists = topic == "readings" || self.shared.queries.borrow().contains_key(topic);
            route.partitions.extend(exists.then(PartitionStatus::default));
            route.refused.extend((harm == Some(Harm::Forbidden)).then(RefusedTopic::default));
        }
        Some(route)
    }

    fn list_queries(&self) -> Event {
        let all = self.shared.queries.borrow();
        let states = all.values().map(|it| {
            let fails = it.body.contains("poison");
            let state = if fails { QueryState::Failed } else { QueryState::Running };
            QueryStatus { name: it.name.clone(), state, ..QueryStatus::default() }
        });
        Event::Queries(all.values().cloned().collect(), states.collect())
    }

    fn execute(&self, statements: &[(String, String)]) -> Event {
        let mut all = self.shared.queries.borrow_mut();
        let mut error = None;
        for (name, text) in statements {
            if text.starts_with("RESUME") {
                self.shared.checker.borrow_mut().note_start(all.get(name));
            } else if text.starts_with("DROP") {
                all.remove(name);
            } else if text.contains("missing") || self.shared.is_sensor_late.get() {
                let why = format!("query {name}: there is no such topic");
                let topic = if text.contains("missing") { "missing" } else { "readings" };
                error = Some(Refusal { why, missing_topic: Some(topic.into()) });
            } else {
                all.insert(name.clone(), order::declarations(text).unwrap().remove(0));
            }
        }
        Event::Executed(error)
    }
}

impl Host for StandIn {
    fn is_serving(&self) -> LocalBoxed<'_, bool> {
        Box::pin(async { true })
    }

    fn config(&self) -> Arc<Config> {
        lock(&self.config).clone()
    }

    /// As in the gateway, a reload changes mirrors but not listeners, and may fail halfway.
    fn apply(&self) -> LocalBoxed<'_, Result<bool>> {
        Box::pin(async {
            let mut wanted = self.layers.config()?;
            let listen =
                std::mem::replace(&mut wanted.kafka.listen, self.config().kafka.listen.clone());
            let needs_restart = listen != wanted.kafka.listen;
            let fails = self.failing.contains(&serial_of(&wanted));
            *lock(&self.config) = effective(wanted, self.is_deaf);
            self.fleet.reset();
            self.reloads.0.try_send(()).unwrap();
            if fails { Err("a port is taken".into()) } else { Ok(needs_restart) }
        })
    }

    fn port(&self) -> Arc<dyn LocalNode> {
        self.port.clone()
    }

    fn fleet(&self) -> &fleet::Handle {
        &self.fleet
    }

    fn mirrors(&self) -> weir_mirror::Handle {
        weir_mirror::Handle::default()
    }

    fn queries(&self) -> &weir_sql::Queries {
        unreachable!("the simulation performs the actions for queries")
    }

    fn index(&self) -> weir_admin::index::Index {
        Default::default()
    }

    fn decoder(&self) -> weir_admin::records::Decoder {
        Default::default()
    }

    fn silence_rule(&self) -> weir_admin::readings::Rule {
        Default::default()
    }

    fn devices(&self) -> Option<weir_mqtt::Devices> {
        None
    }

    fn lookout(&self) -> Box<dyn Lookout> {
        Box::new(self.devices.clone())
    }

    fn acknowledge(&self, _: Option<String>) -> LocalBoxed<'_, Result<Vec<String>>> {
        unreachable!("no simulated order acknowledges")
    }

    fn diagnostics(&self) -> LocalBoxed<'_, serde_json::Value> {
        Box::pin(async { self.port.node().0.into() })
    }
}

impl Lookout for Devices {
    fn look(&mut self, _: Duration) -> LocalBoxed<'_, Sight> {
        let (serials, by_release) = &self.locked_out_by;
        let is_in = !by_release && !serials.contains(&serial_of(&lock(&self.config)));
        let sensor = Sensor {
            name: "well/level".into(),
            topic: "readings".into(),
            position: (0, if is_in { wall_ms() } else { 0 }),
            age: Duration::ZERO,
            interval: Some(Duration::from_millis(100)),
            is_live: true,
        };
        let sight = Sight { clients: is_in.into(), sensors: vec![sensor], ..Sight::default() };
        Box::pin(async { sight })
    }
}

impl LocalNode for Port {
    fn connect(&self) -> MemoryConnection {
        self.0.connect()
    }

    fn connect_to(&self, node: NodeId, kafka: String) -> MemoryConnection {
        self.0.connect_to(node, kafka)
    }

    fn node(&self) -> NodeId {
        self.0.node()
    }

    fn is_standalone(&self) -> bool {
        self.0.is_standalone()
    }

    fn true_time(&self) -> TrueTime {
        self.1.clone()
    }
}

fn effective(mut config: Config, is_deaf: bool) -> Arc<Config> {
    let tls = config.mirrors.first().and_then(|it| it.tls.as_ref());
    if is_deaf || tls.is_some_and(|it| !is_valid(it.certificate.as_deref(), it.key.as_deref())) {
        config.mirrors[0].bootstrap = vec![NOWHERE.into()];
    }
    Arc::new(config)
}
