//! A small log packs the readings of a fast producer instead of deleting them.

use std::fmt::Write;
use std::time::Duration;
use weir_tests::Gateway;
use weir_tests::tools::{command, run_for, run_with_input_for};

const LIMIT: Duration = Duration::from_secs(300);
const READINGS: usize = 600_000;

#[test]
fn a_flood_of_several_times_the_log_is_kept_and_a_silent_sensor_is_found_in_it() {
    let mut gateway = Gateway::new("packing-flood").set("flash.bytes=32MiB");
    gateway.start();
    let mut lines = String::from("cellar\t4.5\n");
    let padding = r#""unit":"degrees Celsius","#.repeat(7);
    for serial in 1..READINGS {
        writeln!(lines, "bay/{}\t{{{padding}\"serial\":{serial}}}", serial % 50).unwrap();
    }
    assert!(lines.len() > 3 * (32 << 20));
    let kcat = format!("kcat -b {} -t sensors -p 0", gateway.bootstrap());
    let mut producer =
        command(&format!("{kcat} -P -X enable.idempotence=true -X batch.size=99999"));
    run_with_input_for(producer.args(["-K", "\t"]), lines.as_bytes(), LIMIT).success();
    assert_eq!(gateway.status()["log"]["expired_early_records"], 0);

    let mut consumer = command(&format!("{kcat} -C -e -q"));
    assert!(run_for(consumer.args(["-K", "\t"]), LIMIT).success() == lines);
    for (name, value) in [("cellar", "4.5"), ("bay/49", "\"serial\":599999")] {
        let json = gateway.weir(&["last", name, "--json"]).success();
        let found: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert!(found[name]["value"].as_str().unwrap().contains(value), "{json}");
    }
}
