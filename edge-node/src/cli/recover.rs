//! `weir cluster recover`: makes the last gateway of a site a site of its own.

use super::args::cluster::RecoverArgs;
use super::log::LogFile;
use super::output::{listed, print_folded, print_json};
use super::{Failure, Outcome};
use crate::storage;
use weir_admin::text::{abridged, counted};
use weir_core::node::{Copy, Survey, recover, survey};
use weir_log::inspect::{geometry, read_only};
use weir_protocol::types::NodeId;

pub fn command(args: &RecoverArgs) -> Outcome {
    let path = args.log.clone().unwrap_or_else(|| args.data.join("flash.log"));
    if !args.data.is_dir() {
        return Err(Failure::Failed(format!("there is no directory {}", args.data.display())));
    }
    let log = LogFile::at(path, args.yes)?;
    let explain = |error| storage::explain_open_error(&error, &log.path);
    let read = &mut |at, len| log.read(at, len);
    let node = NodeId(geometry(read).map_err(explain)?.node);
    let found = read_only(read, |perform| survey(log.bytes, node, perform)).map_err(explain)?;
    if found.others.is_empty() {
        let text = format!("gateway {} is a site of its own already: just start it\n", node.0);
        return if args.json { report(node, &found, false) } else { print_folded(&text) };
    }
    if !found.is_broker {
        return Err(Failure::Failed(format!(
            "gateway {} is a witness, and has no topics: recover one that stored them",
            node.0
        )));
    }
    if args.yes {
        // First the mark, so that the new site never starts without announcing itself.
        storage::mark_restored(&args.data)?;
        recover(log.bytes, node, storage::random()?, &mut |io| log.perform(io)).map_err(explain)?;
    }
    match args.json {
        true => report(node, &found, args.yes)?,
        false => print_folded(&describe(node, &found, args.yes))?,
    }
    match args.yes {
        true => Ok(()),
        false => Err(Failure::Failed(
            "nothing was changed. If the other gateways are gone for good, repeat this with --yes"
                .into(),
        )),
    }
}

fn topics(found: &Survey, copy: Copy) -> Vec<String> {
    found.topics.iter().filter(|it| it.1 == copy).map(|it| it.0.clone()).collect()
}

fn report(node: NodeId, found: &Survey, is_done: bool) -> Outcome {
    print_json(&serde_json::json!({
        "node": node.0, "recovered": is_done, "others": found.others,
        "complete": topics(found, Copy::Complete), "stale": topics(found, Copy::Stale),
        "missing": topics(found, Copy::Missing),
    }))
}

fn describe(NodeId(node): NodeId, found: &Survey, is_done: bool) -> String {
    let verb = if is_done { "continues" } else { "would continue" };
    let others = if found.others.len() == 1 { "gateway" } else { "gateways" };
    let mut text = format!("gateway {node} {verb} without {others} {}\n", listed(&found.others));
    for (copy, meaning) in [
        (Copy::Complete, "complete when it last heard from them"),
        (Copy::Stale, "behind, so their newest records may be lost"),
        (Copy::Missing, "with partitions that it has no copy of, which start empty"),
    ] {
        let names = topics(found, copy);
        if !names.is_empty() {
            text += &format!("{} {meaning}: {}\n", counted(names.len(), "topic"), abridged(&names));
        }
    }
    text += "Whatever the others have stored or changed since then is lost. Open transactions are \
             aborted, and consumers and mirrors are notified, as after a restore.\n";
    if is_done {
        text += "Start it with its configuration unchanged. The others must start with empty data \
                 directories, and the site then grows again by itself.\n";
    }
    text
}
