//! `weir fleet apply`, `weir fleet run` and `weir fleet results`.

use super::centre::complete;
use crate::cli::args::fleet::{ApplyArgs, Centre, OrderArgs, RunArgs, Selection, Verb};
use crate::cli::output::{Progress, confirm, plain, plain_lines, print_either, print_notice};
use crate::cli::{Failure, Outcome};
use crate::config::load_login;
use std::collections::BTreeMap;
use std::io::{Write, stdout};
use weir_admin::fleet::Filter;
use weir_client::Client;
use weir_rollout::operator::{self, Content, Plan, SiteResult};
use weir_rollout::{Command, Reply};

pub fn apply(centre: &Centre, args: &ApplyArgs) -> Outcome {
    let mut content = Content::default();
    centre.gateway_config.iter().try_for_each(|path| content.add_config(path))?;
    args.queries.iter().try_for_each(|path| content.add_queries(path))?;
    args.release.iter().try_for_each(|path| content.add_release(path, args.rollback))?;
    if content.is_empty() {
        return Err(Failure::Usage("give --config, --queries or --release".into()));
    }
    let login = centre.login.as_deref().map(load_login).transpose().map_err(Failure::Usage)?;
    send(&centre.client_like(login)?, content, &args.order, centre.json)
}

pub fn run(centre: &Centre, args: &RunArgs) -> Outcome {
    let mirror = args.name.clone().or(centre.mirror.clone()).unwrap_or_default();
    let command = match (args.verb, &args.name, args.since) {
        (Verb::Verify, _, since) => Command::Verify { mirror, since_ms: since.map(|it| it.0) },
        (_, _, Some(_)) => return Err(Failure::Usage("--since applies only to verify".into())),
        (Verb::Pause, ..) => Command::Pause { mirror },
        (Verb::Resume, ..) => Command::Resume { mirror },
        (Verb::Acknowledge, label, _) => Command::Acknowledge { label: label.clone() },
        (_, Some(_), _) => return Err(Failure::Usage("choose the sites with --site".into())),
        (Verb::Restart, ..) => Command::Restart,
        (Verb::Diagnostics, ..) => Command::Diagnostics,
    };
    send(&centre.client()?, Content::of_command(command, args.expires)?, &args.order, centre.json)
}

pub fn results(centre: &Centre, sites: &Selection, serial: Option<u64>) -> Outcome {
    let client = centre.client()?;
    let found = complete(&client, operator::results(&client, &filter(sites), serial))?;
    let mut text = String::from(if found.is_empty() { "no results\n" } else { "" });
    for it in &found {
        text += &format!("{}: order {}, {}\n", it.site, it.serial, plain(&it.command));
        text.extend(it.replies.iter().map(reply));
    }
    print_either(centre.json, &found, &text)
}

fn send(client: &Client, mut content: Content, args: &OrderArgs, json: bool) -> Outcome {
    if args.sites.site.is_empty() && args.sites.label.is_empty() {
        let why = "choose the sites with --site or --label; --site '*' is all of them";
        return Err(Failure::Usage(why.into()));
    }
    // A reader that goes away, as `head` does, must not end a roll-out.
    let show = |text: &str| match json {
        true => print_notice(text),
        false => _ = stdout().write_all(text.as_bytes()),
    };
    let plan = complete(client, Plan::new(client, &filter(&args.sites), &args.waves))?;
    let difference = plain_lines(&plan.describe(&content));
    let Some(key) = args.key.as_ref().filter(|_| !args.dry_run) else {
        return print_either(json, &serde_json::json!({ "plan": difference }), &difference);
    };
    let unreadable = |error| Failure::Usage(format!("cannot read {}: {error}", key.display()));
    std::fs::File::open(key).map_err(unreadable)?;
    show(&difference);
    if !args.yes {
        confirm("Send this order", "nothing was sent")?;
    }
    let mut progress = Progress::new("uploaded", content.release_bytes());
    complete(client, content.upload(client, &mut move |bytes| progress.add(bytes)))?;
    let mut notify = |site: &SiteResult| {
        let colon = if site.why.is_empty() { "" } else { ": " };
        show(&format!("{}: {}{colon}{}\n", site.site, site.state, plain(&site.why)));
        site.replies.iter().filter(|_| !json).for_each(|it| show(&reply(it)));
    };
    let timeout = (!args.no_wait).then_some(args.timeout);
    let summary = complete(client, plan.sign(&content, key)?.run(client, timeout, &mut notify))?;
    let mut states = BTreeMap::new();
    summary.sites.iter().for_each(|site| *states.entry(site.state).or_insert(0) += 1);
    let states: Vec<_> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    print_either(json, &summary, &format!("Order {}: {}\n", summary.serial, states.join(", ")))?;
    summary.error.map_or(Ok(()), |why| Err(format!("order {}: {why}", summary.serial).into()))
}

fn filter(sites: &Selection) -> Filter {
    Filter { labels: sites.label.clone(), names: sites.site.clone(), only_problems: false }
}

fn reply(reply: &Reply) -> String {
    let failed = if reply.ok { "" } else { "failed: " };
    let line = format!("  gateway {}: {failed}{}\n", reply.gateway, plain(&reply.message));
    match reply.details.is_null() {
        true => line,
        false => line + &plain_lines(&format!("{:#}\n", reply.details)),
    }
}
