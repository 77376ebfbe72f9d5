//! Cards from one configuration enrol at Apache Kafka, and outlive every credential that they have.
//!
//! Nothing here touches a gateway but to start or kill it, to read its fingerprint, and to write
//! its readings. A long run has 20 sites, ten renewals and two new CAs.

mod centre;

use crate::fleet::harness::{LIMIT, set_passwords};
use centre::Centre;
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use weir_client::Acks;
use weir_client::reserved::{
    FLEET_ANSWERS, FLEET_ORDERS, FLEET_REQUESTS, FLEET_RESULTS, FLEET_STATUS,
};
use weir_protocol::rng::Rng;
use weir_tests::{Gateway, long, numbered, say, wait_for};

/// The life of a site's certificate.
const LIFE_SECONDS: u64 = 45;
const NEXT_PASSWORD: &str = "the next password";

struct Fleet<'c> {
    centre: &'c Centre,
    gateways: Vec<Gateway>,
    /// The readings that each gateway has acknowledged.
    readings: u32,
    rng: Rng,
    kills: u32,
}

fn name(index: usize) -> String {
    format!("pump-{index:02}")
}

fn poll<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    wait_for(what, 2 * LIMIT, || {
        found().or_else(|| {
            std::thread::sleep(Duration::from_secs(1));
            None
        })
    })
}

impl Fleet<'_> {
    /// Flash, power on, approve.
    fn enrol(&self, index: usize, key: &str, more: &str) -> Gateway {
        let mut gateway =
            Gateway::new("card").set("flash.bytes=64MiB").config(&self.centre.config());
        gateway.start();
        let fingerprint =
            poll("a key", || gateway.status()["joining"]["fingerprint"].as_str().map(String::from));
        poll("the new card", || {
            self.centre.fleet("list").stdout.contains(&fingerprint).then_some(())
        });
        let approve = format!(
            "approve {fingerprint} --as {} --key {key} --sign CA -c weir.toml -y{more}",
            name(index)
        );
        self.centre.fleet(&approve).success();
        gateway.weir(&["topic", "create", "readings"]).success();
        gateway
    }

    fn sites(&self) -> Vec<Value> {
        let list = serde_json::from_str::<Value>(&self.centre.fleet("list --json").stdout);
        list.ok()
            .and_then(|mut it| serde_json::from_value(it["sites"].take()).ok())
            .unwrap_or_default()
    }

    /// Writes readings at every site, kills one, and waits until the centre has all readings.
    fn check_readings(&mut self) {
        let numbers = self.readings..self.readings + 10;
        for gateway in &self.gateways {
            let client = numbered::client(&gateway.bootstrap());
            smol::block_on(numbered::produce_range(
                &client,
                "readings",
                1,
                numbers.clone(),
                Duration::ZERO,
            ));
        }
        let victim = self.rng.below(self.gateways.len() as u64) as usize;
        self.gateways[victim].kill();
        self.gateways[victim].start();
        (self.readings, self.kills) = (numbers.end, self.kills + 1);
        for topic in (0..self.gateways.len()).map(|index| format!("{}.readings", name(index))) {
            smol::block_on(numbered::arrived(
                &self.centre.client(),
                String::new,
                &topic,
                1,
                numbers.end,
            ));
        }
    }

    /// Waits until every site has had so many certificates.
    fn await_certificates(&mut self, count: usize) {
        poll("the renewals", || {
            // `openssl ca` renames the index before it puts the new one in its place.
            let signed = self.centre.shell("cat index || cat index.old");
            let is_due = |index| signed.matches(&name(index)).count() < count;
            (!(0..self.gateways.len()).any(is_due)).then_some(())
        });
        self.check_readings();
    }

    /// A renewal may take the order's serial, which the operator is then told.
    fn apply(&self, args: &str) {
        poll(args, || {
            let output =
                self.centre.fleet(&format!("apply {args} --site pump-* -y --timeout 100s"));
            let has_crossed =
                ["came first", "is a repeat"].iter().any(|it| output.stdout.contains(it));
            (!has_crossed).then(|| output.success())
        });
    }

    fn change_ca(&mut self, number: usize, key: &str) {
        let unready = || self.centre.fleet(&format!("list --next-ca ca-{number}.pem")).stdout;
        assert_eq!(unready().matches("does not trust the next CA").count(), self.gateways.len());
        self.centre.shell(&format!("cat ca-{}.pem ca-{number}.pem >both.pem", number - 1));
        self.apply(&format!("--file ca=both.pem --key {key}"));
        poll("readiness", || (!unready().contains("next CA")).then_some(()));
        self.centre.sign_with(number, LIFE_SECONDS);
        self.centre.change_ca(number);
        self.check_readings();
    }

    fn deliver_next_password(&mut self) {
        self.centre.write("next", NEXT_PASSWORD);
        let refused =
            self.centre.fleet("apply --file next_password=next --key first --site pump-* -y");
        assert!(refused.stderr.contains("send this with --secret"), "{refused:?}");
        self.apply("--secret next_password=next --key first");
        poll("readiness", || {
            (!self.centre.fleet("list --next-password").stdout.contains("next password"))
                .then_some(())
        });
        for index in 0..self.gateways.len() {
            set_passwords(&self.centre.client(), &[&name(index)], NEXT_PASSWORD);
        }
    }

    fn revoke_first_key(&self, is_revoked: &AtomicBool) {
        self.centre.shell("{ echo serial 1; echo order $(cat second.pub); } >list");
        self.centre.shell("ssh-keygen -q -Y sign -n weir-keys -f root list");
        self.centre.fleet("keys list").success();
        is_revoked.store(true, Relaxed);
        poll("the list", || {
            self.sites().iter().all(|it| it["report"]["orders"]["keys"] == 1).then_some(())
        });
        let stolen = self.centre.fleet("run restart --key first --site pump-00 -y --timeout 100s");
        assert!(self.centre.fleet("renew --key first").stderr.contains("is not in key list 1"));
        assert!(stolen.stdout.contains("its key is not in key list 1"), "{stolen:?}");
    }

    fn lie_in_a_drawer(&mut self) {
        self.gateways.iter_mut().for_each(Gateway::kill);
        std::thread::sleep(Duration::from_secs(LIFE_SECONDS + 5));
        self.gateways.iter_mut().for_each(Gateway::start);
        self.check_readings();
    }
}

/// Holds the enrolment login to its two topics, and has it send rubbish.
fn misuse_the_enrolment_login(centre: &Centre) {
    let thief = centre.enrolment_client();
    smol::block_on(async {
        for topic in [FLEET_ORDERS, FLEET_RESULTS, FLEET_STATUS, "pump-00.readings"] {
            assert!(thief.topic(topic).await.is_err(), "{topic}");
        }
        let write =
            |topic, count| thief.produce(topic, 0, numbered::batch(0..count, false), Acks::All);
        assert!(
            write(FLEET_ANSWERS, 1).await.is_err() && write(FLEET_REQUESTS, 500).await.is_err()
        );
        write(FLEET_REQUESTS, 1).await.unwrap();
    });
    assert!(centre.fleet("list").stdout.contains("1 invalid record"));
}

fn assert_no_topic_has_a_secret(centre: &Centre) {
    let topics = [FLEET_ANSWERS, FLEET_REQUESTS, FLEET_RESULTS, FLEET_STATUS].map(|it| (it, 0));
    for (topic, partition) in topics.into_iter().chain((0..8).map(|it| (FLEET_ORDERS, it))) {
        for record in smol::block_on(numbered::records(&centre.client(), topic, partition)) {
            let text = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
            // The last two are the others in Base64, as a public file would have them.
            for secret in [NEXT_PASSWORD, "PRIVATE KEY", "dGhlIG5leHQg", "LS0tLS1CRUdJTiBQUklWQVRF"]
            {
                assert!(!text.contains(secret), "{topic} has {text}");
            }
        }
    }
}

#[test]
fn cards_of_one_configuration_enrol_and_outlive_their_credentials() {
    let (sites, renewals) = if long() { (20, 10) } else { (2, 1) };
    let centre = &Centre::start();
    centre.sign_with(0, LIFE_SECONDS);
    let mut fleet = Fleet { centre, gateways: Vec::new(), readings: 0, rng: Rng::new(1), kills: 0 };
    let (is_revoked, is_over) = (&AtomicBool::new(false), &AtomicBool::new(false));
    /// Ends the timer, also if the test fails.
    struct End<'a>(&'a AtomicBool);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    std::thread::scope(|scope| {
        let _end = End(is_over);
        fleet.gateways = (0..sites).map(|it| fleet.enrol(it, "first", " --label team=a")).collect();
        scope.spawn(move || {
            while !is_over.load(Relaxed) {
                let key = if is_revoked.load(Relaxed) { "second" } else { "first" };
                centre.fleet(&format!("renew --key {key} --sign CA"));
                std::thread::sleep(Duration::from_secs(3));
            }
        });
        fleet.check_readings();
        misuse_the_enrolment_login(centre);
        fleet.deliver_next_password();
        fleet.change_ca(1, "first");
        fleet.revoke_first_key(is_revoked);
        if long() {
            fleet.lie_in_a_drawer();
            fleet.change_ca(2, "second");
        }
        (1..=renewals).for_each(|count| fleet.await_certificates(1 + count));
    });
    assert_no_topic_has_a_secret(centre);
    assert!(fleet.sites().iter().all(|it| it["report"]["labels"]["team"] == "a"));
    let signed = centre.shell("cat index").lines().count();
    say(&format!(
        "{sites} sites, {signed} certificates, {} kills, and no reading lost",
        fleet.kills
    ));
}

#[test]
fn a_new_card_replaces_a_dead_one_and_takes_device_logins_but_no_wrong_password() {
    let centre = &Centre::start();
    centre.sign_with(0, 86_400 * 90);
    let mut fleet = Fleet { centre, gateways: Vec::new(), readings: 0, rng: Rng::new(1), kills: 0 };
    let mut dead = fleet.enrol(0, "first", " --label team=a");
    poll("its report", || fleet.sites().first()?["report"]["orders"]["files"].as_u64());
    let old = fleet.sites()[0]["fingerprint"].take();
    dead.kill();
    fleet.gateways.push(fleet.enrol(0, "first", ""));
    fleet.check_readings();
    // Its readings can arrive before its first report.
    poll("the new card's report", || (fleet.sites().first()?["fingerprint"] != old).then_some(()));
    assert_eq!(fleet.sites()[0]["report"]["labels"]["team"], "a");

    centre.write("wrong", "not the password");
    let wrong = centre.fleet("apply --secret password=wrong --key first --site pump-00 -y");
    assert!(wrong.code == Some(1) && wrong.stdout.contains("was not reached"), "{wrong:?}");
    let elsewhere =
        centre.fleet("apply --secret password=wrong --approved none --key first --site pump-00 -y");
    assert!(elsewhere.stderr.contains("its card is not approved"), "{elsewhere:?}");
    fleet.check_readings();
    centre.shell("mosquitto_passwd -c -b devices meter-7 secret");
    fleet.apply("--secret auth.password_file=devices --key first");
    let users = fleet.gateways[0].weir(&["user", "list"]).success();
    assert!(users.contains("meter-7"), "{users}");
}
