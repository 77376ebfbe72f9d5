//! Works on questions, beside the rounds of the agent. A job may be dropped at any point.

mod answer;
mod draft;
mod extract;
mod pull;
mod uplink;

use super::context::Host;
use super::ledger::Asked;
use super::questions::Answered;
use crate::outcome::Reply;
use crate::question::Subject;
use smol::{LocalExecutor, Task};
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use uplink::Uplink;
use weir_client::TopicFilter;
use weir_config::Config;
use weir_net::runtime::spawn_local;

#[derive(Default)]
pub struct Jobs(Vec<Running>);

struct Running {
    asked: Asked,
    config: Arc<Config>,
    answered: Rc<OnceCell<Answered>>,
    _task: Task<()>,
}

/// A question, and the gateway with the configuration that the work on it has started under.
struct Job {
    host: Arc<dyn Host>,
    config: Arc<Config>,
    asked: Asked,
    readable: TopicFilter,
}

impl Jobs {
    /// Drops the jobs that started before a reload, which may have changed the link or what may
    /// leave.
    pub fn drop_outdated(&mut self, config: &Arc<Config>) {
        self.0.retain(|it| Arc::ptr_eq(&it.config, config) || it.answered.get().is_some());
    }

    pub fn list(&self) -> Vec<(&Asked, Option<Answered>)> {
        self.0.iter().map(|it| (&it.asked, it.answered.get().cloned())).collect()
    }

    /// Starts the jobs that are missing, and drops all others.
    pub fn set(
        &mut self,
        due: Vec<Asked>,
        (host, config): (&Arc<dyn Host>, &Arc<Config>),
        tasks: &LocalExecutor<'static>,
    ) {
        let mut before = std::mem::take(&mut self.0);
        for asked in due {
            let running = before.extract_if(.., |it| it.asked == asked).next();
            self.0.push(running.unwrap_or_else(|| {
                let policy = crate::layers::policy(config);
                let readable = policy.and_then(|it| TopicFilter::new(&it.readable).ok());
                let (host, readable) = (host.clone(), readable.unwrap_or_default());
                let job = Job { host, config: config.clone(), asked: asked.clone(), readable };
                let (answered, running) = (Rc::new(OnceCell::new()), Box::pin(job.run()));
                let slot = answered.clone();
                let _task = spawn_local(tasks, async move { _ = slot.set(running.await) });
                Running { asked, config: config.clone(), answered, _task }
            }));
        }
    }
}

impl Job {
    async fn run(self) -> Answered {
        let mut uplink = Uplink::new(&self).await;
        let policy = crate::layers::policy(&self.config).expect("the gateway takes orders");
        let permitted = self.asked.question.permission().map_or(Ok(()), |it| policy.permit(it));
        let reply = match (permitted, &self.asked.question.subject) {
            (Err(why), _) => Err(why),
            (_, Subject::Pull(extract)) => Box::pin(pull::run(&self, extract, &mut uplink)).await,
            (_, Subject::Estimate(it)) => Box::pin(pull::estimate(&self, it, &mut uplink)).await,
            _ => Box::pin(answer::run(&self, &mut uplink)).await,
        };
        Answered { reply: reply.unwrap_or_else(|why| self.reply(Err(why))), bytes: uplink.spent() }
    }

    fn reply(&self, result: crate::Result<String>) -> Reply {
        Reply::new(self.host.port().node().0, result)
    }

    /// The centre's time, or else the gateway's.
    fn now_ms(&self) -> i64 {
        self.host.port().true_time().now_ms().unwrap_or_else(weir_net::runtime::wall_ms)
    }

    /// A client of the gateway's own site, within the memory budget.
    fn client(&self) -> weir_client::Client {
        let local = weir_client::Bootstrap::Local(self.host.port());
        weir_client::Client::new(weir_client::Settings::new(local, "weir-fleet")).budgeted()
    }
}
