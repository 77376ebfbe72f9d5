//! `weir fleet`: the sites of a fleet, as their central cluster sees them.

mod acls;
mod answers;
mod asking;
mod centre;
mod enrolment;
mod list;
mod orders;
mod serve;

use super::args::fleet::{Centre, Fleet, FleetArgs, Names};
use super::output::{lines, plain, print, print_done, print_json, print_notice_folded};
use super::{Failure, Outcome};
use centre::complete;
use std::path::Path;
use weir_admin::fleet::{self, Filter, Initialized};
use weir_admin::text::counted;

/// The limit for a list of names.
const NAMES_BYTES_MAX: u64 = 16 << 20;

pub fn command(args: &FleetArgs) -> Outcome {
    let FleetArgs { command, filter, centre } = args;
    let (labels, names) = (filter.sites.label.clone(), filter.sites.site.clone());
    let (next_ca, next_password) = (filter.next_ca.as_deref(), filter.next_password);
    let mut filter = Filter { labels, names, only_problems: filter.problems };
    let is_filtered = !filter.labels.is_empty() || !filter.names.is_empty() || filter.only_problems;
    match command {
        None => list::list(centre, &filter, (next_ca, next_password)),
        Some(Fleet::List(more)) => {
            filter.labels.extend_from_slice(&more.sites.label);
            filter.names.extend_from_slice(&more.sites.site);
            filter.only_problems |= more.problems;
            let next = (more.next_ca.as_deref().or(next_ca), more.next_password || next_password);
            list::list(centre, &filter, next)
        }
        Some(_) if is_filtered => Err(Failure::Usage(
            "--label, --site and --problems before a command apply only to `weir fleet list`"
                .into(),
        )),
        Some(Fleet::Show { name }) => list::show(centre, name.trim()),
        Some(Fleet::Expect(names)) => expect(centre, names),
        Some(Fleet::Forget { names, invalid }) => forget(centre, names, *invalid),
        Some(Fleet::Init { dry_run }) => init(centre, *dry_run),
        Some(Fleet::Acls(args)) => acls::command(centre, args),
        Some(Fleet::Apply(args)) => orders::apply(centre, args),
        Some(Fleet::Orders { name }) => orders::history(centre, name.trim()),
        Some(Fleet::Approve(args)) => enrolment::approve(centre, args),
        Some(Fleet::Renew(args)) => enrolment::renew(centre, args),
        Some(Fleet::Keys { file }) => enrolment::keys(centre, file),
        Some(Fleet::Run(args)) => orders::run(centre, args),
        Some(Fleet::Sql(args)) => asking::sql(centre, args),
        Some(Fleet::Pull(args)) => asking::pull(centre, args),
        Some(Fleet::Cancel(args)) => asking::cancel(centre, args),
        Some(Fleet::Results { serial, sites, format }) => {
            orders::results(centre, (sites, *serial), format)
        }
        Some(Fleet::Serve(args)) => serve::command(centre, args),
    }
}

fn expect(centre: &Centre, names: &Names) -> Outcome {
    let (names, client) = (names.read()?, centre.client()?);
    if !names.is_empty() {
        complete(&client, fleet::expect(&client, &names))?;
        return print_done("expected", &names, centre.json);
    }
    let names = complete(&client, fleet::expected(&client))?;
    if centre.json { print_done("expected", &names, true) } else { print(&lines(&names)) }
}

fn forget(centre: &Centre, names: &Names, invalid: bool) -> Outcome {
    let names = names.read()?;
    if names.is_empty() && !invalid {
        return Err(Failure::Usage("name the sites to forget, or give --invalid".into()));
    }
    let client = centre.client()?;
    let strays = complete(&client, fleet::forget(&client, &names, invalid))?;
    if centre.json {
        return print_json(&serde_json::json!({ "forgot": names, "invalid_keys": strays }));
    }
    let strays = invalid.then(|| counted(strays, "invalid key"));
    print_done("forgot", &[names, strays.into_iter().collect()].concat(), false)
}

fn init(centre: &Centre, dry_run: bool) -> Outcome {
    let client = centre.client()?;
    let result = complete(&client, fleet::init(&client, dry_run))?;
    // A fleet that takes no orders works without their topics.
    let others = complete(&client, weir_rollout::operator::init(&client, dry_run));
    let others = others.unwrap_or_else(|failure| {
        let why = failure.message();
        print_notice_folded(&format!("warning: cannot create the topics for orders: {why}\n"));
        Vec::new()
    });
    if centre.json {
        let mut json = serde_json::json!(result);
        json["created_for_orders"] = others.into();
        return print_json(&json);
    }
    let Initialized { topic, created, repaired, .. } = result;
    let (create, change) = match dry_run {
        true => ("dry run: would create", "dry run: would change"),
        false => ("created", "changed"),
    };
    others.iter().try_for_each(|topic| print(&format!("{create} {topic}\n")))?;
    if created {
        return print(&format!("{create} {topic}\n"));
    }
    if repaired.is_empty() {
        return print(&format!("{topic} exists and has the right configs\n"));
    }
    repaired.iter().try_for_each(|it| {
        print(&format!("{change} {} of {topic} from {} to {}\n", it.config, plain(&it.from), it.to))
    })
}

impl Names {
    /// Returns the names from the arguments, the file and standard input. A source without any is
    /// an error, so the result is empty only if none was given.
    fn read(&self) -> Result<Vec<String>, Failure> {
        let mut text = String::new();
        for name in &self.names {
            text += &if name == "-" { read_text(Path::new("-"))? } else { name.clone() };
            text.push('\n');
        }
        if let Some(path) = &self.file {
            text += &read_text(path)?;
        }
        let names = fleet::parse_names(&text)?;
        if names.is_empty() && (self.file.is_some() || !self.names.is_empty()) {
            return Err(Failure::Usage("the list of names is empty".into()));
        }
        Ok(names)
    }
}

/// Reads a file, or standard input for `-`.
fn read_text(path: &Path) -> Result<String, Failure> {
    let failed = |why: String| Failure::Usage(format!("cannot read {}: {why}", path.display()));
    weir_net::text::read_input(path, NAMES_BYTES_MAX).map_err(failed)
}
