//! The modem script against a stand-in for `mmcli`.
//!
//! The keys and values match the output of ModemManager's `mmcli --output-keyvalue`.

use crate::board_scripts::card::{Card, assert_has};

/// A modem whose SIM has the PIN 1234. Its state is in the files `modem` and `attempts`.
const MMCLI: &str = r#"
mmcli() {
  case $* in
    *--pin=1234) echo registered >modem ;;
    *--pin=*)
      echo $(($(<attempts) - 1)) >attempts
      echo org.freedesktop.ModemManager1.Error.MobileEquipment.IncorrectPassword >&2
      return 1 ;;
    *--simple-connect=*) echo "$*" >connected; echo connected >modem ;;
    --modem*) printf 'modem.generic.%-30s : %s\n' state "$(<modem)" unlock-required sim-pin \
      'unlock-retries.value[1]' 'sim-pin2 (3)' 'unlock-retries.value[2]' "sim-pin ($(<attempts))" \
      sim /org/freedesktop/ModemManager1/SIM/0 \
      'bearers.value[1]' /org/freedesktop/ModemManager1/Bearer/1 ;;
    --bearer*) printf 'bearer.%-30s : %s\n' status.connected yes status.interface wwan0 \
      ipv4-config.method static ipv4-config.address 100.66.12.9 ipv4-config.prefix 29 \
      ipv4-config.gateway 100.66.12.10 'ipv4-config.dns.value[1]' 192.0.2.53 ipv4-config.mtu -- ;;
  esac
}
"#;

/// Starts the script with this PIN, lets it check the modem twice, and returns its status.
fn boot(card: &Card, pin: &str) -> String {
    card.save("gateway.conf", format!("apn=internet\napn_user=a,b\nsim_pin={pin}\n"));
    let checks = format!("{MMCLI}load_settings; check || true; check || true");
    card.call("usr/lib/weir-gateway/modem", "load_settings", &checks).success();
    card.read("run/gateway/modem")
}

fn locked(name: &str) -> Card {
    let card = Card::new(name);
    card.write("modem", "locked");
    card.write("attempts", "3\n");
    card
}

#[test]
fn a_modem_is_unlocked_connected_and_given_its_address() {
    let card = locked("modem");
    assert_has(&boot(&card, "1111"), &["not sent again"]);
    assert_eq!(boot(&card, "1234"), "connected on wwan0\n");
    assert_has(&card.read("connected"), &["apn=internet,ip-type=ipv4,user=\"a,b\""]);
    let network = card.read("run/systemd/network/30-modem.network");
    assert_has(&network, &["Name=wwan0\n", "Address=100.66.12.9/29\n", "DNS=192.0.2.53\n"]);
    assert_has(&network, &["Gateway=100.66.12.10\n"]);
    assert_eq!(card.read("run/systemctl"), "reload systemd-networkd.service\n");
}

#[test]
fn wrong_pins_never_block_the_sim() {
    let card = locked("pin");
    for (pin, attempts) in [("1111", "2\n"), ("1111", "2\n"), ("2222", "1\n"), ("3333", "1\n")] {
        boot(&card, pin);
        assert_eq!(card.read("attempts"), attempts);
    }
    assert_has(&card.read("run/gateway/modem"), &["only one PIN attempt"]);
}
