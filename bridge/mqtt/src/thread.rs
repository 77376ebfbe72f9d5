//! The MQTT thread: restores the hub, runs its tasks, and winds it down.

use crate::cut::Cut;
use crate::cut::tasks::alone;
use crate::cut::tasks::local_store::LocalStore;
use crate::encoding::Encoder;
use crate::hub::{Hub, Parts};
use crate::ingest::{Ingest, topics};
use crate::mode::Mode;
use crate::net::context::{Context, Query, clock};
use crate::net::listeners::Bound;
use crate::net::reactor::Reactor;
use crate::net::{self, Net};
use crate::reload::{Change, Compiled};
use crate::running::Running;
use crate::session;
use crate::source::{self, Sources};
use crate::status::Counters;
use async_channel::Receiver;
use futures_lite::future;
use smol::{Executor, LocalExecutor};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use weir_client::{Bootstrap, Client, DownlinksStarting, ErrorKind, LocalNode, Settings};
use weir_net::auth::Authority;
use weir_net::runtime;
use weir_net::tls::Acceptor;
use weir_net::websocket::OriginCheck;
use weir_protocol::client_ids::MQTT_CLIENT_ID;
use weir_schema::Registry;

/// Time that a shutdown waits for accepted messages to become durable and for clients to be
/// notified.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Time that a shutdown waits before that for devices to acknowledge the commands in flight, which
/// the next start would otherwise repeat.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

const PAUSE: Duration = Duration::from_millis(100);

/// The initial state of the MQTT thread.
pub(crate) struct Setup {
    pub compiled: Compiled,
    pub registry: Option<Registry>,
    pub listeners: Vec<Arc<Bound>>,
    pub changes: Receiver<Change>,
    pub origin_check: OriginCheck,
    pub local: Arc<dyn LocalNode>,
    pub authority: Arc<Authority>,
    pub acceptor: Option<Arc<Acceptor>>,
    pub counters: Arc<Counters>,
    pub serving: Receiver<()>,
    pub query_receiver: Receiver<Query>,
    pub stopped: Receiver<()>,
    pub reactor: Reactor,
}

pub(crate) fn run(setup: Setup, downlinks: Option<DownlinksStarting>) {
    runtime::with_nearby_tasks(|connections| serve(setup, downlinks, connections));
}

fn serve(setup: Setup, downlinks: Option<DownlinksStarting>, connections: &Executor<'static>) {
    let stop = async {
        let _ = setup.stopped.recv().await;
        None
    };
    let executor = Rc::new(LocalExecutor::new());
    let begin = Box::pin(begin(&setup, Rc::downgrade(&executor)));
    let begun = setup.reactor.block_on(connections.run(future::or(begin, stop)), |_| {});
    let Some((context, upgraded)) = begun else { return };
    let net = Net::new(context.clone(), setup.reactor, setup.acceptor, setup.origin_check);
    net.start(setup.query_receiver);
    if let Some(downlinks) = downlinks {
        let own = context.clone();
        context.spawn(async move {
            // After a crash before this point, the downlinks would count as new again.
            own.until(&|hub| hub.are_notices_stored()).await;
            drop(downlinks);
        });
    }
    let mut running = Running::new(net.clone(), setup.serving);
    let run = Box::pin(async {
        let serve = async {
            running.start(setup.listeners, upgraded).await;
            running.follow(setup.changes).await;
        };
        future::or(async { _ = setup.stopped.recv().await }, serve).await;
        running.stop_accepting();
        wind_down(&context).await;
    });
    net.block_on(connections.run(executor.run(run)));
}

/// Creates the hub and restores the state of the previous run. The flag is set if that run was a
/// release that did not store its sources.
pub(crate) async fn begin(
    setup: &Setup,
    executor: Weak<LocalExecutor<'static>>,
) -> Option<(Rc<Context>, bool)> {
    let store = LocalStore(setup.local.clone());
    let mut may_be_alone = Mode::new(&*setup.local).may_be_cut_off();
    let (context, upgraded) = loop {
        let cut_off = async {
            if !may_be_alone {
                future::pending::<()>().await;
            }
            alone::cut_off(&*setup.local, || false).await;
            Err(None)
        };
        let stored = match future::or(begin_in_site(setup, executor.clone()), cut_off).await {
            Ok(begun) => break begun,
            Err(Some(cut)) => Ok(Some(cut)),
            Err(None) => store.cut().await,
        };
        let context = new_context(setup, new_client(setup), Some((-1, 0)), executor.clone());
        match async { alone::start(&context, stored?).await }.await {
            Ok(true) => break (context, false),
            Ok(false) => may_be_alone = false,
            Err(error) => log::debug!("mqtt: {error}"),
        }
        runtime::sleep(PAUSE).await;
    };
    if let Some(registry) = setup.registry.clone() {
        context.spawn(watch_schemas(context.clone(), registry));
    }
    Some((context, upgraded))
}

/// Waits for the node, and starts from the site's topics. Fails with a cut that must be merged
/// first.
async fn begin_in_site(
    setup: &Setup,
    executor: Weak<LocalExecutor<'static>>,
) -> Result<(Rc<Context>, bool), Option<Cut>> {
    let (client, node) = (new_client(setup), setup.local.node());
    let producer = allocate_producer(&client).await;
    loop {
        match LocalStore(setup.local.clone()).cut().await {
            Ok(Some(cut)) => return Err(Some(cut)),
            Err(_) if !client.is_read_only() => runtime::sleep(PAUSE).await,
            _ => break,
        }
    }
    let upgraded = client.topic(&session::topic(node)).await.is_ok()
        && client.topic(source::TOPIC).await.is_err();
    let context = new_context(setup, client, producer, executor);
    net::start::start(&context).await;
    Ok((context, upgraded))
}

fn new_client(setup: &Setup) -> Client {
    let mut settings = Settings::new(Bootstrap::Local(setup.local.clone()), MQTT_CLIENT_ID);
    // All users of this client retry after a failure.
    settings.retry_for = Duration::from_secs(5);
    settings.connect_timeout = Duration::from_secs(3);
    if Mode::new(&*setup.local).may_be_cut_off() {
        // A gateway that has lost power does not close its connections.
        settings.request_timeout = Duration::from_secs(5);
    }
    Client::new(settings)
}

/// Returns a producer id and epoch, or `None` if the gateway cannot write.
async fn allocate_producer(client: &Client) -> Option<(i64, i16)> {
    loop {
        // The node may still be opening its log, and the client would retry for seconds.
        let request = async { Some(client.init_producer_id(None).await) };
        match future::or(net::start::read_only(client), request).await? {
            Ok(producer) => return Some((producer.producer_id, producer.producer_epoch)),
            Err(error) if topics::is_storage_error(&error) => return None,
            // The node does not respond until it is ready, and logs why it is waiting.
            Err(error) if matches!(error.kind, ErrorKind::Network | ErrorKind::TimedOut) => {
                log::debug!("mqtt: {error}");
            }
            Err(error) => log::warn!("mqtt: {error}; retrying"),
        }
        runtime::sleep(PAUSE).await;
    }
}

fn new_context(
    setup: &Setup,
    client: Client,
    producer: Option<(i64, i16)>,
    executor: Weak<LocalExecutor<'static>>,
) -> Rc<Context> {
    let mode = Mode::new(&*setup.local);
    let (producer_id, epoch) = producer.unwrap_or((-1, 0));
    let node = setup.local.node();
    let mut ingest = Ingest::new(node, producer_id, mode.producer_epoch(node, epoch));
    ingest.set_read_only(client.is_read_only(), runtime::now());
    if producer.is_none() {
        ingest.suspend(runtime::now());
    }
    let Compiled { settings, rules, sources } = &setup.compiled;
    let parts = Parts {
        rules: rules.clone(),
        encoder: Encoder::new(setup.registry.clone()),
        counters: setup.counters.clone(),
        authority: setup.authority.clone(),
        ingest,
        time: setup.local.true_time(),
        mode,
        sources: Sources::new(sources, settings, setup.counters.clone()),
    };
    let hub = Hub::new(settings, parts, clock());
    Context::new(hub, client, LocalStore(setup.local.clone()), executor)
}

/// Tells the hub whenever the latest version of a subject changes.
async fn watch_schemas(context: Rc<Context>, registry: Registry) {
    loop {
        let seen = registry.changes();
        context.hub().retry_waiting();
        registry.changed(seen).await;
    }
}

/// Stops reading, stores the accepted messages, disconnects the clients and publishes their wills.
/// Wills for which there is no time are published after the next start.
pub(crate) async fn wind_down(context: &Context) {
    context.hub().delivery().commands().clearances().stop();
    let answered = context.until(&|hub| !hub.delivery().commands().journal().awaits_answers());
    future::or(answered, runtime::sleep(ANSWER_TIMEOUT)).await;
    let finish = async {
        context.hub().connections().stop_reading();
        context.hub().ingest().stop_waiting();
        context.until(&|hub| hub.is_idle()).await;
        context.hub().shut_down();
        future::yield_now().await;
        context.until(&|hub| hub.is_idle()).await;
        context
            .until(&|hub| hub.connections().len() == 0 && hub.delivery().groups().is_empty())
            .await;
    };
    future::or(finish, runtime::sleep(STOP_TIMEOUT)).await;
    if let (records @ 1.., _) = context.peek().ingest().backlog() {
        log::warn!("mqtt: stopping with {records} unacknowledged records that are not stored");
    }
}
