//! One address and one login serve every command, and reach every gateway of a site.

use serde_json::Value;
use std::time::Duration;
use weir_tests::tools::{Output, command, run_with_input};
use weir_tests::{Gateway, Site, free_port, release_binary, wait_for};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs a command line that may start with variables. New users get the password `water`.
fn weir(line: &str) -> Output {
    let line = line.replacen("weir ", &format!("{} ", release_binary().display()), 1);
    run_with_input(&mut command(&format!("env {line}")), b"water\n")
}

/// Adds TLS listeners, and returns their addresses: Kafka's, then HTTP's.
fn add_tls(gateway: &Gateway) -> [String; 2] {
    let [kafka, http] = [free_port(), free_port()].map(|port| format!("{}:{port}", gateway.host));
    let tables = format!(
        "[auth]\nanonymous = false\n[kafka]\nlisten_tls = {kafka:?}\n\
         [http]\nlisten_tls = {http:?}\n"
    );
    gateway.reconfigure(|text| format!("{text}{tables}"));
    [kafka, http]
}

/// Returns the variables that log in as `user` with TLS.
fn login(gateway: &Gateway, user: &str) -> String {
    let (password, ca) = (gateway.folder().join("password"), gateway.data().join("tls/ca.pem"));
    std::fs::write(&password, "water").unwrap();
    format!("WEIR_USER={user} WEIR_PASSWORD_FILE={} WEIR_CA={}", password.display(), ca.display())
}

fn http_address(gateway: &Gateway) -> String {
    format!("{}:{}", gateway.host, gateway.http_port)
}

/// Checks that a Kafka command and an HTTP command both reach the gateway with the topic `here`.
fn check(variables: &str, options: &str) {
    for command in ["topic list", "status --json"] {
        let output = weir(&format!("{variables} weir {command} {options}")).success();
        assert!(output.contains("here"), "{variables} {command} {options}: {output}");
    }
}

#[test]
fn either_port_names_the_gateway_for_commands_of_both_protocols() {
    let gateway = Gateway::started("address-plain");
    let (kafka, http) = (gateway.bootstrap(), http_address(&gateway));
    weir(&format!("weir produce here --value 21 --gateway {http}")).success();
    for address in [&kafka, &http, &format!("http://{http}/"), &format!("plaintext://{kafka}")] {
        check("", &format!("--gateway {address}"));
        check(&format!("WEIR_GATEWAY={address}"), "");
    }
    check("", &format!("-b {kafka}"));
    check("", &format!("--http {http}"));
    check(&format!("WEIR_HTTP={http}"), "");
    let closed = format!("127.0.0.1:{}", free_port());
    check(&format!("WEIR_BOOTSTRAP={closed},{kafka}"), "");
    check(&format!("WEIR_BOOTSTRAP={closed} WEIR_HTTP={closed}"), &format!("--gateway {kafka}"));
    let read = weir(&format!("weir consume here --from-beginning --exit --http {http}"));
    assert_eq!(read.success(), "21\n");
    assert!(weir(&format!("weir status {kafka}")).success().contains(&kafka));

    let failed = weir(&format!("WEIR_BOOTSTRAP={closed} weir status"));
    assert!(failed.code == Some(1) && failed.stderr.contains("WEIR_BOOTSTRAP"), "{failed:?}");
    assert_eq!(weir("weir status --gateway mqtt://localhost").code, Some(2));
}

#[test]
fn a_listener_of_another_gateway_is_not_taken_for_the_named_ones() {
    let other = Gateway::started("address-other");
    let mut gateway =
        Gateway::new("address-own").set(&format!("kafka.advertise={}", other.bootstrap()));
    gateway.start();
    weir(&format!("weir topic create here --gateway {}", http_address(&gateway))).success();
    assert!(gateway.weir(&["topic", "list"]).success().contains("here"));
    assert!(!other.weir(&["topic", "list"]).success().contains("here"));
}

#[test]
fn a_request_for_tls_holds_for_the_other_listener() {
    let mut gateway = Gateway::new("address-tls").config("");
    let [kafka, http] = add_tls(&gateway);
    gateway.start();
    weir(&format!("weir user add chief --gateway {}", http_address(&gateway))).success();
    let chief = login(&gateway, "chief");
    weir(&format!("{chief} weir topic create here --gateway https://{http}")).success();
    for address in [&kafka, &http, &gateway.bootstrap(), &http_address(&gateway)] {
        check(&chief, &format!("--gateway {address}"));
    }
    for command in ["topic list", "status"] {
        let untrusted = weir(&format!("{chief} WEIR_CA= weir {command} --gateway {kafka}"));
        assert!(untrusted.code == Some(1) && untrusted.stderr.contains("--ca"), "{untrusted:?}");
    }

    gateway.reconfigure(|text| text.replace(&format!("listen_tls = {http:?}"), ""));
    gateway.restart();
    let refused = weir(&format!("{chief} weir status --gateway {kafka}"));
    assert!(refused.code == Some(1) && refused.stderr.contains("http.listen_tls"), "{refused:?}");
}

/// Each gateway has its own ports and its own CA, of which the command trusts one.
#[test]
fn the_status_of_a_site_needs_one_address_and_one_login() {
    let mut site = Site::new("address-site", 3);
    let addresses = [1, 2, 3].map(|number| add_tls(site.gateway(number)));
    for number in 1..=3 {
        let users = site.gateway(number).folder().join("users");
        let line = format!("mosquitto_passwd -b -c {} ann water", users.display());
        weir_tests::tools::run(&mut command(&line)).success();
        let table = format!("[auth]\npassword_file = {users:?}\n");
        site.gateway(number).reconfigure(|text| text.replace("[auth]\n", &table));
    }
    site.start_all();
    let ann = login(site.gateway(2), "ann");
    let nodes = || {
        let output =
            weir(&format!("{ann} weir status --site --json --gateway {}", addresses[1][0]));
        let rows: Vec<Value> = serde_json::from_str(&output.stdout).unwrap_or_default();
        let node = |row: &Value| row.get("error").unwrap_or(&row["status"]["node"]).to_string();
        (rows.iter().map(node).collect::<Vec<_>>().join(" "), output.code)
    };
    wait_for("three gateways", LIMIT, || (nodes() == ("1 2 3".into(), Some(0))).then_some(()));
    site.kill(3);
    wait_for("two gateways", LIMIT, || {
        let (text, code) = nodes();
        (text.starts_with("1 2 ") && text.contains("offline") && code == Some(1)).then_some(())
    });
}
