//! The settings, clients and shared services of one route, in either direction.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use weir_client::{Client, Result, TopicFilter, matches_pattern};
use weir_net::runtime;

use crate::login;
use crate::memory::Share;
use crate::pattern::separate;
use crate::session_end::default_if;
use crate::settings::Route;
use crate::status::{RouteHandle, State};
use crate::store::RouteStore;
use crate::target;
use crate::usage::Account;

/// Time after startup for which a route waits for partitions that have no leader.
const LEADERS_WITHIN: Duration = Duration::from_secs(30);

/// The parts of a route that are fixed for its lifetime. Sessions and their components borrow it.
pub(crate) struct RouteContext {
    settings: Route,
    filter: TopicFilter,
    patterns: Vec<(String, Option<TopicFilter>)>,
    /// The other routes in the same direction.
    others: Vec<(Route, TopicFilter)>,
    risks: RefCell<BTreeMap<String, String>>,
    local: Client,
    remote: Client,
    store: RouteStore,
    handle: RouteHandle,
    account: Account,
    memory: Share,
    started: Instant,
    has_lost_history: Cell<bool>,
    restores: RefCell<Vec<i32>>,
}

impl RouteContext {
    pub fn new(
        (settings, routes): (Route, &[Route]),
        filter: TopicFilter,
        local: Client,
        store: RouteStore,
        handle: RouteHandle,
        account: Account,
        memory: Share,
    ) -> RouteContext {
        let remote = target::client(&settings, account.meter());
        let others = routes
            .iter()
            .filter(|it| it.name != settings.name && it.direction == settings.direction);
        RouteContext {
            others: others.filter_map(|it| Some((it.clone(), it.filter().ok()?))).collect(),
            risks: RefCell::default(),
            patterns: separate(&settings.topics),
            settings,
            filter,
            local,
            remote,
            store,
            handle,
            account,
            memory,
            started: runtime::now(),
            has_lost_history: Cell::new(false),
            restores: RefCell::default(),
        }
    }

    pub fn settings(&self) -> &Route {
        &self.settings
    }

    pub fn name(&self) -> &str {
        &self.settings.name
    }

    pub fn filter(&self) -> &TopicFilter {
        &self.filter
    }

    /// The parts of the filter, for [`crate::pattern::unmatched`].
    pub fn patterns(&self) -> &[(String, Option<TopicFilter>)] {
        &self.patterns
    }

    /// The client for this site: the source of an upward route.
    pub fn local(&self) -> &Client {
        &self.local
    }

    /// The client for the other cluster: the target of an upward route.
    pub fn remote(&self) -> &Client {
        &self.remote
    }

    pub fn store(&self) -> &RouteStore {
        &self.store
    }

    pub fn handle(&self) -> &RouteHandle {
        &self.handle
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    pub fn memory(&self) -> &Share {
        &self.memory
    }

    /// Whether the route writes to topics that it shares with other sites.
    pub fn is_shared(&self) -> bool {
        self.settings.shared_site().is_some()
    }

    /// The name that a source topic has on the receiving side.
    pub fn target_name(&self, topic: &str) -> String {
        format!("{}{topic}", self.settings.prefix)
    }

    pub fn others(&self) -> &[(Route, TopicFilter)] {
        &self.others
    }

    /// Another route of this name in the same direction, if it selects a topic.
    pub fn other(&self, name: &str, topic: &str) -> Option<&Route> {
        let mut others = self.others.iter();
        others.find(|(route, filter)| route.name == name && filter.matches(topic)).map(|it| &it.0)
    }

    /// Whether the configuration has another route of this name in the same direction.
    pub fn has_other(&self, name: &str) -> bool {
        self.others.iter().any(|(route, _)| route.name == name)
    }

    /// The QoS of the downlink that reads the copy of a topic at the centre, if one does.
    pub fn command_qos(&self, topic: &str) -> Option<u8> {
        let (local, mut downlinks) = (self.target_name(topic), self.settings.downlinks.iter());
        downlinks.find(|(pattern, _)| matches_pattern(pattern, &local)).map(|(_, qos)| *qos)
    }

    /// Reports or ends a condition under which the route works, but keeps less than it promises.
    pub fn set_risk(&self, subject: &str, risk: Option<String>) {
        let mut risks = self.risks.borrow_mut();
        match risk {
            Some(risk) if risks.get(subject) != Some(&risk) => {
                log::warn!("mirror {}: {risk}", self.settings.name);
                risks.insert(subject.into(), risk);
            }
            Some(_) => {}
            None => _ = risks.remove(subject),
        }
        self.handle.update(|status| status.risks = risks.values().cloned().collect());
    }

    /// Whether the route still waits for partitions that have no leader.
    pub fn is_starting(&self) -> bool {
        runtime::elapsed(self.started) < LEADERS_WITHIN
    }

    /// The first leader epoch after each restore of the site, the oldest first.
    pub fn restores(&self) -> Vec<i32> {
        self.restores.borrow().clone()
    }

    /// Looks up [`Self::restores`] for the next session.
    pub async fn read_restores(&self) -> Result<()> {
        let site = self.local.cluster(Some(&[])).await?;
        let restores = self.local.restores(&site).await;
        self.restores.replace(default_if(|error| !error.handling(None).repeats(), restores)?);
        Ok(())
    }

    /// Notes that the source has gone back to before records that the target has. Later ones that
    /// had not been sent may be lost.
    pub fn note_lost_history(&self) {
        self.has_lost_history.set(true);
    }

    pub fn has_lost_history(&self) -> bool {
        self.has_lost_history.get()
    }

    /// Saves the route's unsaved state. Returns false on failure; a later call tries again.
    pub async fn save(&self) -> bool {
        let is_known = self.store.is_unwritable();
        let saved = self.account.save_with(&self.store).await;
        if let (Err(error), false) = (&saved, is_known) {
            log::warn!(
                "mirror {}: cannot save the positions: {error}. It keeps sending, since the \
                 target has them too",
                self.settings.name
            );
        }
        saved.is_ok()
    }

    /// Reports a failure, and waits. Returns early when the route is paused or resumed, or, after a
    /// failed login, when its credentials change.
    pub async fn back_off(&self, reason: String, wait: Duration, is_login: bool) {
        self.handle.update(|status| {
            status.failures += 1;
            status.last_error = Some(reason.clone());
            status.enter(State::BackingOff { reason, retry_ms: wait.as_millis() as u64 });
        });
        match is_login {
            true => self.handle.sleep(wait).or(login::credentials_changed(&self.settings)).await,
            false => self.handle.sleep(wait).await,
        }
    }
}
