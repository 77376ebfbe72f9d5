//! The registry's own thread: it follows the topic, keeps the schemas of MQTT rules parsed, and
//! does the slow work of other threads.

use std::collections::BTreeSet;

use async_channel::Receiver;
use futures_lite::future;
use smol::LocalExecutor;
use weir_net::runtime::{LocalBoxed, spawn_local};

use super::{Latest, Registry, Shared};
use crate::state::State;

const RUNS_FOREVER: &str = "the registry's thread runs until the process ends";

/// Called between two tasks of the thread, so it waits for one slow request at most.
pub type Job = Box<dyn FnOnce(&Registry, &LocalExecutor<'static>) + Send>;

impl Registry {
    /// Runs a request that parses or compares schemas on the registry's thread, in turn with the
    /// others. It runs to its end even if the caller stops waiting.
    pub async fn aside<T: Send + 'static>(
        &self,
        work: impl FnOnce(Registry) -> LocalBoxed<'static, T> + Send + 'static,
    ) -> T {
        let (sender, result) = async_channel::bounded(1);
        let _ = self.0.jobs.try_send(Box::new(move |registry, executor| {
            let work = work(registry.clone());
            spawn_local(executor, async move { _ = sender.try_send(work.await) }).detach();
        }));
        result.recv().await.expect(RUNS_FOREVER)
    }

    /// Runs work on the registry's thread ahead of the requests that are waiting there.
    pub(super) async fn ahead<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Registry) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = async_channel::bounded(1);
        let job: Job = Box::new(move |registry, _| _ = sender.try_send(work(registry)));
        let _ = self.0.jobs.try_send(job);
        result.recv().await.expect(RUNS_FOREVER)
    }

    /// Never returns.
    pub(super) fn run(&self, jobs: &Receiver<Job>) {
        let executor = LocalExecutor::new();
        let follow = async {
            future::or(self.0.safe_mode.ended(), Box::pin(self.follow_rules())).await;
            self.follow().await;
        };
        let accept = async {
            while let Ok(job) = jobs.recv().await {
                job(self, &executor);
                for job in (0..jobs.len()).flat_map(|_| jobs.try_recv()) {
                    job(self, &executor);
                }
                future::yield_now().await;
            }
        };
        // `LocalExecutor::run` would run up to 200 slow requests before it polls the other two.
        let handle = async {
            loop {
                executor.tick().await;
                future::yield_now().await;
            }
        };
        weir_net::runtime::block_on(future::or(follow, future::or(accept, handle)));
    }

    /// Must be called on the registry's thread.
    pub(crate) fn update_tracked(&self) {
        let Shared { store, tracked, upstream, .. } = &*self.0;
        let Some(snapshot) = store.loaded() else { return };
        let missing =
            |subject: &str| upstream.as_ref().map_or(Latest::Missing, |it| it.missing(subject));
        tracked.update(&snapshot.state, tracked.subjects(), &missing);
    }

    async fn follow(&self) {
        let Shared { store, tracked, .. } = &*self.0;
        let track = async {
            loop {
                store.changed().await;
                if tracked.is_loading() {
                    store.catch_up_if_reachable().await;
                }
                self.update_tracked();
            }
        };
        let refresh = async {
            match self.relay() {
                Some(relay) => Box::pin(relay.run()).await,
                None => future::pending().await,
            }
        };
        future::or(future::or(store.follow(), track), refresh).await;
    }

    /// In safe mode, loads only the subjects that MQTT rules need, into a store that no request
    /// sees. It starts again whenever they turn out to need another.
    async fn follow_rules(&self) {
        let Shared { store, tracked, .. } = &*self.0;
        while tracked.subjects().is_empty() {
            store.changed().await;
        }
        let missing = |_: &str| match self.0.upstream {
            Some(_) => Latest::Unavailable("the central registry is not used in safe mode".into()),
            None => Latest::Missing,
        };
        let mut loaded: BTreeSet<String> = tracked.subjects().into_iter().collect();
        loop {
            let part = store.part(loaded.clone());
            let track = async {
                loop {
                    future::or(part.changed(), store.changed()).await;
                    let Some(snapshot) = part.loaded() else { continue };
                    let (subjects, count) = (tracked.subjects(), loaded.len());
                    loaded.extend(needed(&snapshot.state, &subjects).map(String::from));
                    if loaded.len() > count {
                        return;
                    }
                    tracked.update(&snapshot.state, subjects, &missing);
                }
            };
            future::or(part.follow(), track).await;
        }
    }
}

/// The subjects of rules, those that they stand for, and those that any loaded version refers to.
fn needed<'a>(state: &'a State, subjects: &'a [String]) -> impl Iterator<Item = &'a str> {
    let references = state.all_versions().flat_map(|(_, it)| &it.definition.references);
    let named = subjects.iter().flat_map(|subject| [subject, state.unalias(subject)]);
    named.chain(references.map(|reference| &*reference.subject))
}
