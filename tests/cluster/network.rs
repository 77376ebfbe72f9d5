//! Faults of the network between machines.
//!
//! Nothing arrives in a direction that is cut. If that lasts for [`SILENCE_MAX`], both machines
//! close their connections, as the driver does. Otherwise everything arrives late.

use super::Cluster;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use weir_core::node::Input;
use weir_core::peer::Message;
use weir_net::runtime;

const SILENCE_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Network {
    /// The time since which nothing arrives, by sender and receiver.
    cut: BTreeMap<(usize, usize), Instant>,
    delayed: Vec<((usize, usize), Message)>,
}

impl Network {
    pub fn carries(&self, from: usize, to: usize) -> bool {
        !self.cut.contains_key(&(from, to))
    }

    pub fn connects(&self, one: usize, other: usize) -> bool {
        self.carries(one, other) && self.carries(other, one)
    }

    pub fn delay(&mut self, direction: (usize, usize), message: Message) {
        self.delayed.push((direction, message));
    }

    pub fn forget(&mut self, machine: usize) {
        self.delayed.retain(|((from, to), _)| *from != machine && *to != machine);
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.cut.values().map(|since| *since + SILENCE_MAX).filter(|at| *at > runtime::now()).min()
    }
}

impl Cluster {
    /// Cuts exactly these directions, each given as sender and receiver.
    pub fn cut(&mut self, directions: &[(usize, usize)]) {
        self.network.cut.retain(|direction, _| directions.contains(direction));
        for direction in directions {
            self.network.cut.entry(*direction).or_insert_with(runtime::now);
        }
        for ((from, to), message) in std::mem::take(&mut self.network.delayed) {
            self.send(from, to, message);
        }
        (0..self.machines.len()).for_each(|index| self.connect_peers(index));
    }

    /// Cuts some machines off from all others.
    pub fn isolate(&mut self, machines: &[usize]) {
        let all = 0..self.machines.len();
        let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
        let is_cut =
            |(from, to): &(_, _)| from != to && machines.iter().any(|it| it == from || it == to);
        self.cut(&pairs.filter(is_cut).collect::<Vec<_>>());
    }

    /// Closes the connections that have been silent for too long.
    pub(super) fn time_out(&mut self) {
        let silent =
            self.network.cut.iter().filter(|(_, at)| runtime::elapsed(**at) >= SILENCE_MAX);
        for (one, other) in silent.map(|(direction, _)| *direction).collect::<Vec<_>>() {
            let is_between = |from, to| (from, to) == (one, other) || (to, from) == (one, other);
            self.network.delayed.retain(|((from, to), _)| !is_between(*from, *to));
            let ended =
                self.links.extract_if(.., |it| it.owner.is_some_and(|by| is_between(by, it.to)));
            for link in ended {
                self.machines[link.to].input(Input::Closed { conn: link.conn });
            }
            if self.peers.remove(&(one.min(other), one.max(other))) {
                let ids = [self.machines[one].id, self.machines[other].id];
                self.machines[one].input(Input::PeerDown { node: ids[1] });
                self.machines[other].input(Input::PeerDown { node: ids[0] });
            }
        }
    }
}
