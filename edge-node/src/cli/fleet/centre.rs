//! Connects to the central cluster with the login that the options, a login file or a mirror give.

use crate::cli::Failure;
use crate::cli::args::fleet::Centre;
use crate::cli::args::{KafkaTarget, Login};
use crate::cli::connect::{is_authorization_failure, run};
use crate::config::{self, Config};
use std::path::Path;
use std::time::Duration;
use weir_client::{Bootstrap, Client, ErrorKind, Sasl, Settings};
use weir_mirror::{Direction, Route};
use weir_protocol::auth::scram::Mechanism;
use weir_protocol::error::ErrorCode;

impl Centre {
    pub fn client(&self) -> Result<Client, Failure> {
        let route = match (&self.login, &self.gateway_config) {
            (Some(path), _) => Some(config::load_login(path).map_err(Failure::Usage)?),
            (None, Some(path)) => Some(self.route(&load(path, None)?)?.clone()),
            (None, None) if self.mirror.is_some() => {
                return Err(Failure::Usage("--mirror requires --config FILE".into()));
            }
            (None, None) => None,
        };
        self.client_like(route)
    }

    /// Connects as `route` does, except where an option overrides it.
    pub fn client_like(&self, route: Option<Route>) -> Result<Client, Failure> {
        let route = route.unwrap_or_default();
        let own = (!route.bootstrap.is_empty()).then(|| route.bootstrap.join(","));
        let own = own.filter(|_| self.gateway.is_none());
        // The environment does not override a file.
        let login = Login {
            gateway: self.gateway.clone(),
            user: self.user.clone().or(route.sasl.as_ref().map(|_| String::new())),
            ca: self.ca.clone().or(route.tls.as_ref().map(|_| Default::default())),
        };
        let target = KafkaTarget { bootstrap: self.bootstrap.clone().or(own), login, json: false };
        let given = target.settings("weir-fleet")?;
        let tls = match (route.tls, given.tls.clone()) {
            (Some(mut tls), given) => {
                tls.ca = given.and_then(|given| given.ca).or(tls.ca);
                Some(tls)
            }
            (None, given) => given,
        };
        let sasl = self.sasl(target.login.sasl(tls.is_some())?)?.or(route.sasl);
        Ok(Client::new(Settings {
            connect_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(15),
            retry_for: Duration::from_secs(5),
            tls,
            sasl,
            proxy: route.proxy,
            ..given
        }))
    }

    /// Applies `--sasl` to the login of `--user`.
    fn sasl(&self, login: Option<Sasl>) -> Result<Option<Sasl>, Failure> {
        let Some(name) = &self.sasl else { return Ok(login) };
        let Some(Sasl::Plain { username, password } | Sasl::Scram { username, password, .. }) =
            login
        else {
            return Err(Failure::Usage("--sasl requires --user".into()));
        };
        Ok(Some(match Mechanism::named(&name.to_ascii_uppercase()) {
            Some(mechanism) => Sasl::Scram { mechanism, username, password },
            None => Sasl::Plain { username, password },
        }))
    }

    /// The mirror that `--mirror` names, or the one that the site reports through.
    pub fn route<'c>(&self, config: &'c Config) -> Result<&'c Route, Failure> {
        let reporter = config.fleet.as_ref().and_then(|fleet| fleet.mirror.as_ref());
        let routes = &config.mirrors;
        let mut upward = routes.iter().filter(|route| route.direction == Direction::Up);
        let found = match self.mirror.as_ref().or(reporter) {
            Some(name) => routes.iter().find(|route| route.name == *name),
            None if routes.len() == 1 => routes.first(),
            None => upward.next().filter(|_| upward.next().is_none()),
        };
        found.ok_or_else(|| {
            let names: Vec<&str> = routes.iter().map(|route| &*route.name).collect();
            Failure::Usage(match names.is_empty() {
                true => "the file of --config has no [[mirror]]".into(),
                false => format!("choose a mirror with --mirror: {}", names.join(", ")),
            })
        })
    }
}

/// Loads a gateway's configuration. With `site`, it is loaded as that site would load it.
pub fn load(path: &Path, site: Option<&str>) -> Result<Config, Failure> {
    let flags: Vec<String> = site.iter().map(|site| format!("fleet.name=\"{site}\"")).collect();
    let args = crate::cli::args::ServeArgs { config: Some(path.into()), data: None, set: flags };
    crate::cli::sources(&args).and_then(|sources| sources.load()).map_err(Failure::Usage)
}

/// Runs an operation until it completes or the user interrupts it.
pub fn complete<T>(
    client: &Client,
    operation: impl Future<Output = weir_admin::Result<T>>,
) -> Result<T, Failure> {
    run(operation)?.map_err(|error| failure(client, error))
}

/// Converts an error, adding advice in terms of the command's options.
fn failure(client: &Client, error: weir_admin::Error) -> Failure {
    let weir_admin::Error::Kafka(kafka) = &error else { return error.into() };
    let Settings { bootstrap, sasl, .. } = client.settings();
    let is_default = matches!(bootstrap, Bootstrap::Tcp(all) if *all == ["127.0.0.1:9092"]);
    let advice = match kafka.kind {
        ErrorKind::Code(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            "Log in as a user who may alter the cluster".into()
        }
        ErrorKind::Code(code) if is_authorization_failure(code) => format!(
            "`weir fleet acls --operator {}` prints the ACLs that this login needs",
            sasl.as_ref().and_then(Sasl::username).unwrap_or("USER")
        ),
        ErrorKind::Network if is_default => "Give the centre's address with --bootstrap".into(),
        ErrorKind::Network | ErrorKind::TimedOut => {
            "Check the address, and whether the centre requires TLS (--ca) or a login (--user, \
             --login)"
                .into()
        }
        ErrorKind::Login => "`weir fleet --help` lists the ways to log in".to_string(),
        _ => return error.into(),
    };
    Failure::Failed(format!("{}. {advice}", error.to_string().trim_end_matches('.')))
}
