//! `weir cluster invite`, `join` and `sync`, and `weir reload`: form a site and change settings.

use super::args::HttpTarget;
use super::args::cluster::{InviteArgs, JoinArgs, SyncArgs};
use super::http::parse;
use super::output::{
    Table, confirm, listed, plain, print, print_either, print_json, print_notice_folded,
};
use super::{Failure, Outcome};
use crate::gateway::reload::Reloaded;
use crate::gateway::site::{Comparison, Invited, Joined};
use crate::status::Difference;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use weir_admin::text::units::format_seconds;
use weir_net::http::{Method, Request};

/// The time allowed for a gateway to restart, or to reload, which waits for its mirrors.
const WAIT_MAX: Duration = Duration::from_secs(180);
const POLL_EVERY: Duration = Duration::from_millis(250);

pub fn invite(args: &InviteArgs) -> Outcome {
    let seconds = args.valid_for.as_secs();
    let mut fields = vec![("valid_seconds", seconds.to_string())];
    fields
        .extend([("witness", args.witness), ("tls", args.tls)].map(|it| (it.0, it.1.to_string())));
    fields.extend(args.replace.map(|id| ("replace", id.to_string())));
    fields.extend(args.advertise.clone().map(|host| ("advertise", host)));
    let invited: Invited = post(&args.target, "/api/v1/site/invite", &fields)?;
    if invited.restarts {
        let address = plain(&invited.address);
        print_notice_folded(&format!("This gateway restarts, to take in others at {address}.\n"));
        wait_until_ready(&args.target)?;
    }
    let layout = match (args.replace, invited.gateways, args.witness) {
        (Some(id), ..) => format!("It takes the place of gateway {id}, and copies its data."),
        (_, ..=2, _) => "With two gateways, the site survives the loss of the new one, but needs \
                         this one. A third gateway, or a witness (--witness), ends that."
            .into(),
        (_, 3, true) => "With a witness, the site survives the loss of any one gateway.".into(),
        (_, 3, false) => "With three gateways, the site survives the loss of any one.".into(),
        _ => "It serves clients, and is the spare for a gateway that fails.".into(),
    };
    let time = format_seconds(seconds);
    if !args.target.json {
        print_notice_folded(&format!(
            "Within {time}, run `weir cluster join TOKEN` on the new gateway, or put join=TOKEN in \
             its card's gateway.conf. {layout} The token works once; keep it secret until then:\n"
        ));
    }
    print_either(args.target.json, &invited, &format!("{}\n", invited.token))
}

pub fn join(args: &JoinArgs) -> Outcome {
    let fields = [("token", args.token.concat()), ("erase", args.erase.to_string())];
    let joined: Joined = post(&args.target, "/api/v1/site/join", &fields)?;
    let Joined { node, address } = &joined;
    print_notice_folded(&format!("This gateway restarts as gateway {node}, at {address}.\n"));
    wait_until_ready(&args.target)?;
    let text = format!("gateway {node} has joined; `weir cluster status` shows the site\n");
    print_either(args.target.json, &joined, &text)
}

pub fn reload(target: &HttpTarget) -> Outcome {
    let reloaded: Reloaded = post(target, "/api/v1/site/reload", &[("keys", "true".into())])?;
    let Reloaded { summary, changed, pending, overridden, warnings } = &reloaded;
    let mut text = format!("{}\n", plain(summary));
    for (state, keys) in
        [("changed", changed), ("needs a restart", pending), ("overridden", overridden)]
    {
        text.extend(keys.iter().map(|key| format!("  {state}: {}\n", plain(key))));
    }
    text.extend(warnings.iter().map(|warning| format!("warning: {}\n", plain(warning))));
    print_either(target.json, &reloaded, &text)
}

pub fn sync(args: &SyncArgs) -> Outcome {
    let target = &args.target;
    let comparison = compare(target)?;
    let mut nodes: Vec<i32> = comparison.differences.iter().map(|it| it.node).collect();
    nodes.dedup();
    if !nodes.is_empty() {
        if !target.json {
            print_differences(&comparison)?;
        }
        if !args.yes {
            let action = "Give them this gateway's settings, and restart them in turn if necessary";
            confirm(action, "nothing was changed")?;
        }
    }
    nodes.iter().try_for_each(|node| sync_one(target, *node))?;
    if target.json {
        print_json(&comparison)?;
    }
    match &comparison.unknown[..] {
        [] if target.json => Ok(()),
        [] => print(&format!("all gateways have the settings of gateway {}\n", comparison.node)),
        ids => Err(Failure::Failed(format!(
            "the settings of gateway {} are unknown, because it is offline or runs an older \
             release. Repeat this command later",
            listed(ids)
        ))),
    }
}

/// Gateways that have just connected need a moment to describe themselves.
fn compare(target: &HttpTarget) -> Result<Comparison, Failure> {
    let started = Instant::now();
    loop {
        std::thread::sleep(POLL_EVERY);
        let comparison: Comparison = target.get("/api/v1/site/differences")?;
        if comparison.unknown.is_empty() || started.elapsed() > Duration::from_secs(5) {
            return Ok(comparison);
        }
    }
}

fn print_differences(comparison: &Comparison) -> Outcome {
    let mut table = Table::new(&["GATEWAY", "SETTING", "ITS VALUE", "VALUE HERE"]);
    let shown = |value: &str| if value.is_empty() { "-".into() } else { plain(value) };
    for Difference { node, key, here, there } in &comparison.differences {
        table.row(&[node, &plain(key), &shown(there), &shown(here)]);
    }
    table.print()
}

/// Returns once the gateway is back with the new settings, so that only one is away at a time.
fn sync_one(target: &HttpTarget, node: i32) -> Outcome {
    let done: serde_json::Value = post(target, &format!("/api/v1/gateways/{node}/sync"), &[])?;
    if done["restarts"] == true {
        print_notice_folded(&format!("Gateway {node} restarts.\n"));
    }
    let is_in_line = || {
        let Comparison { differences, unknown, .. } = compare(target).ok()?;
        let offline = target.status().ok()?["gateways_offline"].as_array()?.contains(&node.into());
        Some(!offline && !unknown.contains(&node) && differences.iter().all(|it| it.node != node))
    };
    wait(|| is_in_line() == Some(true))
        .ok_or_else(|| Failure::Failed(format!("gateway {node} still differs: see its journal")))
}

/// A gateway that rejects this client is up, and has the site's users.
fn wait_until_ready(target: &HttpTarget) -> Outcome {
    let is_ready = || match target.send_empty(Method::GET, "/readyz?site") {
        Ok(response) => matches!(response.status.as_u16(), 200 | 401 | 403),
        Err(failure) => super::http::is_untrusted(&failure),
    };
    let message = "the gateway is not ready yet: `weir status` says what it waits for";
    wait(is_ready).ok_or_else(|| Failure::Failed(message.into()))
}

fn wait(is_done: impl Fn() -> bool) -> Option<()> {
    let started = Instant::now();
    while !is_done() {
        (started.elapsed() < WAIT_MAX).then(|| std::thread::sleep(POLL_EVERY))?;
    }
    Some(())
}

fn post<T: DeserializeOwned>(
    target: &HttpTarget,
    path: &str,
    fields: &[(&str, String)],
) -> Result<T, Failure> {
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let request = Request::new(Method::POST, path).body("application/x-www-form-urlencoded", body);
    parse(&target.body_of(request, WAIT_MAX)?)
}
