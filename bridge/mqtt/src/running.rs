//! The tasks of the listeners and the sources, and the steps in which a reload replaces them.
//!
//! | step | needs |
//! |---|---|
//! | changed and removed sources disconnect | a few seconds at most |
//! | the hub takes the rules and limits; listeners and sources start | nothing |
//! | topics are created, and new downlinks and sources store where they start | a writable site |
//!
//! During a cut or an outage, a reload returns after the second step, and the third follows later.

use crate::history::Cause;
use crate::hub::Hub;
use crate::ingest::topics;
use crate::net::context::Context;
use crate::net::listeners::Bound;
use crate::net::{Net, start};
use crate::reload::{Change, Compiled};
use crate::source::{Source, tasks};
use async_channel::{Receiver, Sender};
use futures_lite::future;
use smol::Task;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use weir_client::DownlinksStarting;
use weir_net::runtime::{self, within};
use weir_packet::{MqttError, reason};

/// Time that the local node gets to list its topics.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that a reload waits for the sessions of new sources. On a site only one gateway creates
/// them, and it may be reloaded later.
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(5);

const PAUSE: Duration = Duration::from_secs(1);

const LISTENER_CLOSED: MqttError =
    MqttError::new(reason::SERVER_SHUTTING_DOWN, "a reload has changed or removed its listener");

pub(crate) struct Running {
    net: Rc<Net>,
    /// Closes when clients may connect.
    serving: Receiver<()>,
    listeners: Vec<(Arc<Bound>, Option<Task<()>>)>,
    sources: Vec<SourceTask>,
    /// The names of the sources that a release may have run that did not store them.
    upgraded: Vec<String>,
    /// The last step of the latest reload.
    last_step: Option<Task<()>>,
}

struct SourceTask {
    number: usize,
    /// Closing it makes the task disconnect and end.
    stop: Sender<()>,
    task: Task<()>,
}

impl Running {
    pub fn new(net: Rc<Net>, serving: Receiver<()>) -> Running {
        Running {
            net,
            serving,
            listeners: Vec::new(),
            sources: Vec::new(),
            upgraded: Vec::new(),
            last_step: None,
        }
    }

    /// Starts the sources, and the listeners once the sources have their sessions.
    pub async fn start(&mut self, listeners: Vec<Arc<Bound>>, is_upgraded: bool) {
        let numbers = self.net.context().peek().sources().numbers().to_vec();
        if is_upgraded {
            self.upgraded = numbers.iter().map(|number| self.name_of(*number)).collect();
        }
        tasks::wait_for_sessions(self.start_sources(&numbers)).await;
        self.set_listeners(listeners);
    }

    /// Applies changes forever.
    pub async fn follow(&mut self, changes: Receiver<Change>) {
        while let Ok(change) = changes.recv().await {
            self.apply(change).await;
        }
        future::pending().await
    }

    pub fn stop_accepting(&mut self) {
        self.listeners.clear();
    }

    async fn apply(&mut self, Change { compiled, listeners, downlinks, done }: Change) {
        let context = self.net.context().clone();
        let Compiled { settings, rules, sources } = compiled;
        self.stop_sources(&sources).await;
        let existing = within(LIST_TIMEOUT, context.store().topics()).await;
        let existing = existing.and_then(Result::ok).unwrap_or_default();
        context.hub().reload(settings, rules, &existing);
        let added = context.hub().set_sources(&sources);
        let sessions = self.start_sources(&added);
        self.set_listeners(listeners);
        context.announce_reload();
        self.last_step = context.task(store_starts(context.clone(), sessions, downlinks, done));
    }

    fn set_listeners(&mut self, wanted: Vec<Arc<Bound>>) {
        let context = self.net.context();
        self.listeners.retain(|(bound, _)| {
            let is_kept = wanted.iter().any(|it| Arc::ptr_eq(it, bound));
            if !is_kept {
                let cause = (LISTENER_CLOSED.reason, Cause::Ended(LISTENER_CLOSED));
                context.hub().dismiss_clients(|it| bound.transport.carries(it), cause);
            }
            is_kept
        });
        for bound in wanted {
            if !self.listeners.iter().any(|(it, _)| Arc::ptr_eq(it, &bound)) {
                let accept = self.net.clone().accept(bound.clone(), self.serving.clone());
                self.listeners.push((bound, context.task(accept)));
            }
        }
    }

    /// Returns a channel that closes when their sessions get all new messages.
    fn start_sources(&mut self, numbers: &[usize]) -> Receiver<()> {
        let (starting, started) = async_channel::bounded(1);
        for &number in numbers {
            let is_upgraded = self.upgraded.contains(&self.name_of(number));
            let (stop, stopped) = async_channel::bounded(1);
            let run = tasks::run(self.net.clone(), number, is_upgraded, starting.clone(), stopped);
            let task = self.net.context().task(run);
            self.sources.extend(task.map(|task| SourceTask { number, stop, task }));
        }
        started
    }

    /// Ends the tasks of the sources that are not among the `wanted` ones as they are.
    async fn stop_sources(&mut self, wanted: &[Source]) {
        let kept = self.net.context().peek().sources().unchanged(wanted);
        let is_outdated = |it: &mut SourceTask| !kept.contains(&Some(it.number));
        let outdated: Vec<_> = self.sources.extract_if(.., is_outdated).collect();
        outdated.iter().for_each(|source| _ = source.stop.close());
        for source in outdated {
            source.task.await;
        }
    }

    fn name_of(&self, source: usize) -> String {
        self.net.context().peek().sources().get(source).settings.name.clone()
    }
}

/// The last step of a reload. It drops `done` when it ends, or when it has to wait for storage.
async fn store_starts(
    context: Rc<Context>,
    sessions: Receiver<()>,
    downlinks: Option<DownlinksStarting>,
    done: Sender<()>,
) {
    let can_write = |hub: &mut Hub| {
        hub.mode().coordinates() && !hub.ingest().has_outage() && !hub.ingest().is_suspended()
    };
    let store = async {
        context.until(&can_write).await;
        context.until(&|hub| hub.are_downlinks_stored()).await;
        drop(downlinks);
        start::create_rule_topics(&context).await;
        // Opening the delivery log sets its retention.
        let log = context.peek().ingest().log_spec();
        while let Err(error) = topics::open(context.client(), &log).await {
            log::debug!("mqtt: {error}");
            runtime::sleep(PAUSE).await;
        }
        within(SESSIONS_TIMEOUT, sessions.recv()).await;
    };
    let return_early = async {
        context.until(&|hub| !can_write(hub)).await;
        drop(done);
        future::pending().await
    };
    future::or(store, return_early).await;
}
