//! The fixture `cluster-level-10`: a store in which a mirror has saved its positions.

use super::{filled, is_wanted, opens_whole_as_it_is, pack, unpacked};
use serde_json::Value;
use std::time::Duration;
use weir_tests::numbered::{client, create, produce};
use weir_tests::{Gateway, wait_for};

const NAME: &str = "cluster-level-10";
const COUNT: u32 = 100;

#[test]
fn a_store_of_cluster_level_10_opens_whole_with_the_positions_of_its_mirror() {
    if is_wanted(NAME) {
        make();
    }
    opens_whole_as_it_is(NAME);
    // The centre is never started, so the position can only come from the store.
    let centre = Gateway::new("released-no-centre");
    let mut gateway = unpacked(NAME).0.config(&route(&centre));
    gateway.start();
    wait_until_sent(&gateway);
}

fn make() {
    let centre = Gateway::started("released-centre");
    let mut gateway = filled().config(&route(&centre));
    gateway.start();
    mirror_records(&gateway);
    assert!(gateway.stop().success());
    gateway.reconfigure(|_| String::new());
    gateway.start();
    pack(gateway, NAME, &["data"]);
}

/// Fills the topic of [`route`], and waits until the mirror has sent it.
pub fn mirror_records(gateway: &Gateway) {
    let from = client(&gateway.bootstrap());
    smol::block_on(create(&from, "mirrored", 1));
    smol::block_on(produce(&from, "mirrored", 1, COUNT, Duration::ZERO));
    wait_until_sent(gateway);
}

pub fn route(centre: &Gateway) -> String {
    let bootstrap = centre.bootstrap();
    format!(
        "[[mirror]]\nname = \"central\"\nbootstrap = [\"{bootstrap}\"]\ntopics = [\"mirrored\"]\n\
         prefix = \"gw.\"\n"
    )
}

pub fn wait_until_sent(gateway: &Gateway) {
    wait_for("the mirror's position", Duration::from_secs(60), || {
        let status: Value = serde_json::from_str(&gateway.http("/api/v1/mirror")?.1).ok()?;
        (status["routes"][0]["partitions"][0]["source_position"] == COUNT).then_some(())
    });
}
