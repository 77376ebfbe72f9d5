//! Queries in a site, and their results on the way to a centre or to devices.

use crate::queries::operator::{Operator, eventually, gateway, started};
use serde_json::{Value, json};
use weir_tests::Site;
use weir_tests::tools::run;

#[test]
fn results_reach_the_centre_by_a_mirror_and_devices_by_a_downlink() {
    let (centre, at_centre) = started(gateway("queries-centre"));
    let config = format!(
        "[[mirror]]\nname = \"central\"\nbootstrap = [\"{}\"]\n\
         topics = [\".*\"]\nprefix = \"gw.\"\n\
         [[mqtt.downlink]]\ntopic = \"fans\"\nto = \"{{key}}/fan\"\nretain = true\n",
        centre.bootstrap()
    );
    let (mut edge, operator) = started(gateway("queries-edge").config(&config));
    operator.publish("hall", "20 31 32");
    operator.sql(
        "CREATE STREAM hot AS SELECT key, value AS n FROM sensors WHEN value > 30 UNTIL value < 25;
         CREATE STREAM fans WITH (VALUE_FORMAT='TEXT') AS SELECT key, 'on' AS command FROM hot",
    );
    let mut device = operator.mosquitto("mosquitto_sub -t hall/fan -C 1 -W 110");
    assert_eq!(run(&mut device).success(), "on\n");

    // The alarm is still raised after the kill.
    edge.restart();
    operator.publish("hall", "33 24 34");
    at_centre.await_numbers("gw.hot", &[31, 34]);
    assert!(!at_centre.has_topic("gw.__queries"));
}

#[test]
fn another_gateway_of_the_site_takes_over_the_queries() {
    let mut site = Site::new("queries-site", 3).started();
    site.create("readings", 2, 3, 2);
    let [first, second, third] = [1, 2, 3].map(|number| Operator::at(site.gateway(number)));
    third.sql(
        "CREATE STREAM copy AS SELECT value AS n FROM readings;
         CREATE STREAM changes AS SELECT key, value AS n FROM readings EMIT ON CHANGE BY 10;
         CREATE STREAM high AS SELECT key, value AS n FROM readings
           WHEN value > 2 UNTIL value > 30",
    );
    first.await_status("copy", json!({"state": "running", "runs_here": true}));
    third.await_status("copy", json!({"runs_here": false}));
    third.write("readings", "a=1 b=2 a=3");
    third.await_numbers("copy", &[1, 2, 3]);
    let await_raised = |at: &Operator, sensors: &[&str]| {
        let list = || serde_json::from_str(&at.get("/api/v1/status")).unwrap_or(Value::Null);
        let has_all = |list: &Value| {
            let raised = list["raised"].as_array().into_iter().flatten();
            list["is_known"] == true
                && raised.map(|it| it["sensor"].as_str().unwrap()).eq(sensors.iter().copied())
        };
        eventually(|| list()["raised_alarms"].take(), has_all)
    };
    let before = await_raised(&third, &["a"]);
    assert_eq!(before["raised"][0]["value"], r#"{"n":3}"#);

    third.write("readings", "b=4 a=20");
    site.kill(1);
    second.await_status("copy", json!({"state": "running", "runs_here": true}));
    third.write("readings", "a=21 b=30");
    third.sql("CREATE STREAM large AS SELECT value AS n FROM readings WHERE value > 25");
    third.await_numbers("copy", &[1, 2, 3, 4, 20, 21, 30]);
    assert_eq!(await_raised(&second, &["b", "a"])["raised"][1], before["raised"][0]);

    site.make_whole(&[("readings", 3)]);
    first.await_status("large", json!({"state": "running", "runs_here": true}));
    eventually(|| second.status("copy"), |status| status["runs_here"] == false);
    third.write("readings", "b=31 a=40");
    third.await_numbers("copy", &[1, 2, 3, 4, 20, 21, 30, 31, 40]);
    third.await_numbers("changes", &[1, 2, 20, 30, 40]);
    third.await_numbers("large", &[30, 31, 40]);
    assert_eq!(await_raised(&third, &[])["cleared"].as_array().unwrap().len(), 2);
    third.write("readings", "c=5");
    await_raised(&second, &["c"]);
    third.sql("DROP STREAM high");
    await_raised(&second, &[]);
}
