//! Runs in which permissions change and the gateway is occasionally killed. All clients receive and
//! acknowledge everything between steps, so deliveries are checked against the current permissions.

use super::checks::{Checker, Violation, require};
use super::client::matches;
use crate::delivery::Safeguard;
use crate::tests::subscribing::subscribe;
use crate::tests::users::{Permissions, login};
use crate::tests::wire::{Packet, decode, packet, publish, pubrel};
use crate::tests::world::{Device, World};
use std::collections::{BTreeMap, BTreeSet};
use weir_protocol::rng::Rng;

const USERS: &[&str] = &["ann", "bob", "eve"];
const TOPICS: &[&str] = &["a", "a/1", "a/2", "b/1"];
const FILTERS: &[&str] = &["#", "a/#", "a/+", "a/1", "+/1", "$share/g/#"];

/// The users that may publish to and receive each topic, modelled independently of the gateway's
/// code. Topics that are not listed are open.
type Table = BTreeMap<&'static str, BTreeSet<(&'static str, &'static str)>>;

struct Member {
    user: &'static str,
    name: String,
    v5: bool,
    device: Option<Device>,
    has_session: bool,
    /// Packets that it has received and not looked at yet.
    inbox: Vec<u8>,
    filters: BTreeSet<&'static str>,
    /// Payloads and topics that it must receive once it is connected, if it has permission.
    pending: BTreeMap<String, &'static str>,
}

struct Run {
    rng: Rng,
    world: World,
    table: Table,
    members: Vec<Member>,
    retained: BTreeMap<&'static str, String>,
    number: u16,
}

fn run_seed(seed: u64, safeguard: Option<Safeguard>) -> Result<(), Violation> {
    Safeguard::remove(safeguard);
    let site = Permissions { users: USERS, ..Permissions::default() };
    let member = |number: usize| Member {
        user: USERS[number % USERS.len()],
        name: format!("c{number}"),
        v5: number.is_multiple_of(2),
        device: None,
        has_session: false,
        inbox: Vec::new(),
        filters: BTreeSet::new(),
        pending: BTreeMap::new(),
    };
    let mut run = Run {
        rng: Rng::new(seed),
        world: World::new(),
        table: Table::new(),
        members: (0..4).map(member).collect(),
        retained: BTreeMap::new(),
        number: 0,
    };
    run.world.set_permissions(&site);
    for _ in 0..60 {
        run.random_step()?;
        run.settles()?;
    }
    Ok(())
}

impl Run {
    fn pick(&mut self, all: &[&'static str]) -> &'static str {
        all[self.rng.below(all.len() as u64) as usize]
    }

    fn may(&self, user: &'static str, action: &'static str, topic: &str) -> bool {
        self.table.get(topic).is_none_or(|allowed| allowed.contains(&(user, action)))
    }

    fn random_step(&mut self) -> Result<(), Violation> {
        let at = self.rng.below(self.members.len() as u64) as usize;
        match self.rng.below(100) {
            0..12 => self.change_permissions(),
            12..15 => {
                self.world.restart();
                self.members.iter_mut().for_each(|member| member.device = None);
            }
            15..20 => return self.intrude(at),
            _ if self.members[at].device.is_none() => return self.connect(at),
            20..30 => {
                let device = self.members[at].device.take();
                device.into_iter().for_each(|device| self.world.close(device));
            }
            30..45 => self.subscribe(at),
            _ => return self.publish(at),
        }
        Ok(())
    }

    fn change_permissions(&mut self) {
        let (mut table, mut acls) = (Table::new(), Vec::new());
        for topic in TOPICS {
            if self.rng.percent(40) {
                continue;
            }
            // A topic with an ACL is closed to users without one.
            acls.push(format!("deny nobody all {topic}"));
            let allowed = table.entry(*topic).or_default();
            for (user, action) in USERS.iter().flat_map(|user| [(*user, "read"), (*user, "write")])
            {
                if self.rng.percent(50) {
                    allowed.insert((user, action));
                    acls.push(format!("allow {user} {action} {topic}"));
                }
            }
        }
        let acls: Vec<&str> = acls.iter().map(String::as_str).collect();
        self.world.set_permissions(&Permissions {
            users: USERS,
            acls: &acls,
            ..Permissions::default()
        });
        self.table = table;
    }

    fn admission(&mut self, at: usize, user: &str) -> (Device, (bool, u8)) {
        let member = &self.members[at];
        let bytes = login(member.v5, &member.name, false, Some(user), Some(user.as_bytes()));
        let device = self.world.connection();
        let out = self.world.request(device, &bytes);
        let Some(Packet::Connack { present, reason }) = decode(member.v5, &out).first().cloned()
        else {
            panic!("no CONNACK: {out:x?}")
        };
        self.members[at].inbox.extend(out);
        (device, (present, reason))
    }

    fn connect(&mut self, at: usize) -> Result<(), Violation> {
        let user = self.members[at].user;
        let (device, answer) = self.admission(at, user);
        let member = &mut self.members[at];
        let expected = (member.has_session, 0);
        member.device = Some(device);
        member.has_session = true;
        require(Checker::OwnSession, answer == expected, || format!("{user}: {answer:?}"))
    }

    /// Another user connects with the same client identifier.
    fn intrude(&mut self, at: usize) -> Result<(), Violation> {
        let Member { user, has_session: true, .. } = self.members[at] else { return Ok(()) };
        let other = self.pick(USERS);
        if other == user {
            return Ok(());
        }
        let (device, (_, reason)) = self.admission(at, other);
        self.world.close(device);
        let is_there = self.members[at].device.is_none_or(|own| !self.world.has_ended(own));
        let what = || format!("{other} as {user}: {reason:#x}");
        require(Checker::OwnSession, reason != 0 && is_there, what)
    }

    fn subscribe(&mut self, at: usize) {
        let filter = self.pick(FILTERS);
        // A filter that matches only a closed topic is refused.
        let is_granted = self.may(self.members[at].user, "read", filter);
        let member = &mut self.members[at];
        member.filters.extend(is_granted.then_some(filter));
        let retained = self.retained.iter().filter(|(topic, _)| matches(filter, topic));
        member.pending.extend(retained.map(|(topic, payload)| (payload.clone(), *topic)));
        self.number += 1;
        let bytes = subscribe(member.v5, self.number, filter, 2);
        self.send(at, &bytes);
    }

    fn publish(&mut self, at: usize) -> Result<(), Violation> {
        let (topic, qos, retain) =
            (self.pick(TOPICS), self.rng.below(3) as u8, self.rng.percent(20));
        self.number += 1;
        let payload = self.number.to_string();
        let Member { user, v5, .. } = self.members[at];
        let flags = qos << 1 | u8::from(retain);
        self.send(at, &publish(v5, flags, topic, self.number, &payload));
        let may = self.may(user, "write", topic);
        let is_stored = self.world.payloads().contains(&payload);
        let what = || format!("{user} publishes {payload} to {topic}: stored {is_stored}");
        let checker = if may { Checker::StoredOnce } else { Checker::OnlyAllowedStored };
        require(checker, is_stored == may, what)?;
        if may && retain {
            self.retained.insert(topic, payload.clone());
        }
        for member in self.members.iter_mut().filter(|_| may && qos > 0) {
            if member.filters.iter().any(|filter| matches(filter, topic)) {
                member.pending.insert(payload.clone(), topic);
            }
        }
        Ok(())
    }

    fn send(&mut self, at: usize, bytes: &[u8]) {
        let Some(device) = self.members[at].device else { return };
        let out = self.world.send(device, bytes);
        self.members[at].inbox.extend(out);
    }

    /// All connected members receive and acknowledge all messages.
    fn settles(&mut self) -> Result<(), Violation> {
        let mut quiet = 0;
        while quiet < 2 {
            quiet += 1;
            for at in 0..self.members.len() {
                self.send(at, &[]);
                let out = std::mem::take(&mut self.members[at].inbox);
                let take_acks = self.take(at, &out)?;
                if !out.is_empty() {
                    quiet = 0;
                }
                self.send(at, &take_acks);
            }
        }
        for at in 0..self.members.len() {
            if self.members[at].device.is_none() {
                continue;
            }
            let Member { user, .. } = self.members[at];
            for (payload, topic) in std::mem::take(&mut self.members[at].pending) {
                let what = || format!("{user} does not get {payload} of {topic}");
                require(Checker::AllowedComplete, !self.may(user, "read", topic), what)?;
            }
        }
        Ok(())
    }

    /// Handles the packets that a member receives, and returns its responses.
    fn take(&mut self, at: usize, out: &[u8]) -> Result<Vec<u8>, Violation> {
        let (user, mut bytes) = (self.members[at].user, Vec::new());
        for packet_in in decode(self.members[at].v5, out) {
            match packet_in {
                Packet::Publish(arrival) => {
                    let what = || format!("{user} gets {arrival:?}");
                    let may = self.may(user, "read", &arrival.topic);
                    require(Checker::OnlyAllowed, may, what)?;
                    self.members[at].pending.remove(&arrival.payload);
                    let identifier = arrival.identifier.to_be_bytes();
                    match arrival.qos {
                        0 => {}
                        1 => bytes.extend(packet(0x40, &[&identifier])),
                        _ => bytes.extend(packet(0x50, &[&identifier])),
                    }
                }
                Packet::Pubrec(identifier) => bytes.extend(pubrel(identifier)),
                Packet::Pubrel(identifier) => {
                    bytes.extend(packet(0x70, &[&identifier.to_be_bytes()]));
                }
                _ => {}
            }
        }
        Ok(bytes)
    }
}

#[test]
fn permissions_hold_in_every_run() {
    for seed in super::seeds(20) {
        if let Err(Violation { checker, what }) = run_seed(seed, None) {
            panic!("seed {seed}: {checker:?}: {what}");
        }
    }
}

#[test]
fn each_disabled_permission_safeguard_is_detected() {
    for (safeguard, checker) in [
        (Safeguard::Receive, Checker::OnlyAllowed),
        (Safeguard::Publish, Checker::OnlyAllowedStored),
        (Safeguard::NewPermissions, Checker::OnlyAllowed),
        (Safeguard::NewPermissions, Checker::AllowedComplete),
        (Safeguard::Owner, Checker::OwnSession),
    ] {
        let is_found =
            |seed| run_seed(seed, Some(safeguard)).is_err_and(|found| found.checker == checker);
        assert!((1..1_000).any(is_found), "{safeguard:?}: {checker:?} is blind");
    }
}
