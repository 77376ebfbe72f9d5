//! The command line: what can be said, and who does it.

pub mod acl;
mod acls;
pub mod args;
mod backup;
mod bench;
pub mod cluster;
mod config_check;
pub mod configs;
mod connect;
mod connector;
pub mod consume;
mod demo;
mod fleet;
pub mod group;
pub mod http;
mod last;
mod log;
mod logger;
mod login;
pub mod output;
pub mod password;
mod produce;
pub mod records;
mod restore;
pub mod said;
pub mod status;
pub mod topic;
pub mod user;
pub mod waiting;

pub use args::records::Format;
pub use args::{Cli, Command, DemoArgs, HttpTarget, KafkaTarget, Login};

use crate::config;
use crate::serve;
use args::ServeArgs;
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches};
use std::path::PathBuf;
use std::process::ExitCode;

/// Why a command did not succeed.
pub enum Failure {
    /// It was tried and did not work out: exit code 1.
    Failed(String),
    /// It was asked for wrongly: exit code 2.
    Usage(String),
}

pub type Outcome = Result<(), Failure>;

impl Failure {
    pub fn sentence(&self) -> &str {
        let (Failure::Failed(sentence) | Failure::Usage(sentence)) = self;
        sentence
    }
}

impl From<String> for Failure {
    fn from(sentence: String) -> Failure {
        Failure::Failed(sentence)
    }
}

/// Reads the command line; what is wrong with it ends the process.
pub fn parse() -> Cli {
    let matches = with_numbers_below_zero(Cli::command()).get_matches();
    checked(&matches).unwrap_or_else(|error| error.exit())
}

/// What is said of a gateway that starts belongs behind `weir serve`, once there is a command.
fn checked(matches: &clap::ArgMatches) -> Result<Cli, clap::Error> {
    let cli = Cli::from_arg_matches(matches)?;
    let ServeArgs { config, data, set } = &cli.serve;
    let is_said = config.is_some() || data.is_some() || !set.is_empty();
    if cli.command.is_some() && is_said {
        let sentence = "write --config, --data and --set behind the command\n";
        return Err(Cli::command().error(ErrorKind::ArgumentConflict, sentence));
    }
    Ok(cli)
}

/// A number below zero is a value wherever one is wanted, and no unknown option.
fn with_numbers_below_zero(command: clap::Command) -> clap::Command {
    command.allow_negative_numbers(true).mut_subcommands(with_numbers_below_zero)
}

/// Runs a command; its exit code is 0 when done, 1 when failed, 2 when the usage was wrong.
pub fn run(cli: Cli) -> ExitCode {
    let filter = std::env::var("WEIR_LOG").ok();
    let outcome = logger::start(cli.verbose, filter.as_deref())
        .map_err(Failure::Usage)
        .and_then(|()| dispatch(cli));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Failed(sentence)) => {
            output::tell_folded(&format!("weir: {sentence}\n"));
            ExitCode::from(1)
        }
        Err(Failure::Usage(sentence)) => {
            output::tell_folded(&format!("weir: {sentence}\n"));
            ExitCode::from(2)
        }
    }
}

fn dispatch(cli: Cli) -> Outcome {
    match cli.command.unwrap_or(Command::Serve(cli.serve)) {
        Command::Serve(args) => serve_command(args),
        Command::Demo(args) => demo::command(args),
        Command::Topic(topic) => topic::command(topic),
        Command::Group(group) => group::command(group),
        Command::Produce(args) => produce::command(args),
        Command::Consume(args) => consume::command(args),
        Command::Last(args) => last::command(args),
        Command::Status(args) if args.site || !args.gateways.is_empty() => fleet::command(&args),
        Command::Status(args) => status::status(&args.target, cli.verbose > 0),
        Command::Top(args) => status::top(&args, cli.verbose > 0),
        Command::Config(config) => config_check::command(config),
        Command::Backup(args) => backup::command(&args),
        Command::Restore(args) => restore::command(&args),
        Command::Log(log) => log::command(log),
        Command::Bench(bench) => bench::command(bench),
        Command::Cluster(command) => cluster::command(command),
        Command::User(user) => user::command(user),
        Command::Acl(acl) => acl::command(acl),
        Command::Mirror(mirror) => status::mirror(&mirror),
        Command::Connector(connector) => connector::command(&connector),
    }
}

fn serve_command(args: ServeArgs) -> Outcome {
    let config = configured(args.clone())?;
    let again = Box::new(move || {
        configured(args.clone()).map_err(|failure| failure.sentence().to_string())
    });
    serve::serve(&config, again).map_err(Failure::Failed)
}

/// The configuration that these arguments and the environment make.
fn configured(args: ServeArgs) -> Result<config::Config, Failure> {
    let file = args.config.or_else(|| std::env::var_os("WEIR_CONFIG").map(PathBuf::from));
    let mut flags = args.set;
    if let Some(data) = args.data {
        flags.push(format!("node.data={}", data.display()));
    }
    // Names and values that are no UTF-8 are none of ours.
    let environment = std::env::vars_os()
        .filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)));
    config::load(file.as_deref(), environment, &flags).map_err(Failure::Usage)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Command, clap::Error> {
        let matches = with_numbers_below_zero(Cli::command());
        let matches = matches.try_get_matches_from(line.split(' '))?;
        Ok(checked(&matches)?.command.unwrap())
    }

    #[test]
    fn options_for_every_command_stand_before_it_or_behind() {
        for line in ["weir -v group list", "weir group -v list", "weir topic list -v"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        assert!(parsed("weir --data x topic list").is_err());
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

    /// Longer lines would be broken where nobody wants them to be.
    #[test]
    fn examples_fit_a_terminal_of_80_columns() {
        fn check(command: &clap::Command) {
            let helps = [command.get_after_help(), command.get_after_long_help()];
            for line in helps
                .into_iter()
                .flatten()
                .flat_map(|help| help.to_string().lines().map(String::from).collect::<Vec<_>>())
            {
                let is_example = line.starts_with("  ");
                assert!(!is_example || line.chars().count() <= 80, "{line}");
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }
}
