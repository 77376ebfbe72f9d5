//! A persistent query that runs during the recording. After a power cut, its results must be those
//! of the readings that have survived, each once.

use crate::check::{Breach, Found, read};
use crate::load::{SENSORS, client};
use std::time::Duration;
use weir_client::Client;
use weir_tests::{Gateway, wait_for, wait_patiently};

const TOPIC: &str = "pairs";
const PATIENCE: Duration = Duration::from_secs(90);

/// Creates a query with a result for every other reading of a device, so that it has state.
pub fn create(gateway: &Gateway) {
    // The gateway creates this topic shortly after it has become ready.
    let has_input = || gateway.weir(&["topic", "describe", SENSORS]).code == Some(0);
    wait_for("the topic of the readings exists", PATIENCE, || has_input().then_some(()));
    let statement = format!(
        "CREATE STREAM {TOPIC} WITH (PARTITIONS=1, VALUE_FORMAT='TEXT') AS
         SELECT key, CAST(FLOOR(SPLIT_PART(value, ':', 1) / 2) AS BIGINT) AS pair FROM {SENSORS}
         EMIT ON CHANGE"
    );
    gateway.weir(&["sql", &statement]).success();
}

/// Waits until the query has caught up with the readings in `found`.
pub fn check(gateway: &Gateway, found: &Found) -> Result<(), Breach> {
    let devices = found.iter().filter(|(name, _)| name.starts_with("load/"));
    let pairs = |readings: &[u64]| (0..readings.len().div_ceil(2) as u64).collect();
    let expected: Found = devices.map(|(name, numbers)| (name.clone(), pairs(numbers))).collect();
    let count = |all: &Found| all.values().map(Vec::len).sum::<usize>();
    let (client, mut written) = (client(gateway), Found::new());
    wait_patiently(PATIENCE, || {
        written = results(&client);
        (count(&written) >= count(&expected)).then_some(())
    });
    if written == expected {
        return Ok(());
    }
    let (written, expected) = (count(&written), count(&expected));
    Err(Breach::Ledger(vec![format!("{TOPIC}: {written} results differ from the {expected} due")]))
}

/// Returns the committed results of each device, or none while the topic cannot be read.
fn results(client: &Client) -> Found {
    let mut found = Found::new();
    for record in smol::block_on(read(client, TOPIC, 0)).unwrap_or_default() {
        let [device, pair] = [record.key, record.value]
            .map(|bytes| String::from_utf8_lossy(&bytes.unwrap_or_default()).to_string());
        found.entry(device).or_default().push(pair.parse().unwrap_or(u64::MAX));
    }
    found
}
