//! Makes a gateway a member of the site that has invited it.
//!
//! | step | after a power cut |
//! |---|---|
//! | the token is redeemed | nothing has changed, and this gateway can use it again |
//! | `joining.json` is written, and the gateway restarts | the next start continues |
//! | the log is checked once more, and the file notes that it may go | the same |
//! | the log is erased, and the site's settings are kept | both are repeated |
//! | the file is deleted, and the gateway restarts with them | it has joined |

use super::inviter::{listener, own_names};
use super::token::{Application, Sender, Token, Transfer};
use super::transfer::ISSUER;
use crate::config::kept::Scope;
use crate::config::{Address, Config, Sources};
use crate::driver::peer::knock;
use crate::gateway::reload::Running;
use crate::gateway::sockets::bind;
use crate::storage::{Unopened, sync_directory_of};
use log::{error, info, warn};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use weir_net::runtime::{sleep, unblock};
use weir_rollout::{Layers, file};

const FILE: &str = "joining.json";
const RETRY_EVERY: Duration = Duration::from_secs(3);

/// The settings that say who a gateway is in its site.
const IDENTITY: [&str; 6] = [
    "node.id",
    "node.roles",
    "cluster.voters",
    "cluster.secret_file",
    "cluster.join",
    "peer.advertise",
];

const IS_USED: &str = "this gateway has readings, topics or users of its own, or belongs to a \
                       site. Joining deletes them all: back up what you need, and then run `weir \
                       cluster join TOKEN --erase`";

/// The contents of [`FILE`]. The JSON keys are a stored format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Joining {
    /// `None` if the site is configured by hand.
    transfer: Option<Transfer>,
    node: i32,
    may_erase: bool,
    log_bytes: Option<u64>,
}

/// The JSON keys are a published interface.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    pub node: i32,
    /// The address at which the other gateways reach this one.
    pub address: String,
}

pub enum NotJoined {
    /// The inviter was not found, which may change.
    Unreachable(String),
    Refused(String),
}

impl From<String> for NotJoined {
    fn from(why: String) -> NotJoined {
        NotJoined::Refused(why)
    }
}

impl NotJoined {
    pub fn message(self) -> String {
        let (NotJoined::Unreachable(why) | NotJoined::Refused(why)) = self;
        format!("{why}. Nothing has changed")
    }
}

/// Redeems a token, and restarts the gateway as a member of the site.
pub async fn join(running: &Arc<Running>, token: &str, erases: bool) -> Result<Joined, NotJoined> {
    let token = Token::parse(token)?;
    let config = running.config();
    let is_unused = running.observer().node().query(|it| it.inspect(|it| it.is_unused())).await;
    if !is_unused && !erases {
        return Err(NotJoined::Refused(IS_USED.into()));
    }
    running.layers().fresh_sources()?;
    if config.cluster.secret_file.is_none() {
        bind("peers", "peer.listen", &config.cluster.peer.listen)?;
    }
    let transfer = apply(&config, &token).await?;
    let running = running.clone();
    Ok(unblock(move || commit(&running, transfer, erases)).await?)
}

async fn apply(config: &Config, token: &Token) -> Result<Transfer, NotJoined> {
    let peer = &config.cluster.peer;
    let advertise = peer.advertise.as_ref().or(Some(&peer.listen).filter(|it| !it.is_wildcard()));
    let mut failures = Vec::new();
    for address in &token.addresses {
        let application = Application {
            store: Unopened::store(config)?,
            reached: address.clone(),
            advertise: advertise.map(ToString::to_string),
            names: own_names(),
            port: peer.listen.port,
        };
        let response = knock(address, |it| Sender::Joiner.seal(&token.key, it, &application)).await;
        let why = match response {
            Ok((binding, sealed)) => match Sender::Inviter.open(&token.key, &binding, &sealed) {
                Some(Ok(transfer)) => return Ok(transfer),
                Some(Err(why)) => return Err(NotJoined::Refused(why)),
                None => "does not know the token".into(),
            },
            Err(why) => why,
        };
        failures.push(format!("{address} {why}"));
    }
    let failures = failures.join("; ");
    Err(NotJoined::Unreachable(format!(
        "the gateway that issued the token was not found: {failures}"
    )))
}

fn commit(running: &Running, transfer: Transfer, erases: bool) -> Result<Joined, String> {
    let _turn = running.observer().site().take_turn();
    let sources = running.layers().fresh_sources()?;
    let config = sources.load_keeping(&transfer.settings, &adopted(&sources)?);
    let config = config.map_err(|why| format!("the site's settings do not work here: {why}"))?;
    running.observer().check_memory(&config)?;
    try_new_listeners(&running.config(), &config)?;
    let node = config.node.id;
    let joining = Joining { transfer: Some(transfer), node, may_erase: erases, log_bytes: None };
    file::save_secret(&config.node.data.join(FILE), &joining)?;
    running.restart(&format!("to join a site as gateway {node}"));
    let address = config.cluster.peer.advertise.map(|it| it.to_string()).unwrap_or_default();
    Ok(Joined { node, address })
}

/// A gateway that cannot bind a listener does not start, and by then it would have been emptied.
fn try_new_listeners(now: &Config, joined: &Config) -> Result<(), String> {
    let listeners = |config: &Config| -> Vec<(String, Address)> {
        let all =
            config.settings().iter().filter(|it| Scope::of(&it.key, false) == Scope::Listener);
        all.filter_map(|it| Some((it.key.clone(), listener(&it.value)?))).collect()
    };
    let in_use: Vec<u16> = listeners(now).iter().map(|it| it.1.port).collect();
    let mut new = listeners(joined).into_iter().filter(|it| !in_use.contains(&it.1.port));
    new.try_for_each(|(key, address)| bind("the site's clients", &key, &address).map(drop))
}

/// Selects the settings that the site replaces. A gateway's own listeners and certificate stay.
fn adopted(sources: &Sources) -> Result<impl Fn(&str) -> bool + use<>, String> {
    let own = sources.export(&|key| Scope::of(key, false) != Scope::Site)?;
    Ok(move |key: &str| match Scope::of(key, false) {
        Scope::Gateway => IDENTITY.contains(&key),
        Scope::Listener => own.get(key).is_none(),
        Scope::Site => !key.starts_with(ISSUER) || own.get("tls.certificate").is_none(),
    })
}

/// Joins with the token in `cluster.join`, and waits for the inviter if necessary. Returns whether
/// the gateway restarts. Call it before any client is served, whose records would prevent the join.
pub async fn join_as_configured(running: &Arc<Running>) -> bool {
    let Some(token) = running.config().cluster.join.clone() else { return false };
    while !running.is_restarting() {
        let Err(failure) = join(running, &token, false).await else { break };
        let is_final = matches!(failure, NotJoined::Refused(_));
        let why = failure.message();
        if running.observer().site().set_join_error(&why) {
            error!("cluster.join: {why}");
        }
        if is_final {
            return false;
        }
        super::extend_start(&why);
        sleep(RETRY_EVERY).await;
    }
    true
}

/// Completes a join before the log is opened. Returns whether the settings have changed.
///
/// It also empties an unused gateway that is configured by hand for a site. The package starts each
/// gateway when it is installed, so each would otherwise stay in a cluster of its own.
pub fn prepare_store(config: &Config, layers: &Layers) -> Result<bool, String> {
    let path = config.node.data.join(FILE);
    let mut voters = config.cluster.voters.iter();
    let has_site = voters.any(|(id, address)| *id != config.node.id && address.is_some());
    let is_joining = path.exists();
    // The gateway reports a directory that is locked or cannot be written when it opens it.
    let store = (is_joining || has_site).then(|| Unopened::lock(config).ok());
    let Some(store) = store.flatten() else { return Ok(false) };
    let mut joining: Joining = file::load(&path);
    if joining.transfer.is_none() {
        joining.node = config.node.id;
    }
    let is_wanted = joining.transfer.is_some() || has_site;
    if joining.may_erase || is_wanted && store.is_unused() {
        joining.may_erase = true;
        joining.log_bytes = joining.log_bytes.or(store.log_bytes());
        file::save_secret(&path, &joining)?;
        store.erase(joining.node, joining.log_bytes)?;
        info!("site: the log is emptied, so that this gateway can join its site");
        if let Some(transfer) = &joining.transfer {
            let sources = layers.fresh_sources()?;
            transfer.keep(&sources, &config.node.data, &adopted(&sources)?)?;
            layers.forget_orders()?;
        }
    } else if is_joining {
        warn!("site: the join is cancelled, because {IS_USED}");
    } else {
        return Ok(false);
    }
    let removed = std::fs::remove_file(&path).and_then(|()| sync_directory_of(&path));
    removed.map_err(|error| format!("cannot delete {}: {error}", path.display()))?;
    Ok(joining.may_erase && joining.transfer.is_some())
}
