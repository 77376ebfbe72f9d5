//! `weir cluster`: manages a site's gateways, partition leaders, replicas and quorum.

use super::args::KafkaTarget;
use super::args::cluster::{Cluster, NodeArgs, Quorum};
use super::connect::block_on;
use super::output::{
    Table, confirm, lines, listed, print, print_done, print_folded, print_json, print_notice,
    print_notice_folded,
};
use super::{Failure, Outcome};
use std::io::{IsTerminal, stderr};
use std::time::Duration;
use weir_admin::cluster::{self, Gateway};
use weir_admin::level::{self, SiteDescription};
use weir_admin::partitions::{self, Election, PartitionResult, Reassignment};
use weir_admin::quorum::{self, Member};
use weir_admin::removal::{self, Left};
use weir_admin::text::counted;

pub fn command(command: &Cluster) -> Outcome {
    match command {
        Cluster::Status { raise_level: true, yes, target } => raise_level(*yes, target),
        Cluster::Status { target, .. } => status(target),
        Cluster::Invite(args) => super::site::invite(args),
        Cluster::Join(args) => super::site::join(args),
        Cluster::Sync(args) => super::site::sync(args),
        Cluster::Drain { node, cancel: true, target, .. } => {
            target.run(cluster::set_draining(&target.client()?, *node, false))?;
            print_gateway(target, "in service again", *node, "")
        }
        Cluster::Drain { node, timeout, target, .. } => {
            drain(*node, Duration::from_secs((*timeout).min(86_400)), target)
        }
        Cluster::Remove { node, cancel: true, target } => {
            target.run(removal::set_leaving(&target.client()?, *node, false))?;
            print_gateway(target, "in service again", *node, "")
        }
        Cluster::Remove { node, target, .. } => remove(*node, target),
        Cluster::Recover(args) => super::recover::command(args),
        Cluster::Elect { partitions, unclean, target } => elect(partitions, *unclean, target),
        Cluster::Reassign { partitions, target, .. } if partitions.is_empty() => {
            list_reassignments(target)
        }
        Cluster::Reassign { partitions, cancel: true, target, .. } => {
            let results =
                target.run(partitions::cancel_reassignment(&target.client()?, partitions))?;
            print_results(target, &results, "returned to the previous replicas", "reassigned")
        }
        Cluster::Reassign { partitions, auto: true, target, .. } => {
            target.run(partitions::place_automatically(&target.client()?, partitions))?;
            print_done("the site now places", partitions, target.json)
        }
        Cluster::Reassign { to, .. } if to.is_empty() => Err(Failure::Usage(
            "specify the new replicas, such as --to 1,2,3, or use --cancel".into(),
        )),
        Cluster::Reassign { partitions, to, target, .. } => {
            let results = target.run(partitions::reassign(&target.client()?, partitions, to))?;
            print_results(target, &results, "being reassigned", "reassigned")
        }
        Cluster::Quorum(Quorum::Status(target)) => quorum_status(target),
        Cluster::Quorum(Quorum::Add { node, timeout, target }) => {
            let timeout = Duration::from_secs((*timeout).min(3_600));
            let quorum = target.run(quorum::add_voter(&target.client()?, *node, timeout))?;
            print_gateway(target, "a voter now", *node, &format!("; {}", quorum.strength()))
        }
        Cluster::Quorum(Quorum::Remove(NodeArgs { node, target })) => {
            let quorum = target.run(quorum::remove_voter(&target.client()?, *node))?;
            print_gateway(target, "no voter any more", *node, &format!("; {}", quorum.strength()))
        }
    }
}

fn status(target: &KafkaTarget) -> Outcome {
    print_site(&target.run(level::describe(&target.client()?))?, target.json)
}

fn raise_level(is_confirmed: bool, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let mut site = target.run(level::describe(&client))?;
    if let Some(next) = site.level().next()? {
        print_notice_folded(&format!(
            "Raising the cluster to level {next} cannot be undone: releases that do not support it \
             can no longer join the site or open its logs.\n"
        ));
        if !is_confirmed {
            confirm("Raise the level", "nothing was changed")?;
        }
        target.run(level::raise(&client, site.level()))?;
        site = target.run(level::describe(&client))?;
    }
    print_site(&site, target.json)
}

fn print_site(site: &SiteDescription, json: bool) -> Outcome {
    if json {
        return print_json(site);
    }
    let status = site.status();
    print(&format!(
        "cluster {}, controller {}; {}\n\n",
        status.cluster_id,
        status.quorum.leader,
        status.strength()
    ))?;
    let mut table = Table::new(&[
        "NODE", "ADDRESS", "RACK", "STATE", "QUORUM", "LAG", "REPLICAS", "LEADS", "BEHIND",
    ]);
    for gateway in &status.gateways {
        let lag = status.member(gateway).map_or("-".into(), |member| member.lag.to_string());
        let address = if gateway.broker { &gateway.address } else { "-" };
        let Gateway { node, replicas, leads, behind, .. } = gateway;
        let rack = gateway.rack.as_deref().unwrap_or("-");
        let (state, role) = (gateway.state(), status.role(gateway));
        table.row(&[node, &address, &rack, &state, &role, &lag, replicas, leads, behind]);
    }
    table.print()?;
    print_folded(&format!("\n{}\n", lines(&site.level().summary())))?;
    let mut table = Table::new(&["NODE", "VERSION", "SUPPORTS"]);
    for Gateway { node, .. } in &status.gateways {
        let (version, level) = site.level().release(*node);
        let level = level.map_or("unknown".into(), |level| format!("level {level}"));
        table.row(&[node, &version.unwrap_or("unknown"), &level]);
    }
    table.print()?;
    match &status.warnings()[..] {
        [] => Ok(()),
        warnings => print(&format!("\n{}", lines(warnings))),
    }
}

fn drain(node: i32, timeout: Duration, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let mut has_started = false;
    let progress = |left: Option<usize>| {
        has_started = true;
        if let Some(left) = left.filter(|_| stderr().is_terminal()) {
            print_notice(&format!("gateway {node} still leads {}\n", counted(left, "partition")));
        }
    };
    match block_on(cluster::drain(&client, node, timeout, progress))? {
        Some(drained) => drained.map_err(|error| target.failure(error))?,
        None if has_started => {
            return Err(Failure::Failed(format!(
                "interrupted: gateway {node} keeps draining and handing over its partitions. To \
                 stop that, run `weir cluster drain {node} --cancel`"
            )));
        }
        None => return Err(Failure::interrupted()),
    }
    print_gateway(target, "drained", node, "; it leads no partitions and can be stopped")
}

fn remove(node: i32, target: &KafkaTarget) -> Outcome {
    let client = target.client()?;
    let progress = |Left { replicas, votes, has_unmerged }| {
        let left = match (has_unmerged, votes) {
            (true, _) => "MQTT messages to merge".into(),
            (_, true) => format!("{} and a vote", counted(replicas, "replica")),
            _ => counted(replicas, "replica"),
        };
        if !target.json {
            print_notice(&format!("gateway {node} still has {left}\n"));
        }
    };
    let is_running = match block_on(removal::remove(&client, node, None, progress))? {
        Some(removed) => removed.map_err(|error| target.failure(error))?,
        None => {
            return Err(Failure::Failed(format!(
                "interrupted: the site goes on removing gateway {node}. To stop that, run `weir \
                 cluster remove {node} --cancel`"
            )));
        }
    };
    let details = match is_running {
        true => "; it holds nothing, and can be switched off. Empty it before it starts again",
        false => {
            "; it was offline. If it has served devices alone, their readings reach the site only \
             if you reconnect it. Otherwise, empty it before it starts again"
        }
    };
    print_gateway(target, "removed", node, details)
}

fn elect(names: &[String], unclean: bool, target: &KafkaTarget) -> Outcome {
    let election = if unclean { Election::Unclean } else { Election::Preferred };
    let results = target.run(partitions::elect(&target.client()?, names, election))?;
    if results.is_empty() && !target.json {
        return print("nothing to elect: the preferred replicas are already leaders\n");
    }
    print_results(target, &results, "led by the preferred replica", "elected")
}

fn list_reassignments(target: &KafkaTarget) -> Outcome {
    let moving = target.run(partitions::reassignments(&target.client()?))?;
    let nodes = |nodes: &[i32]| if nodes.is_empty() { "-".into() } else { listed(nodes) };
    let mut table = Table::new(&["TOPIC", "PARTITION", "REPLICAS", "ADDING", "REMOVING"]);
    for Reassignment { topic, partition, replicas, adding, removing } in &moving {
        table.row(&[topic, partition, &nodes(replicas), &nodes(adding), &nodes(removing)]);
    }
    table.print_list(target.json, &moving, "no reassignments in progress\n")
}

fn quorum_status(target: &KafkaTarget) -> Outcome {
    let quorum = target.run(quorum::describe(&target.client()?))?;
    if target.json {
        return print_json(&quorum);
    }
    print_folded(&format!(
        "{}; leader {} in epoch {}, committed up to {}\n\n",
        quorum.strength(),
        quorum.leader,
        quorum.leader_epoch,
        quorum.high_watermark
    ))?;
    let mut table = Table::new(&["NODE", "ROLE", "LOG END", "LAG", "HEARD", "DIRECTORY"]);
    for member in &quorum.members {
        let Member { node, log_end, lag, directory, .. } = member;
        let end = if *log_end < 0 { "-".into() } else { log_end.to_string() };
        let heard = member.heard_ms.map_or("-".into(), |ms| format!("{ms} ms ago"));
        table.row(&[node, &quorum.role(member), &end, lag, &heard, directory]);
    }
    table.print()
}

/// Reports the new state of a gateway. `state` is also the value of `done` in the JSON output, so
/// its wording must not change.
fn print_gateway(target: &KafkaTarget, state: &str, node: i32, details: &str) -> Outcome {
    match target.json {
        true => print_json(&serde_json::json!({ "node": node, "done": state })),
        false => print_folded(&format!("gateway {node}: {state}{details}\n")),
    }
}

/// Prints the result for each partition, and fails if any of them has an error.
fn print_results(
    target: &KafkaTarget,
    results: &[PartitionResult],
    done: &str,
    verb: &str,
) -> Outcome {
    let failed = results.iter().filter(|result| result.error.is_some()).count();
    if target.json {
        print_json(&results)?;
    } else {
        let succeeded = results.len() - failed;
        if succeeded > 0 {
            print(&format!("{} {done}\n", counted(succeeded, "partition")))?;
        }
        print_folded(&lines(&partitions::failures(results)))?;
    }
    match failed {
        0 => Ok(()),
        count => Err(Failure::Failed(format!("{} not {verb}", counted(count, "partition")))),
    }
}
