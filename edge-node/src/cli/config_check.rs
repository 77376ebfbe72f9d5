//! `weir config check`: validates a configuration without starting a gateway.

use super::args::HttpTarget;
use super::args::config::CheckArgs;
use super::output::{lines, print};
use super::{Failure, Outcome, sources};
use crate::config::{Address, Config};
use crate::machine::memory;
use weir_admin::holdings::{Holdings, Outlet};
use weir_admin::text::units::{format_age, parse_bytes};
use weir_mirror::{describe_edits, site_rights_warning};

pub fn command(args: &CheckArgs) -> Outcome {
    // Some defaults depend on the memory, so this precedes reading the configuration.
    if let Some(text) = &args.memory {
        let invalid = || Failure::Usage(format!("--memory {text}: expected a size such as 128MiB"));
        memory::assume_available(parse_bytes(text).ok_or_else(invalid)?);
    } else if let Some(bytes) = memory::service_limit() {
        memory::assume_available(bytes.min(memory::available()));
    }
    let loaded = sources(&args.serve).and_then(|it| weir_rollout::load_with_kept_layer(&it));
    let (config, order) = loaded.map_err(Failure::Usage)?;
    let footprint = config.footprint();
    if let Some(error) = footprint.file_errors().iter().find(|error| error.is_too_large) {
        return Err(Failure::Usage(error.message.clone()));
    }
    if let Some(shortfall) = footprint.shortfall() {
        let table = footprint.table();
        let message = format!("the configuration does not fit the memory: {shortfall}\n{table}");
        return Err(Failure::Usage(message));
    }
    let (node, data) = (config.node.id, config.node.data.display());
    let mut text = format!("the configuration is valid: node {node}, data in {data}\n");
    text += &lines(order.as_slice());
    if let Some(fleet) = &config.fleet {
        let (name, interval) = (&fleet.name, format_age(fleet.interval));
        text += &match &fleet.mirror {
            Some(mirror) => format!("site {name} reports through {mirror} every {interval}\n"),
            None => format!("site {name} has no mirror to report through\n"),
        };
    }
    if args.memory.is_some() {
        text += &format!("it {}\n", footprint.summary());
    }
    let warnings = config.mirrors.iter().filter_map(site_rights_warning);
    // Only the gateway's user may be able to read them, or they may be on another machine.
    let files = footprint.file_errors().iter();
    let files = files.map(|error| format!("{}; its memory is not counted", error.message));
    let warnings = warnings.chain(config.schema_id_warnings()).chain(config.rule_warnings());
    for warning in warnings.chain(files) {
        text += &format!("warning: {warning}\n");
    }
    print(&(text + &lines(&first_sends(args, &config))))
}

/// Says what the mirrors and sinks would send again, or for the first time.
fn first_sends(args: &CheckArgs, config: &Config) -> Vec<String> {
    let (gateway, mut lines) = (running_gateway(args, config.http.listen.as_ref()), Vec::new());
    if !config.mirrors.is_empty() {
        let running = gateway.get::<weir_mirror::Status>("/api/v1/mirror");
        let edits = running.map(|running| describe_edits(&running.routes, &config.mirrors));
        let unknown = "the mirrors were not compared with a running gateway; see --http and --user";
        lines = edits.unwrap_or_else(|_| vec![unknown.into()]);
    }
    let wanted = Outlet::all(&config.mirrors, &config.sinks);
    let has_history = config.node.data.read_dir().is_ok_and(|mut files| files.next().is_some());
    match (!wanted.is_empty()).then(|| gateway.get::<Holdings>("/api/v1/holdings")) {
        Some(Ok(holdings)) => lines.extend(holdings.forecast(&wanted)),
        Some(Err(_)) if has_history && wanted.iter().any(|it| !it.starts_at_latest) => lines.push(
            "a new mirror or sink first sends all stored records, unless it has start = \
             \"latest\"; a running gateway can say what that costs"
                .into(),
        ),
        _ => {}
    }
    lines
}

/// The gateway that the user has named, or else the one that listens where the file says.
fn running_gateway(args: &CheckArgs, listen: Option<&Address>) -> HttpTarget {
    let configured = listen.map(|it| match it.is_wildcard() {
        true => format!("localhost:{}", it.port),
        false => it.to_string(),
    });
    let http = args.http.clone().or(configured.filter(|_| !args.login.names_gateway()));
    HttpTarget { http, login: args.login.clone(), json: false }
}
