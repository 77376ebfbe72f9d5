//! Answers those who look at the MQTT side from other threads: what it does not count all the time,
//! and which clients are connected.

use super::Net;
use crate::mqtt::connection::Phase;
use crate::mqtt::hub::{Hub, asleep};
use async_channel::{Receiver, Sender};
use serde::Serialize;
use std::rc::Rc;
use std::time::Instant;
use weir_core::auth::Principal;

/// Clients that are named at a time.
const CLIENTS_MAX: usize = 2_000;

pub(crate) enum Look {
    /// The channel closes when the status is up to date.
    Status(Sender<()>),
    Clients(Sender<Vec<ClientStatus>>),
}

/// A client that is connected.
#[derive(Clone, Debug, Serialize)]
pub struct ClientStatus {
    pub client_id: String,
    pub user: Option<String>,
    pub address: String,
    pub connected_seconds: u64,
    /// Since it was last heard of, a PINGREQ included.
    pub silent_seconds: u64,
}

/// On the thread itself.
pub(crate) async fn answer(net: Rc<Net>, looked: Receiver<Look>) {
    while let Ok(look) = looked.recv().await {
        let mut hub = net.hub.borrow_mut();
        match look {
            Look::Status(done) => {
                let Hub { delivery, ingest, counters, asleep, .. } = &mut *hub;
                if let Ok(mut behind) = counters.behind.lock() {
                    *behind = delivery.behind(asleep::cursors(asleep.iter()), ingest);
                }
                if let Ok(mut missed) = counters.missed.lock() {
                    *missed = delivery.gaps.most();
                }
                drop(done);
            }
            Look::Clients(answer) => {
                let clients = hub.clients(Instant::now());
                let _ = answer.try_send(clients);
            }
        }
    }
}

impl Hub {
    fn clients(&mut self, now: Instant) -> Vec<ClientStatus> {
        let open = self.connections.iter_mut().map(|(_, connection)| connection);
        let open = open.filter(|it| matches!(it.phase, Phase::Open) && it.extras.source.is_none());
        let status = |it: &mut crate::mqtt::connection::Connection| ClientStatus {
            client_id: it.client_id.to_string(),
            user: match &it.peer.principal {
                Principal::User(user) => Some(user.to_string()),
                _ => None,
            },
            address: it.peer.host(),
            connected_seconds: now.saturating_duration_since(it.since).as_secs(),
            silent_seconds: now.saturating_duration_since(it.heard).as_secs(),
        };
        let mut clients: Vec<ClientStatus> = open.take(CLIENTS_MAX).map(status).collect();
        clients.sort_by(|one, other| one.client_id.cmp(&other.client_id));
        clients
    }
}
