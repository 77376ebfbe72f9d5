//! Runs the commands and the statements of orders on this gateway.

use super::context::Host;
use super::step::{Event, Refusal};
use crate::Result;
use crate::order::Command;
use crate::outcome::Reply;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use weir_admin::text::counted;
use weir_client::Bootstrap;
use weir_mirror::audit::{self, Access, Verification, Verify, Watch};
use weir_mirror::fleet::budget_left;
use weir_mirror::{Route, State, Status};
use weir_net::auth::User;
use weir_net::runtime::{sleep, within};
use weir_protocol::auth::Principal;
use weir_sql::{ErrorKind, Options, Piece, Position};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A mirror pauses after its current transaction.
const PAUSED_WITHIN: Duration = Duration::from_secs(120);

/// Runs statements, each with its name, in any order that their dependencies allow. Returns the
/// first that keeps failing. An error is one of the site, and the caller should try again.
pub async fn statements(
    host: &dyn Host,
    mut statements: Vec<(String, String)>,
    may_retry: bool,
) -> Result<Event> {
    let user = User { principal: Principal::Gateway, host: String::new() };
    let may_recover = may_retry && !host.port().safe_mode().is_on();
    loop {
        let count = statements.len();
        let (mut first_error, mut missing) = (None, Vec::new());
        for (name, text) in std::mem::take(&mut statements) {
            let start = Position { line: 1, column: 1 };
            let piece = Piece { text: &text, start, is_terminated: true };
            let options = Options { is_ordered: true, ..Options::default() };
            let done = host.queries().execute(piece, &user, options).await;
            let Err(error) = done else { continue };
            let why = format!("query {name}: {}", error.message);
            if error.kind == ErrorKind::Unavailable && may_recover {
                return Err(why);
            }
            first_error.get_or_insert(why);
            let position = error.position.filter(|_| error.kind == ErrorKind::NotFound);
            missing.extend(position.map(|at| name_at(&text, at)));
            statements.push((name, text));
        }
        if statements.len() == count {
            missing.retain(|it| statements.iter().all(|(name, _)| name != it));
            let missing_topic = missing.pop();
            return Ok(Event::Executed(first_error.map(|why| Refusal { why, missing_topic })));
        }
    }
}

/// The name of a topic at a position, without its quotes.
fn name_at(text: &str, Position { line, column }: Position) -> String {
    let line = text.lines().nth((line as usize).saturating_sub(1)).unwrap_or_default();
    let rest = line.chars().skip((column as usize).saturating_sub(1));
    let name = rest.skip_while(|it| "`\"'".contains(*it));
    name.take_while(|it| it.is_ascii_alphanumeric() || "._-".contains(*it)).collect()
}

pub async fn command(host: Arc<dyn Host>, command: Command) -> Reply {
    let reply = |result| Reply::new(host.port().node().0, result);
    match command {
        Command::Restart | Command::Ask(_) => unreachable!("these are not run as commands"),
        Command::Pause { mirror } => reply(set_paused(&*host, &mirror, true).await),
        Command::Resume { mirror } => reply(set_paused(&*host, &mirror, false).await),
        Command::Verify { mirror, since_ms } => match verify(&*host, &mirror, since_ms).await {
            Ok(found) => reply(verdict(&found)).with_details(json!(found)),
            Err(why) => reply(Err(why)),
        },
        Command::Acknowledge { label } => {
            reply(host.acknowledge(label).await.map(|labels| match labels.is_empty() {
                true => "nothing to acknowledge".into(),
                false => format!("acknowledged {}", labels.join(", ")),
            }))
        }
        Command::Diagnostics => {
            reply(Ok("collected".into())).with_details(host.diagnostics().await)
        }
    }
}

fn route(host: &dyn Host, name: &str) -> Result<Route> {
    Ok(weir_admin::mirror::find(&host.config().mirrors, name)?)
}

async fn set_paused(host: &dyn Host, name: &str, pause: bool) -> Result<String> {
    let name = route(host, name)?.name;
    let mirrors = host.mirrors();
    let requested = if pause { mirrors.pause(&name) } else { mirrors.resume(&name) };
    requested.map_err(|_| format!("mirror {name} is not running"))?;
    let is_paused = || {
        let routes = host.mirrors().snapshot().routes;
        routes.iter().any(|it| it.name == name && it.state == State::Paused)
    };
    let changed = async {
        while is_paused() != pause {
            sleep(POLL_INTERVAL).await;
        }
    };
    let verb = if pause { "paused" } else { "resumed" };
    let done = within(PAUSED_WITHIN, changed).await.map(|()| format!("{verb} mirror {name}"));
    done.ok_or_else(|| format!("mirror {name} has not {verb} yet"))
}

/// Stops when a tenth of the data budget is left.
async fn verify(host: &dyn Host, name: &str, since: Option<i64>) -> Result<Verification> {
    let route = route(host, name)?;
    let meter = host.mirrors().meter(&route.name).ok_or("the mirror is not running")?;
    let access = Access { route: route.clone(), gateway: Bootstrap::Local(host.port()), meter };
    let spent = async {
        let reserve = budget_left(&route, &Status::default()) / 10;
        while budget_left(&route, &host.mirrors().snapshot()) > reserve {
            sleep(POLL_INTERVAL).await;
        }
        Err("the data budget has no room for it".into())
    };
    let request = Verify { since, ..Verify::default() };
    smol::future::or(spent, audit::verify(access, &request, Watch::default())).await
}

fn verdict(found: &Verification) -> Result<String> {
    let verified: u64 = found.partitions.iter().map(|it| it.verified).sum();
    match found.partitions.iter().filter(|it| it.difference.is_some()).count() {
        0 => Ok(format!("{} verified", counted(verified as usize, "record"))),
        count => {
            Err(format!("the gateway and the centre differ in {}", counted(count, "partition")))
        }
    }
}
