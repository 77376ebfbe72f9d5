//! The fixture `cluster-level-12`: a site whose gateway 3 has copied packs to a new card.
//!
//! That card is smaller than the others, so it has also deleted photos for lack of space. The JSON
//! holds the id of an idempotent producer whose only batch is in the first pack, and the first
//! photo that gateway 3 still has.

use super::history::{self, TOPIC};
use super::trio::{self, LIMIT};
use super::{archive, extract, is_wanted};
use serde_json::json;
use std::fs;
use std::ops::Range;
use std::path::Path;
use weir_client::Acks;
use weir_protocol::batch::{Builder, ProducerStamp};
use weir_tests::numbered::{client, create, records};
use weir_tests::{Gateway, folder, wait_for};

const NAME: &str = "cluster-level-12";
const HISTORY: u32 = 4_000;
const STAMPED: Range<u32> = 0..50;
const PHOTOS: u32 = 30;
/// A photo is larger than a pack, so it stays as it is. Its zeros keep the archive small.
const PHOTO_BYTES: usize = 600_000;

#[test]
fn a_site_of_cluster_level_12_opens_with_its_copied_packs_and_a_shorter_replica() {
    if is_wanted(NAME) {
        make();
    }
    let folder = folder(NAME);
    let ledger = extract(NAME, &folder);
    let mut site = gateways(&folder);
    trio::start(&mut site);
    let bootstrap = trio::bootstrap(&site);

    // Clients now read the packs that gateway 3 has copied, and meet the producers that it knows.
    history::lead(&site[0], 3);
    assert!(history::is_packed(&site[2]));
    assert_eq!(history::read(&bootstrap), 0..HISTORY);
    write_stamped(&bootstrap, ledger["producer_id"].as_i64().unwrap());
    history::write(&bootstrap, HISTORY..HISTORY + 1);
    assert_eq!(history::read(&bootstrap), 0..HISTORY + 1, "a retry is not stored again");

    // Gateway 3 still knows why its photos went, so it does not lead the others into deleting them.
    site[0].weir(&["cluster", "reassign", "photos", "--to", "3,1,2"]).success();
    site[0].weir(&["cluster", "elect"]);
    write_photos(&bootstrap, 1);
    let photos = smol::block_on(records(&client(&bootstrap), "photos", 0));
    assert_eq!(photos.len(), PHOTOS as usize + 1);
    let [first, second, third] = site.each_ref().map(first_photo);
    assert_eq!([first, second], [0, 0]);
    assert!(third >= ledger["first_photo"].as_i64().unwrap());

    trio::check_logs(&mut site);
    drop(site);
    fs::remove_dir_all(folder).unwrap();
}

fn make() {
    let folder = folder(NAME);
    let mut site = gateways(&folder);
    trio::start_at_highest_level(&mut site);
    let bootstrap = trio::bootstrap(&site);
    let client = client(&bootstrap);
    smol::block_on(create(&client, TOPIC, 1));
    smol::block_on(create(&client, "photos", 1));
    let producer_id = smol::block_on(client.init_producer_id(None)).unwrap().producer_id;
    write_stamped(&bootstrap, producer_id);
    history::write(&bootstrap, STAMPED.end..HISTORY);
    site.iter().for_each(history::await_packing);

    site[2].kill();
    fs::remove_dir_all(site[2].data()).unwrap();
    trio::start(&mut site);
    history::await_copy(&site[2], HISTORY);
    write_photos(&bootstrap, PHOTOS);
    wait_for("the photos at gateway 3", LIMIT, || {
        (history::replica(&site[2], "photos")["durable_end"] == PHOTOS).then_some(())
    });
    let starts = site.each_ref().map(first_photo);
    assert!(starts[..2] == [0, 0] && starts[2] > 0, "only the smaller log may wrap: {starts:?}");

    site.iter_mut().for_each(Gateway::kill);
    let ledger = json!({ "producer_id": producer_id, "first_photo": starts[2] });
    archive(NAME, &ledger, &folder, &["1", "2", "3"]);
    drop(site);
    fs::remove_dir_all(folder).unwrap();
}

fn gateways(folder: &Path) -> [Gateway; 3] {
    trio::new(folder, ["64MiB", "64MiB", "32MiB"], "")
}

/// Sends the first batch of an idempotent producer.
fn write_stamped(bootstrap: &str, producer_id: i64) {
    let stamp =
        ProducerStamp { producer_id, producer_epoch: 0, base_sequence: 0, transactional: false };
    let batch = history::batch(STAMPED).build(Some(stamp)).into();
    smol::block_on(client(bootstrap).produce(TOPIC, 0, batch, Acks::All)).unwrap();
}

fn write_photos(bootstrap: &str, count: u32) {
    let client = client(bootstrap);
    for _ in 0..count {
        let mut batch = Builder::new();
        batch.push(history::PAST_MS, None, Some(&vec![0; PHOTO_BYTES]), &[]);
        smol::block_on(client.produce("photos", 0, batch.build(None).into(), Acks::All)).unwrap();
    }
}

fn first_photo(gateway: &Gateway) -> i64 {
    history::replica(gateway, "photos")["log_start"].as_i64().unwrap()
}
