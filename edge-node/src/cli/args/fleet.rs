//! The arguments of `weir fleet`.

use super::asking::{CancelArgs, FormatArgs, LimitArgs, PullArgs, SqlArgs};
use super::enrolment::{ApproveArgs, IssuerArgs};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;
use weir_admin::text::moment::Moment;
use weir_admin::text::units::parse_duration;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  weir fleet --bootstrap centre:9092        list all sites, worst first
  weir fleet --login centre.toml --label region=north --problems
  weir fleet --config /etc/weir/weir.toml   log in as this gateway's mirror

The exit code is 1 if a listed site or the status topic has a problem.")]
pub struct FleetArgs {
    #[command(subcommand)]
    pub command: Option<Fleet>,
    #[command(flatten)]
    pub filter: FilterArgs,
    #[command(flatten)]
    pub centre: Centre,
}

/// The address of the central cluster, and the login there.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection and output")]
pub struct Centre {
    /// Brokers of the central cluster [env: WEIR_BOOTSTRAP] [default: 127.0.0.1:9092]
    #[arg(long, short, global = true, value_name = "HOST:PORT")]
    pub bootstrap: Option<String>,
    /// A centre that runs Weir: a host, a host with either port, or a URL [env: WEIR_GATEWAY]
    #[arg(long, global = true, value_name = "ADDRESS", conflicts_with = "bootstrap")]
    pub gateway: Option<String>,
    /// Log in as this user; prompts for the password unless WEIR_PASSWORD_FILE is set [env:
    /// WEIR_USER]
    #[arg(long, global = true, value_name = "NAME")]
    pub user: Option<String>,
    /// The SASL mechanism for --user [default: PLAIN with TLS, otherwise SCRAM-SHA-512]
    #[arg(long, global = true, value_name = "MECHANISM", ignore_case = true,
        value_parser = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])]
    pub sasl: Option<String>,
    /// Connect with TLS, and trust certificates issued by this CA [env: WEIR_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// A TOML file with a mirror's connection keys: bootstrap, tls, certificate, sasl, oauth_url,
    /// proxy and so on
    #[arg(long, global = true, value_name = "FILE")]
    pub login: Option<PathBuf>,
    /// A gateway's configuration, to connect as its mirror does; for apply, the settings to send
    #[arg(long = "config", short = 'c', global = true, value_name = "FILE")]
    pub gateway_config: Option<PathBuf>,
    /// The mirror in --config [default: the one that the site reports through]
    #[arg(long, global = true, value_name = "NAME")]
    pub mirror: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Selection {
    /// Only sites with this label; if repeated, with all of them
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub label: Vec<String>,
    /// Only sites with this name, in which * stands for any text
    #[arg(long, short, value_name = "PATTERN")]
    pub site: Vec<String>,
}

#[derive(Args, Debug)]
pub struct FilterArgs {
    #[command(flatten)]
    pub sites: Selection,
    /// Only sites that have a problem
    #[arg(long)]
    pub problems: bool,
    /// Count it as a problem if a site does not trust the CAs in this file
    #[arg(long, value_name = "FILE")]
    pub next_ca: Option<PathBuf>,
    /// Count it as a problem if a site does not hold its next password
    #[arg(long)]
    pub next_password: bool,
}

#[derive(Debug, Subcommand)]
pub enum Fleet {
    /// List the sites, worst first (the default command)
    #[command(after_help = "Example: weir fleet list -b centre:9092 --site 'pump-*' --problems")]
    List(FilterArgs),
    /// Show one site in detail; exits with code 1 if it has a problem
    #[command(after_help = "Example: weir fleet show pump-07 --bootstrap centre:9092")]
    Show {
        /// The site's name
        name: String,
    },
    /// Expect sites, so that one that never reports is noticed; without names, list them
    #[command(after_help = "Examples:
  weir fleet expect pump-07 pump-08
  weir fleet expect --file sites.txt")]
    Expect(Names),
    /// Remove sites from the list; one that still runs returns with its next report
    #[command(after_help = "Example: weir fleet forget pump-07 --login centre.toml")]
    Forget {
        #[command(flatten)]
        names: Names,
        /// Remove the records whose key names no site
        #[arg(long)]
        invalid: bool,
    },
    /// Create the fleet's topics, and correct the configs of the status topic
    #[command(after_help = "Example: weir fleet init --login centre.toml --dry-run")]
    Init {
        /// Show what would change, without changing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Print or create the ACLs that sites and operators need at the centre
    #[command(after_help = "Examples:
  weir fleet acls pump-07 --config weir.toml
  weir fleet acls --file sites.txt --config weir.toml --apply --login admin.toml
  weir fleet acls --viewer grafana --operator ann

Here, --config is the configuration that the sites share. --apply does not use
its login: give one that may alter the cluster with --user or --login.")]
    Acls(AclsArgs),
    /// Change the settings, the queries or the release of sites, with a signed order
    #[command(after_help = "Examples:
  weir fleet apply --key fleet-key --config budget.toml --site pump-07
  weir fleet apply --key fleet-key --queries plant.sql --label region=north
  weir fleet apply --key fleet-key --release weir.deb --site '*' \\
    --waves 1,10%,100%

Here, --config is the file of settings to send. Each file replaces the one of
the last order, and an empty file removes it. A site whose work or link a
change stops goes back by itself. The exit code is 1 if a site fails.")]
    Apply(ApplyArgs),
    /// List a site's orders, with their authors, outcomes and texts
    #[command(after_help = "Example: weir fleet orders pump-07 --login centre.toml")]
    Orders {
        /// The site's name
        name: String,
    },
    /// Approve a card: name it, and give it a login and its ACLs
    #[command(after_help = "Examples:
  weir fleet approve 3fa85c1e90b7d246 --as pump-07 --label region=north \\
    --key fleet-key --login admin.toml
  weir fleet approve 77c01de5a9e3b840 --key fleet-key

The first also replaces a dead card. The second lets a site that already has
its login receive secrets and certificates. --config is the sites' weir.toml;
without it, the ACLs are those for the mirror of a card image.")]
    Approve(ApproveArgs),
    /// Send approved sites the certificates and logins that they ask for
    #[command(after_help = "Example, to run from a timer:
  weir fleet renew --key fleet-key --login admin.toml \\
    --sign 'openssl x509 -req -CA ca.pem -CAkey ca.key -days 90'")]
    Renew(IssuerArgs),
    /// Replace the keys that sites obey, with a list that a root key has signed
    #[command(after_help = "Example:
  weir fleet keys keys.txt --login admin.toml

Sign the list first: ssh-keygen -Y sign -n weir-keys -f root-key keys.txt")]
    Keys {
        /// The list, with its signature in FILE.sig
        file: PathBuf,
    },
    /// Run a command at sites at most once, or ask for their logs, devices or last readings
    #[command(after_help = "Examples:
  weir fleet run restart --key fleet-key --site pump-07
  weir fleet run logs --since 1h --key fleet-key --site pump-07
  weir fleet run resume central --key fleet-key --label region=north
  weir fleet run acknowledge 'MIRROR GAPS' --key fleet-key --site pump-07")]
    Run(RunArgs),
    /// Run a SELECT at each site, and print one table with a column for the site
    #[command(after_help = "Example:
  weir fleet sql --key fleet-key --label region=north \\
    \"SELECT key, MAX(value) FROM sensors GROUP BY key SINCE 7 DAYS\"

Other sites can read the statement, but not the answers. The exit code is 1 if
a site has not answered, or was cut short.")]
    Sql(SqlArgs),
    /// Copy a site's raw readings to the topic SITE.TOPIC.pulled at the centre
    #[command(after_help = "Example:
  weir fleet pull --key fleet-key --site pump-07 --sensor plant/pump/flow \\
    --since 2027-01-05 --until 2027-01-06 --dry-run")]
    Pull(PullArgs),
    /// Cancel a pull, or a question that sites have not answered yet
    #[command(after_help = "Example: weir fleet cancel 1799154000 --key fleet-key")]
    Cancel(CancelArgs),
    /// Show the result of each site's last command, or the answers to a question
    #[command(after_help = "Example: weir fleet results --login centre.toml --site pump-07")]
    Results {
        /// Show the results of the order or the question with this number instead
        serial: Option<u64>,
        #[command(flatten)]
        format: FormatArgs,
        #[command(flatten)]
        sites: Selection,
    },
    /// Serve the list as a web page, as JSON and as Prometheus metrics
    #[command(after_help = "Examples:
  weir fleet serve --bootstrap centre:9092
  weir fleet serve --login centre.toml --listen :8443 --password-file users \\
    --tls-certificate fleet.pem --tls-key fleet.key")]
    Serve(ServeArgs),
}

#[derive(Args, Debug)]
pub struct Names {
    /// The sites' names; - reads them from standard input
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// Read names from a file, separated by lines, spaces, commas or semicolons
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct AclsArgs {
    #[command(flatten)]
    pub names: Names,
    /// The sites' principal, such as 'User:CN={site}' [default: the mirror's username, otherwise
    /// the site's name]
    #[arg(long)]
    pub principal: Option<String>,
    /// Include a user who runs list, show and serve
    #[arg(long, value_name = "USER")]
    pub viewer: Vec<String>,
    /// Include a user who also runs init, expect, forget, apply, orders, run and results
    #[arg(long, value_name = "USER")]
    pub operator: Vec<String>,
    /// Include a user who may read the topics of these sites, and so their answers
    #[arg(long, value_name = "USER")]
    pub reader: Vec<String>,
    /// Include the login with which new cards ask to join
    #[arg(long, value_name = "USER")]
    pub enrol: Vec<String>,
    /// Create the ACLs instead of printing kafka-acls commands
    #[arg(long)]
    pub apply: bool,
}

#[derive(Args, Clone, Debug)]
pub struct ServeArgs {
    /// The address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8090")]
    pub listen: String,
    /// A public DNS name under which browsers may open the page, such as that of a proxy
    #[arg(long, value_name = "NAME")]
    pub host_name: Vec<String>,
    /// Require a login, with the users of this mosquitto_passwd file
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Serve HTTPS with this certificate chain (PEM)
    #[arg(long, value_name = "FILE")]
    pub tls_certificate: Option<PathBuf>,
    /// The certificate's private key [default: in the certificate's file]
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    pub tls_key: Option<PathBuf>,
    /// Report silent sites through the sinks in this TOML file
    #[arg(long, value_name = "FILE")]
    pub notify: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ApplyArgs {
    /// A file of CREATE statements: all streams and tables that orders manage
    #[arg(long, value_name = "FILE")]
    pub queries: Option<PathBuf>,
    /// A CA, certificate or revocation list for a setting, such as ca=ca.pem; repeatable. Without a
    /// FILE, it removes the one that an order has set
    #[arg(long, value_name = "KEY=FILE", value_parser = keyed)]
    pub file: Vec<(String, PathBuf)>,
    /// Any other file for a setting, encrypted to each site, such as password='secrets/{site}'
    #[arg(long, value_name = "KEY=FILE", value_parser = keyed)]
    pub secret: Vec<(String, PathBuf)>,
    /// The list of approved cards [default: approved_cards beside the key]
    #[arg(long, value_name = "FILE", requires = "secret")]
    pub approved: Option<PathBuf>,
    /// A package or a system image, with its signature in FILE.sig
    #[arg(long, value_name = "FILE")]
    pub release: Option<PathBuf>,
    /// Install the release even if it is older than the installed one
    #[arg(long, requires = "release")]
    pub rollback: bool,
    /// Keep the change even if devices, topics or sinks stop with it
    #[arg(long)]
    pub intended: bool,
    /// The time for which each wave must run without a new problem before the next one starts
    /// [default: two of its reports, at most 1h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub soak: Option<Duration>,
    #[command(flatten)]
    pub order: OrderArgs,
}

#[derive(Args, Debug)]
pub struct RunArgs {
    /// The command
    #[arg(value_name = "COMMAND")]
    pub verb: Verb,
    /// The mirror to pause, resume or verify, the label to acknowledge, or a filter for devices or
    /// last [default: the only mirror; all]
    pub name: Option<String>,
    /// For verify, logs and last, the start: a duration such as 6h, or a UTC time such as 06:00
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub since: Option<Moment>,
    /// Do not start the command later than this from now, at most 7d [default: 12h; 7d for logs,
    /// devices and last]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub expires: Option<Duration>,
    /// For last, show only the sensors that are silent
    #[arg(long)]
    pub silent: bool,
    #[command(flatten)]
    pub limits: LimitArgs,
    #[command(flatten)]
    pub order: OrderArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Verb {
    Restart,
    Pause,
    Resume,
    Verify,
    Acknowledge,
    Diagnostics,
    Logs,
    Devices,
    Last,
}

#[derive(Args, Debug)]
pub struct OrderArgs {
    /// The operator's Ed25519 key from ssh-keygen, or its .pub file if an agent holds it
    #[arg(long, value_name = "FILE", required_unless_present = "dry_run")]
    pub key: Option<PathBuf>,
    #[command(flatten)]
    pub sites: Selection,
    /// The sites that have the order after each wave, such as 1,10%,100%. A failure stops the
    /// later waves
    #[arg(long, value_name = "SIZES", default_value = "100%", conflicts_with = "no_wait")]
    pub waves: weir_rollout::operator::Waves,
    /// The longest wait for a wave [default: 12h; 30min for a question]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Send the order without waiting for the sites
    #[arg(long)]
    pub no_wait: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Show the difference and the sites, without sending anything
    #[arg(long)]
    pub dry_run: bool,
}

fn keyed(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (key, path) = text.split_once('=').ok_or("expected KEY=FILE, such as ca=ca.pem")?;
    Ok((key.trim().into(), path.into()))
}

pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text).ok_or("expected a duration such as 30min or 2h")
}
