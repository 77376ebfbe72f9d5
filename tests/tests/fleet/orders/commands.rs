//! Commands report their results, and run at most once.

use super::*;
use weir_tests::{long, numbered, skipped};

#[test]
fn commands_report_their_results_and_a_new_card_repeats_none() {
    let operator = Operator::new("commands");
    let mut gateway = operator.started("a", "");
    let local = numbered::client(&gateway.bootstrap());
    smol::block_on(numbered::produce(&local, "readings", 1, 5, Duration::ZERO));
    smol::block_on(numbered::arrived(&centre().client(), String::new, "commands-a.readings", 1, 5));
    let run = |line: &str| operator.order("a", &format!("run {line}"));
    check(run("verify --since 1d"), 0, &["5 records verified"]);
    check(run("pause"), 0, &["paused mirror central"]);
    check(run("restart"), 0, &["gateway 1: restarted"]);
    let diagnostics = run("diagnostics").success();
    assert!(diagnostics.contains("MIRROR PAUSED") && !diagnostics.contains("water\""));
    check(run("acknowledge mirror-paused"), 1, &["cannot be acknowledged"]);
    check(run("resume other"), 1, &["there is no mirror other"]);
    check(run("resume central"), 0, &["resumed"]);
    assert!(operator.fleet("results --site commands-a").success().contains("resumed"));
    if !long() {
        return skipped("commands that expire, and a new card: tests/run --long");
    }

    check(run("restart --expires 0s"), 1, &["expired"]);
    operator.write("toml", mirror("priority = 3"));
    let kept = operator.send("a", "apply -c toml");
    operator.write("toml", mirror("bootstrap = ['localhost:1']"));
    check(operator.order("a", "apply -c toml"), 1, &["\"secrets\""]);
    check(run("acknowledge"), 0, &["acknowledged ORDER FAILED"]);

    gateway.kill();
    fs::remove_dir_all(gateway.data()).unwrap();
    let last = operator.send("a", "run diagnostics");
    start(&mut gateway);
    let results = || operator.fleet("results --site commands-a").success();
    poll("the result", || results().contains(&format!("{last}, diagnostics")).then_some(()));
    assert!(!results().contains("MIRROR PAUSED"));
    assert_eq!(gateway.log().matches("restarting the gateway").count(), 1);
    await_orders(&gateway, "the new card has the settings", |it| it["config"] == kept);
}
