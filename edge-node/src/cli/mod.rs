//! The command line: parses the arguments, calls an operation, and prints the result.

mod acl;
mod acls;
mod args;
mod backup;
mod bench;
mod cluster;
mod config;
mod config_check;
mod config_import;
mod connect;
mod connector;
mod consume;
mod decoding;
mod demo;
mod device;
mod doctor;
mod fleet;
mod group;
#[cfg(test)]
mod help_tests;
mod http;
mod last;
mod locate;
mod log;
mod logger;
mod login;
mod mirror;
mod mqtt;
mod output;
mod password;
mod produce;
mod recover;
mod replay;
mod restore;
mod schema;
mod scratch;
mod sink;
mod site;
mod sql;
mod status;
mod topic;
mod user;

pub use args::{Cli, Command, DemoArgs, HttpTarget, KafkaTarget, Login};

use crate::config::Sources;
use crate::serve;
use args::ServeArgs;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};
use std::path::PathBuf;
use std::process::ExitCode;
use weir_rollout::Layers;

/// The reason a command failed.
pub enum Failure {
    /// The command could not be carried out: exit code 1.
    Failed(String),
    /// The command was invalid: exit code 2.
    Usage(String),
}

pub type Outcome = Result<(), Failure>;

impl Failure {
    fn interrupted() -> Failure {
        Failure::Failed("interrupted".into())
    }

    pub fn message(&self) -> &str {
        let (Failure::Failed(sentence) | Failure::Usage(sentence)) = self;
        sentence
    }
}

impl From<String> for Failure {
    fn from(sentence: String) -> Failure {
        Failure::Failed(sentence)
    }
}

impl From<weir_admin::Error> for Failure {
    fn from(error: weir_admin::Error) -> Failure {
        match error {
            weir_admin::Error::Invalid(message) => Failure::Usage(message),
            error => Failure::Failed(error.to_string()),
        }
    }
}

/// Parses the command line. Exits the process if it is invalid.
pub fn parse() -> Cli {
    let matches = lenient(Cli::command()).get_matches();
    checked(&matches).unwrap_or_else(|error| error.exit())
}

/// Rejects the options of `weir serve` in front of a command, where they would be ignored.
fn checked(matches: &clap::ArgMatches) -> Result<Cli, clap::Error> {
    let cli = Cli::from_arg_matches(matches)?;
    let ServeArgs { config, data, set } = &cli.serve;
    let has_options = config.is_some() || data.is_some() || !set.is_empty();
    if cli.command.is_some() && has_options {
        let sentence = "--config, --data and --set must come after the command\n";
        return Err(Cli::command().error(ErrorKind::ArgumentConflict, sentence));
    }
    Ok(cli)
}

fn lenient(command: clap::Command) -> clap::Command {
    with_synonyms(with_any_address(with_negative_numbers(command)))
}

/// Verbs that mean the same. The help lists one of each for a command.
const SYNONYMS: [&[&str]; 4] =
    [&["show", "describe"], &["add", "create"], &["remove", "delete", "rm"], &["list", "ls"]];

fn with_synonyms(command: clap::Command) -> clap::Command {
    command.mut_subcommands(|command| {
        let name = command.get_name().to_string();
        let verbs = SYNONYMS.into_iter().filter(|verbs| verbs.contains(&&*name)).flatten();
        with_synonyms(command.aliases(verbs.copied().filter(|verb| *verb != name)))
    })
}

/// Treats a negative number as a value, not as an unknown option, in every command.
fn with_negative_numbers(command: clap::Command) -> clap::Command {
    command.allow_negative_numbers(true).mut_subcommands(with_negative_numbers)
}

/// Makes a command that has only one of `--bootstrap` and `--http` take the other as `--gateway`.
fn with_any_address(command: clap::Command) -> clap::Command {
    let lacks = |name: &&str| command.get_arguments().all(|it| it.get_long() != Some(name));
    let aliases: Vec<&str> = ["bootstrap", "http"].into_iter().filter(lacks).collect();
    let short = command.get_arguments().all(|it| it.get_short() != Some('b')).then_some('b');
    let extend = |arg: clap::Arg| match arg.get_long() == Some("gateway") && !arg.is_global_set() {
        true => arg.aliases(aliases.clone()).short_aliases(short),
        false => arg,
    };
    command.mut_args(extend).mut_subcommands(with_any_address)
}

/// Runs a command. The exit code is 0 for success, 1 for failure and 2 for invalid usage.
pub fn run(mut cli: Cli) -> ExitCode {
    let filter = std::env::var("WEIR_LOG").ok();
    let outcome = logger::start(cli.verbose, filter.as_deref())
        .map_err(Failure::Usage)
        .and_then(|()| dispatch(&mut cli));
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    output::print_notice_folded(&format!("weir: {}\n", failure.message()));
    ExitCode::from(if let Failure::Usage(_) = failure { 2 } else { 1 })
}

fn dispatch(cli: &mut Cli) -> Outcome {
    let Some(command) = &mut cli.command else { return serve_command(&cli.serve) };
    match command {
        Command::Serve(args) => serve_command(args),
        Command::Demo(args) => demo::command(args),
        Command::Topic(topic) => topic::command(topic),
        Command::Group(group) => group::command(group),
        Command::Produce(args) => produce::command(args),
        Command::Consume(args) => {
            args.decoding.name_gateway(&mut args.target);
            consume::command(args)
        }
        Command::Replay(args) => replay::command(args),
        Command::Sink(command) => sink::command(command),
        Command::Last(args) => {
            args.decoding.name_gateway(&mut args.target);
            last::command(args)
        }
        Command::Retire(args) => last::retire(args),
        Command::Device(command) => device::command(command),
        Command::Sql(args) => sql::command(args),
        Command::Status(args) if args.ready => status::check(&args.target, "/readyz", "ready\n"),
        Command::Status(args) if args.alive => status::check(&args.target, "/healthz", "alive\n"),
        Command::Status(args) if args.alarms => status::alarms::command(&args.target),
        Command::Status(args) if args.site || !args.gateways.is_empty() => {
            status::gateways::command(args)
        }
        Command::Status(args) => status::status(&args.target, cli.verbose > 0),
        Command::Reload(target) => site::reload(target),
        Command::Acknowledge(args) => status::acknowledge(args),
        Command::Explain { label } => status::explain(&label.join(" ")),
        Command::Top(args) => status::top(args, cli.verbose > 0),
        Command::Config(command) => config::command(command),
        Command::Backup(args) => backup::command(args),
        Command::Restore(args) => restore::command(args),
        Command::Log(log) => log::command(log),
        Command::Bench(bench) => bench::command(bench),
        Command::Doctor(args) => doctor::command(args),
        Command::Cluster(command) => cluster::command(command),
        Command::User(user) => user::command(user),
        Command::Acl(acl) => acl::command(acl),
        Command::Mirror(command) => mirror::command(command),
        Command::Fleet(args) => fleet::command(args),
        Command::Schema(command) => schema::command(command),
        Command::Connector(connector) => connector::command(connector),
    }
}

/// Splits the values of an option that takes `NAME=VALUE`.
fn pairs<'a>(option: &str, texts: &'a [String]) -> Result<Vec<(&'a str, &'a str)>, Failure> {
    let invalid = |text| Failure::Usage(format!("{option} {text}: write it as NAME=VALUE"));
    texts.iter().map(|text| text.split_once('=').ok_or_else(|| invalid(text))).collect()
}

fn serve_command(args: &ServeArgs) -> Outcome {
    crate::machine::memory::limit_thread_caches();
    if config_file(args).is_none() && std::path::Path::new("weir.toml").exists() {
        ::log::warn!("weir.toml in this directory is not used: add --config weir.toml");
    }
    let args = args.clone();
    let (layers, config) =
        Layers::open(Box::new(move || sources(&args))).map_err(Failure::Usage)?;
    let served = serve::serve(&config, &layers);
    logger::close(served.as_ref().err());
    served.map_err(Failure::Failed)
}

fn config_file(args: &ServeArgs) -> Option<PathBuf> {
    args.config.clone().or_else(|| std::env::var_os("WEIR_CONFIG").map(PathBuf::from))
}

/// Reads the settings of the file, the environment and the options.
fn sources(args: &ServeArgs) -> Result<Sources, String> {
    let file = config_file(args);
    let mut flags = args.set.clone();
    if let Some(data) = &args.data {
        flags.push(format!("node.data={}", data.display()));
    }
    // A variable that is not UTF-8 cannot be one of Weir's.
    let environment = std::env::vars_os()
        .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)));
    Sources::read(file.as_deref(), environment, &flags)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command, clap::Error> {
        let matches = lenient(Cli::command());
        let matches = matches.try_get_matches_from(line.split(' '))?;
        Ok(checked(&matches)?.command.unwrap())
    }

    #[test]
    fn global_options_may_precede_or_follow_the_command() {
        for line in ["weir -v group list", "weir group -v list", "weir topic list -v"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        assert!(parsed("weir --data x topic list").is_err());
    }

    #[test]
    fn every_command_that_connects_takes_every_kind_of_address() {
        fn check(command: &clap::Command) {
            let names = command.get_arguments().flat_map(|it| {
                it.get_long().into_iter().chain(it.get_all_aliases().unwrap_or_default())
            });
            let count = names.filter(|it| ["gateway", "bootstrap", "http"].contains(it)).count();
            assert!(matches!(count, 0 | 3) || command.get_name() == "fleet", "{command}");
            command.get_subcommands().for_each(check);
        }
        let command = lenient(Cli::command());
        check(&command);
        command.debug_assert();
    }

    #[test]
    fn a_synonym_of_a_verb_is_the_same_command() {
        for (line, synonym) in [
            ("weir topic describe t", "show"),
            ("weir topic create t", "add"),
            ("weir group delete g", "remove"),
            ("weir device show d", "describe"),
            ("weir user add u", "create"),
            ("weir user remove u", "delete"),
            ("weir fleet show s", "describe"),
        ] {
            let other = line.replace(line.split(' ').nth(2).unwrap(), synonym);
            let shown = |line: &str| format!("{:?}", parsed(line).unwrap());
            assert_eq!(shown(line), shown(&other));
        }
    }

    #[test]
    fn values_below_zero_are_values() {
        let Command::Produce(args) = parsed("weir produce t -k -1 --value -3,5°").unwrap() else {
            panic!()
        };
        assert_eq!((args.key.as_deref(), args.value.as_deref()), (Some("-1"), Some("-3,5°")));
        let Command::Consume(args) = parsed("weir consume t -o -5 --json").unwrap() else {
            panic!()
        };
        assert_eq!((args.offset, args.target.json), (Some(-5), true));
        let error = parsed("weir topic create t --partitions -2").unwrap_err().to_string();
        assert!(error.contains("'-2'") && error.contains("--partitions"), "{error}");
    }
}
