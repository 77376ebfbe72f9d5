//! Asks sites a question, and collects their answers.

use super::answers::{self, Answers};
use super::content::Content;
use super::mailbox::Sent;
use super::plan::Plan;
use super::rollout::Notice;
use super::sign::Signer;
use crate::answer::Position;
use crate::order::{Command, Order};
use crate::question::Question;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use weir_admin::fleet::Filter;
use weir_admin::{Error, Result};
use weir_client::Client;
use weir_net::runtime::{sleep, wall_ms};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The sites whose pulls are followed. Each costs three requests in every interval.
const FOLLOWED_MAX: usize = 20;

pub struct Asking<'a> {
    pub question: Question,
    pub sites: Filter,
    pub signer: &'a Signer,
    /// The time after which a site no longer starts on it.
    pub lifetime: Duration,
    /// The longest wait for the sites that are online.
    pub timeout: Option<Duration>,
}

/// The state of a question that is waiting for its answers.
#[derive(Clone, Default)]
pub struct Progress {
    pub serial: u64,
    pub sites: usize,
    pub answered: usize,
    /// The records that the running pulls have copied, and a mirror that one of them waits for.
    pub records: u64,
    pub waits_for: Option<String>,
}

/// `notify` is called before the question is sent, and then every second.
pub async fn ask(
    client: &Client,
    Asking { question, sites, signer, lifetime, timeout }: Asking<'_>,
    notify: &mut dyn FnMut(&Progress),
) -> Result<Answers> {
    question.check().map_err(Error::Invalid)?;
    let content = Content::of_command(Command::Ask(question.clone()), lifetime)?;
    let plan = Plan::for_question(client, &sites).await?;
    let (serial, skipped) = (plan.serial(), plan.skipped());
    let open = RefCell::new(BTreeSet::from_iter(plan.names()));
    let rollout = plan.sign(&content, signer)?;
    let mut progress = Progress { serial, sites: open.borrow().len(), ..Progress::default() };
    notify(&progress);
    let mut on_notice = |notice: Notice<'_>| match notice {
        Notice::Site(site) if site.has_ended() => _ = open.borrow_mut().remove(&site.site),
        _ => {}
    };
    let following = async {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let open = open.borrow().clone();
            (progress.answered, progress.records, progress.waits_for) =
                (progress.sites - open.len(), 0, None);
            for site in open.iter().filter(|_| question.is_pull()).take(FOLLOWED_MAX) {
                let position = Position::read(client, site).await.ok().flatten();
                let position = position.filter(|it| it.serial == serial).unwrap_or_default();
                progress.records += position.records;
                progress.waits_for = progress.waits_for.take().or(position.waits_for);
            }
            notify(&progress);
        }
    };
    let running = Box::pin(rollout.run(client, timeout, &mut on_notice));
    let mut all = Answers::new(serial, question.clone());
    for site in smol::future::or(running, Box::pin(following)).await?.sites {
        match site.state {
            _ if !site.replies.is_empty() => all.add_replies(&site.site, site.replies),
            "failed" => all.add_problem(&site.site, &site.why),
            _ => all.add_waiting(&site.site, site.is_offline()),
        }
    }
    skipped.iter().for_each(|(site, why)| all.add_problem(site, why));
    Ok(answers::fetch(client, all).await)
}

/// Returns the answers so far, or `None` if no question has that serial.
pub async fn collect(client: &Client, serial: u64, filter: &Filter) -> Result<Option<Answers>> {
    let Some((order, question)) = find_question(client, serial).await? else { return Ok(None) };
    let overview = weir_admin::fleet::read(client).await?;
    let mut sites = overview.list(filter).sites;
    sites.retain(|site| order.sites.contains(&site.name));
    let mut outcomes = super::results::of_question(client, &sites, (serial, &question)).await?;
    let mut all = Answers::new(serial, question);
    for site in sites {
        match outcomes.remove(&site.name) {
            Some(outcome) => all.add_replies(&site.name, outcome.replies),
            None if wall_ms() > order.expires_ms && !all.question.is_pull() => {
                all.add_problem(&site.name, "the question expired before the site answered");
            }
            None => all.add_waiting(&site.name, super::plan::is_offline(site)),
        }
    }
    Ok(Some(answers::fetch(client, all).await))
}

/// Returns the names of the sites that were asked a question.
pub async fn asked_sites(client: &Client, serial: u64) -> Result<Vec<String>> {
    let found = find_question(client, serial).await?;
    Ok(found.ok_or(Error::Failed(format!("the centre has no question {serial}")))?.0.sites)
}

/// The order has the sites of all its records.
async fn find_question(client: &Client, serial: u64) -> Result<Option<(Order, Question)>> {
    let mut found = None::<(Order, Question)>;
    let mut visit = |order: Order| match (order.question().cloned(), &mut found) {
        _ if order.serial != serial => {}
        (Some(question), None) => found = Some((order, question)),
        (Some(question), Some((first, it))) if question == *it => first.sites.extend(order.sites),
        _ => {}
    };
    Sent::read(client, &mut visit).await?;
    Ok(found)
}
