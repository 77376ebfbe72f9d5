//! `weir config`: shows the settings, and runs the other subcommands.

use super::args::ServeArgs;
use super::args::config::{Config, ShowArgs};
use super::output::{Table, lines, plain, print, print_json, print_notice_folded};
use super::{Failure, Outcome, config_check, config_import, sources};
use crate::config::report::{Report, Row};
use crate::machine::memory;

pub fn command(command: &mut Config) -> Outcome {
    match command {
        Config::Show(args) => {
            args.serve.config = args.file.take().or(args.serve.config.take());
            show(args)
        }
        Config::Check(args) => {
            args.serve.config = args.file.take().or(args.serve.config.take());
            config_check::command(args)
        }
        Config::Import(args) => config_import::command(args),
    }
}

fn show(args: &ShowArgs) -> Outcome {
    let ServeArgs { config, data, set } = &args.serve;
    let report = match config.is_some() || data.is_some() || !set.is_empty() {
        true => read(args)?,
        false => args.target.get("/api/v1/settings")?,
    };
    if args.target.json {
        return print_json(&report);
    }
    // The value comes last, so that a long one does not widen every row.
    let mut table = Table::new(&["SETTING", "SOURCE", "VALUE"]);
    for Row { key, in_force, after_restart } in &report.settings {
        let next = after_restart.as_ref().map_or(String::new(), |it| {
            format!("  (after a restart: {}, {})", it.value_text(), it.source_text())
        });
        table.row(&[key, &in_force.source_text(), &format!("{}{next}", in_force.value_text())]);
    }
    table.print()?;
    let pending = report.settings.iter().filter(|row| row.after_restart.is_some());
    let keys: Vec<&str> = pending.map(|row| &*row.key).collect();
    match keys.is_empty() {
        true => Ok(()),
        false => print(&format!("\nrestart the gateway to apply {}\n", plain(&keys.join(", ")))),
    }
}

/// Returns the settings that a gateway would start with.
fn read(args: &ShowArgs) -> Result<Report, Failure> {
    if args.target.http.is_some() || args.target.login.gateway.is_some() {
        let message = "--gateway and --http show a running gateway, whereas a file, --data and \
                       --set show what one would start with: use one or the other";
        return Err(Failure::Usage(message.into()));
    }
    // Some defaults depend on the memory.
    if let Some(bytes) = memory::service_limit() {
        memory::assume_available(bytes.min(memory::available()));
    }
    let loaded = sources(&args.serve).and_then(|it| weir_rollout::load_with_kept_layer(&it));
    let (config, order) = loaded.map_err(Failure::Usage)?;
    print_notice_folded(&lines(order.filter(|it| it.starts_with("warning")).as_slice()));
    Ok(config.report())
}
