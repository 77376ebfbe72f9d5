//! LocalFirst on a real network: three gateways in network namespaces, between which nftables drops
//! packets. Mosquitto's clients are the devices, and can always reach their own gateway.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use weir_tests::network::End;
use weir_tests::site::WHOLE;
use weir_tests::tools::{Background, run, run_with_input};
use weir_tests::{Site, installed, skipped, wait_for};

const GATEWAYS: [usize; 3] = [1, 2, 3];

#[test]
fn devices_are_served_through_a_split_a_one_way_cut_a_broken_link_and_a_lone_boot() {
    installed("nftables");
    let site = Site::new("site-splits", 3);
    if !site.network.is_real() {
        return skipped("LocalFirst with nftables: this machine allows no network namespaces");
    }
    let mut plant = Plant::start(site);

    plant.drop_packets(&isolation(3));
    plant.check_alone(3, "split");
    plant.heal();

    plant.drop_packets(&[(1, 2), (1, 3)]);
    plant.check_alone(1, "one-way");
    plant.heal();

    plant.drop_packets(&[(1, 2), (2, 1)]);
    wait_for("the broken link is named", WHOLE, || {
        let mut status = |number| plant.site.gateway(number).status()["problems"].to_string();
        (status(1) + &status(2)).contains("LINK BROKEN").then_some(())
    });
    plant.wait_in_site(&GATEWAYS);
    plant.check_together(&GATEWAYS, "link");
    plant.heal();

    plant.site.kill(2);
    plant.drop_packets(&isolation(2));
    plant.site.gateway(2).launch();
    plant.check_alone(2, "boot");
    plant.heal();
    plant.check_stored_once();
}

#[test]
fn a_gateway_that_was_removed_during_a_cut_brings_its_readings_when_it_is_reconnected() {
    installed("nftables");
    let site = Site::new("site-splits-removed", 3);
    if !site.network.is_real() {
        return skipped("a removal during a cut: this machine allows no network namespaces");
    }
    let mut plant = Plant::start(site);
    plant.drop_packets(&isolation(3));
    plant.check_alone(3, "split");
    let advice = plant.site.gateway(1).weir(&["cluster", "remove", "3"]).success();
    assert!(advice.contains("if you reconnect it"), "{advice}");
    plant.drop_packets(&[]);
    plant.wait_in_site(&GATEWAYS);
    plant.wait_heard(&GATEWAYS, &plant.readings);
    plant.check_stored_once();
}

/// A site with one persistent subscriber at each gateway.
struct Plant {
    site: Site,
    /// Each subscriber, and the file into which it writes what it receives.
    subscribers: Vec<(Background, PathBuf)>,
    /// The payloads of all acknowledged publishes.
    readings: Vec<String>,
}

impl Plant {
    fn start(mut site: Site) -> Plant {
        for number in GATEWAYS {
            site.gateway(number)
                .reconfigure(|text| format!("{text}[mqtt]\nacknowledge_alone = true\n"));
        }
        site.start_all();
        let subscribe = |number| {
            let line = format!("mosquitto_sub -c -i pump-{number} -q 1 -R -t plant/#");
            run(&mut site.mosquitto(number, &format!("{line} -E"))).success();
            let path = site.gateway(number).folder().join("heard");
            let mut command = site.mosquitto(number, &line);
            command.stdout(File::create(&path).unwrap()).stderr(Stdio::null());
            (Background::new(&mut command), path)
        };
        let subscribers = GATEWAYS.map(subscribe).into();
        let mut plant = Plant { site, subscribers, readings: Vec::new() };
        plant.wait_in_site(&GATEWAYS);
        plant.check_together(&GATEWAYS, "start");
        plant.heal();
        plant
    }

    /// Drops the packets of exactly these (sender, receiver) pairs. The receiver drops them, so
    /// that the sender gets no error.
    fn drop_packets(&self, directions: &[(usize, usize)]) {
        for number in GATEWAYS {
            let mut rules = String::from(
                "add table ip weir\nflush table ip weir\n\
                 add chain ip weir input { type filter hook input priority 0; }\n",
            );
            for (sender, _) in directions.iter().filter(|(_, receiver)| *receiver == number) {
                let address = self.site.network.address(End::Gateway(*sender));
                rules += &format!("add rule ip weir input ip saddr {address} drop\n");
            }
            let enter = self.site.network.enter(number);
            let mut nft = Command::new(&enter[0]);
            run_with_input(nft.args(&enter[1..]).args(["nft", "-f", "-"]), rules.as_bytes())
                .success();
        }
    }

    /// Checks that a cut-off gateway serves its devices and says so, and that the others go on.
    fn check_alone(&mut self, lone: usize, name: &str) {
        wait_for(&format!("gateway {lone} serves alone"), WHOLE, || {
            let is_ready = self.readiness(lone, "/readyz") == Some(200);
            (is_ready && self.readiness(lone, "/readyz?site") == Some(503)).then_some(())
        });
        self.check_together(&[lone], name);
        wait_for("the status counts the reading that is on one card", WHOLE, || {
            let status = self.site.gateway(lone).status();
            status["mqtt"]["cut"]["records"].as_u64().filter(|records| *records > 0)
        });
        let rest: Vec<usize> = GATEWAYS.into_iter().filter(|number| *number != lone).collect();
        self.wait_in_site(&rest);
        self.check_together(&rest, name);
    }

    /// Publishes a reading at each of these gateways, which all their subscribers must receive.
    fn check_together(&mut self, gateways: &[usize], name: &str) {
        let first = self.readings.len();
        for number in gateways {
            let reading = format!("{name}-{number}");
            let line =
                format!("mosquitto_pub -i meter-{number} -q 2 -t plant/{number} -m {reading}");
            run(&mut self.site.mosquitto(*number, &line)).success();
            self.readings.push(reading);
        }
        self.wait_heard(gateways, &self.readings[first..]);
    }

    /// Mends the network, after which every subscriber must receive all readings.
    fn heal(&mut self) {
        self.drop_packets(&[]);
        self.wait_in_site(&GATEWAYS);
        self.wait_heard(&GATEWAYS, &self.readings);
        wait_for("all replicas are in sync", WHOLE, || {
            let is_in_sync = |number| {
                let (_, body) = self.site.gateway(number).http("/api/v1/site")?;
                let state: serde_json::Value = serde_json::from_str(&body).ok()?;
                Some(state["behind"].as_array()?.is_empty())
            };
            (GATEWAYS.map(is_in_sync) == [Some(true); 3]).then_some(())
        });
    }

    fn check_stored_once(&self) {
        let stored = self.site.weir("consume sensors --from-beginning --exit").success();
        for reading in &self.readings {
            let copies = stored.lines().filter(|line| line == reading).count();
            assert_eq!(copies, 1, "{reading} in {stored}");
        }
    }

    fn wait_heard(&self, gateways: &[usize], readings: &[String]) {
        for number in gateways {
            wait_for(&format!("gateway {number} delivers {readings:?}"), WHOLE, || {
                let heard = fs::read_to_string(&self.subscribers[number - 1].1).unwrap();
                readings.iter().all(|reading| heard.lines().any(|it| it == reading)).then_some(())
            });
        }
    }

    fn wait_in_site(&mut self, gateways: &[usize]) {
        wait_for(&format!("the gateways {gateways:?} are in their site"), WHOLE, || {
            let is_in_site = |number: &usize| self.readiness(*number, "/readyz?site") == Some(200);
            gateways.iter().all(is_in_site).then_some(())
        });
    }

    fn readiness(&mut self, number: usize, path: &str) -> Option<u16> {
        Some(self.site.gateway(number).http(path)?.0)
    }
}

fn isolation(lone: usize) -> Vec<(usize, usize)> {
    let others = GATEWAYS.into_iter().filter(|other| *other != lone);
    others.flat_map(|other| [(lone, other), (other, lone)]).collect()
}
