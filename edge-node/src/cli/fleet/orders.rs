//! `weir fleet apply`, `orders`, `run` and `results`.

use super::centre::complete;
use super::{answers, asking};
use crate::cli::args::asking::{FormatArgs, LimitArgs};
use crate::cli::args::fleet::{ApplyArgs, Centre, OrderArgs, RunArgs, Selection, Verb};
use crate::cli::output::{Progress, confirm, plain, plain_lines, print_either, print_notice};
use crate::cli::{Failure, Outcome};
use crate::config::load_login;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write, stdout};
use std::path::Path;
use std::time::Duration;
use weir_admin::fleet::Filter;
use weir_admin::text::moment::format_time;
use weir_admin::text::units::format_seconds;
use weir_client::Client;
use weir_rollout::operator::{self, Approved, Content, Entry, Notice, Plan, Signer};
use weir_rollout::{Command, Reply};

pub const HALF_A_DAY: Duration = Duration::from_secs(12 * 3_600);

pub fn apply(centre: &Centre, args: &ApplyArgs) -> Outcome {
    let mut content = Content::of_change(args.intended);
    centre.gateway_config.iter().try_for_each(|path| content.add_config(path))?;
    args.queries.iter().try_for_each(|path| content.add_queries(path))?;
    args.release.iter().try_for_each(|path| content.add_release(path, args.rollback))?;
    for (key, path) in &args.file {
        content.add_file(key, Some(&**path).filter(|it| !it.as_os_str().is_empty()))?;
    }
    if !args.secret.is_empty() {
        let key = args.order.key.clone().unwrap_or_default();
        content.add_secrets(&args.secret, Approved::read(args.approved.as_deref(), &key)?)?;
    }
    if content.is_empty() {
        return Err(Failure::Usage(
            "give --config, --queries, --release, --file or --secret".into(),
        ));
    }
    let login = centre.login.as_deref().map(load_login).transpose().map_err(Failure::Usage)?;
    send(&centre.client_like(login)?, content, (&args.order, args.soak), centre.json)
}

pub fn run(centre: &Centre, args: &RunArgs) -> Outcome {
    let mirror = args.name.clone().or(centre.mirror.clone()).unwrap_or_default();
    let usage = |why: &str| Err(Failure::Usage(why.into()));
    let command = match (args.verb, &args.name, args.since) {
        (Verb::Logs | Verb::Devices | Verb::Last, ..) => return asking::run(centre, args),
        _ if args.silent || args.limits != LimitArgs::default() => {
            return usage("--silent and the limits apply only to questions");
        }
        (Verb::Verify, _, since) => Command::Verify { mirror, since_ms: since.map(|it| it.0) },
        (_, _, Some(_)) => return usage("--since applies only to verify, logs and last"),
        (Verb::Pause, ..) => Command::Pause { mirror },
        (Verb::Resume, ..) => Command::Resume { mirror },
        (Verb::Acknowledge, label, _) => Command::Acknowledge { label: label.clone() },
        (_, Some(_), _) => return usage("choose the sites with --site"),
        (Verb::Restart, ..) => Command::Restart,
        (Verb::Diagnostics, ..) => Command::Diagnostics,
    };
    let content = Content::of_command(command, args.expires.unwrap_or(HALF_A_DAY))?;
    send(&centre.client()?, content, (&args.order, None), centre.json)
}

pub fn results(
    centre: &Centre,
    (sites, serial): (&Selection, Option<u64>),
    format: &FormatArgs,
) -> Outcome {
    let client = centre.client()?;
    if let Some(serial) = serial
        && let Some(found) = complete(&client, operator::collect(&client, serial, &filter(sites)))?
    {
        return answers::print_all(found, centre.json, format);
    }
    let found = complete(&client, operator::results(&client, &filter(sites), serial))?;
    let mut text = String::from(if found.is_empty() { "no results\n" } else { "" });
    for it in &found {
        text += &format!("{}: order {}, {}\n", it.site, it.serial, plain(&it.command));
        text.extend(it.replies.iter().map(reply));
    }
    print_either(centre.json, &found, &text)
}

pub fn history(centre: &Centre, site: &str) -> Outcome {
    let client = centre.client()?;
    let entries = complete(&client, operator::history(&client, site))?;
    let text: String = entries.iter().map(entry).collect();
    print_either(centre.json, &entries, if text.is_empty() { "no orders\n" } else { &text })
}

fn entry(entry: &Entry) -> String {
    let Entry { serial, outcome, config, queries, release, .. } = entry;
    let author = entry.author.as_deref().filter(|it| !it.is_empty()).unwrap_or("unknown");
    let key = entry.key.as_deref().unwrap_or("no valid signature");
    let time = format_time(entry.sent_ms.max(0) as u64);
    let mut text = format!("Order {serial}: {}\n", plain(outcome));
    text += &format!("  sent {time} by {} ({key})\n", plain(author));
    let command = &entry.command.map(String::from);
    let files = &Some(entry.files.join("\n")).filter(|it| !it.is_empty());
    let parts = [("release", release), ("configuration", config), ("queries", queries)];
    for (name, part) in parts.into_iter().chain([("files", files), ("command", command)]) {
        let Some(part) = part else { continue };
        text += &format!("  {name}:{}\n", if part.trim().is_empty() { " none" } else { "" });
        text.extend(plain_lines(part).lines().map(|line| format!("    {line}\n")));
    }
    text + "\n"
}

fn send(
    client: &Client,
    mut content: Content,
    (args, soak): (&OrderArgs, Option<Duration>),
    json: bool,
) -> Outcome {
    let sites = chosen(&args.sites)?;
    // A reader that goes away, as `head` does, must not end a roll-out.
    let show = |text: &str| match json {
        true => print_notice(text),
        false => _ = stdout().write_all(text.as_bytes()),
    };
    let plan = complete(client, Plan::new(client, &sites, &args.waves, soak))?;
    let difference = plain_lines(&plan.describe(&content));
    let Some(key) = args.key.as_ref().filter(|_| !args.dry_run) else {
        return print_either(json, &serde_json::json!({ "plan": difference }), &difference);
    };
    let signer = signer(key)?;
    show(&difference);
    if !args.yes {
        confirm("Send this order", "nothing was sent")?;
    }
    let mut progress = Progress::new("uploaded", content.release_bytes());
    complete(client, content.upload(client, &mut move |bytes| progress.add(bytes)))?;
    let mut notify = |notice: Notice<'_>| match notice {
        Notice::Site(site) => {
            let colon = if site.why.is_empty() { "" } else { ": " };
            show(&format!("{}: {}{colon}{}\n", site.site, site.state, plain(&site.why)));
            site.replies.iter().filter(|_| !json).for_each(|it| show(&reply(it)));
        }
        Notice::Soaking(time) => {
            show(&format!("The next wave starts in {}.\n", format_seconds(time.as_secs())));
        }
    };
    let timeout = (!args.no_wait).then_some(args.timeout.unwrap_or(HALF_A_DAY));
    let summary =
        complete(client, plan.sign(&content, &signer)?.run(client, timeout, &mut notify))?;
    let mut states = BTreeMap::new();
    summary.sites.iter().for_each(|site| *states.entry(site.state).or_insert(0) += 1);
    let states: Vec<_> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    print_either(json, &summary, &format!("Order {}: {}\n", summary.serial, states.join(", ")))?;
    summary
        .error
        .map_or(Ok(()), |why| Err(format!("order {}: {}", summary.serial, plain(&why)).into()))
}

pub fn signer(key: &Path) -> Result<Signer, Failure> {
    let unreadable = |error| Failure::Usage(format!("cannot read {}: {error}", key.display()));
    let mut start = Vec::new();
    File::open(key).and_then(|it| it.take(100).read_to_end(&mut start)).map_err(unreadable)?;
    if start.starts_with(b"-----") && start.contains(&b'\r') {
        let key = key.display();
        let why = format!("{key} has Windows line ends, which OpenSSH rejects: run dos2unix on it");
        return Err(Failure::Usage(why));
    }
    Ok(Signer::File(key.into()))
}

/// Nothing goes to all sites unless the operator says so.
pub fn chosen(sites: &Selection) -> Result<Filter, Failure> {
    if sites.site.is_empty() && sites.label.is_empty() {
        let why = "choose the sites with --site or --label; --site '*' is all of them";
        return Err(Failure::Usage(why.into()));
    }
    Ok(filter(sites))
}

fn filter(sites: &Selection) -> Filter {
    Filter { labels: sites.label.clone(), names: sites.site.clone(), only_problems: false }
}

fn reply(reply: &Reply) -> String {
    let failed = if reply.ok { "" } else { "failed: " };
    let line = format!("  gateway {}: {failed}{}\n", reply.gateway, plain(&reply.message));
    // A verification that agrees has nothing to add to its message.
    match reply.details.is_null() || reply.details["agrees"] == true {
        true => line,
        false => line + &plain_lines(&format!("{:#}\n", reply.details)),
    }
}
