//! The recovery of dead network ports, minute by minute, and the report of a missing radio.

use super::card::{Card, assert_has};

/// `run MINUTES PORT=STATE...` lets time pass. The script's commands are noted with their minute.
///
/// A `busy` port sends and receives. The others do so only when they are probed: a `quiet` one gets
/// an answer, a `deaf` one does not, and a `stalled` one receives broadcasts but cannot send.
const NETWORK: &str = r#"
declare -A rx=() tx=() probed=()
ip() {
  case "$1 $2" in
    'neighbour show') echo 192.168.1.1 lladdr 02:00:00:00:00:01 STALE ;;
    'neighbour replace') probed[$5]=yes ;;
    'link set') [[ $5 == down ]] || printf '%s ' "$now:$4" >>actions ;;
  esac
}
start_again() { printf '%s ' "$now:reboot" >>actions; exit; }
run() {
  local minute pair port at carrier flags
  for pair in "${@:2}"; do mkdir -p sys/class/net/"${pair%=*}"/{device,statistics}; done
  for ((minute = 0; minute < $1; minute++)); do
    for pair in "${@:2}"; do
      port=${pair%=*} at=sys/class/net/${pair%=*} carrier=1 flags=0x1003
      case ${pair#*=}:${probed[$port]-} in
        busy:* | quiet:yes) rx[$port]+=1 tx[$port]+=1 ;;
        deaf:yes) tx[$port]+=1 ;;
        stalled:*) rx[$port]+=1 ;;
        unplugged:*) carrier=0 ;;
        off:*) carrier=0 flags=0x1002 ;;
      esac
      probed[$port]=''
      echo "${rx[$port]:-0}" 1<>"$at/statistics/rx_packets"
      echo "${tx[$port]:-0}" 1<>"$at/statistics/tx_packets"
      echo $carrier 1<>"$at/carrier"
      echo $flags 1<>"$at/flags"
    done
    check
  done
}
"#;

/// Boots the card, and returns its restarts of ports and its reboot, each as `MINUTE:WHAT`.
fn boot(card: &Card, events: &str) -> String {
    card.write("actions", "");
    let commands = format!("{NETWORK}report_reboot\n{events}");
    card.call("usr/lib/weir-gateway/ports", "report_reboot\n", &commands).success();
    card.read("actions").trim().into()
}

#[test]
fn a_dead_port_is_restarted_and_then_the_board() {
    for (events, actions) in [
        ("run 15 end0=busy; run 7 end0=stalled; run 15 end0=busy", "20:end0"),
        ("run 15 end0=busy; run 130 end0=stalled", "20:end0 80:end0 139:reboot"),
        ("run 15 end0=quiet; run 130 end0=deaf", "75:end0 135:end0 135:reboot"),
        ("run 15 wlan0=busy; run 130 wlan0=unplugged", "20:wlan0 80:wlan0 135:reboot"),
        ("run 15 eth0=busy; rm -r sys/class/net/eth0; run 130", "135:reboot"),
    ] {
        assert_eq!(boot(&Card::new("dead-port"), events), actions, "{events}");
    }
}

#[test]
fn a_gateway_without_a_network_or_with_another_port_does_not_reboot() {
    let modem = "echo connected on wwan0 >run/gateway/modem";
    for (events, actions) in [
        ("run 130 end0=unplugged wlan0=off", ""),
        // Its router answers, whether or not the uplink works.
        ("run 130 end0=quiet", ""),
        ("run 15 end0=busy; run 122 end0=off", ""),
        ("run 15 end0=busy; run 122 end0=unplugged", "20:end0 80:end0"),
        // A sensor that wakes now and then.
        ("run 2 end0=busy; run 122 end0=deaf", "62:end0 122:end0"),
        ("run 15 end0=busy; run 122 end0=deaf wlan0=busy", "75:end0 135:end0"),
        (&format!("{modem}; run 15 end0=busy; run 122 end0=deaf wwan0=deaf"), "75:end0 135:end0"),
        (": >run/gateway/trying; run 15 end0=busy; run 122 end0=deaf", "75:end0 135:end0"),
    ] {
        assert_eq!(boot(&Card::new("no-reboot"), events), actions, "{events}");
    }
}

#[test]
fn a_reboot_is_reported_once_and_repeated_within_a_week_only_if_it_helped() {
    let card = Card::new("reboots");
    let outage = "run 15 end0=busy; now=$((now + 118)); run 3 end0=deaf";
    let reboots = |events: &str| boot(&card, events).ends_with("reboot");
    assert!(reboots(outage));
    assert!(reboots(outage), "the network was back immediately");
    assert_has(&card.read("run/gateway/problems"), &["has rebooted itself"]);
    assert!(!reboots(&format!("run 30 end0=deaf; {outage}")));
    card.write("run/gateway/problems", "");
    assert!(reboots(&format!("now=$((7 * 24 * 60)); {outage}")));
    assert_eq!(card.read("run/gateway/problems"), "");
}

#[test]
fn a_radio_without_firmware_is_named() {
    let card = Card::new("radio");
    // The kernel's messages on a Zero 2 W, from libretro/Lakka-LibreELEC, issue 1911.
    let failed = |file| format!("brcmfmac mmc1:0001:1: Direct firmware load for {file} failed\n");
    let own = failed("brcm/brcmfmac43430b0-sdio.raspberrypi,model-zero-2-w.bin");
    let problem = |journal: &str| {
        card.write("journal", journal);
        let commands = "journalctl() { cat journal; }; radio_problem";
        card.call("usr/lib/weir-gateway/health", "load_settings", commands).success()
    };
    card.save("gateway.conf", "open=no\n");
    assert_eq!(problem(&own), "");
    card.save("gateway.conf", "wifi_ssid=shed\n");
    assert_has(&problem(&own), &["no radio was found"]);
    let both = own + &failed("brcm/brcmfmac43430b0-sdio.bin");
    assert_has(&problem(&both), &["save it as firmware/brcm/brcmfmac43430b0-sdio.bin on"]);
    card.write("sys/class/net/wlan0/flags", "0x1003\n");
    assert_eq!(problem(&both), "");
}
