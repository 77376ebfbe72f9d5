//! The thread with which a gateway takes orders, or confirms an update.
//!
//! The site's first gateway reads orders into the [`ledger`], and decides when one is kept or has
//! failed. Every gateway carries out its own part, and publishes its progress in the [`store`].
//! Each round starts from what is stored, so any gateway can continue after a crash or a failover.
//!
//! The [`machine`] decides, without I/O. This module gives it facts and performs its actions.
//!
//! | modules | I/O | purpose |
//! |---|---|---|
//! | `machine`, `step` | no | the order of a round; events and actions |
//! | `site`, `ledger` | no | the state that a site shares |
//! | `settings`, `release`, `commands`, `proof` | no | each gateway's part of an order |
//! | `questions` | no | the same for a question |
//! | `duties`, `forecast` | no | the work that a change must not stop |
//! | `lead`, `queries`, `upkeep`, `dispatch` | no | the site's part, on the first gateway |
//! | `store`, `run`, `renewal` | yes | the site's storage; commands and statements; new keys |
//! | `jobs` | yes | the answers to questions, and pulls |
//! | `intake` | yes | the checks of an order on its way into the ledger |
//! | `context`, `inbox`, `download`, `disclosure`, `notes`, `petition` | yes | the centre |

mod commands;
mod context;
mod disclosure;
mod dispatch;
mod download;
pub(crate) mod duties;
pub(crate) mod forecast;
mod inbox;
mod intake;
mod jobs;
mod lead;
pub(crate) mod ledger;
pub(crate) mod machine;
mod notes;
mod petition;
mod proof;
mod queries;
mod questions;
pub(crate) mod release;
mod renewal;
mod run;
mod settings;
pub(crate) mod site;
pub(crate) mod step;
pub(crate) mod store;
mod upkeep;

pub use context::Host;

use crate::layers::{Layer, Layers, policy};
use crate::order::{Command, Release};
use crate::outcome::Reply;
use crate::{Result, file};
use context::{Context, Visit, probe};
use disclosure::Disclosure;
use download::Download;
use duties::{Duties, Lookout};
use inbox::Inbox;
use jobs::Jobs;
use machine::{BUSY_PAUSE, Machine};
use petition::Petition;
use release::Update;
use smol::{LocalExecutor, Task};
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use step::{Action, Chunk, Event, Facts, Request};
use store::Store;
use weir_client::Bootstrap;
use weir_config::Config;
use weir_machine::spawn_thread;
use weir_mirror::fleet::orders::Orders;
use weir_mirror::fleet::{State, card_key};
use weir_net::runtime::{lock, now, sleep, spawn_local, wall_ms};

const UPDATE_FILE: &str = "update.json";
/// The time for finding the sensors before a trial, and for their new readings in each round of it.
const ASSESS_TIME: Duration = Duration::from_secs(10);
const OBSERVE_TIME: Duration = Duration::from_millis(200);

/// Starts the thread when it is needed. The thread ends by itself.
#[derive(Default)]
pub struct Agent {
    is_running: Arc<Mutex<bool>>,
}

impl Agent {
    /// Call this when the gateway serves, and after each reload.
    pub fn wake(&self, host: Arc<dyn Host>, layers: Arc<Layers>) -> Result<()> {
        let mut is_running = lock(&self.is_running);
        if *is_running || !is_needed(&*host, &layers) {
            return Ok(());
        }
        let flag = self.is_running.clone();
        let run = move || {
            let tasks = Rc::new(LocalExecutor::new());
            let mut performer = Performer::new(host.clone(), layers.clone(), tasks.clone());
            let mut machine = Machine::default();
            let continues = || {
                let mut is_running = lock(&flag);
                *is_running = is_needed(&*host, &layers);
                if !*is_running {
                    layers.trials().release_records();
                }
                *is_running
            };
            while continues() {
                weir_net::runtime::block_on(tasks.run(Box::pin(performer.round(&mut machine))));
            }
        };
        let thread = spawn_thread("weir-orders", weir_schema::STACK_BYTES, Box::new(run));
        *is_running = thread.is_ok();
        thread.map(drop).map_err(|error| format!("cannot start a thread for orders: {error}"))
    }
}

fn is_needed(host: &dyn Host, layers: &Layers) -> bool {
    let config = host.config();
    (policy(&config).is_some() || config.enrolment.is_some()) && config.node.roles.broker
        || layers.trials().holds_level()
}

/// Performs the machine's actions.
pub(crate) struct Performer {
    host: Arc<dyn Host>,
    layers: Arc<Layers>,
    /// As of the last facts.
    config: Arc<Config>,
    store: Store,
    update: Update,
    inbox: Inbox,
    disclosure: Disclosure,
    petition: Petition,
    renewal: renewal::Schedule,
    /// The serial of the last list of keys that the updater was offered.
    offered: Option<u64>,
    download: Option<Download>,
    /// Kept for as long as each round uses it, which the flag records.
    lookout: Option<(Box<dyn Lookout>, bool)>,
    /// The connection for this round's commands.
    visit: Option<Visit>,
    tasks: Rc<LocalExecutor<'static>>,
    /// The serial of the command that was started last, its task, and its reply.
    command: Option<(u64, Task<()>, Rc<OnceCell<Reply>>)>,
    jobs: Jobs,
    faults: Vec<String>,
}

impl Performer {
    pub fn new(
        host: Arc<dyn Host>,
        layers: Arc<Layers>,
        tasks: Rc<LocalExecutor<'static>>,
    ) -> Self {
        Performer {
            config: host.config(),
            store: Store::new(host.port()),
            update: file::load(&host.config().node.data.join(UPDATE_FILE)),
            inbox: Inbox::default(),
            disclosure: Disclosure::default(),
            petition: Petition::default(),
            renewal: renewal::Schedule::default(),
            offered: None,
            download: None,
            lookout: None,
            visit: None,
            command: None,
            jobs: Jobs::default(),
            faults: Vec::new(),
            host,
            layers,
            tasks,
        }
    }

    async fn round(&mut self, machine: &mut Machine) {
        if !self.host.is_serving().await {
            return sleep(BUSY_PAUSE).await;
        }
        let mut event = Event::Due;
        loop {
            let mut actions = machine.step(event, &self.facts(), now()).into_iter();
            event = Event::Done;
            while let (Event::Done, Some(action)) = (&event, actions.next()) {
                event = self.perform(action).await.unwrap_or_else(Event::Failed);
            }
            if matches!(event, Event::Due) {
                return;
            }
        }
    }

    #[cfg(test)]
    pub fn site(&self) -> &site::SiteState {
        self.store.site()
    }

    pub fn facts(&mut self) -> Facts<'_> {
        self.config = self.host.config();
        let site = self.store.site();
        if !site.is_first() {
            (self.inbox, self.disclosure) = Default::default();
        }
        let oldest = site.ledger.commands.first().map(|it| it.serial);
        self.command.take_if(|(serial, ..)| Some(*serial) != oldest);
        self.jobs.drop_outdated(&self.config);
        let updater = self.layers.updater();
        let fleet = self.host.fleet();
        Facts {
            config: self.config.clone(),
            site,
            layers: self.layers.state(),
            holds_level: self.layers.trials().holds_level(),
            update: &self.update,
            progress: self.update.request().map(|id| updater.progress(id)),
            is_trying: updater.is_trying(),
            installed: updater.installed(),
            routes: self.host.mirrors().snapshot().routes,
            delivered_news: fleet.delivered_news(),
            report_error: self.config.fleet.as_ref().and_then(|it| fleet.snapshot(it).error),
            has_key: fleet.key().is_some(),
            true_ms: self.host.port().true_time().now_ms(),
            wall_ms: wall_ms(),
            inbox_fault: self.inbox.fault(),
            reply: self.command.as_ref().and_then(|(.., reply)| reply.get().cloned()),
            jobs: self.jobs.list(),
        }
    }

    /// An error is an [`Event::Failed`].
    pub async fn perform(&mut self, action: Action) -> Result<Event> {
        let host = &*self.host;
        let layers = &self.layers;
        let context = || Context::new(host, layers, &self.config);
        let refusable = |done: Result<()>| Ok(done.map_or_else(Event::Refused, |()| Event::Done));
        match action {
            Action::Read => self.read().await?,
            Action::Ask => return Ok(self.petition.ask_for_name(host, &self.config).await),
            Action::AdoptKey(name) => {
                _ = card_key(Bootstrap::Local(host.port()), Some(&name)).await?
            }
            Action::TakeName(name, labels) => layers.take_name(&name, &labels)?,
            Action::Survey => self.store.survey().await?,
            Action::Publish(own) => self.store.publish(own).await?,
            Action::Save(ledger) => self.store.save(ledger).await?,
            Action::ListGateways => return self.store.online().await.map(Event::Online),
            Action::Probe(layer) => return Ok(Event::Probed(self.probe(layer).await)),
            Action::Compare(layer) => return Ok(self.compare(&layer).await),
            Action::Assess(layer) => return Ok(self.assess(layer).await),
            Action::Observe => return Ok(Event::Observed(self.observe(OBSERVE_TIME).await.into())),
            Action::Disclose(queries) => {
                self.disclosure.update(&context(), &self.store.site().ledger, queries).await;
            }
            Action::FindTopic(names) => return self.store.find_topic(names).await,
            Action::Resume(route) => _ = host.mirrors().resume(&route),
            Action::Look => self.look().await?,
            Action::Check(layer) => return refusable(layers.check(&layer).map(drop)),
            Action::CheckRestart => return refusable(layers.check_restart()),
            Action::Begin(trial) => return refusable(layers.begin(trial, context().policy)),
            Action::Arm => return refusable(layers.arm()),
            Action::Keep(layer) => layers.keep(layer)?,
            Action::Abandon(cause, why) => layers.abandon(cause, &why),
            Action::SetBack(setback) => layers.set_back(setback),
            Action::Apply => return Ok(Event::Applied(host.apply().await)),
            Action::EndGuard => layers.end_guard(),
            Action::Restart => layers.restart().await,
            Action::Download(release) => return self.download(&release).await,
            Action::SaveUpdate(update) => {
                file::save(&self.config.node.data.join(UPDATE_FILE), &update)?;
                self.update = update;
            }
            Action::Install(id, release) => layers.updater().request(&id, &release)?,
            Action::ClearDownload => {
                self.download = None;
                layers.updater().clear();
            }
            Action::SetUplink(state, why) => {
                if layers.updater().set_uplink(state, &why) && state != "waiting" {
                    return Ok(Event::Confirmed);
                }
            }
            Action::ReleaseLevel => layers.trials().release_level(),
            Action::ListQueries => {
                let current = host.queries().declarations().await.map_err(|it| it.message)?;
                return Ok(Event::Queries(current, host.queries().status()));
            }
            Action::Execute(all, may_retry) => return run::statements(host, all, may_retry).await,
            Action::Run(serial, command) => self.start(serial, command),
            Action::Answer(due) => self.jobs.set(due, (&self.host, &self.config), &self.tasks),
            Action::Centre(request) => return Ok(self.request(request).await),
            Action::Show(orders, faults) => self.show(orders, faults),
            Action::Pause(pause) => return Ok(self.pause(pause).await),
        }
        Ok(Event::Done)
    }

    async fn read(&mut self) -> Result<()> {
        self.store.refresh(Context::new(&*self.host, &self.layers, &self.config).policy).await?;
        let ledger = &self.store.site().ledger;
        self.layers.hold_records(ledger.config().serial);
        if let Some(list) = ledger.key_list().filter(|it| self.offered != Some(it.serial)) {
            let offered = self.layers.updater().offer_keys(list);
            self.offered = offered.ok().and(Some(list.serial));
        }
        Ok(())
    }

    async fn look(&mut self) -> Result<()> {
        let context = Context::new(&*self.host, &self.layers, &self.config);
        let is_cut_off =
            self.inbox.fault().is_some() || self.host.fleet().state() == State::Failing;
        if let Some(ledger) =
            self.renewal.update(&context, &self.store.site().ledger, is_cut_off)?
        {
            self.store.save(ledger.into()).await?;
        }
        let ledger = &self.store.site().ledger;
        if let Some(ledger) = self.petition.ask_for_login(&context, ledger, is_cut_off).await {
            self.store.save(ledger.into()).await?;
        }
        if let Some(ledger) = self.inbox.look(&context, &self.store.site().ledger).await {
            self.store.save(ledger.into()).await?;
        }
        download::charge_standbys(&context, &mut self.store).await
    }

    async fn request(&mut self, request: Request) -> Event {
        let context = Context::new(&*self.host, &self.layers, &self.config);
        let visit = self.visit.get_or_insert_with(|| Visit::new(context.host, context.route));
        visit.request(&context, request).await
    }

    async fn pause(&mut self, pause: Duration) -> Event {
        self.visit = None;
        self.lookout.take_if(|(_, is_used)| !std::mem::take(is_used));
        sleep(pause).await;
        Event::Due
    }

    async fn observe(&mut self, time: Duration) -> duties::Sight {
        let (lookout, is_used) = self.lookout.get_or_insert_with(|| (self.host.lookout(), true));
        *is_used = true;
        lookout.look(time).await
    }

    async fn assess(&mut self, layer: Option<Layer>) -> Event {
        let sight = self.observe(ASSESS_TIME).await;
        let (site, config) = (self.store.site(), &self.config);
        let check = |layer: &Layer| {
            let order = site.ledger.pending().get(&layer.serial);
            let replaces_queries = order.is_some_and(|it| it.queries.is_some());
            forecast::check(&sight, config, &self.layers.check(layer)?, replaces_queries)
        };
        let within = Context::new(&*self.host, &self.layers, config).policy.confirm_within;
        match layer.iter().try_for_each(check) {
            Ok(()) => Event::Assessed(Duties::of(&sight, within, site.is_standalone)),
            Err(why) => Event::Refused(settings::unintended(&why)),
        }
    }

    async fn probe(&self, layer: Option<Layer>) -> Result<()> {
        match (probe(&*self.host, &self.config).await, layer) {
            (Err(_), Some(layer)) => probe(&*self.host, &self.layers.check(&layer)?).await,
            (reached, _) => reached,
        }
    }

    async fn compare(&self, layer: &Layer) -> Event {
        let (host, config) = (&*self.host, self.layers.check(layer));
        match (probe(host, &self.config).await, config) {
            (Ok(()), Ok(config)) => Event::Compared(true, probe(host, &config).await.is_ok()),
            (reached, _) => Event::Compared(reached.is_ok(), false),
        }
    }

    async fn download(&mut self, release: &Release) -> Result<Event> {
        let context = Context::new(&*self.host, &self.layers, &self.config);
        let open = || Download::open(&self.layers.updater().download(), release);
        let download = match self.download.take().map_or_else(open, Ok) {
            Ok(download) => self.download.insert(download),
            Err(why) => return Ok(Event::Downloaded(Err(why))),
        };
        let chunk = download.step(&context, release).await;
        download.charge(&context, &mut self.store, matches!(chunk, Ok(Chunk::Advanced(_)))).await?;
        Ok(Event::Downloaded(chunk))
    }

    fn start(&mut self, serial: u64, command: Command) {
        let running = Box::pin(run::command(self.host.clone(), command));
        let reply = Rc::new(OnceCell::new());
        let slot = reply.clone();
        let task = spawn_local(&self.tasks, async move { _ = slot.set(running.await) });
        self.command = Some((serial, task, reply));
    }

    fn show(&mut self, mut orders: Orders, mut faults: Vec<String>) {
        orders.digest = self.disclosure.digest();
        for fault in faults.iter().filter(|fault| !self.faults.contains(fault)) {
            log::warn!("orders: {fault}");
        }
        self.faults.clone_from(&faults);
        faults.extend(self.layers.state().suspended);
        self.host.fleet().set_orders(orders, faults);
    }
}
