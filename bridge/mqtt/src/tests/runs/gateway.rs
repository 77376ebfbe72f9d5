//! Random events that affect the gateways, their configuration and their topics.

use super::checks::Violation;
use super::faults::Fault;
use super::run::Run;
use crate::delivery::LOG;
use crate::rules::settings;
use crate::tests::site::FAILOVER_SECONDS;
use weir_cluster::Delays;
use weir_net::runtime;
use weir_protocol::rng::Rng;

/// The most steps that a gateway takes between the decision to cut its power and the cut.
const STEPS_MAX: usize = 20;

/// Draws the rules and the number of partitions.
pub(super) fn configure(settings: &mut settings::Mqtt, rng: &mut Rng) {
    let rule = |filter: &str, topic: &str, partitions| settings::Rule {
        filter: filter.into(),
        topic: topic.into(),
        partitions,
        ..settings::Rule::default()
    };
    settings.default_partitions = 1 + rng.below(3) as u32;
    settings.rule = match rng.below(4) {
        0 => vec![rule("b/#", "machines", 2)],
        // A topic for each site, made when its first message comes.
        1 => vec![rule("{site}/#", "{site}", 1)],
        _ => Vec::new(),
    };
}

impl Run {
    pub fn is_site(&self) -> bool {
        self.world.cluster.machines.len() > 1
    }

    pub fn pick_gateway(&mut self) -> usize {
        let running = self.world.running();
        running.get(self.rng.below(running.len().max(1) as u64) as usize).copied().unwrap_or(0)
    }

    /// Delays some of a gateway's requests, and may decide to cut its power soon.
    pub fn disturb(&mut self) {
        let (gateway, is_site) = (self.pick_gateway(), self.is_site());
        let machines = &mut self.world.cluster.machines;
        let is_whole = machines.iter().all(|it| it.is_running() && it.steps_left > STEPS_MAX);
        machines.iter_mut().for_each(|machine| machine.delays = Delays::default());
        let machine = &mut machines[gateway];
        if is_whole && self.rng.percent(5) {
            machine.steps_left = 1 + self.rng.below(STEPS_MAX as u64) as usize;
        }
        machine.holds_flushes = !is_site && self.rng.percent(10);
        machine.delays = Delays {
            produce_requests: self.rng.percent(10),
            produce_responses: self.rng.percent(10),
            fetch_responses: self.rng.percent(20),
            small_fetches: self.rng.percent(50),
            ..Delays::default()
        };
    }

    pub fn is_disturbed(&self) -> bool {
        self.world.cluster.machines.iter().any(|machine| {
            let Delays { produce_requests, produce_responses, fetch_responses, .. } =
                machine.delays;
            produce_requests || produce_responses || fetch_responses || machine.holds_flushes
        })
    }

    pub fn end_delays(&mut self) {
        for machine in &mut self.world.cluster.machines {
            (machine.delays, machine.holds_flushes) = (Delays::default(), false);
        }
    }

    /// Ends all faults, and lets the gateways finish what they have begun.
    pub fn calm(&mut self) -> Result<(), Violation> {
        self.end_delays();
        self.fail_if_due()?;
        self.world.cluster.machines.iter_mut().for_each(|it| it.steps_left = usize::MAX);
        self.bring_back();
        self.world.passes(if self.is_site() { FAILOVER_SECONDS } else { 1 });
        self.read_store()
    }

    /// An operator trims, grows, deletes or recreates one of the users' topics.
    pub fn change_topic(&mut self) -> Result<(), Violation> {
        self.calm()?;
        let at = self.rng.below(self.store.ends.len().max(1) as u64) as usize;
        let Some(((topic, partition), end)) = self.store.ends.iter().nth(at) else { return Ok(()) };
        let (topic, partition, end) = (topic.clone(), *partition, *end);
        let change = self.rng.below(4);
        self.trace(|| {
            format!("{topic}: {}", ["trim", "grow", "delete", "recreate"][change as usize])
        });
        match change {
            0 => self.world.trim(&topic, partition, end),
            1 => {
                let count = self.world.partitions_count(&topic);
                self.world.add_partitions(&topic, count + 1);
            }
            _ => {
                self.world.delete_topic(&topic);
                self.store.ends.retain(|(other, _), _| *other != topic);
                if change == 3 {
                    self.world.create_topic(&topic, 1 + self.rng.below(3) as i32, &[]);
                }
            }
        }
        self.tally.topic_changes += 1;
        Ok(())
    }

    /// Advances time until the gateways park small backlogs and trim the delivery log.
    pub fn trim_log(&mut self) -> Result<(), Violation> {
        self.calm()?;
        for seconds in [61, 601] {
            self.world.skips(seconds);
            self.world.passes(3);
        }
        self.tally.trims += u64::from(self.world.log_start(LOG, 0) > 0);
        Ok(())
    }

    /// Ends the gateway that has no steps left. Packets that it had sent may have arrived.
    pub fn fail_if_due(&mut self) -> Result<(), Violation> {
        let machines = &self.world.cluster.machines;
        let Some(gateway) = machines.iter().position(|it| it.steps_left == 0) else {
            return Ok(());
        };
        let mut held = Vec::new();
        for at in 0..self.clients.len() {
            let client = &self.clients[at];
            if let Some(device) = client.device.filter(|_| client.gateway == gateway) {
                let (out, count) = (self.world.take(device), self.rng.below(2) as usize * 1_000);
                self.take(at, &out, count)?;
                held.extend(self.clients[at].will.clone());
                self.clients[at].disconnected();
                self.world.close_only(device);
            }
            self.clients[at].gateway_killed();
        }
        self.history.kills += 1;
        self.tally.reported += self.world.gateway(gateway).status().overtaken;
        self.trace(|| format!("gateway {gateway} is killed"));
        let killed = runtime::now();
        match self.rng.percent(30) {
            true => self.world.kill(gateway),
            false => self.world.cut_power(gateway),
        }
        let machine = &mut self.world.cluster.machines[gateway];
        machine.steps_left = usize::MAX;
        if self.fault == Fault::FlushIgnored {
            machine.flash = self.earlier_flash.clone();
        }
        self.wills.killed(&held, killed);
        self.down = Some(gateway);
        // The other gateways of a site continue without it for a while.
        if !self.is_site() || self.rng.percent(50) {
            self.bring_back();
        }
        Ok(())
    }

    /// Starts the gateway that is down, perhaps with other rules.
    pub fn bring_back(&mut self) {
        let Some(gateway) = self.down.take() else { return };
        if self.rng.percent(40) {
            configure(&mut self.world.settings, &mut self.rng);
        }
        self.trace(|| format!("gateway {gateway} starts with {:?}", self.world.settings.rule));
        self.end_delays();
        self.world.start(gateway);
    }

    pub fn read_store(&mut self) -> Result<(), Violation> {
        // The power is not cut while the test reads.
        let steps_left = std::mem::replace(&mut self.world.machine().steps_left, usize::MAX);
        let wills = self.store.read(&mut self.world, &self.history);
        self.world.machine().steps_left = steps_left;
        wills?.iter().try_for_each(|will| self.wills.published(will, runtime::now()))
    }
}
