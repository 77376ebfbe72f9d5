//! The workload of a simulated node: topics, producers, groups, an administrator, and a client that
//! sends garbage.

use crate::admin::Admin;
use crate::client::{Client, Role, Target};
use crate::consumer::Consumer;
use crate::garbage_client::GarbageClient;
use crate::life::User;
use crate::plan::Plan;
use crate::producer::Producer;
use crate::transactor::{LEDGER, Transactor};
use weir_protocol::rng::Rng;

/// The permanent topics, with their partition counts.
pub const TOPICS: [(&str, i32); 2] = [("line", 1), ("plant", 3)];

pub fn targets() -> Vec<Target> {
    let each =
        TOPICS.iter().flat_map(|(name, count)| (0..*count).map(|index| (name.to_string(), index)));
    each.collect()
}

pub fn clients(rng: &mut Rng, plan: &Plan) -> Vec<Client> {
    let mut roles = if plan.quiet { Vec::new() } else { usual(rng, plan) };
    let user = |index| User::new(format!("u{index}-"), plan.quiet);
    roles.extend((0..plan.users).map(|index| Role::User(Box::new(user(index)))));
    roles.into_iter().map(Client::new).collect()
}

fn usual(rng: &mut Rng, plan: &Plan) -> Vec<Role> {
    let targets = targets();
    let mut fixed: Vec<(String, i32)> =
        TOPICS.iter().map(|(name, count)| (name.to_string(), *count)).collect();
    fixed.extend((plan.transactors > 0).then(|| (LEDGER.into(), 1)));
    let (churn, trims) = (rng.percent(50), plan.retention);
    let mut admin = Admin::new(fixed, targets.clone(), churn, trims);
    if plan.users > 0 {
        // A gateway may be off for longer than Kafka's default.
        admin.configs.push(("retention.ms", "-1".into()));
    }
    let mut roles = vec![Role::Admin(admin)];
    for _ in 0..2 + rng.below(5) {
        let target = targets[rng.below(targets.len() as u64) as usize].clone();
        let (acks, idempotent) = match rng.below(10) {
            0 => (0, false),
            1 => (1, false),
            2..4 => (-1, false),
            _ => (-1, true),
        };
        let gives_up = rng.percent(20);
        roles.push(Role::Producer(Producer::new(target, acks, idempotent, gives_up)));
    }
    for group in ["dashboards", "alarms"].into_iter().take(rng.below(3) as usize) {
        for _ in 0..1 + rng.below(3) {
            roles.push(Role::Consumer(Consumer::new(group, targets.clone())));
        }
    }
    let transactors = (0..plan.transactors).map(|index| Transactor::new(index, plan.coordinated));
    roles.extend(transactors.map(Role::Transactor));
    if rng.percent(30) {
        roles.push(Role::GarbageClient(GarbageClient::default()));
    }
    roles
}
