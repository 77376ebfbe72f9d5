//! Invites a gateway, and gives it its place in the site when it presents the token.
//!
//! The first invitation lists three voters at once, two of them without an address. The controller
//! promotes them only when both have joined, since two voters are worse than one. A site therefore
//! has the right layout at every size, and only its first gateway restarts, once.

use super::invitations::{Invitation, Invitations, NO_SEAT, Now, Seats, free_ids};
use super::token::{Application, Sender, Token, Transfer};
use super::transfer::export;
use crate::config::kept::{Bundle, Scope};
use crate::config::{Address, Config, Style};
use crate::driver::Handle;
use crate::gateway::reload::Running;
use crate::gateway::sockets::bind;
use crate::machine;
use crate::storage::random;
use log::{info, warn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::Duration;
use weir_net::runtime::wall_ms;
use weir_net::text::hex;
use weir_protocol::small::OrderBy;
use weir_protocol::types::NodeId;

/// Each address makes the token longer.
const ADDRESSES_MAX: usize = 4;

const TLS_LISTENERS: [(&str, u16); 3] =
    [("mqtt.listen_tls", 8883), ("kafka.listen_tls", 9094), ("http.listen_tls", 8443)];

pub struct Terms {
    pub valid_for: Duration,
    pub is_for_witness: bool,
    pub replaces: Option<i32>,
    /// Whether to open the TLS listeners that are off.
    pub opens_tls: bool,
    /// This gateway's name or address for the others.
    pub advertise: Option<String>,
}

/// The JSON keys are a published interface.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Invited {
    pub token: String,
    /// The address that the inviter gives the others.
    pub address: String,
    /// The number of gateways that the site will have.
    pub gateways: usize,
    /// Whether the inviter restarts now.
    pub restarts: bool,
}

/// The site's other gateways.
#[derive(Default)]
pub struct Others {
    addresses: BTreeMap<i32, String>,
    connected: Vec<i32>,
}

impl Others {
    pub fn of(handle: &Handle) -> Others {
        let Some(peers) = handle.peers() else { return Others::default() };
        let addresses = peers.members().into_iter().map(|(node, at)| (node.0, at)).collect();
        let connected = peers.clock_offsets().into_iter().map(|(NodeId(id), _)| id).collect();
        Others { addresses, connected }
    }

    pub fn ids(&self) -> impl Iterator<Item = i32> {
        self.addresses.keys().copied()
    }

    fn seats(&self, config: &Config) -> Seats {
        let voters = config.cluster.voters.keys().copied().collect();
        Seats { voters, members: self.ids().chain([config.node.id]).collect() }
    }
}

/// Issues a token, and prepares this gateway for a site if necessary. Blocks.
pub fn invite(running: &Running, terms: &Terms, others: &Others) -> Result<Invited, String> {
    let _turn = running.observer().site().take_turn();
    let config = running.config();
    if running.observer().has_inherited_logins() {
        return Err("this gateway has lost its configuration: put that back first".into());
    }
    check(&config, terms, others)?;
    let addresses = own_addresses(&config, terms.advertise.as_deref())?;
    let changes = preparation(&config, terms, others, &addresses[0])?;
    let token =
        Token { key: random()?, addresses: addresses.iter().map(|it| it.to_string()).collect() };
    let mut invitations = Invitations::read(&config.node.data);
    invitations.add(Invitation {
        key: token.key,
        issued_ms: wall_ms(),
        valid_ms: terms.valid_for.as_millis() as i64,
        is_for_witness: terms.is_for_witness,
        node: terms.replaces,
        used_by: None,
    });
    invitations.write(&config.node.data)?;
    let restarts = changes.keys().next().is_some();
    if restarts {
        running.layers().fresh_sources()?.keep(&changes, &|key| changes.get(key).is_some())?;
        running.restart("to take other gateways into its site");
    }
    let gateways = others.addresses.len() + if terms.replaces.is_some() { 1 } else { 2 };
    Ok(Invited { token: token.to_text(), address: addresses[0].to_string(), gateways, restarts })
}

fn check(config: &Config, terms: &Terms, others: &Others) -> Result<(), String> {
    let Seats { voters, members } = others.seats(config);
    if !config.node.roles.broker {
        return Err(
            "a witness lacks most of the site's settings: invite from another gateway".into()
        );
    }
    if let [voter] = voters[..]
        && voter != config.node.id
    {
        return Err(format!("gateway {voter} is the site's only voter: invite from there"));
    }
    let has_seat = match terms.replaces {
        Some(id) if id == config.node.id || others.connected.contains(&id) => {
            return Err(format!("gateway {id} is running: switch it off before you replace it"));
        }
        Some(id) if !members.contains(&id) => return Err(format!("the site has no gateway {id}")),
        Some(id) => voters.contains(&id),
        None => voters.len() < 2 || voters.iter().any(|id| !members.contains(id)),
    };
    if terms.is_for_witness && !has_seat { Err(NO_SEAT.into()) } else { Ok(()) }
}

/// The settings that this gateway lacks. Their ports are tried first, because a gateway that cannot
/// bind one does not start.
fn preparation(
    config: &Config,
    terms: &Terms,
    others: &Others,
    address: &Address,
) -> Result<Bundle, String> {
    let mut changes = Bundle::default();
    if config.cluster.secret_file.is_none() {
        bind("peers", "peer.listen", &config.cluster.peer.listen)?;
        changes.set_file("cluster.secret_file", hex(&random::<32>()?).as_bytes());
    }
    if config.cluster.voters.len() < 2 {
        let members = others.seats(config).members;
        let seats = others.ids().chain(free_ids(&members)).take(2).map(|id| id.to_string());
        let voters: Vec<String> =
            [format!("{}@{address}", config.node.id)].into_iter().chain(seats).collect();
        changes.set_list("cluster.voters", &voters);
        // It may be "{hostname}", which would give each gateway another.
        config.fleet.iter().for_each(|fleet| changes.set("fleet.name", &fleet.name));
    }
    if terms.advertise.is_some() && config.cluster.advertised(config.node.id) != Some(address) {
        changes.set("peer.advertise", &address.to_string());
    }
    let is_off = |key: &str| {
        config.settings().iter().any(|it| it.key == key && matches!(&*it.value, "" | "off"))
    };
    for (key, port) in TLS_LISTENERS.into_iter().filter(|it| terms.opens_tls && is_off(it.0)) {
        let address = Address { host: "0.0.0.0".into(), port };
        bind("TLS clients", key, &address)?;
        changes.set(key, &address.to_string());
    }
    Ok(changes)
}

/// The addresses at which another gateway may reach this one, the most durable first.
fn own_addresses(config: &Config, wanted: Option<&str>) -> Result<Vec<Address>, String> {
    let listen = &config.cluster.peer.listen;
    if listen.port == 0 {
        return Err("peer.listen has port 0: give it a fixed port".into());
    }
    let style = Style { schemes: &[], port: Some(listen.port), allows_wildcard: false };
    let wanted = wanted.map(|text| Address::read(text, style)).transpose();
    let mut addresses = Vec::from_iter(wanted.map_err(|why| format!("--advertise: {why}"))?);
    addresses.extend(config.cluster.advertised(config.node.id).cloned());
    let mut hosts = vec![listen.host.clone()];
    if listen.is_wildcard() {
        let mut own = machine::addresses();
        own.retain(|it| it.is_ipv4() || listen.host.contains(':'));
        own.retain(|it| !it.is_loopback() && !it.to_string().starts_with("fe80:"));
        // Docker's bridge has 172.17.0.1, and mobile networks use 10.0.0.0/8.
        own.order_by_key(|it| ["192.168.", "10."].map(|net| !it.to_string().starts_with(net)));
        hosts = own_names().into_iter().filter(|name| resolves_to(name, &own)).collect();
        hosts.extend(own.iter().map(IpAddr::to_string));
        // For a machine without a network, and for gateways on one machine.
        hosts.push("127.0.0.1".into());
    }
    for address in hosts.into_iter().map(|host| Address { host, port: listen.port }) {
        if !addresses.contains(&address) && addresses.len() < ADDRESSES_MAX {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

pub(super) fn own_names() -> Vec<String> {
    vec![machine::name(), format!("{}.local", machine::name())]
}

fn resolves_to(name: &str, addresses: &[IpAddr]) -> bool {
    let found = (name, 0).to_socket_addrs();
    found.is_ok_and(|mut found| found.any(|it| addresses.contains(&it.ip())))
}

/// Responds to a gateway that presents a token. An unknown token gets an empty response. Blocks.
pub fn admit(
    running: &Running,
    (address, binding): (IpAddr, &[u8; 32]),
    message: &[u8],
    others: &Others,
) -> Vec<u8> {
    let _turn = running.observer().site().take_turn();
    let config = running.config();
    let mut invitations = Invitations::read(&config.node.data);
    let open = |key| Some((key, Sender::Joiner.open::<Application>(&key, binding, message)?));
    let Some((key, application)) = invitations.keys().find_map(open) else { return Vec::new() };
    let now = Now { wall_ms: wall_ms(), uptime: running.observer().uptime() };
    let redeemed = invitations.redeem((&key, &application.store), &others.seats(&config), now);
    let welcome = redeemed.and_then(|invitation| {
        let transfer = welcome(running, &invitation, (&application, address), others)?;
        invitations.write(&config.node.data)?;
        info!("site: {address} joins as gateway {}", invitation.node.unwrap_or_default());
        Ok(transfer)
    });
    if let Err(why) = &welcome {
        warn!("site: {address} cannot join: {why}");
    }
    Sender::Inviter.seal(&key, binding, &welcome)
}

fn welcome(
    running: &Running,
    invitation: &Invitation,
    (application, address): (&Application, IpAddr),
    others: &Others,
) -> Result<Transfer, String> {
    let config = running.config();
    let node = invitation.node.unwrap_or_default();
    let scope = |key: &str| Scope::of(key, invitation.is_for_witness);
    let is_sent = |key: &str| scope(key) != Scope::Gateway || key == "cluster.secret_file";
    let mut transfer = export(running, &is_sent)?;
    let settings = &mut transfer.settings;
    settings.retain(|key, value| {
        let suits_any_machine = listener(value).is_some_and(|it| it.is_wildcard());
        scope(key) != Scope::Listener || key == "http.host_names" || suits_any_machine
    });
    settings.set("node.id", &node.to_string());
    if invitation.is_for_witness {
        settings.set_list("node.roles", &["voter".into()]);
    }
    let voter = |(id, listed): (&i32, &Option<Address>)| {
        let known = listed.as_ref().map(Address::to_string).or(others.addresses.get(id).cloned());
        match known.filter(|_| *id != node) {
            _ if *id == config.node.id => format!("{id}@{}", application.reached),
            Some(address) => format!("{id}@{address}"),
            None => id.to_string(),
        }
    };
    settings
        .set_list("cluster.voters", &config.cluster.voters.iter().map(voter).collect::<Vec<_>>());
    let advertise = application.advertise.clone().unwrap_or_else(|| {
        let address = address.to_canonical();
        let name = application.names.iter().find(|name| resolves_to(name, &[address]));
        let host = name.cloned().unwrap_or_else(|| address.to_string());
        Address { host, port: application.port }.to_string()
    });
    settings.set("peer.advertise", &advertise);
    Ok(transfer)
}

/// The address in a listener's value, which may be quoted or have a scheme.
pub(super) fn listener(value: &str) -> Option<Address> {
    let text = value.trim_matches('"').rsplit("://").next()?;
    Address::read(text, Style { schemes: &[], port: None, allows_wildcard: true }).ok()
}
