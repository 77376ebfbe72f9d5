//! The setting `floating_address`. The module `floating_address` runs its configuration.

use super::card::{Card, assert_has};
use std::fs;
use weir_tests::root;

const SETTING: &str = "floating_address=192.168.1.50/24\n";
const STEPS: &str = "floating_address configure";

#[test]
fn a_card_runs_the_recipe_of_the_manual_once_a_port_is_in_the_network() {
    let manual =
        fs::read_to_string(root().join("edge-node/docs/how-to/floating-address.md")).unwrap();
    let card = Card::new("floating");
    card.save("gateway.conf", SETTING);
    assert_eq!(card.setup(STEPS), "");
    assert_has(&card.read("run/systemctl"), &["start weir-gateway-floating"]);
    assert_has(&card.read("run/gateway/weir.env"), &["WEIR_HTTP_HOST_NAMES=192.168.1.50\n"]);
    assert_eq!(card.configuration(), "");
    let (configuration, script) = (keepalived(&card), card.read("etc/keepalived/weir-ready"));
    assert_has(&manual, &[&format!("```text\n{configuration}```"), &format!("bash\n{script}```")]);

    card.save("gateway.conf", "floating_address=10.0.1.0/16\n");
    assert_eq!(card.setup(STEPS), "");
    assert_has(&keepalived(&card), &["=10.0.1.0\n$ADDRESS_HEX=0a000100\n$ROUTER_ID=255\n"]);
}

#[test]
fn the_floating_address_extends_the_host_names_of_the_user() {
    for (own, extended) in [
        ("[http]\nhost_names = [\"a\"] # [b]\n", "= [\"192.168.1.50\", \"a\"] # [b]\n"),
        ("http.host_names=[\n  'a',\n]\n", "=[\"192.168.1.50\", \n  'a',\n]\n"),
        ("http = { \"host_names\" = \"a\" }\n", "= [\"192.168.1.50\", \"a\"] }\n"),
        ("[http]\nhost_names = []\n", "= [\"192.168.1.50\", ]\n"),
        ("[http]\n# host_names = [\"a\"]\n", "NAMES=192.168.1.50\n"),
    ] {
        let card = Card::new("host-names");
        card.save("gateway.conf", SETTING);
        card.save("weir.toml", own);
        assert_eq!(card.setup(STEPS), "");
        let all = card.configuration() + &card.read("run/gateway/weir.env");
        assert_has(&all, &[extended]);
        assert_eq!(all.matches("192.168.1.50").count(), 1, "{all}");
    }
}

#[test]
fn keepalived_stays_off_without_a_usable_floating_address() {
    let invalid = "10.0.0.5 10.0.0.0/24 10.0.0.255/24 10.0.0.5/32 127.0.0.5/8 fd00::5/64";
    let invalid = invalid.split(' ').map(|value| (value, "use a free IPv4 address"));
    let others = [("", ""), ("10.0.0.5/24\naddress=10.0.0.5/16", "the same as address")];
    let card = Card::new("not-floating");
    for (value, problem) in invalid.chain(others) {
        card.save("gateway.conf", format!("floating_address={value}\n"));
        let problems = card.setup(STEPS);
        assert_has(&problems, &[problem]);
        assert_eq!(problems.is_empty(), problem.is_empty(), "{problems}");
        assert!(!card.read("run/systemctl").contains("floating"), "{value}");
        assert!(!card.read("run/gateway/weir.env").contains("HOST_NAMES"), "{value}");
    }
}

/// Runs the service on a card whose lease arrives late, and returns keepalived's configuration.
fn keepalived(card: &Card) -> String {
    let commands = r#"
        rm -f lease
        ip() { [[ ! -e lease ]] || printf '%s UP 192.168.1.7/24\n' wlan0 eth0@if2; }
        sleep() { touch lease; }
        exec() { cat "${@: -1}"; }
        source usr/lib/weir-gateway/floating"#;
    let output = card.bash(commands).success();
    let (waiting, configuration) = output.split_once('\n').unwrap();
    assert_has(waiting, &["waiting for a port"]);
    configuration.into()
}
