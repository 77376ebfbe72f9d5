//! `weir status` for several gateways: one table row each, followed by their problems.

use super::read;
use super::report::known;
use crate::cli::args::{HttpTarget, StatusArgs};
use crate::cli::output::{Table, plain, print_folded, print_json};
use crate::cli::{Failure, Outcome};
use crate::status::{Status, health, log_free_bytes, mirror_backlog};
use serde::Deserialize;
use serde_json::{Value, json};
use std::thread;
use weir_admin::text::units::{format_bytes, format_count, format_seconds};
use weir_mirror::Direction;

/// Fails if any gateway does not respond. A gateway's problems do not affect the exit code.
pub fn command(args: &StatusArgs) -> Outcome {
    let (names, responses) = match args.site {
        true => query_site(&args.target)?,
        false => (args.gateways.clone(), query_all(&args.target, &args.gateways)),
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

/// Returns a name and a response for each gateway of the site, except for witnesses.
///
/// The site does not know the HTTP addresses of its gateways, so each is tried at its advertised
/// host with the target's port. Another gateway may be listening there.
fn query_site(target: &HttpTarget) -> Result<(Vec<String>, Vec<Response>), Failure> {
    let (site, url): (SiteGateways, _) = (target.get("/api/v1/site")?, target.url()?);
    let address = |gateway: &Gateway| {
        let (host, _) = gateway.address.rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
        Some(format!("{host}:{}", url.port()))
    };
    let (gateways, addresses): (Vec<&Gateway>, Vec<String>) =
        site.gateways.iter().filter_map(|gateway| Some((gateway, address(gateway)?))).unzip();
    let scheme = if url.is_https() { "https" } else { "http" };
    let urls: Vec<String> = addresses.iter().map(|it| format!("{scheme}://{it}")).collect();
    // The target may listen only at the address that it was given.
    let own = target.status().ok();
    let rows = gateways.into_iter().zip(addresses).zip(query_all(target, &urls));
    Ok(rows.map(|((gateway, at), response)| site.row(gateway, at, response, own.as_ref())).unzip())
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
            (Err(error), None) => (address, Err(error)),
            (Ok(_), None) if gateway.fenced => {
                (name, Err("no status: the site reports this gateway as offline".into()))
            }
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

/// Queries the gateways in parallel, so that the timeouts of offline ones do not add up.
fn query_all(target: &HttpTarget, names: &[String]) -> Vec<Response> {
    let query_one = |name: &String| {
        let target = HttpTarget { http: Some(name.clone()), ..target.clone() };
        target.status().map_err(|failure| failure.message().to_string())
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            names.iter().map(|name| scope.spawn(move || query_one(name))).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|result| result.unwrap_or_else(|_| Err("the request failed".into()))).collect()
    })
}

fn table(names: &[String], responses: &[Result<Status, String>]) -> String {
    let mut table = Table::new(&["GATEWAY", "NODE", "UP", "FREE", "DEVICES", "UNSENT"]);
    let mut notes = String::new();
    for (name, response) in names.iter().zip(responses) {
        let mut note = |text: &str| notes += &(plain(&format!("{name}: {text}")) + "\n");
        let cells = match response {
            Ok(status) => {
                for problem in health::reported(status) {
                    note(&format!("{}: {}", problem.label, problem.summary));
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
