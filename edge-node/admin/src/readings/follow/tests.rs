//! Tests of a look back that is interrupted, against a simulated cluster.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::readings::{Kinds, Search};
use weir_client::centre::Centre;
use weir_protocol::batch::Builder;
use weir_protocol::wire::ApiKey;

const SENSORS: u32 = 80;
const HOUR: i64 = 3_600_000;

/// Each sensor has reported hourly until an hour ago. The first window misses ten of them, and the
/// second takes several fetches, so it gives their older readings first.
async fn cluster() -> Centre {
    let centre = Centre::start(1);
    centre.create("tanks", 1);
    let (client, now, value) = (centre.client(), Moment::now().0, format!("{:900}", 21.5));
    let names: Vec<String> = (0..SENSORS).map(|number| format!("tank-{number}")).collect();
    for hours in (1..=20).rev() {
        for names in names.chunks(10) {
            let mut batch = Builder::new();
            for name in names {
                batch.push(now - hours * HOUR, Some(name.as_bytes()), Some(value.as_bytes()), &[]);
            }
            crate::records::produce_batch(&client, "tanks", 0, batch).await.unwrap();
        }
    }
    centre
}

/// Reads once. Unless that leaves old records, returns the numbers of all and of silent sensors.
async fn pass(readings: &mut Readings) -> Option<(u32, u32)> {
    readings.read(Topics::Except(&[]), Duration::from_secs(60)).await.unwrap();
    (!readings.is_looking_back()).then_some(())?;
    let (search, hidden_schemas) = (&Search::new("", Kinds::Sensors), BTreeSet::new());
    let (may_read, now) = (&|_: &str| true, Moment::now().0);
    let reader = Reader { may_read, may_receive: None, hidden_schemas, search, now };
    let sensors = readings.view(&reader).tally();
    Some((sensors.all, sensors.silent))
}

/// Starts to read the cluster, whose leader rejects the fetch that follows `fetches` good ones.
async fn interrupted(centre: &Centre, fetches: usize) -> Readings {
    let codes = vec![ErrorCode::NONE; fetches].into_iter().chain([ErrorCode::OFFSET_NOT_AVAILABLE]);
    centre.script(|script| script.errors = codes.map(|code| (ApiKey::Fetch, code)).collect());
    let limits = Limits { sensors: 100, bytes: 1 << 20, value_chars: 0 };
    let mut readings = Readings::new(&centre.client(), Decoder::default(), Vec::new(), limits);
    assert_eq!(pass(&mut readings).await, None, "after {fetches} fetches");
    readings
}

#[test]
fn the_sensors_of_a_partition_that_is_half_read_are_not_taken_for_silent() {
    smol::block_on(async {
        let centre = cluster().await;
        for fetches in (1..7).rev() {
            let mut readings = interrupted(&centre, fetches).await;
            assert_eq!(pass(&mut readings).await, Some((SENSORS, 0)));
        }
    });
}

#[test]
fn a_partition_that_loses_its_leader_does_not_prolong_the_look_back() {
    smol::block_on(async {
        let centre = cluster().await;
        let mut readings = interrupted(&centre, 3).await;
        centre.elect("tanks", 0, -1);
        assert_eq!(pass(&mut readings).await, Some((0, 0)));
        assert!(!readings.has_looked_back());
        centre.elect("tanks", 0, 1);
        assert_eq!(pass(&mut readings).await, Some((SENSORS, 0)));
    });
}
