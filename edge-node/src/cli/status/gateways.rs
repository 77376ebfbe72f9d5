//! `weir status` for several gateways: one table row each, then their problems and alarms.

use super::report::known;
use super::{alarms, read};
use crate::cli::args::{HttpTarget, Login, StatusArgs};
use crate::cli::locate::Protocol;
use crate::cli::output::{Table, plain, print_folded, print_json};
use crate::cli::{Failure, Outcome};
use crate::gateway::listeners::Listeners;
use crate::status::{Status, health, log_free_bytes, mirror_backlog};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::thread;
use weir_admin::text::units::{format_bytes, format_count, format_seconds};
use weir_mirror::Direction;

const ALARMS_MAX: usize = 5;

/// Fails if any gateway does not respond. A gateway's problems do not affect the exit code.
pub fn command(args: &StatusArgs) -> Outcome {
    let (names, responses) = match args.site {
        true => query_site(&args.target)?,
        false => (args.gateways.clone(), query_named(&args.target, &args.gateways)),
    };
    let failed = if args.target.json {
        let rows = names.iter().zip(&responses).map(|(name, response)| match response {
            Ok(status) => json!({ "gateway": name, "status": status }),
            Err(error) => json!({ "gateway": name, "error": error }),
        });
        print_json(&rows.collect::<Vec<_>>())?;
        responses.iter().filter(|response| response.is_err()).count()
    } else {
        let status = |json| read(json).map_err(|failure| failure.message().into());
        let responses: Vec<_> = responses.into_iter().map(|it| it.and_then(status)).collect();
        print_folded(&table(&names, &responses))?;
        responses.iter().filter(|response| response.is_err()).count()
    };
    match failed {
        0 => Ok(()),
        _ => Err(Failure::Failed(format!("no status from {failed} of {} gateways", names.len()))),
    }
}

/// The status of a gateway, or the reason why there is none.
type Response = Result<Value, String>;

#[derive(Deserialize)]
struct SiteGateways {
    #[serde(default)]
    cluster_id: String,
    gateways: Vec<Gateway>,
}

#[derive(Deserialize)]
struct Gateway {
    node: i32,
    /// Empty for a witness.
    address: String,
    #[serde(default)]
    fenced: bool,
}

/// A status that one gateway has passed on from another.
#[derive(Deserialize)]
struct Relayed {
    listeners: Listeners,
    status: Value,
}

/// Returns a name and a response for each gateway of the site, except for witnesses.
///
/// The target passes on the status of each. One that is cut off or has an earlier release is tried
/// directly, at its advertised host. Another gateway may be listening there.
fn query_site(target: &HttpTarget) -> Result<(Vec<String>, Vec<Response>), Failure> {
    let (site, url): (SiteGateways, _) = (target.get("/api/v1/site")?, target.url()?);
    let gateways: Vec<&Gateway> = site.gateways.iter().filter(|it| !it.host().is_empty()).collect();
    let is_tls = url.is_https();
    let rows = in_parallel(&gateways, |gateway| {
        let (host, path) = (gateway.host(), format!("/api/v1/gateways/{}/status", gateway.node));
        if let Ok(Relayed { listeners, status }) = target.get(&path) {
            let http = [is_tls, !is_tls].map(|is_tls| listeners.addresses(Protocol::Http, is_tls));
            let port = http.concat().first().map_or(url.port(), |address| address.port);
            return (format!("{host}:{port}"), Ok(status));
        }
        let port = target.login.http_port_at(&gateway.address, is_tls).unwrap_or(url.port());
        let (scheme, address) = (if is_tls { "https" } else { "http" }, format!("{host}:{port}"));
        let direct = HttpTarget { http: Some(format!("{scheme}://{address}")), ..target.clone() };
        // The target may listen only at the address that it was given.
        site.row(gateway, address, query(&direct), target.status().ok().as_ref())
    });
    let (mut names, responses): (Vec<String>, _) = rows.into_iter().unzip();
    // Gateways whose plain listeners are on loopback all advertise the same host.
    if names.iter().enumerate().any(|(index, name)| names[..index].contains(name)) {
        names = gateways.iter().map(|gateway| format!("node-{}", gateway.node)).collect();
    }
    Ok((names, responses))
}

impl Gateway {
    fn host(&self) -> &str {
        self.address.rsplit_once(':').map_or("", |(host, _)| host)
    }
}

impl SiteGateways {
    /// `response` came from `address`, and `own` is the status of the gateway that was asked first.
    fn row(
        &self,
        gateway: &Gateway,
        address: String,
        response: Response,
        own: Option<&Value>,
    ) -> (String, Response) {
        let name = format!("node-{}", gateway.node);
        match (response, own.filter(|own| self.is_status_of(gateway, own))) {
            (Ok(status), _) if self.is_status_of(gateway, &status) => (address, Ok(status)),
            (_, Some(own)) => (name, Ok(own.clone())),
            (_, None) if gateway.fenced => {
                (name, Err("no status: the site reports this gateway as offline".into()))
            }
            (Err(error), None) => (address, Err(error)),
            (Ok(_), None) => {
                let advice = "pass its HTTP address to weir status";
                (name, Err(format!("no status: another gateway responds at {address}; {advice}")))
            }
        }
    }

    fn is_status_of(&self, gateway: &Gateway, status: &Value) -> bool {
        // A gateway that is starting does not know its cluster yet.
        let cluster_id = status["cluster_id"].as_str().unwrap_or_default();
        status["node"] == gateway.node && (cluster_id.is_empty() || cluster_id == self.cluster_id)
    }
}

fn query_named(target: &HttpTarget, names: &[String]) -> Vec<Response> {
    in_parallel(names, |name| {
        let login = Login { gateway: Some(name.clone()), ..target.login.clone() };
        query(&HttpTarget { http: None, login, ..target.clone() })
    })
}

fn query(target: &HttpTarget) -> Response {
    target.status().map_err(|failure| failure.message().to_string())
}

/// Gives each gateway a thread, so that the timeouts of offline ones do not add up.
fn in_parallel<G: Sync, R: Send>(gateways: &[G], query: impl Fn(&G) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads: Vec<_> = gateways.iter().map(|it| scope.spawn(|| query(it))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a query does not panic")).collect()
    })
}

fn table(names: &[String], responses: &[Result<Status, String>]) -> String {
    let mut table = Table::new(&["GATEWAY", "NODE", "UP", "FREE", "DEVICES", "UNSENT"]);
    let mut notes = String::new();
    // The gateways of a site have the same alarms, unless one serves alone.
    let mut listed = BTreeSet::new();
    for (name, response) in names.iter().zip(responses) {
        let mut note = |text: &str| notes += &(plain(&format!("{name}: {text}")) + "\n");
        let cells = match response {
            Ok(status) => {
                for problem in health::reported(status) {
                    note(&format!("{}: {}", problem.label, problem.summary));
                }
                let visible = status.visible_alarms(&|_| true);
                let doubt = visible.doubt().filter(|_| !status.queries.is_empty());
                let lines = alarms::lines(&visible, ALARMS_MAX).into_iter();
                for line in lines.chain(doubt.map(String::from)) {
                    if listed.insert((&status.node.cluster_id, line.clone())) {
                        note(&line);
                    }
                }
                cells(status)
            }
            Err(error) => {
                // Omit the address, which starts the line, and the advice that follows.
                let error = error.split_once(&format!("{name}: ")).map_or(&**error, |(_, it)| it);
                note(error.split(". ").next().unwrap_or(error));
                [(); 5].map(|()| "-".to_string())
            }
        };
        let [node, up, free, devices, unsent] = &cells;
        table.row(&[name, node, up, free, devices, unsent]);
    }
    let gap = if notes.is_empty() { "" } else { "\n" };
    format!("{}{gap}{notes}", table.render(false))
}

fn cells(status: &Status) -> [String; 5] {
    let backlogs = status.mirror.routes.iter().filter(|it| it.direction == Direction::Up);
    let unsent = backlogs.map(mirror_backlog).reduce(|a, b| Some(a?.saturating_add(b?)));
    [
        status.node.node.to_string(),
        format_seconds(status.uptime_seconds),
        format_bytes(log_free_bytes(&status.node.log)),
        format_count(status.mqtt_connections()),
        known(unsent.flatten()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_counts_only_for_the_gateway_that_sent_it() {
        let site = SiteGateways { cluster_id: "ours".into(), gateways: Vec::new() };
        let status = |node, id| json!({ "node": node, "cluster_id": id });
        let row = |fenced, response, own: Value| {
            let gateway = Gateway { node: 3, address: "gw:9094".into(), fenced };
            let (name, response) = site.row(&gateway, "gw:8080".into(), response, Some(&own));
            format!("{name} {}", response.map_or_else(|error| error, |it| it["node"].to_string()))
        };
        let first = || status(1, "ours");
        assert_eq!(row(false, Ok(status(3, "ours")), first()), "gw:8080 3");
        assert_eq!(row(true, Ok(status(3, "")), first()), "gw:8080 3");
        assert_eq!(row(false, Err("refused".into()), first()), "gw:8080 refused");
        assert_eq!(row(false, Err("refused".into()), status(3, "ours")), "node-3 3");
        assert!(row(true, Ok(first()), first()).ends_with("as offline"));
        assert!(row(true, Err("refused".into()), first()).ends_with("as offline"));
        for other in [first(), status(3, "theirs")] {
            assert!(row(false, Ok(other), first()).starts_with("node-3 no status: another"));
        }
    }

    #[test]
    fn problems_and_errors_follow_the_table() {
        let names = ["gw1".to_string(), "gw2".to_string()];
        let log = json!({ "slots_free": 3, "slot_bytes": 1 << 20, "disk_full": true });
        let status = json!({ "node": 1, "phase": "serving", "uptime_seconds": 90, "log": log });
        let status = Status::from_json(status).expect("the status parses");
        let error = "cannot reach gw2: timed out. Is it running?";
        let text = table(&names, &[Ok(status), Err(error.into())]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "gw1         1  90 s  3 MiB        0  -");
        assert!(lines[4].starts_with("gw1: DISK FULL: The disk is full"), "{text}");
        assert_eq!(lines[5], "gw2: timed out");
    }
}
