//! The work that the first gateway does for its whole site.

use super::context::Context;
use super::dispatch::Dispatch;
use super::inbox::Inbox;
use super::queries::Queries;
use super::store::{Lane, Store};
use crate::Result;
use weir_mirror::fleet::orders::{Attempt, Orders, Stage};
use weir_protocol::small::OrderBy;

#[derive(Default)]
pub struct Lead {
    inbox: Inbox,
    queries: Queries,
    dispatch: Dispatch,
}

impl Lead {
    pub async fn step(&mut self, context: &Context<'_>, store: &mut Store) -> Result<()> {
        // Settings on trial may lead nowhere, or to another cluster.
        if context.layers().deadline().is_some() {
            return Ok(());
        }
        let kept = context.layers().stored().kept;
        if store.ledger().predates(&kept) {
            store.update(|ledger| ledger.adopt(kept)).await?;
        }
        charge_downloads(context, store).await?;
        // An order that is stuck must not keep the next one from being read.
        let advanced = self.advance(context, store).await;
        if let Some(ledger) = self.inbox.look(context, store.ledger()).await {
            store.save(ledger).await?;
        }
        advanced.and(self.dispatch.step(context, store).await)
    }

    pub fn faults(&self) -> Vec<String> {
        Vec::from_iter(self.inbox.fault().map(|why| format!("cannot read orders: {why}")))
    }

    async fn advance(&mut self, context: &Context<'_>, store: &mut Store) -> Result<()> {
        if let Some((serial, _)) = store.ledger().next_release() {
            let Attempt { state, why, .. } = store.progress(Lane::Release, serial);
            match state {
                Stage::Kept => store.update(|ledger| ledger.keep_release(serial)).await?,
                Stage::Failed => store.update(|ledger| ledger.fail(serial, &why)).await?,
                _ => {}
            }
        }
        let Some((serial, change)) = store.ledger().next_change() else { return Ok(()) };
        if store.ledger().query_trial.is_none() {
            match change.config.as_ref().map(|_| store.progress(Lane::Settings, serial)) {
                Some(Attempt { state: Stage::Failed, why, .. }) => {
                    return store.update(|ledger| ledger.fail(serial, &why)).await;
                }
                _ if store.ledger().position.is_behind => return Ok(()),
                Some(Attempt { state: Stage::Kept, .. }) | None => {}
                Some(_) => return Ok(()),
            }
        }
        match change.queries.clone() {
            Some(script) => self.queries.step(context, store, serial, &script).await,
            None => store.update(|ledger| ledger.keep_change(serial, None)).await,
        }
    }
}

/// Describes the site's orders for its reports.
pub fn describe(store: &Store) -> Orders {
    if !store.is_loaded() {
        return Orders { unknown: true, ..Orders::default() };
    }
    let mut orders = store.ledger().summary();
    for (&serial, change) in store.ledger().pending() {
        let lane = change.config.as_ref().and(Some(Lane::Settings));
        let lane = change.release.as_ref().and(Some(Lane::Release)).or(lane);
        // Only the ledger says that an order has ended.
        let progress = lane.map(|lane| store.progress(lane, serial));
        let progress = progress.filter(|it| !matches!(it.state, Stage::Kept | Stage::Failed));
        orders.tried.push(progress.unwrap_or_else(|| Attempt::new(serial, Stage::Trying, "")));
    }
    orders.tried.order_by_key(|attempt| attempt.serial);
    orders
}

/// Adds the other gateways' downloads to the month's traffic, which only this gateway counts.
async fn charge_downloads(context: &Context<'_>, store: &mut Store) -> Result<()> {
    let Some(meter) = context.host().mirrors().meter(&context.route.name) else { return Ok(()) };
    let owing = store.members().iter().find_map(|(node, member)| {
        let charged = store.ledger().charged.get(node).copied().unwrap_or(0);
        (member.downloaded_bytes > charged).then_some((*node, charged..member.downloaded_bytes))
    });
    if let Some((node, bytes)) = owing {
        store.update(|ledger| _ = ledger.charged.insert(node, bytes.end)).await?;
        meter.add(bytes.end - bytes.start);
    }
    Ok(())
}
