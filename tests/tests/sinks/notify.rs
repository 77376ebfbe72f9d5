//! Sinks that notify a person of alarms and problems.

use super::server::{Reply, Server};
use super::{LIMIT, publish, wait_for_error, wait_for_status};
use weir_tests::network::End;
use weir_tests::site::Site;
use weir_tests::{Gateway, wait_for};

const SECRET: &str = "a-long-secret-path";
const ALARM: &str = "CREATE STREAM too_warm AS SELECT key, value FROM sensors WHEN value > -15";

fn notifying(name: &str, form: &str, server: &Server, more: &str) -> String {
    let url = format!("{}/{SECRET}", server.url);
    format!("[[sink]]\nname = '{name}'\nnotify = '{form}'\nurl = '{url}'\n{more}\n")
}

fn create_alarm(gateway: &Gateway) {
    publish(gateway, "freezer", "-19");
    gateway.weir(&["sql", ALARM]).success();
}

fn wait_for_raised(gateway: &Gateway, count: u64) {
    wait_for(&format!("{count} raised alarms"), LIMIT, || {
        let alarms = gateway.status()["raised_alarms"].clone();
        (alarms["is_known"] == true && alarms["raised_count"] == count).then_some(())
    });
}

#[test]
fn an_alarm_reaches_a_phone_once_despite_a_busy_server_and_a_restart() {
    let server = Server::responding(200);
    let mut gateway = Gateway::new("notify-phone").env("TZ", "Asia/Tokyo");
    gateway = gateway.config("[fleet]\nname = 'dairy'\n");
    gateway.start();
    create_alarm(&gateway);
    publish(&gateway, "over", "0");
    wait_for_raised(&gateway, 1);
    publish(&gateway, "over", "-20");
    wait_for_raised(&gateway, 0);
    let sink = notifying("phone", "ntfy", &server, "events = ['alarms']");
    gateway.reconfigure(|text| format!("{text}{sink}"));
    gateway.weir(&["reload"]).success();

    server.script(|_| Reply::Full(403, "", format!("no topic {SECRET}")));
    let refused = gateway.weir(&["sink", "test", "phone"]);
    assert!(refused.code == Some(1) && refused.stdout.contains("403: no topic ***"), "{refused:?}");
    server.respond(200);
    assert!(gateway.weir(&["sink", "test", "phone"]).success().contains("status 200"));

    server.respond(429);
    publish(&gateway, "freezer", "-9.5");
    assert_eq!(wait_for_error(&gateway, "phone", "429")["lag"], 1);
    server.respond(200);
    wait_for_status(&gateway, "phone", |sink| sink["records_sent"] == 1);
    assert!(gateway.stop().success());
    gateway.start();
    wait_for_raised(&gateway, 1);
    publish(&gateway, "freezer", "-19");
    wait_for("the end of the alarm", LIMIT, || server.accepted().get(2).map(drop));

    let messages = server.accepted();
    let titles: Vec<&str> = messages.iter().map(|it| &*it.headers["title"]).collect();
    let [raised, cleared] =
        ["raised", "cleared"].map(|it| format!("dairy: Alarm too_warm {it} for freezer"));
    assert_eq!(titles, ["dairy: Test message", &raised, &cleared]);
    assert!(messages[1].body.contains(" JST: ") && messages[1].body.contains("-9.5"));
    let shown = gateway.weir(&["config", "show"]).success();
    assert!(shown.contains("sink.phone.url"), "{shown}");
    for text in [shown, gateway.log(), gateway.status().to_string()] {
        assert!(!text.contains(SECRET), "{text}");
    }
}

#[test]
fn a_site_reports_an_alarm_once_and_its_end_after_a_failover() {
    let mut site = Site::new("notify-site", 3);
    let server = Server::new(&site.network.address(End::Clients), |_| Reply::Status(200));
    let sink = notifying("hook", "json", &server, "events = ['alarms']");
    for number in 1..=3 {
        site.gateway(number).reconfigure(|text| format!("{text}{sink}"));
    }
    site.start_all();
    create_alarm(site.gateway(2));
    publish(site.gateway(2), "freezer", "-9.5");
    server.wait_for_events(1);
    let remembered = site.gateway(2).data().join("notified.json");
    wait_for("the second gateway learns of the message", LIMIT, || {
        std::fs::read_to_string(&remembered).ok().filter(|it| it.contains(r#""is_active":true"#))
    });
    site.kill(1);
    publish(site.gateway(2), "freezer", "-19");
    assert_eq!(server.wait_for_events(2), ["too_warm freezer true", "too_warm freezer false"]);
}
