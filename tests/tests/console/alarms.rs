//! A raised alarm on the gateway's pages, in its status and in its metrics.

use super::browser;
use std::time::Duration;
use weir_tests::site::WHOLE;
use weir_tests::tools::{command, run, run_for};
use weir_tests::{Gateway, wait_for};

const PATHS: [&str; 6] =
    ["", "alarms", "metrics", "api/v1/status", "api/v1/alarms", "api/v1/gateways/1/status"];

/// Requests a path as a user whose password is its name, with a form if there are fields.
fn http(gateway: &Gateway, user: &str, path: &str, fields: &[&str]) -> String {
    let mut curl = command("curl -sSf --noproxy *");
    if !user.is_empty() {
        curl.args(["-u", &format!("{user}:{user}")]);
    }
    curl.args(fields.iter().flat_map(|field| ["-d", field]));
    run(curl.arg(format!("http://127.0.0.1:{}/{path}", gateway.http_port))).success()
}

fn measure(gateway: &Gateway, degrees: f64) {
    let value = format!("{{\"temperature\":{degrees}}}");
    gateway.weir(&["produce", "freezers", "--key", "walk-in", "--value", &value]).success();
}

fn await_alarms(gateway: &Gateway, count: u64) {
    wait_for(&format!("{count} alarms"), WHOLE, || {
        let alarms = &gateway.status()["raised_alarms"];
        (alarms["is_known"] == true && alarms["raised_count"] == count).then_some(())
    });
}

fn with_a_warm_freezer(name: &str) -> Gateway {
    let gateway = Gateway::started(name);
    gateway.weir(&["topic", "create", "freezers"]).success();
    let query = "CREATE STREAM too_warm AS SELECT key, temperature FROM freezers \
                 WHEN temperature > -15 WITH CLEAR";
    gateway.weir(&["sql", query]).success();
    measure(&gateway, -9.5);
    await_alarms(&gateway, 1);
    gateway
}

#[test]
fn an_alarm_is_shown_until_it_clears_and_leaves_the_gateway_healthy() {
    let has_browser = weir_tests::chromium::prepare("the console");
    let mut gateway = with_a_warm_freezer("console-alarms");
    gateway.restart();
    await_alarms(&gateway, 1);
    let address = format!("127.0.0.1:{}", gateway.http_port);
    let line = "ALARM too_warm: walk-in, temperature=-9.5, since ";
    for args in [&["status"][..], &["status", "--alarms"], &["status", &address]] {
        let text = gateway.weir(args).success();
        assert!(text.contains(line), "{args:?}: {text}");
    }
    gateway.weir(&["status", "--ready"]).success();
    assert!(!gateway.status()["problems"].to_string().contains("too_warm"));
    if has_browser {
        run_for(&mut browser::script("alarms", &gateway), Duration::from_secs(600)).success();
    }

    measure(&gateway, -19.0);
    await_alarms(&gateway, 0);
    assert!(gateway.weir(&["status", "--problems"]).success().starts_with("No alarm is raised."));
    let metrics = http(&gateway, "", "metrics", &[]);
    assert!(metrics.contains("\nweir_alarms_raised 0\n") && !metrics.contains("walk-in"));
    wait_for("the page shows that it has cleared", WHOLE, || {
        let page = http(&gateway, "", "alarms", &[]);
        ["No alarm is raised.", "Recently cleared"].iter().all(|it| page.contains(it)).then_some(())
    });
}

#[test]
fn a_user_sees_an_alarm_only_if_it_may_read_the_results() {
    let gateway = with_a_warm_freezer("console-alarms-acls");
    http(&gateway, "", "api/v1/users/root/add", &["password=root", "administrator=1"]);
    http(&gateway, "root", "api/v1/users/ann/add", &["password=ann"]);
    let denial = ["operation=read", "topic=too_warm", "permission=deny"];
    http(&gateway, "root", "api/v1/acls/ann/add", &denial);
    http(&gateway, "root", "api/v1/acls/root/add", &["operation=read", "topic=too_warm"]);
    for path in PATHS {
        wait_for(&format!("root sees it at /{path}, and ann does not"), WHOLE, || {
            let [all, restricted] = ["root", "ann"].map(|user| http(&gateway, user, path, &[]));
            let claims = ["walk-in", "=-9.5", "No alarm", "All is well", "weir_alarms_raised 0"];
            let is_hidden = claims.iter().all(|claim| !restricted.contains(claim));
            (all.contains("walk-in") && all.contains("-9.5") && is_hidden).then_some(())
        });
    }
}
