//! The one configuration, the preparation of the centre, and the gateways of each site.

use super::readings::{self, Series};
use super::{FATES, Fate, Links, NEVER};
use crate::fleet::harness::{LIMIT, centre};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use weir_tests::{Gateway, folder, free_port, numbered, tools, wait_for};

/// Sites with an even number write to this topic, which reaches the centre with their prefix.
pub const OWN: &str = "flows";
/// The others write to this one, which reaches the centre as [`SHARED_AT_CENTRE`].
pub const SHARED: &str = "levels";
pub const SHARED_AT_CENTRE: &str = "forty.levels";

/// This many large readings overflow a small log. No other site writes as many.
pub const OVERFLOW_READINGS: u32 = 400;

const MIRRORS: [&str; 2] = ["own", "shared"];

/// Creates gateways that all have the same `weir.toml`. Their environment adds the name, and the
/// link's address if a gateway has its own.
pub struct Cards<'a> {
    links: &'a Links,
    config: String,
    directory: PathBuf,
}

pub struct Site {
    pub name: String,
    pub fate: Fate,
    pub topic: &'static str,
    pub gateways: Vec<Gateway>,
    /// A second card that runs under the same name.
    pub rival: Option<Gateway>,
    /// The acknowledged readings of the site's own gateways, and of the rival.
    pub series: [Series; 2],
}

impl Cards<'_> {
    pub fn new(links: &Links) -> Cards<'_> {
        let login = centre().login(&links.sound.bootstrap(), "{site}");
        let config = format!(
            r#"
[fleet]
labels = {{ test = "forty" }}
mirror = "own"
interval = "2s"

[[mirror]]
name = "own"
topics = ["{OWN}"]
prefix = "{{site}}."
{login}
[[mirror]]
name = "shared"
topics = ["{SHARED}"]
prefix = "forty."
partition = "site"
linger_ms = 500
{login}"#
        );
        let directory = folder("forty");
        std::fs::write(directory.join("weir.toml"), &config).unwrap();
        let secret = directory.join("secret");
        std::fs::write(&secret, "the secret of each site of three").unwrap();
        std::fs::set_permissions(secret, std::fs::Permissions::from_mode(0o600)).unwrap();
        Cards { links, config, directory }
    }

    /// A site that has never been started. The names of sites 1 and 10 begin alike on purpose.
    pub fn site(&self, number: usize) -> Site {
        let (name, fate) = (format!("forty-{number}"), FATES[number % FATES.len()]);
        let gateways = match fate {
            Fate::FailsOver => self.three_gateways(&name),
            _ => vec![self.gateway(&name, fate)],
        };
        let topic = [OWN, SHARED][number % 2];
        Site { name, fate, topic, gateways, rival: None, series: Series::pair() }
    }

    pub fn gateway(&self, name: &str, fate: Fate) -> Gateway {
        let mut gateway = Gateway::new(name).config(&self.config).env("WEIR_FLEET_NAME", name);
        let link = match fate {
            Fate::Cut => Some(&self.links.swallowing),
            Fate::CutAndFull => Some(&self.links.down),
            _ => None,
        };
        if let Some(link) = link {
            for index in 0..MIRRORS.len() {
                gateway = gateway.env(&format!("WEIR_MIRROR_{index}_BOOTSTRAP"), &link.bootstrap());
            }
        }
        match fate {
            Fate::CutAndFull | Fate::PausedAndFull => gateway.set("flash.bytes=16MiB"),
            Fate::Copied => gateway.set("flash.bytes=64MiB"),
            _ => gateway,
        }
    }

    /// They share the loopback address, because that is where the centre listens.
    fn three_gateways(&self, name: &str) -> Vec<Gateway> {
        let peers = [1, 2, 3].map(|id| (id, format!("127.0.0.1:{}", free_port())));
        let voters = peers.each_ref().map(|(id, address)| format!("{id}@{address}"));
        let gateway = |(id, address): &(i32, String)| {
            self.gateway(name, Fate::FailsOver)
                .set(&format!("node.id={id}"))
                .set(&format!("peer.listen={address}"))
                .set(&format!("cluster.voters={voters:?}"))
                .set(&format!("cluster.secret_file={}", self.directory.join("secret").display()))
        };
        peers.iter().map(gateway).collect()
    }

    /// Does what an operator does before the first boot. No site gets any other right.
    pub fn provision(&self, sites: &[Site]) {
        let centre = centre();
        let names: Vec<&str> = sites.iter().map(|site| site.name.as_str()).chain([NEVER]).collect();
        let config = self.directory.join("weir.toml");
        let acls = ["acls", "--apply", "--config", config.to_str().unwrap()];
        smol::block_on(numbered::create(&centre.client(), SHARED_AT_CENTRE, 4));
        centre.fleet(&["init"]).success();
        centre.fleet(&[&acls[..], &names].concat()).success();
        centre.fleet(&[&["expect"], &names[..]].concat()).success();
        centre.add_users(&names);
    }
}

impl Drop for Cards<'_> {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.directory).ok();
    }
}

impl Site {
    /// Starts the gateways that are down.
    pub fn start(&mut self) {
        self.gateways.iter_mut().filter(|it| !it.is_running()).for_each(Gateway::launch);
        for gateway in &mut self.gateways {
            gateway.try_serve(LIMIT).unwrap_or_else(|why| panic!("{why}"));
        }
    }

    /// Writes some readings to the site, and to its rival.
    pub fn measure(&mut self) {
        let (bootstrap, [own, rivals]) = (self.bootstrap(), &mut self.series);
        own.write(&bootstrap, self.topic, 20, 10);
        if let Some(rival) = &self.rival {
            rivals.write(&rival.bootstrap(), self.topic, 20, 10);
        }
    }

    /// Writes more than a log of 16 MiB holds.
    pub fn overflow(&mut self) {
        let bootstrap = self.bootstrap();
        self.series[0].write(&bootstrap, self.topic, OVERFLOW_READINGS, 50_000);
    }

    /// Runs `weir mirror VERB` for each mirror.
    pub fn tell_mirrors(&self, verb: &str) {
        for mirror in MIRRORS {
            wait_for(&format!("{} can {verb} {mirror}", self.name), LIMIT, || {
                (self.gateways[0].weir(&["mirror", verb, mirror]).code == Some(0)).then_some(())
            });
        }
    }

    pub fn add_rival(&mut self, mut rival: Gateway) {
        rival.launch();
        rival.try_serve(LIMIT).unwrap_or_else(|why| panic!("{why}"));
        self.rival = Some(rival);
    }

    /// Shuts down, copies the card as `dd` would, and starts again.
    pub fn copy_card_to(&mut self, copy: &Gateway) {
        // Both cards would rightly send a reading that neither knows to be at the centre.
        readings::await_confirmation(&self.gateways[0]);
        assert!(self.gateways[0].stop().success());
        let mut command = Command::new("cp");
        tools::run(command.arg("-a").arg(self.gateways[0].data()).arg(copy.data())).success();
        self.start();
    }

    fn bootstrap(&self) -> String {
        let running = self.gateways.iter().filter(|gateway| gateway.is_running());
        running.map(Gateway::bootstrap).collect::<Vec<_>>().join(",")
    }
}
