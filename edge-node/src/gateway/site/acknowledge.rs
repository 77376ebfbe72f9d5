//! Acknowledges past losses on all gateways of a site, over the peer port.

use super::agreement::{Message, encode};
use crate::config::Config;
use crate::driver::Handle;
use crate::driver::peer::Peers;
use crate::gateway::observer::Observer;
use crate::status::excerpt;
use crate::status::health::{Acknowledged, Problem};
use crate::status::losses::{Exchange, Open, Subject};
use log::info;
use std::collections::BTreeMap;
use std::time::Duration;
use weir_net::runtime::{tick, within};
use weir_protocol::types::NodeId;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The waits for the card and for another gateway. An acknowledgement holds even if they are too
/// short.
const SAVE_WAIT: Duration = Duration::from_secs(5);
const RESPONSE_WAIT: Duration = Duration::from_secs(3);

/// Selects problems by their label and the name of their part. `None` stands for any.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    pub label: Option<&'a str>,
    pub name: Option<&'a str>,
}

impl Selection<'_> {
    pub fn includes(self, gateway: i32, problem: &Problem) -> bool {
        // Each of two gateways that differ names the other.
        let is_other_side =
            |name| problem.label == "SETTINGS DIFFER" && name == gateway.to_string();
        self.label.is_none_or(|label| problem.has_label(label))
            && self.name.is_none_or(|name| name == problem.name || is_other_side(name))
    }
}

/// Acknowledges problems of this gateway's current status, and the selected ones of the others.
pub async fn acknowledge(
    observer: &Observer,
    own: Vec<Problem>,
    selection: Selection<'_>,
    user: &str,
) -> Acknowledged {
    let losses = observer.losses();
    // This comes first, because a status that is collected meanwhile would move the marks.
    let mut acknowledged = observer.acknowledge(own.clone(), user);
    let listening = |handle: &Handle| handle.peers().map(|peers| peers.listening());
    let listening = observer.node().query(listening).await.unwrap_or_default();
    let mut reached = Vec::new();
    for (NodeId(id), _) in listening {
        let request = Exchange { refresh: true, ..losses.request_for(id) };
        reached.extend(exchange(observer, id, request).await.map(|saved| (id, saved)));
    }
    for (id, problem) in losses.acknowledge_others(|id, it| selection.includes(id, it)) {
        let summary = format!("Gateway {id}: {}", problem.summary);
        info!("{user} has acknowledged {}: {}", problem.label, excerpt(&summary, 300));
        if !own.iter().any(|it| it.subject() == problem.subject() && it.summary == problem.summary)
        {
            acknowledged.push(Problem { summary, ..problem });
        }
    }
    for (id, saved) in &mut reached {
        if losses.pending_gateways().contains(id) {
            *saved &= exchange(observer, *id, losses.request_for(*id)).await.unwrap_or(true);
        }
    }
    let saved = save(observer).await && reached.iter().all(|(_, saved)| *saved);
    let mut pending = losses.pending_gateways();
    pending.retain(|_| !acknowledged.is_empty());
    Acknowledged { acknowledged, saved, pending }
}

/// Keeps the other gateways informed of this one's open losses, and delivers their receipts.
pub(super) async fn inform(observer: &Observer, peers: &Peers) {
    let mut told = BTreeMap::new();
    loop {
        let members: Vec<i32> = peers.members().into_iter().map(|(NodeId(id), _)| id).collect();
        observer.losses().set_gateways(&members);
        let listening = peers.listening();
        told.retain(|process, _| listening.contains(process));
        for process @ (NodeId(id), _) in listening {
            let request = observer.losses().request_for(id);
            let open: Vec<_> = request.open.iter().map(Open::receipt).collect();
            let has_news = !request.receipts.is_empty() || told.get(&process) != Some(&open);
            if has_news && exchange(observer, id, request).await.is_some() {
                told.insert(process, open);
            }
        }
        tick(CHECK_EVERY).await;
    }
}

/// Handles the request of another gateway.
pub(super) async fn respond(
    observer: &Observer,
    config: &Config,
    NodeId(from): NodeId,
    request: Exchange,
) -> Exchange {
    let (refresh, has_receipts) = (request.refresh, !request.receipts.is_empty());
    let applied = observer.losses().on_request(from, request);
    for Subject { label, name, .. } in &applied {
        let problem = excerpt(format!("{label} {name}").trim_end(), 300);
        info!("an operator at gateway {from} has acknowledged {problem}");
    }
    if refresh || !applied.is_empty() {
        observer.status(config).await;
    }
    let saved = !has_receipts || save(observer).await;
    Exchange { open: observer.losses().open_here(), saved, ..Exchange::default() }
}

/// Returns whether the other gateway has saved its receipts; `None` if it does not respond.
async fn exchange(observer: &Observer, gateway: i32, request: Exchange) -> Option<bool> {
    let receipts = request.receipts.clone();
    let message = encode(&Message::Losses(request));
    let ask = move |handle: &Handle| handle.peers().map(|it| it.ask(NodeId(gateway), &message));
    let response = observer.node().query(ask).await?;
    let response = within(RESPONSE_WAIT, response.recv()).await?.ok()?;
    let Exchange { open, saved, .. } = serde_json::from_slice(&response).ok()?;
    observer.losses().on_response(gateway, &receipts, open);
    Some(saved)
}

async fn save(observer: &Observer) -> bool {
    within(SAVE_WAIT, observer.save_losses()).await.unwrap_or(false)
}
