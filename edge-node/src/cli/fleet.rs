//! `weir status` of several gateways at once: a line for each, and what is wrong with it.

use super::args::{HttpTarget, StatusArgs};
use super::output::{Table, plain, print_folded, print_json};
use super::{Failure, Outcome};
use crate::text::units::{format_age, format_bytes, format_count};
use serde_json::{Value, json};
use std::thread;
use std::time::Duration;

type Answer = Result<Value, String>;

pub fn command(args: &StatusArgs) -> Outcome {
    let names = match args.site {
        true => of_site(&args.target)?,
        false => args.gateways.clone(),
    };
    let answers = ask_all(&args.target, &names);
    let silent = answers.iter().filter(|answer| answer.is_err()).count();
    if args.target.json {
        let rows = names.iter().zip(&answers).map(|(name, answer)| match answer {
            Ok(status) => json!({ "gateway": name, "status": status }),
            Err(why) => json!({ "gateway": name, "error": why }),
        });
        print_json(&rows.collect::<Vec<_>>())?;
    } else {
        print_folded(&table(&names, &answers))?;
    }
    match silent {
        0 => Ok(()),
        _ => Err(Failure::Failed(format!("no answer from {silent} of {} gateways", names.len()))),
    }
}

/// All gateways of the site that tell clients where they are, on the port of the one that is asked.
fn of_site(target: &HttpTarget) -> Result<Vec<String>, Failure> {
    let site: Value = target.get("/api/v1/site")?;
    let gateways = site["gateways"].as_array().into_iter().flatten();
    let port = target.port()?;
    let hosts = gateways.filter_map(|one| one["address"].as_str()?.rsplit_once(':'));
    Ok(hosts
        .filter(|(host, _)| !host.is_empty())
        .map(|(host, _)| format!("{host}:{port}"))
        .collect())
}

/// Side by side: one that is away takes as long as it takes.
fn ask_all(target: &HttpTarget, names: &[String]) -> Vec<Answer> {
    let ask = |name: &String| {
        let target = HttpTarget { http: Some(name.clone()), ..target.clone() };
        target.status().map_err(|failure| failure.sentence().to_string())
    };
    thread::scope(|scope| {
        let asked: Vec<_> = names.iter().map(|name| scope.spawn(move || ask(name))).collect();
        let answer = |asked: thread::ScopedJoinHandle<'_, Answer>| {
            asked.join().unwrap_or_else(|_| Err("asking it failed".into()))
        };
        asked.into_iter().map(answer).collect()
    })
}

fn table(names: &[String], answers: &[Answer]) -> String {
    let mut table = Table::new(&["GATEWAY", "NODE", "UP", "FREE", "DEVICES", "UNSENT"]);
    let mut notes = String::new();
    for (name, answer) in names.iter().zip(answers) {
        let cells = match answer {
            Ok(status) => cells(status),
            Err(_) => [(); 5].map(|()| "-".to_string()),
        };
        table.row([name.clone()].into_iter().chain(cells));
        let wrong = match answer {
            Ok(status) => problems(status),
            Err(why) => {
                let why = why.strip_prefix(&format!("cannot ask {name}: ")).unwrap_or(why);
                vec![why.split(". ").next().unwrap_or(why).to_string()]
            }
        };
        wrong.iter().for_each(|what| notes += &format!("{name}: {}\n", plain(what)));
    }
    let gap = if notes.is_empty() { "" } else { "\n" };
    format!("{}{gap}{notes}", table.render(false))
}

fn cells(status: &Value) -> [String; 5] {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let log = &status["log"];
    let routes = status["mirror"]["routes"].as_array().into_iter().flatten();
    let lags: Vec<u64> = routes.map(|route| number(&route["lag"])).collect();
    [
        status["node"].to_string(),
        format_age(Duration::from_secs(number(&status["uptime_seconds"]))),
        format_bytes(number(&log["slots_free"]) * number(&log["slot_bytes"])),
        format_count(number(&status["mqtt"]["connections"])),
        if lags.is_empty() { "-".into() } else { format_count(lags.iter().sum()) },
    ]
}

/// What somebody should look at, in the order in which it matters.
fn problems(status: &Value) -> Vec<String> {
    let (log, count) = (&status["log"], |value: &Value| value.as_u64().unwrap_or(0));
    let mut found = Vec::new();
    let mut say = |is_so: bool, what: &str| found.extend(is_so.then(|| what.to_string()));
    let phase = status["phase"].as_str().unwrap_or("unknown");
    say(phase == "fenced", "the card takes no more writes: replace it");
    say(!matches!(phase, "serving" | "fenced"), &format!("does not serve clients: {phase}"));
    say(log["disk_full"] == true, "other files have filled the disk: producers are refused");
    match log["pressure"].as_str() {
        Some("refusing") => say(true, "the log is full: producers are refused"),
        Some("expiring") => say(true, "the log is almost full: records expire early"),
        Some("low") => say(true, "the log is getting full"),
        _ => {}
    }
    say(count(&log["damaged_ranges"]) > 0, "records are damaged: weir log check names them");
    say(count(&log["write_failures"]) > 0, "the card has refused writes: replace it soon");
    say(status["controller_reachable"] == false, "the controller of its site is not reachable");
    say(count(&status["partitions_without_leader"]) > 0, "partitions have no leader");
    say(count(&status["partitions_out_of_sync"]) > 0, "partitions are under-replicated");
    say(status["clock_trusted"] == false, "the clock may be wrong: no time server");
    for route in status["mirror"]["routes"].as_array().into_iter().flatten() {
        if let Some(reason) = route["state"]["reason"].as_str() {
            let name = route["name"].as_str().unwrap_or_default();
            found.push(format!("mirror {name}: {reason}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_stand_in_a_table_and_what_is_wrong_below_it() {
        let names = ["gw1".to_string(), "gw2".to_string()];
        let log = json!({ "slots_free": 3, "slot_bytes": 1 << 20, "pressure": "refusing" });
        let status = json!({ "node": 1, "phase": "serving", "uptime_seconds": 90, "log": log });
        let text = table(&names, &[Ok(status), Err("cannot ask gw2: it is away. Is it?".into())]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "gw1         1  90 s  3 MiB        0  -");
        assert_eq!(lines[4], "gw1: the log is full: producers are refused");
        assert_eq!(lines[5], "gw2: it is away");
    }
}
