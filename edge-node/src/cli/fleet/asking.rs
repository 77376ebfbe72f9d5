//! `weir fleet sql`, `pull` and `cancel`, and the questions of `weir fleet run`.

use super::answers;
use super::centre::complete;
use super::orders::{HALF_A_DAY, chosen, signer};
use crate::cli::args::asking::{AskArgs, CancelArgs, FormatArgs, LimitArgs, PullArgs, SqlArgs};
use crate::cli::args::fleet::{Centre, RunArgs, Selection, Verb};
use crate::cli::output::{ProgressLine, plain, print_either, print_notice_folded};
use crate::cli::{Failure, Outcome};
use std::time::Duration;
use weir_admin::readings::latest;
use weir_admin::text::counted;
use weir_admin::text::moment::Moment;
use weir_rollout::operator::{self, Asking, Progress};
use weir_rollout::{Extract, Limits, Question, Subject};

const LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// A metered site looks for orders every 25 minutes.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub fn sql(centre: &Centre, SqlArgs { statement, format, ask: args }: &SqlArgs) -> Outcome {
    let text = if statement == "-" { super::read_text("-".as_ref())? } else { statement.clone() };
    ask(centre, Subject::Sql(text.trim_start_matches('\u{feff}').into()), args, format)
}

pub fn pull(centre: &Centre, args: &PullArgs) -> Outcome {
    let extract = Extract {
        topic: args.topic.trim().into(),
        since_ms: args.since.0,
        until_ms: args.until.unwrap_or_else(Moment::now).0,
        sensors: args.sensor.clone(),
    };
    let subject = if args.dry_run { Subject::Estimate(extract) } else { Subject::Pull(extract) };
    ask(centre, subject, &args.ask, &FormatArgs::default())
}

pub fn cancel(centre: &Centre, CancelArgs { serial, key, no_wait }: &CancelArgs) -> Outcome {
    let client = centre.client()?;
    let site = complete(&client, operator::asked_sites(&client, *serial))?;
    let args = AskArgs {
        key: key.clone(),
        sites: Selection { label: Vec::new(), site },
        expires: None,
        timeout: None,
        no_wait: *no_wait,
        yes: true,
        limits: LimitArgs::default(),
    };
    ask(centre, Subject::Cancel(*serial), &args, &FormatArgs::default())
}

pub fn run(centre: &Centre, args: &RunArgs) -> Outcome {
    let (since_ms, order) = (args.since.map(|it| it.0), &args.order);
    let usage = |why: &str| Err(Failure::Usage(why.into()));
    let subject = match (args.verb, args.name.clone()) {
        (Verb::Last, filter) => Subject::Last(latest::Request {
            filters: filter.into_iter().collect(),
            since_ms,
            is_silent: args.silent,
            is_complete: centre.json,
            ..latest::Request::default()
        }),
        _ if args.silent => return usage("--silent applies only to last"),
        (Verb::Logs, None) => Subject::Logs { since_ms },
        (Verb::Logs, Some(_)) => return usage("choose the sites with --site"),
        _ if since_ms.is_some() => return usage("--since applies only to verify, logs and last"),
        (_, search) => Subject::Devices { search: search.unwrap_or_default() },
    };
    let Some(key) = order.key.clone().filter(|_| !order.dry_run) else {
        return usage("a question changes nothing, so it has no --dry-run");
    };
    let args = AskArgs {
        key,
        sites: order.sites.clone(),
        expires: args.expires,
        timeout: order.timeout,
        no_wait: order.no_wait,
        yes: true,
        limits: args.limits,
    };
    ask(centre, subject, &args, &FormatArgs::default())
}

fn ask(centre: &Centre, subject: Subject, args: &AskArgs, format: &FormatArgs) -> Outcome {
    let timeout = if matches!(subject, Subject::Pull(_)) { HALF_A_DAY } else { TIMEOUT };
    let mut question = Question::new(subject);
    let (LimitArgs { max_rows, max_bytes, max_time }, usual) = (args.limits, question.limits);
    question.limits = Limits {
        rows: max_rows.unwrap_or(usual.rows),
        bytes: max_bytes.unwrap_or(usual.bytes),
        work_ms: max_time.map_or(usual.work_ms, |it| it.as_millis() as u64),
    };
    question.check().map_err(Failure::Usage)?;
    let asking = Asking {
        question,
        sites: chosen(&args.sites)?,
        signer: &signer(&args.key)?,
        lifetime: args.expires.unwrap_or(LIFETIME),
        timeout: (!args.no_wait).then_some(args.timeout.unwrap_or(timeout)),
    };
    let (mut line, mut has_started) = (ProgressLine::new(Duration::ZERO), args.no_wait);
    let mut notify = |progress: &Progress| {
        if !std::mem::replace(&mut has_started, true) {
            let (serial, sites) = (progress.serial, counted(progress.sites, "site"));
            print_notice_folded(&format!(
                "Question {serial} goes to {sites}. `weir fleet results {serial}` also shows the \
                 answers later.\n"
            ));
        }
        line.show(|| describe(progress));
    };
    let client = centre.client()?;
    let found = complete(&client, operator::ask(&client, asking, &mut notify));
    line.clear();
    let found = found?;
    if !args.no_wait {
        return answers::print_all(found, centre.json, format);
    }
    let serial = found.serial;
    let text =
        format!("Question {serial} is sent. `weir fleet results {serial}` shows the answers.\n");
    print_either(centre.json, &serde_json::json!({ "serial": serial, "sites": found.all }), &text)?;
    answers::verdict(serial, found.all.iter().filter(|it| !it.waiting))
}

fn describe(Progress { sites, answered, records, waits_for, .. }: &Progress) -> String {
    let mut text = format!("\x1b[K{answered} of {} answered", counted(*sites, "site"));
    if *records > 0 {
        text += &format!(", {} copied", counted(*records as usize, "record"));
    }
    text.extend(waits_for.iter().map(|it| format!(", waiting for mirror {:.30}", plain(it))));
    text
}
