//! The manual's recipe for a floating address, with real keepalived on three gateways in network
//! namespaces, and a device that knows only that address.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use weir_tests::ledger::Client;
use weir_tests::network::End;
use weir_tests::site::WHOLE;
use weir_tests::tools::{self, Background, command, run, run_with_input};
use weir_tests::{Gateway, Site, installed, long, root, say, skipped, wait_for, wait_within};

const GATEWAYS: [usize; 3] = [1, 2, 3];
/// A gateway would preempt within this time: a check, three advertisements and VRRP's skew.
const PREEMPTION: Duration = Duration::from_secs(5);

#[test]
fn a_device_with_one_address_continues_when_its_gateway_is_killed_cut_off_or_unplugged() {
    installed("keepalived");
    installed("nftables");
    let site = Site::new("floating-address", 3);
    if !site.network.is_real() {
        return skipped("a floating address: this machine allows no network namespaces");
    }
    let mut plant = Plant::start(site);
    let first = plant.wait_served("start", &GATEWAYS);

    plant.site.kill(first);
    let second = plant.wait_served("a kill", &without(first));
    plant.check_certificate(second);

    plant.site.gateway(first).start();
    plant.wait_in_site();
    let moved = wait_within(PREEMPTION, || (!plant.is_holder(second)).then_some(()));
    assert_eq!(moved, None, "the address left a healthy gateway");

    // The holder remains ready, so only its lower priority moves the address.
    plant.cut_from_site(second);
    plant.wait_served("a cut", &without(second));

    // The device is now on the side of a split that has no majority.
    without(second).into_iter().for_each(|number| plant.set_link(number, "down"));
    plant.wait_served("a split", &[second]);

    // `site_splits` covers the merge in every run.
    if !long() {
        return;
    }
    without(second).into_iter().for_each(|number| plant.set_link(number, "up"));
    plant.nft(second, "flush ruleset");
    plant.wait_in_site();
    plant.wait_served("the repair", &GATEWAYS);
    plant.check_nothing_is_lost();
}

struct Plant {
    device: Client,
    /// Each gateway's keepalived, and its process id.
    keepalived: Vec<(Background, String)>,
    site: Site,
    address: String,
    _scripts: Scripts,
}

/// Replaces `/etc/keepalived`. It is outside the checkout, which the user `nobody` may not reach.
struct Scripts(PathBuf);

impl Plant {
    fn start(mut site: Site) -> Plant {
        let address = site.network.address(End::Gateway(50));
        let page =
            fs::read_to_string(root().join("edge-node/docs/how-to/floating-address.md")).unwrap();
        let scripts = Scripts::new(block(&page, "bash"));
        let manual = page
            .replace("192.168.1.50", &address)
            .replace("/etc/keepalived", &scripts.0.to_string_lossy());
        let start = |number| {
            let gateway = site.gateway(number);
            gateway.reconfigure(|text| format!("{text}{}", block(&manual, "toml")));
            gateway.http_port = 8080;
            *gateway = std::mem::replace(gateway, Gateway::new("floating-address"))
                .set("http.listen=0.0.0.0:8080")
                .set("mqtt.listen=0.0.0.0:1883");
            gateway.launch();
            let folder = gateway.folder().to_path_buf();
            fs::write(folder.join("keepalived.conf"), block(&manual, "text")).unwrap();
            let mut keepalived = inside(&site, number, "keepalived -n -P --log-console");
            keepalived.arg("--use-file").arg(folder.join("keepalived.conf"));
            // The three share /run, and keepalived locks even the pid files that it does not use.
            for name in ["pid", "vrrp_pid", "checkers_pid", "bfd_pid"] {
                keepalived.arg(format!("--{name}")).arg(folder.join(name));
            }
            keepalived.stderr(File::create(folder.join("vrrp.log")).unwrap());
            let keepalived = Background::new(&mut keepalived);
            let pid = wait_for("keepalived starts", WHOLE, || {
                fs::read_to_string(folder.join("pid")).ok().filter(|pid| pid.ends_with('\n'))
            });
            (keepalived, pid.trim().to_string())
        };
        let keepalived = GATEWAYS.map(start).into();
        let mut device = tools::python("paho_site.py");
        device.args([&format!("{address}:1883"), "plant/line1/temp", "10"]);
        let device = Client::started("device", &mut device);
        let mut plant = Plant { device, keepalived, site, address, _scripts: scripts };
        plant.wait_in_site();
        plant
    }

    /// Waits until one of these gateways is the only holder and acknowledges the device's
    /// readings, and returns it.
    fn wait_served(&self, event: &str, candidates: &[usize]) -> usize {
        let start = Instant::now();
        let mut seen = (Vec::new(), 0);
        let holder = wait_for(&format!("{candidates:?} serve after {event}"), WHOLE, || {
            let holders: Vec<usize> = GATEWAYS.into_iter().filter(|n| self.is_holder(*n)).collect();
            let acked = self.device.count("acked");
            if holders != seen.0 {
                seen = (holders, acked);
            }
            let [holder] = seen.0[..] else { return None };
            // The first ones may still be from the previous holder.
            (candidates.contains(&holder) && acked > seen.1 + 2).then_some(holder)
        });
        say(&format!("floating address: served {:.1?} after {event}", start.elapsed()));
        holder
    }

    /// Reads the addresses of keepalived's namespace, which needs no process for each poll.
    fn is_holder(&self, number: usize) -> bool {
        let (_, pid) = &self.keepalived[number - 1];
        let table = fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).unwrap();
        table.contains(&format!("-- {}\n", self.address))
    }

    fn wait_in_site(&mut self) {
        for number in GATEWAYS {
            wait_for(&format!("gateway {number} is in its site"), WHOLE, || {
                self.site.gateway(number).http("/readyz?site").filter(|(code, _)| *code == 200)
            });
        }
    }

    fn check_certificate(&mut self, holder: usize) {
        let line = format!("mosquitto_pub -h {} -p 8883 -t plant/tls -n --cafile", self.address);
        run(command(&line).arg(self.site.gateway(holder).data().join("tls/ca.pem"))).success();
    }

    /// Drops Weir's traffic with the other gateways. VRRP and the device still get through.
    fn cut_from_site(&self, number: usize) {
        let device = self.site.network.address(End::Clients);
        let rules = format!(
            "add table ip weir\nadd chain ip weir input {{ type filter hook input priority 0; }}\n\
             add rule ip weir input iif eth0 ip protocol tcp ip saddr != {device} drop"
        );
        self.nft(number, &rules);
    }

    fn nft(&self, number: usize, rules: &str) {
        let mut nft = inside(&self.site, number, "nft -f -");
        run_with_input(&mut nft, format!("{rules}\n").as_bytes()).success();
    }

    fn set_link(&self, number: usize, state: &str) {
        run(&mut inside(&self.site, number, &format!("ip link set eth0 {state}"))).success();
    }

    /// The device ends once all its readings are acknowledged.
    fn check_nothing_is_lost(self) {
        let lines = self.device.end(None, WHOLE);
        let acked: Vec<_> = lines.iter().filter_map(|line| line.strip_prefix("acked ")).collect();
        wait_for("every acknowledged reading is stored", WHOLE, || {
            let stored = self.site.weir("consume sensors --from-beginning --exit").stdout;
            acked.iter().all(|number| stored.contains(&format!("device:{number}\n"))).then_some(())
        });
    }
}

impl Scripts {
    fn new(script: &str) -> Scripts {
        let folder = std::env::temp_dir().join(format!("weir-keepalived-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("weir-ready"), script).unwrap();
        for path in [folder.join("weir-ready"), folder.clone()] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        Scripts(folder)
    }
}

impl Drop for Scripts {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// Returns the manual's code block in this language.
fn block<'a>(manual: &'a str, language: &str) -> &'a str {
    let (_, rest) = manual.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// A command that runs in a gateway's namespace.
fn inside(site: &Site, number: usize, line: &str) -> Command {
    let enter = site.network.enter(number);
    let mut command = Command::new(&enter[0]);
    command.args(&enter[1..]).args(line.split(' '));
    command
}

fn without(gateway: usize) -> Vec<usize> {
    GATEWAYS.into_iter().filter(|number| *number != gateway).collect()
}
