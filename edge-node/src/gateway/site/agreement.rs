//! Keeps the gateways of a site informed of each other's settings, and brings them into line.
//!
//! A gateway sends its [`Description`] to each process of the others once, and again when it
//! changes. Nothing is stored, and a gateway that is offline is not compared.

use super::acknowledge;
use super::compare::{Description, files};
use super::inviter::{Others, admit};
use super::token::Transfer;
use super::transfer::{ISSUER, export};
use crate::config::Config;
use crate::config::kept::Scope;
use crate::driver::Handle;
use crate::driver::peer::{Peers, Request, Requester};
use crate::gateway::reload::Running;
use crate::status::losses::Exchange;
use log::info;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use weir_mirror::fleet::orders::is_within;
use weir_net::runtime::{tick, unblock};
use weir_protocol::types::NodeId;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// A gateway's id and the id of its process.
type Process = (NodeId, [u8; 16]);

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    Describe(Description),
    /// The response is a `Result` that says whether the gateway restarts.
    Adopt {
        transfer: Transfer,
        keys: Vec<String>,
    },
    /// The response is an [`Exchange`] too.
    Losses(Exchange),
}

struct Agreement {
    running: Arc<Running>,
    handle: Handle,
    peers: Rc<Peers>,
    own: RefCell<Description>,
    received: RefCell<BTreeMap<Process, Description>>,
}

/// The inputs of a description.
struct Inputs {
    config: Arc<Config>,
    files_changed: Vec<Option<SystemTime>>,
}

/// Serves the requests of other gateways, and compares their settings. Runs on the node's thread.
pub async fn agree(running: Arc<Running>, handle: Handle) {
    let Some(peers) = handle.peers().cloned() else { return };
    let agreement =
        Agreement { running, handle, peers, own: RefCell::default(), received: RefCell::default() };
    let inform = acknowledge::inform(agreement.running.observer(), &agreement.peers);
    smol::future::zip(smol::future::zip(agreement.describe(), agreement.respond()), inform).await;
}

impl Agreement {
    async fn describe(&self) {
        let mut described: Option<Inputs> = None;
        let mut told = Vec::new();
        let mut connected = Vec::new();
        loop {
            let inputs = Inputs::of(self.running.config());
            if !described.as_ref().is_some_and(|it| it.is_same(&inputs)) {
                let config = inputs.config.clone();
                let secret = self.peers.site_secret();
                let own = unblock(move || Description::of(&config, &secret)).await;
                self.own.replace(own);
                described = Some(inputs);
                told.clear();
                self.compare();
            }
            if connected != self.peers.listening() {
                connected = self.peers.listening();
                told.retain(|it| connected.contains(it));
                self.compare();
            }
            for process in &connected {
                if !told.contains(process) {
                    let message = encode(&Message::Describe(self.own.borrow().clone()));
                    let response = self.peers.ask(process.0, &message).recv().await;
                    told.extend(response.ok().map(|_| *process));
                }
            }
            tick(CHECK_EVERY).await;
        }
    }

    fn compare(&self) {
        let (own, received) = (self.own.borrow(), self.received.borrow());
        let compare = |process: Process| {
            let NodeId(node) = process.0;
            Some((node, own.compare(node, received.get(&process)?)))
        };
        let all = self.peers.listening().into_iter().filter_map(compare);
        self.running.observer().site().set_compared(all);
    }

    async fn respond(&self) {
        let requests = self.peers.requests();
        while let Ok(Request { from, message, response }) = requests.recv().await {
            let running = self.running.clone();
            let bytes = match from {
                Requester::Stranger { address, binding } => {
                    let others = Others::of(&self.handle);
                    unblock(move || admit(&running, (address, &binding), &message, &others)).await
                }
                Requester::Peer(node) => match serde_json::from_slice(&message) {
                    Ok(Message::Describe(description)) => self.receive(node, description),
                    Ok(Message::Adopt { transfer, keys }) => {
                        info!("site: gateway {} sends its {}", node.0, keys.join(", "));
                        encode(&adopt(running, transfer, keys).await)
                    }
                    Ok(Message::Losses(request)) => {
                        let (observer, config) = (running.observer(), running.config());
                        encode(&acknowledge::respond(observer, &config, node, request).await)
                    }
                    Err(_) => continue,
                },
            };
            let _ = response.try_send(bytes);
        }
    }

    fn receive(&self, node: NodeId, description: Description) -> Vec<u8> {
        let process = self.peers.listening().into_iter().find(|it| it.0 == node);
        self.received.borrow_mut().retain(|(other, _), _| *other != node);
        self.received.borrow_mut().extend(process.map(|process| (process, description)));
        self.compare();
        Vec::new()
    }
}

impl Inputs {
    fn of(config: Arc<Config>) -> Inputs {
        let changed = |path| std::fs::metadata(path).and_then(|it| it.modified()).ok();
        Inputs { files_changed: files(&config).into_iter().map(changed).collect(), config }
    }

    fn is_same(&self, other: &Inputs) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.files_changed == other.files_changed
    }
}

/// Gives another gateway this one's values for the keys in which it differs. Returns whether it
/// restarts for them.
pub async fn bring_into_line(running: &Arc<Running>, node: i32) -> Result<bool, String> {
    let config = running.config();
    if !config.node.roles.broker {
        return Err("a witness lacks most of the site's settings: use another gateway".into());
    }
    if let Some(pending) = config.pending_settings().iter().find(|it| is_shared(&it.key)) {
        return Err(format!("restart this gateway first: its new {} waits for that", pending.key));
    }
    let comparison = running.observer().site().comparison(config.node.id, [node].into_iter());
    let differences = comparison.differences.into_iter().filter(|it| it.node == node);
    let keys: Vec<String> = differences.map(|it| it.key).collect();
    let exporter = running.clone();
    let message = unblock(move || {
        let transfer = export(&exporter, &|unit| contains(unit, &keys))?;
        Ok::<_, String>(encode(&Message::Adopt { transfer, keys }))
    });
    let message = message.await?;
    let ask = move |handle: &Handle| handle.peers().map(|it| it.ask(NodeId(node), &message));
    let response = match running.observer().node().query(ask).await {
        Some(response) => response.recv().await.ok(),
        None => None,
    };
    let result = response.and_then(|it| serde_json::from_slice::<Result<bool, String>>(&it).ok());
    let result = result.ok_or_else(|| format!("gateway {node} does not respond"))?;
    result.map_err(|why| format!("gateway {node} keeps its settings: {why}"))
}

async fn adopt(
    running: Arc<Running>,
    transfer: Transfer,
    keys: Vec<String>,
) -> Result<bool, String> {
    let keeper = running.clone();
    let keep = move || {
        let _turn = keeper.observer().site().take_turn();
        let sources = keeper.layers().fresh_sources()?;
        let is_adopted = |unit: &str| contains(unit, &keys);
        let config = sources.load_keeping(&transfer.settings, &is_adopted)?;
        keeper.observer().check_memory(&config)?;
        transfer.keep(&sources, &config.node.data, &is_adopted)
    };
    unblock(keep).await?;
    running.read_again().await?;
    let restarts = running.config().pending_settings().iter().any(|it| is_shared(&it.key));
    if restarts {
        running.restart("to apply the settings of its site");
    }
    Ok(restarts)
}

/// Whether a unit of the kept settings contains one of the keys.
fn contains(unit: &str, keys: &[String]) -> bool {
    let unit = if unit.starts_with(ISSUER) { ISSUER } else { unit };
    is_shared(unit) && keys.iter().any(|key| is_within(key, unit))
}

fn is_shared(key: &str) -> bool {
    Scope::of(key, false) == Scope::Site
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("it is plain data")
}
