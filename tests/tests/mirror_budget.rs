//! A mirror stops at its monthly budget, stays stopped after a crash, and resumes with more.

use serde_json::Value;
use std::time::Duration;
use weir_client::Acks;
use weir_protocol::batch::Builder;
use weir_protocol::rng::Rng;
use weir_tests::numbered::{client, create, try_records};
use weir_tests::tools::{command, run};
use weir_tests::{Gateway, wait_for};

const BUDGET: u64 = 1 << 20;
const RECORDS: usize = 2_000;
const LIMIT: Duration = Duration::from_secs(90);

fn route(gateway: &Gateway) -> Value {
    gateway.status()["mirror"]["routes"][0].clone()
}

/// Waits until the route is stopped, and returns its bytes of this month.
fn stopped(gateway: &Gateway) -> u64 {
    wait_for("the route to stop", LIMIT, || {
        let route = route(gateway);
        route["month"]["bytes"].as_u64().filter(|_| route["state"]["state"] == "over_budget")
    })
}

/// Writes records of 1 KiB that do not compress.
async fn fill(gateway: &Gateway, rng: &mut Rng, records: usize) {
    let client = client(&gateway.bootstrap());
    for _ in 0..records / 10 {
        let mut batch = Builder::new();
        for _ in 0..10 {
            let value: Vec<u8> = (0..64).flat_map(|_| rng.uuid()).collect();
            batch.push(weir_tests::numbered::first_timestamp(), None, Some(&value), &[]);
        }
        client.produce("plant", 0, batch.build(None).into(), Acks::All).await.unwrap();
    }
}

#[test]
fn a_route_stops_at_its_budget_until_the_budget_is_raised() {
    let centre = Gateway::started("budget-centre");
    // The billing month must not end during the test.
    let today = run(&mut command("date -u +%d")).success().trim().parse::<u32>().unwrap();
    let mut gateway = Gateway::new("budget").config(&format!(
        "[uplink]\nmonth_starts_on = {}\n[[mirror]]\nname = \"central\"\nbootstrap = [\"{}\"]\n\
         topics = [\"plant\"]\nprefix = \"gw1.\"\nbytes_per_month = \"1MiB\"\n",
        (today + 14) % 28 + 1,
        centre.bootstrap()
    ));
    gateway.start();
    let mut rng = Rng::new(1);
    smol::block_on(create(&client(&gateway.bootstrap()), "plant", 1));
    let arrived = || {
        let records = smol::block_on(try_records(&client(&centre.bootstrap()), "gw1.plant", 0));
        records.map_or(0, |records| records.len())
    };

    // A route that uses up the last fifth between two checks is stopped without the warning, so
    // the budget is approached in small steps.
    let (is_short, mut written) = (|| gateway.log().contains("running short"), 0);
    while !is_short() {
        let step = if written == 0 { 400 } else { 50 };
        smol::block_on(fill(&gateway, &mut rng, step));
        written += step;
        wait_for("a step or the warning", LIMIT, || {
            (is_short() || arrived() == written).then_some(())
        });
    }
    smol::block_on(fill(&gateway, &mut rng, RECORDS - written));

    let bytes = stopped(&gateway);
    assert!((BUDGET * 99 / 100..=BUDGET * 101 / 100).contains(&bytes), "{bytes}");
    let records = arrived();
    assert!((500..1_024).contains(&records), "{records}");
    assert_eq!(gateway.log().matches("running short").count(), 1, "{}", gateway.log());
    assert_eq!(gateway.log().matches("stopped by the monthly budget").count(), 1);
    let text = gateway.weir(&["mirror", "status"]).success();
    assert!(text.contains("over budget") && text.contains("MIRROR STOPPED"), "{text}");
    assert!(gateway.http("/mirrors").unwrap().1.contains("over budget"));
    let metrics = gateway.http("/metrics").unwrap().1;
    assert!(metrics.contains("weir_mirror_over_budget{mirror=\"central\"} 1"), "{metrics}");

    gateway.kill();
    gateway.start();
    assert!((BUDGET * 99 / 100..=BUDGET * 101 / 100).contains(&stopped(&gateway)));
    gateway.restart();
    stopped(&gateway);
    assert_eq!(route(&gateway)["target_cluster"], Value::Null, "the route has connected");

    gateway.reconfigure(|toml| toml.replace("1MiB", "100MiB"));
    run(&mut command(&format!("kill -HUP {}", gateway.pid()))).success();
    wait_for("all records", LIMIT, || (arrived() == RECORDS).then_some(()));
    wait_for("the count to continue", LIMIT, || {
        route(&gateway)["month"]["bytes"].as_u64().filter(|bytes| *bytes > RECORDS as u64 * 1_024)
    });
}
