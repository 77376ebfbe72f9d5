//! Forty sites from one configuration file, seen from the centre while things go wrong.
//!
//! The normal run has one site for each [`Fate`]; the long run has all forty.

mod cards;
mod readings;
mod screen;

use crate::fleet::harness::{Link, centre};
use cards::{Cards, Site};
use screen::Screen;
use std::time::Instant;
use weir_tests::{long, say};

/// The fault that a site suffers, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Steady,
    /// Its link swallows all packets.
    Cut,
    /// Its link is down until its log has overflowed.
    CutAndFull,
    /// It keeps reporting, but its mirrors are paused until its log has overflowed.
    PausedAndFull,
    Stopped,
    Killed,
    /// A second card is given the same name.
    Twin,
    /// Its card is copied, and both run.
    Copied,
    /// It gets an empty card.
    Replaced,
    /// It has three gateways, and the one that reports is killed.
    FailsOver,
    /// It is killed and starts again right away.
    Restarted,
}

/// Their number is odd, so that each falls to sites with prefixes and to sites on the shared topic.
const FATES: [Fate; 11] = [
    Fate::Steady,
    Fate::Cut,
    Fate::CutAndFull,
    Fate::PausedAndFull,
    Fate::Stopped,
    Fate::Killed,
    Fate::Twin,
    Fate::Copied,
    Fate::Replaced,
    Fate::FailsOver,
    Fate::Restarted,
];

/// A site that is expected and never starts.
const NEVER: &str = "forty-never";

/// Sites with the same fate share a link.
struct Links {
    sound: Link,
    swallowing: Link,
    down: Link,
}

#[test]
fn the_centre_sees_what_happens_to_each_site_and_gets_every_reading() {
    let (count, started_at) = (if long() { 40 } else { FATES.len() }, Instant::now());
    let stage = |what: &str| {
        if long() {
            say(&format!("forty: {what} after {:.0?}", started_at.elapsed()));
        }
    };
    let links =
        Links { sound: centre().link(), swallowing: centre().link(), down: centre().link() };
    let cards = Cards::new(&links);
    let mut sites: Vec<Site> = (0..count).map(|number| cards.site(number)).collect();
    cards.provision(&sites);

    let screen = Screen::read();
    for site in &sites {
        assert_eq!(screen.row(&site.name)["state"], "missing", "{screen}");
    }
    sites.iter_mut().for_each(Site::start);
    sites.iter_mut().for_each(Site::measure);
    screen::await_all(&sites, screen::is_well);
    stage("all sites report");

    sites.iter().for_each(readings::await_arrival);
    links.swallowing.black_hole(true);
    links.down.take_down();
    for site in &mut sites {
        strike(&cards, site);
    }
    let screen = screen::await_all(&sites, screen::shows_fate);
    screen.assert_worst_first();
    screen::assert_table_and_details_agree(&sites);
    stage("every fault is shown");

    for link in [&links.swallowing, &links.down] {
        link.repair();
        link.cut();
    }
    sites.iter_mut().for_each(recover);
    screen::await_all(&sites, screen::shows_recovery);
    stage("every recovery is shown");

    sites.iter_mut().for_each(Site::measure);
    sites.iter().for_each(readings::await_arrival);
    readings::assert_one_partition_each(&sites);
    screen::assert_forgotten(NEVER);
    stage("every reading has arrived");
}

/// Causes a site's fault, apart from those of links.
fn strike(cards: &Cards, site: &mut Site) {
    match site.fate {
        Fate::Steady | Fate::Cut => site.measure(),
        Fate::CutAndFull => site.overflow(),
        Fate::PausedAndFull => {
            site.tell_mirrors("pause");
            site.overflow();
        }
        Fate::Stopped => {
            site.measure();
            assert!(site.gateways[0].stop().success());
        }
        Fate::Killed | Fate::Restarted => {
            site.measure();
            site.gateways[0].kill();
        }
        Fate::Twin => site.add_rival(cards.gateway(&site.name, site.fate)),
        Fate::Copied => {
            let copy = cards.gateway(&site.name, site.fate);
            site.copy_card_to(&copy);
            site.add_rival(copy);
        }
        Fate::Replaced => {
            site.gateways[0].kill();
            std::fs::remove_dir_all(site.gateways[0].data()).unwrap();
        }
        Fate::FailsOver => {
            site.measure();
            let node = Screen::read().row(&site.name)["report"]["node"].as_u64().unwrap();
            site.gateways[node as usize - 1].kill();
        }
    }
    if matches!(site.fate, Fate::Replaced | Fate::Restarted) {
        site.start();
    }
    if !matches!(site.fate, Fate::Stopped | Fate::Killed) {
        site.measure();
    }
}

fn recover(site: &mut Site) {
    if site.rival.is_some() {
        // The second card leaves for good, so its readings must have arrived.
        readings::await_arrival(site);
        site.rival = None;
    }
    site.start();
    if matches!(site.fate, Fate::Cut | Fate::CutAndFull | Fate::PausedAndFull) {
        // This also ends a mirror's backoff.
        site.tell_mirrors("resume");
    }
}
